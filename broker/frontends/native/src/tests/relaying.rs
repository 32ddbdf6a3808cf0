//! The leader's end of a relay connection.

use bellwether_cluster::relay::local::DeliverySender;
use bellwether_protocol::client::{Flow, RelayAttach, RelayCounts, RelayRequest};

use super::*;

const FLOW: Flow = Flow::new(u32::MAX, 1 << 20);

impl World {
    /// A relay connection to a broker that requires its clients to log in.
    async fn relay(limits: Limits) -> World {
        World::relay_with(limits, None).await
    }

    pub(super) async fn relay_with(limits: Limits, local: Option<DeliverySender>) -> World {
        let mut world = World::accepted(timing(), limits, true, Origin::default()).await;
        let (ours, theirs) = tokio::io::duplex(256 * 1024);
        let (service, shutdown) = (Arc::clone(&world.service), world.shutdown.clone());
        tokio::spawn(serve_relay(Box::new(theirs), local, service, shutdown));
        world.client = Framed::new(ours, FrameCodec::new(FrameLimits::CLIENT));
        world.send(ClientFrame::Hello(hello())).await;
        assert!(matches!(world.next().await, BrokerFrame::Welcome(_)));
        world
    }

    pub(super) async fn attach_relayed(
        &mut self,
        consumer: ConsumerHandle,
    ) -> Arc<dyn ConsumerSink> {
        let (queue, flow) = (self.orders, FLOW);
        let attach = RelayAttach {
            consumer,
            queue,
            claim: None,
            priority: 0,
            pulls: false,
            exclusive: false,
            flow,
        };
        let id = self.ask(Request::Relay(RelayRequest::Attach(attach))).await;
        let attach = self.test_broker.shard.next(|input| match input {
            ShardInput::AttachRelayed { attach, .. } => Some(attach),
            _ => None,
        });
        let attach = attach.await;
        assert_eq!(attach.prefetch, u32::MAX, "the prefetch limit of clients does not apply");
        attach.sink.attached(attached());
        attach.reply.send(Ok(())).unwrap();
        let response = Response::ConsumerAttached(attached());
        assert_eq!(self.answer().await, BrokerFrame::Response { id, response });
        attach.sink
    }

    /// Cancels the consumer while a delivery waits for `lease`. Returns once the writer has the
    /// response, which a later request's answer shows.
    async fn cancel_behind_deferred_delivery(
        &mut self,
        lease: &Lease,
    ) -> (RequestId, Arc<dyn ConsumerSink>) {
        let sink = self.attach_relayed(CONSUMER).await;
        sink.deliver(Epoch(1), lease.clone(), vec![run(7, block(1))]);
        let flow = Flow { cancelled: true, ..FLOW };
        let id =
            self.ask(Request::Relay(RelayRequest::Regulate { consumer: CONSUMER, flow })).await;
        let reply = self.test_broker.shard.next(|input| match input {
            ShardInput::Regulate { reply, .. } => Some(reply),
            _ => None,
        });
        reply.await.send(Ok(())).unwrap();
        assert_eq!(self.done(Request::Relay(RelayRequest::CatchUp)).await, Response::Done);
        (id, sink)
    }

    async fn shard_counts(&self, result: Result<RelayCounts, ErrorBody>) {
        let reply = self.test_broker.shard.next(|input| match input {
            ShardInput::Counts { reply, .. } => Some(reply),
            _ => None,
        });
        reply.await.send(result).unwrap();
    }

    async fn shard_prepares_delete(&self, refusal: Option<ErrorCode>) {
        let reply = self.test_broker.shard.next(|input| match input {
            ShardInput::PrepareAmqpDelete { reply, .. } => Some(reply),
            _ => None,
        });
        let reply = reply.await;
        let path = bellwether_coordinator::paths::queue_state(self.orders);
        let version = self.test_broker.session.read(&path).await.unwrap().unwrap().version;
        let permit = bellwether_shard::shard::input::DeletePermit {
            version,
            epoch: Epoch(1),
            declared: None,
        };
        let result = refusal.map_or(Ok(permit), |code| Err(ErrorBody::not_done(code, "refused")));
        reply.send(result).unwrap();
    }

    async fn ask_delete(&mut self, if_empty: bool) -> RequestId {
        let delete = RelayRequest::Delete { queue: self.orders, if_unused: false, if_empty };
        self.ask(Request::Relay(delete)).await
    }
}

const THREE_READY: Result<RelayCounts, ErrorBody> =
    Ok(RelayCounts { ready: 3, consumers: 0, has_demand: false, stream_end: 0 });

#[tokio::test]
async fn client_connections_refuse_relay_requests() {
    let mut world = World::new().await;
    let purge = Request::Relay(RelayRequest::Purge { queue: world.orders });
    assert_eq!(world.refused(purge).await.code, ErrorCode::NotAllowed);
}

#[tokio::test]
async fn relay_connections_refuse_requests_that_need_a_user() {
    let mut world = World::relay(Limits::default()).await;
    for request in [Request::ListUsers, Request::DeclareExclusive, attach_consumer("orders")] {
        assert_eq!(world.refused(request).await.code, ErrorCode::NotAllowed);
    }
    assert_eq!(world.metrics.client_connections.get(), 0);
}

#[tokio::test]
async fn per_connection_limits_do_not_apply_to_a_relay() {
    let limits =
        Limits { consumers_per_connection_max: 1, requests_in_flight_max: 1, ..Limits::default() };
    let mut world = World::relay(limits).await;
    for handle in 1..=3 {
        world.attach_relayed(ConsumerHandle(handle)).await;
    }
    assert_eq!(world.metrics.consumers.get(), 3);
}

#[tokio::test]
async fn requests_reach_the_shard_in_order_with_settles_and_detaches() {
    let mut world = World::relay(Limits::default()).await;
    world.attach_relayed(CONSUMER).await;
    let queue = world.orders;
    let settle = Settle {
        consumer: CONSUMER,
        number: 1,
        epoch: Epoch(1),
        settlement: Settlement::Return,
        ranges: vec![OffsetRange::new(Offset(0), Offset(1))],
        to: None,
        take_backs: None,
        failure: None,
    };
    world.client.feed(ClientFrame::Settle(settle)).await.unwrap();
    let requests = [
        Request::Relay(RelayRequest::Purge { queue }),
        Request::DetachConsumer { consumer: CONSUMER },
        Request::Relay(RelayRequest::Counts { queue, touch: false, committed: true }),
    ];
    for (id, request) in (10..).map(RequestId).zip(requests) {
        world.client.feed(ClientFrame::Request { id, request }).await.unwrap();
    }
    world.send(ClientFrame::Heartbeat).await;
    for expected in ["settle", "purge", "detach", "counts"] {
        let kind = world.test_broker.shard.next(|input| match input {
            ShardInput::Settle(_) => Some("settle"),
            ShardInput::Purge { .. } => Some("purge"),
            ShardInput::Detach { .. } => Some("detach"),
            ShardInput::Counts { .. } => Some("counts"),
            _ => None,
        });
        assert_eq!(kind.await, expected);
    }
}

/// Otherwise an AMQP client would get a delivery after its `basic.cancel-ok`.
#[tokio::test]
async fn a_cancel_is_answered_after_a_delivery_that_waits_for_its_lease() {
    let (mut world, lease) = (World::relay(Limits::default()).await, Lease::default());
    let (id, _sink) = world.cancel_behind_deferred_delivery(&lease).await;
    grant(&lease);
    assert_eq!(world.delivered().await, Offset(7));
    assert_eq!(world.answer().await, BrokerFrame::Response { id, response: Response::Done });
    world.done(Request::Relay(RelayRequest::CatchUp)).await;
}

#[tokio::test]
async fn a_cancel_fails_if_the_delivery_before_it_is_dropped() {
    let (mut world, lease) = (World::relay(Limits::default()).await, Lease::default());
    let (asked, sink) = world.cancel_behind_deferred_delivery(&lease).await;
    sink.closed(ErrorBody::not_done(ErrorCode::NotLeader, "deposed"));
    let frames = [world.answer().await, world.answer().await];
    assert!(frames.iter().any(|frame| matches!(frame, BrokerFrame::ConsumerClosed { .. })));
    assert!(
        frames.iter().any(|frame| matches!(frame, BrokerFrame::Failure { id, .. } if *id == asked))
    );
}

#[tokio::test]
async fn a_delete_waits_out_another_and_reports_the_ready_messages() {
    let mut world = World::relay(Limits::default()).await;
    let id = world.ask_delete(true).await;
    // Another delete stops the leader just after the count, and then fails.
    world.shard_counts(THREE_READY).await;
    world.shard_prepares_delete(Some(ErrorCode::InUse)).await;
    world.shard_counts(Err(ErrorBody::not_done(ErrorCode::NotLeader, "deleting"))).await;
    assert_eq!(world.done(Request::Relay(RelayRequest::CatchUp)).await, Response::Done);
    world.shard_counts(THREE_READY).await;
    world.shard_prepares_delete(None).await;
    let response = Response::Purged { messages: 3 };
    assert_eq!(world.answer().await, BrokerFrame::Response { id, response });
}

#[tokio::test]
async fn a_failed_delete_condition_is_final() {
    let mut world = World::relay(Limits::default()).await;
    world.ask_delete(true).await;
    world.shard_counts(THREE_READY).await;
    world.shard_prepares_delete(Some(ErrorCode::InUse)).await;
    world.shard_counts(THREE_READY).await;
    let answer = world.answer().await;
    assert!(matches!(answer, BrokerFrame::Failure { error, .. } if error.code == ErrorCode::InUse));
}

/// Guarantee G8 concerns one queue: a late retry must leave its successor alone.
#[tokio::test]
async fn a_repeated_delete_spares_a_newer_queue_of_the_same_name() {
    let mut world = World::relay(Limits::default()).await;
    world.ask_delete(false).await;
    world.shard_counts(THREE_READY).await;
    world.shard_prepares_delete(None).await;
    assert!(matches!(world.answer().await, BrokerFrame::Response { .. }));
    let newer = world.test_broker.declare("orders").await;
    world.ask_delete(false).await;
    assert!(matches!(world.answer().await, BrokerFrame::Failure { .. }));
    assert_eq!(world.test_broker.catalog.queue_named(&host(), &queue("orders")), Some(newer));
}

#[tokio::test]
async fn large_deliveries_wait_for_an_allowance_while_small_ones_pass() {
    let mut world = World::relay(Limits::default()).await;
    let sink = world.attach_relayed(CONSUMER).await;
    let allow =
        |large_total| Request::Relay(RelayRequest::Allow { large_total, small_total: 1 << 20 });
    let id = world.ask(allow(0)).await;
    assert_eq!(world.done(Request::Relay(RelayRequest::CatchUp)).await, Response::Done);
    assert!(sink.permit_cached(100) && sink.is_short_of_memory());
    assert!(!sink.permit_cached(100_000));
    assert_eq!(world.answer().await, BrokerFrame::Response { id, response: Response::Done });

    world.ask(allow(1 << 20)).await;
    let is_resumed = |input| matches!(input, ShardInput::Drained { .. }).then_some(());
    world.test_broker.shard.next(is_resumed).await;
    let read = sink.reserve_read(1 << 20).expect("it is allowed");
    assert!(!sink.permit_cached(100), "the read has used the allowance up");
    drop(read);
    world.test_broker.shard.next(is_resumed).await;
    assert!(sink.permit_cached(100_000));
}
