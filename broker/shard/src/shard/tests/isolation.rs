//! An isolated leader: how it answers waiting clients, and that it keeps its leadership.

use bellwether_log::{Record, RemovalReason};
use bellwether_protocol::ids::{Offset, OffsetRange, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_protocol::peer::Subscription;
use bytes::Bytes;

use super::super::input::{LeaseGrants, PublishOrigin, QueuePublish};
use super::*;
use crate::shard::work_queue::requeue::finalize_requeue;

/// A producer that records publish outcomes.
#[derive(Default)]
pub(super) struct OutcomeRecorder(Mutex<Vec<(u64, Result<(), ErrorBody>)>>);

impl PublishOrigin for OutcomeRecorder {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.0.lock().extend(outcomes);
    }
}

impl OutcomeRecorder {
    pub(super) fn has_heard(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// The outcomes since the last call, by token. `None` is a confirm.
    pub(super) fn sent(&self) -> Vec<(u64, Option<(ErrorCode, Outcome)>)> {
        let sent = std::mem::take(&mut *self.0.lock());
        let short = |result: Result<(), ErrorBody>| result.err().map(|e| (e.code, e.outcome));
        sent.into_iter().map(|(token, result)| (token, short(result))).collect()
    }
}

/// A consumer that expects no deliveries and records why it was closed.
#[derive(Default)]
pub(in crate::shard) struct CloseRecorder(Mutex<Vec<ErrorCode>>);

impl ConsumerSink for CloseRecorder {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
        panic!("unexpected delivery: nothing is committed");
    }
    fn settled(&self, _up_to: u64) {
        panic!("unexpected settle outcome: the test settles nothing");
    }
    fn settle_failed(&self, _number: u64, _error: ErrorBody) {
        panic!("unexpected settle outcome: the test settles nothing");
    }
    fn closed(&self, error: ErrorBody) {
        self.0.lock().push(error.code);
    }
}

impl World {
    pub(super) fn publishes_for(&mut self, origin: &Arc<OutcomeRecorder>, token: u64) {
        let message = MessageBlock::from_messages([(None, Bytes::from_static(b"body"))]);
        self.publishes_all_for(origin, token, message);
    }

    pub(super) fn publishes_all_for(
        &mut self,
        origin: &Arc<OutcomeRecorder>,
        token: u64,
        messages: MessageBlock,
    ) {
        self.publishes_as(None, origin, token, messages);
    }

    /// The token is also the first sequence number.
    pub(super) fn publishes_as(
        &mut self,
        producer: Option<&str>,
        origin: &Arc<OutcomeRecorder>,
        token: u64,
        messages: MessageBlock,
    ) {
        let publish = QueuePublish {
            queue: QUEUE,
            token,
            origin: origin.clone(),
            producer: producer
                .map(|name| bellwether_protocol::names::ProducerName::new(name).unwrap()),
            previous: Seq(0),
            chained: false,
            first: Seq(token),
            resent: false,
            may_be_rerouted: false,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").unwrap(),
            messages,
            sender: None,
            ids: None,
        };
        self.shard.handle_input(ShardInput::Publish(vec![publish]));
        self.shard.end_turn();
    }

    pub(super) fn end(&self) -> Offset {
        self.shard.context.logs.end(QUEUE)
    }

    pub(super) fn hears_on(&mut self, frame: PeerFrame, connection: ConnectionId) {
        let (peer, side, frames) = (incarnation(2), Side::Accepted, vec![frame]);
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Frames {
            peer,
            side,
            connection,
            frames,
        }));
        self.shard.end_turn();
    }

    /// Subscribes broker 2 as a follower that has synced the whole log.
    pub(super) async fn is_followed(&mut self) -> ConnectionId {
        let connection = ConnectionId::next();
        let promises = Some(Arc::new(LeaseGrants::none()));
        let (peer, side, store) = (incarnation(2), Side::Accepted, member(2).store);
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Up { peer, store, side, promises }));
        self.until(|world| world.shard.queues[&QUEUE].log().replica().log().durable > Offset(0))
            .await;
        let subscription = Subscription {
            queue: QUEUE,
            epoch: Epoch(1),
            member: member(2),
            last_epoch: None,
            log_end: Offset(0),
            number: 1,
            rank: None,
            evidence: None,
        };
        self.hears_on(PeerFrame::Subscribe(vec![subscription]), connection);
        self.has_everything(connection);
        self.serves().await;
        connection
    }

    pub(super) fn has_everything(&mut self, connection: ConnectionId) {
        let end = self.end();
        self.hears_on(PeerFrame::Durable(vec![(QUEUE, Epoch(1), end)]), connection);
    }

    /// Commits the `Consumers` record of an attach on both replicas, and expects its success.
    pub(super) fn await_followed_attach(
        &mut self,
        mut answer: AttachAnswer,
        follower: ConnectionId,
    ) {
        self.block_until(|world| {
            world.shard.queues[&QUEUE].log().replica().log().durable == world.end()
        });
        self.has_everything(follower);
        answer.try_recv().unwrap().unwrap();
    }

    pub(super) fn goes_down(&mut self, connection: ConnectionId) {
        let (peer, side) = (incarnation(2), Side::Accepted);
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Down { peer, side, connection }));
        self.shard.end_turn();
    }

    pub(super) fn set_coordinator_reachable(&mut self, set_coordinator_reachable: bool) {
        self.shard.handle_input(ShardInput::CoordinatorConnected(set_coordinator_reachable));
        self.shard.handle_input(ShardInput::CoordinatorReachable(set_coordinator_reachable));
        self.shard.end_turn();
    }

    fn attaches(&mut self, sink: &Arc<CloseRecorder>) -> oneshot::Receiver<Result<(), ErrorBody>> {
        let (reply, answered) = oneshot::channel();
        self.shard.context.begin(Instant::now() + Duration::from_secs(1));
        self.shard.handle_input(ShardInput::Attach(AttachConsumer {
            history: None,
            queue: QUEUE,
            consumer: ConsumerKey(1),
            prefetch: 1,
            prefetch_bytes: 0,
            claim: None,
            priority: 0,
            terms: bellwether_protocol::client::ConsumerTerms::default(),
            sink: sink.clone(),
            reply,
        }));
        self.shard.end_turn();
        answered
    }
}

/// Clients must not wait on an isolated leader while another may be serving the queue. An appended
/// publish must not get `NotDone`, because it still commits if no other leader is elected
/// (guarantee G11).
#[tokio::test]
async fn isolated_leader_redirects_clients_and_reports_appended_publishes_as_unknown() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    let (producer, consumer) =
        (Arc::new(OutcomeRecorder::default()), Arc::new(CloseRecorder::default()));
    let answer = world.attaches(&consumer);
    world.await_followed_attach(answer, connection);
    world.publishes_for(&producer, 1);
    world.goes_down(connection);
    assert_eq!(producer.sent(), [], "the publish should wait, because the follower may reconnect");
    world.set_coordinator_reachable(false);
    assert_eq!(producer.sent(), [(1, Some((ErrorCode::Unconfirmed, Outcome::Unknown)))]);
    assert_eq!(*consumer.0.lock(), [ErrorCode::NotLeader]);

    let before = world.end();
    world.publishes_for(&producer, 2);
    assert_eq!(producer.sent(), [(2, Some((ErrorCode::NotLeader, Outcome::NotDone)))]);
    assert_eq!(world.end(), before, "a rejected publish should not be appended");
    let mut attached = world.attaches(&consumer);
    assert_eq!(attached.try_recv().unwrap().unwrap_err().code, ErrorCode::NotLeader);
    let (reply, mut described) = oneshot::channel();
    world.shard.handle_input(ShardInput::Describe { queue: QUEUE, reply });
    assert_eq!(described.try_recv().unwrap().unwrap_err().code, ErrorCode::NotLeader);
    assert!(
        world.shard.queues[&QUEUE].log().replica().serving_epoch().is_some(),
        "an isolated leader should keep its leadership"
    );

    // The partition heals and no other leader was elected, so this one resumes.
    world.set_coordinator_reachable(true);
    world.publishes_for(&producer, 3);
    assert_eq!(producer.sent(), [], "the publish should be accepted and wait for its commit");
}

/// After an unknown outcome the producer resends, and the leader reconnects before its follower has
/// the batch. No publish is waiting ahead of the retry, but an immediate confirm would leave the
/// message on one replica only (guarantee G1).
#[tokio::test]
async fn a_retry_is_not_confirmed_before_its_original_is_committed() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    let producer = Arc::new(OutcomeRecorder::default());
    let sends = |world: &mut World, token: u64| {
        let publish = QueuePublish {
            queue: QUEUE,
            token,
            origin: producer.clone(),
            producer: Some(ProducerName::new("shop").unwrap()),
            previous: Seq(0),
            chained: false,
            first: Seq(1),
            resent: token > 1,
            may_be_rerouted: false,
            created_at: Instant::now(),
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").unwrap(),
            messages: MessageBlock::from_messages([(None, Bytes::from_static(b"body"))]),
            sender: None,
            ids: None,
        };
        world.shard.handle_input(ShardInput::Publish(vec![publish]));
        world.shard.end_turn();
    };
    sends(&mut world, 1);
    world.goes_down(connection);
    world.set_coordinator_reachable(false);
    assert_eq!(producer.sent(), [(1, Some((ErrorCode::Unconfirmed, Outcome::Unknown)))]);
    world.set_coordinator_reachable(true);
    let before = world.end();
    sends(&mut world, 2);
    assert_eq!(world.end(), before, "the retry should be deduplicated");
    assert_eq!(producer.sent(), [], "the confirm should wait for broker 2, which is in the ISR");
}

/// Its consumers are redirected through no fault of the messages. Otherwise a flaky network would
/// make them look like poison messages.
#[tokio::test]
async fn isolated_leader_requeues_messages_that_reach_the_delivery_limit() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    let ranges = vec![OffsetRange::new(Offset(1), Offset(2))];
    let given_up = |world: &mut World| {
        let Shard { queues, context, .. } = &mut world.shard;
        let why = RemovalReason::Undeliverable;
        finalize_requeue(
            queues[&QUEUE].log(),
            context,
            Record::Remove { why, ranges: ranges.clone() },
        )
    };
    assert!(matches!(given_up(&mut world), Record::Remove { .. }));
    world.goes_down(connection);
    world.set_coordinator_reachable(false);
    assert_eq!(given_up(&mut world), Record::Requeue { ranges: ranges.clone() });
}

/// The check runs for each queue a hundred times a second. Formatting an unused error message each
/// time would cost a whole core at five thousand idle queues.
#[tokio::test]
async fn isolated_leader_without_clients_does_not_allocate() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 1);
    let (reply, _gone) = oneshot::channel();
    world.shard.handle_input(ShardInput::Purge { queue: QUEUE, reply });
    world.goes_down(connection);
    world.set_coordinator_reachable(false);
    assert_eq!(producer.sent().len(), 1);
    let Shard { queues, context, .. } = &mut world.shard;
    let queue = queues.get_mut(&QUEUE).unwrap();
    assert!(queue.log().is_isolated(context));
    let allocated = allocation_counter::measure(|| queue.redirect_clients_if_isolated(context));
    assert_eq!(allocated.count_total, 0);
}

/// A consumer detaches during a handover, and the leader is briefly isolated. If the detach were
/// dropped with the other held requests, that consumer's messages would never be redelivered.
#[tokio::test]
async fn detach_held_during_a_handover_survives_isolation() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    let (producer, consumer) =
        (Arc::new(OutcomeRecorder::default()), Arc::new(CloseRecorder::default()));
    let answer = world.attaches(&consumer);
    world.await_followed_attach(answer, connection);
    world.with_work_queue(|queue, _, _| queue.hold_detach(ConsumerKey(1)));
    world.publishes_for(&producer, 1);
    world.goes_down(connection);
    world.set_coordinator_reachable(false);
    world.set_coordinator_reachable(true);
    world.shard.with_queue(QUEUE, |queue, ctx| queue.resume(ctx));
    assert_eq!(world.shard.queues[&QUEUE].consumer_count(), 0);
}

/// When no broker can reach the ensemble, queues with connected followers keep working.
#[tokio::test]
async fn leader_with_followers_keeps_its_clients_without_the_coordinator() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let connection = world.is_followed().await;
    world.set_coordinator_reachable(false);
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 1);
    let end = world.end();
    world.until(|world| world.shard.queues[&QUEUE].log().replica().log().durable >= end).await;
    world.has_everything(connection);
    assert_eq!(producer.sent(), [(1, None)]);
}

/// A sole replica needs no peer, and no other broker can lead its queue.
#[tokio::test]
async fn sole_replica_keeps_its_clients_without_the_coordinator() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.set_coordinator_reachable(false);
    let producer = Arc::new(OutcomeRecorder::default());
    world.publishes_for(&producer, 1);
    let end = world.end();
    world.until(|world| world.shard.queues[&QUEUE].log().replica().log().durable >= end).await;
    assert_eq!(producer.sent(), [(1, None)]);
}
