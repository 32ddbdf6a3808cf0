//! Browsing a queue: a response stays within its limits and is sent only under a valid lease.

use bellwether_log::{Batch, Enqueue, Record};
use bellwether_protocol::client::{BROWSE_BYTES_MAX, Browse, Browsed};
use bellwether_queue::BrowsedRun;
use bellwether_shard::shard::browse::{BrowseRange, BrowseReply, BrowseResult};
use bellwether_telemetry::memory::{Pool, PoolLimits};

use super::*;

fn browse(messages_max: u32, bytes_max: u32) -> Request {
    let (from, until) = (Offset(3), Some(Offset(30)));
    Request::Browse(Browse { queue: queue("orders"), from, until, messages_max, bytes_max })
}

fn batch(world: &World, base: u64, messages: MessageBlock) -> Batch {
    let record = Record::Enqueue(Enqueue {
        producer: None,
        time_ms: 0,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages,
        attributes: Vec::new(),
        screening: None,
        steps: None,
    });
    Batch::encode(world.orders, Epoch(1), Offset(base), &record)
}

fn shown(first: u64, end: u64) -> BrowsedRun {
    let run = OffsetRange::new(Offset(first), Offset(end));
    BrowsedRun { run, redelivered: false, returns: 0 }
}

async fn look(world: &World) -> (BrowseRange, BrowseReply) {
    let look = world.test_broker.shard.next(|input| match input {
        ShardInput::Browse { look, reply, .. } => Some((look, reply)),
        _ => None,
    });
    look.await
}

impl World {
    /// Sends the browse request, replies as the shard with `shown` and `batches`, and returns the
    /// response.
    async fn browses(
        &mut self,
        asked: Request,
        shown: Vec<BrowsedRun>,
        batches: Vec<Batch>,
    ) -> Browsed {
        let id = self.ask(asked).await;
        let (_, reply) = look(self).await;
        let browsing = browsing(shown, batches, lease());
        assert!(reply.send(Ok(Box::new(browsing))).is_ok());
        match self.answer().await {
            BrokerFrame::Response { id: of, response: Response::Browsed(browsed) } if of == id => {
                browsed
            }
            other => panic!("expected Response, got {other:?}"),
        }
    }
}

fn browsing(shown: Vec<BrowsedRun>, batches: Vec<Batch>, lease: Lease) -> BrowseResult {
    let (next, high_watermark) = (Offset(30), Offset(40));
    BrowseResult {
        marker: None,
        clock_offsets: bellwether_queue::ClockOffsets::default(),
        epoch: Epoch(1),
        lease,
        shown,
        next,
        high_watermark,
        batches,
        held: None,
        stream_offsets: None,
        exported: Vec::new(),
        states: None,
    }
}

fn offsets(browsed: &Browsed) -> Vec<(u64, u64)> {
    let range = |run: &DeliveredRun| (run.first.0, run.first.0 + u64::from(run.messages.count()));
    browsed.runs.iter().map(range).collect()
}

#[tokio::test]
async fn browse_returns_the_messages_read_and_the_next_offset() {
    let mut world = World::new().await;
    let batches = vec![batch(&world, 0, block(10)), batch(&world, 10, block(10))];
    let all = vec![shown(3, 5), shown(7, 15)];
    let browsed = world.browses(browse(100, 10_000), all, batches).await;
    assert_eq!(offsets(&browsed), [(3, 5), (7, 10), (10, 15)]);
    assert_eq!((browsed.next, browsed.high_watermark), (Offset(30), Offset(40)));
    assert_eq!((browsed.queue, browsed.epoch), (world.orders, Epoch(1)));
}

/// A response can take 1 MiB. Without this check, clients that browse and never read could exhaust
/// memory before any response is counted.
#[tokio::test(start_paused = true)]
async fn browse_waits_while_the_response_pool_is_full() {
    let mut world = World::new().await;
    world.metrics.memory.set_limits(PoolLimits::split(100 << 20, 1 << 20, 1 << 20));
    let full = world.metrics.memory.limit_of(Pool::Answers).unwrap();
    world.metrics.memory.held(Pool::Answers).add(full);
    world.ask(browse(100, 10_000)).await;
    assert!(timeout(Duration::from_secs(5), look(&world)).await.is_err(), "the browse must wait");
    world.metrics.memory.held(Pool::Answers).subtract(full);
    world.metrics.memory.answers_read.notify_one();
    look(&world).await;
}

#[tokio::test]
async fn truncated_browse_continues_at_the_first_omitted_message() {
    let mut world = World::new().await;
    let all = vec![shown(3, 5), shown(7, 15)];
    let batches = vec![batch(&world, 0, block(10))];
    let browsed = world.browses(browse(100, 10_000), all.clone(), batches.clone()).await;
    assert_eq!((offsets(&browsed), browsed.next), (vec![(3, 5), (7, 10)], Offset(10)));
    let browsed = world.browses(browse(3, 10_000), all.clone(), batches.clone()).await;
    assert_eq!((offsets(&browsed), browsed.next), (vec![(3, 5), (7, 8)], Offset(8)));
    let browsed = world.browses(browse(100, 1), all, batches).await;
    assert_eq!(
        (offsets(&browsed), browsed.next),
        (vec![(3, 4)], Offset(4)),
        "must return one message"
    );
}

#[tokio::test]
async fn browse_limits_are_capped_by_the_broker() {
    let mut world = World::new().await;
    world.ask(browse(u32::MAX, u32::MAX)).await;
    let (look, reply) = look(&world).await;
    assert_eq!((look.messages_max, look.bytes_max), (10_000, BROWSE_BYTES_MAX as usize));
    let half = MessageBlock::from_messages(
        (0..4).map(|_| (None, Bytes::from(vec![7; BROWSE_BYTES_MAX as usize / 2]))),
    );
    let batches = vec![batch(&world, 3, half)];
    assert!(reply.send(Ok(Box::new(browsing(vec![shown(3, 7)], batches, lease())))).is_ok());
    let BrokerFrame::Response { response: Response::Browsed(browsed), .. } = world.answer().await
    else {
        panic!("expected a Browsed response");
    };
    assert_eq!((offsets(&browsed), browsed.next), (vec![(3, 4)], Offset(4)));
}

/// During a slow read, a new leader may be elected and settle the messages that were read.
#[tokio::test]
async fn browse_fails_if_the_lease_ends_during_the_read() {
    let mut world = World::new().await;
    let asked = world.ask(browse(100, 10_000)).await;
    let (_, reply) = look(&world).await;
    let (batches, lost) = (vec![batch(&world, 0, block(10))], lease());
    lost.end();
    assert!(reply.send(Ok(Box::new(browsing(vec![shown(3, 5)], batches, lost)))).is_ok());
    match world.answer().await {
        BrokerFrame::Failure { id, error } => {
            assert_eq!(
                (id, error.code, error.outcome),
                (asked, ErrorCode::NotLeader, Outcome::NotDone)
            );
            assert!(error.message.contains("lease grants"), "{}", error.message);
        }
        other => panic!("expected Failure, got {other:?}"),
    }
}

#[tokio::test]
async fn browse_of_zero_messages_or_a_reversed_range_is_refused() {
    let mut world = World::new().await;
    assert_eq!(world.refused(browse(0, 1)).await.code, ErrorCode::InvalidOption);
    let backwards = Request::Browse(Browse {
        queue: queue("orders"),
        from: Offset(3),
        until: Some(Offset(2)),
        messages_max: 1,
        bytes_max: 1,
    });
    assert_eq!(world.refused(backwards).await.code, ErrorCode::InvalidOption);
}

#[tokio::test]
async fn a_keyed_record_is_shown_as_one_run_per_key() {
    let mut world = World::new().await;
    let messages = keyed::keyed(1, "events", &["a", "b", "c", "c", "d"]).messages;
    let batches = vec![batch(&world, 3, messages)];
    let browsed = world.browses(browse(3, BROWSE_BYTES_MAX), vec![shown(4, 8)], batches).await;
    assert_eq!((offsets(&browsed), browsed.next), (vec![(4, 5), (5, 7)], Offset(7)));
    let keys: Vec<_> = browsed.runs.iter().map(|run| run.routing_key.as_str()).collect();
    assert_eq!(keys, ["b", "c"]);
    assert!(browsed.runs.iter().all(|run| !run.messages.is_keyed()));
}
