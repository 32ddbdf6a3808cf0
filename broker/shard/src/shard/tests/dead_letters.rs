//! Dead-lettering on a queue's leader.

use std::sync::atomic::{AtomicU64, Ordering};

use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::Message;
use bellwether_protocol::names::ExchangeName;

use super::relayed::{PUSH, Served, prefetch};
use super::*;
use crate::shard::dead_letter_port::{
    DeadLetterRoute, DeadMessages, MessageSize, Obstacle, SourceQueue, SourceStatus,
    TransferRequest, TransferResult, Unfinished,
};

pub const TARGET: QueueId = QueueId(Uuid::from_u128(0xdead));

/// A dead-letter router that records the transfers submitted to it. Messages are routable once
/// `bound` is nonzero, and always through the exchange `found`.
#[derive(Default)]
pub struct Kept {
    pub bound: AtomicU64,
    /// The dead letter at this offset is unroutable whatever the bindings are.
    stray: AtomicU64,
    /// The route of the dead letter at this offset is not known yet.
    unknown: AtomicU64,
    letters: Mutex<Vec<TransferRequest>>,
    /// The number of submissions still to reject.
    refuses: AtomicU64,
    /// The status of every source queue, unless they exist.
    pub sources: Mutex<Option<SourceStatus>>,
    /// Targets with a length limit, and their room in messages. Every route includes them.
    pub rooms: Mutex<std::collections::BTreeMap<QueueId, usize>>,
}

impl DeadLetterPort for Kept {
    fn source_status(&self, _: QueueId) -> SourceStatus {
        self.sources.lock().unwrap_or(SourceStatus::Exists)
    }

    fn routing_version(&self) -> u64 {
        self.bound.load(Ordering::Relaxed)
    }

    fn routes(&self, sender: &SourceQueue, dead: &DeadMessages) -> Vec<(u32, DeadLetterRoute)> {
        let route = match self.routing_version() {
            _ if dead.first.0 == self.unknown.load(Ordering::Relaxed) => {
                DeadLetterRoute::NotKnownYet
            }
            0 if sender.drops_unroutable => DeadLetterRoute::Dropped,
            0 if sender.exchange.as_str() != "found" => DeadLetterRoute::Unroutable,
            _ if dead.first.0 == self.stray.load(Ordering::Relaxed) => DeadLetterRoute::Unroutable,
            _ => {
                let rooms = self.rooms.lock();
                let others = rooms.keys().copied().filter(|target| *target != TARGET);
                DeadLetterRoute::To(others.chain([TARGET]).collect())
            }
        };
        vec![(dead.messages.count(), route)]
    }

    fn limited_among(&self, _: &[QueueId]) -> Vec<QueueId> {
        self.rooms.lock().keys().copied().collect()
    }

    fn full_among(&self, targets: &[QueueId], _: MessageSize, _: u64) -> Option<Vec<QueueId>> {
        Some(targets.iter().copied().filter(|target| self.rooms.lock()[target] == 0).collect())
    }

    fn take_room(&self, targets: &[QueueId], messages: &[Message], _: u64) -> usize {
        let mut rooms = self.rooms.lock();
        let taken = targets.iter().map(|target| rooms[target]).fold(messages.len(), usize::min);
        for target in targets {
            *rooms.get_mut(target).unwrap() -= taken;
        }
        taken
    }

    fn submit(&self, letters: TransferRequest) -> bool {
        let less = |left: u64| left.checked_sub(1);
        if self.refuses.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok() {
            return false;
        }
        self.letters.lock().push(letters);
        true
    }
}

impl Kept {
    /// Removes and returns the latest transfer.
    pub fn taken(&self) -> Option<TransferRequest> {
        self.letters.lock().pop()
    }
}

impl World {
    /// A queue with a dead-letter exchange, in which messages expire at once.
    async fn with_dead(messages: usize) -> World {
        let mut world = World::new().with_dead_letters().await;
        world.takes(&vec![Some(1); messages]).await.unwrap();
        world
    }

    pub(super) async fn with_dead_letters(mut self) -> World {
        self.dead_letters.exchange = Some(ExchangeName::new("lost").unwrap());
        self.reads(state(Some(1), &[1]), 0);
        self.serves().await;
        self
    }

    fn dead(&self) -> (u64, u64) {
        let counts = self.shard.queues[&QUEUE].log().machine().counts();
        (counts.dead_letters_waiting, counts.dead_lettered)
    }

    /// Runs ticks 500 ms of shard time apart, until `holds` returns true.
    pub(super) async fn in_time(&mut self, holds: impl Fn(&World) -> bool) {
        let mut now = Instant::now();
        let waits = async {
            while !holds(self) {
                now += Duration::from_millis(500);
                let answers: Vec<_> = std::iter::from_fn(|| self.answers.try_recv().ok()).collect();
                self.shard.turn(now, WakeReason::Tick, answers, []);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, waits).await.expect("timed out waiting for the condition");
    }

    /// Answers the next transfer with a refusal by its first target.
    pub(super) async fn defers_next_transfer(&mut self) -> TransferRequest {
        let request = self.next_request().await;
        let obstacle = Obstacle::Failed(ErrorBody::not_done(ErrorCode::QueueFull, "it is full"));
        let target = request.parts[0].routes[0][0];
        self.reports(request.result(vec![Unfinished { target, next: Seq(0), obstacle }]));
        request
    }

    pub(super) async fn next_request(&mut self) -> TransferRequest {
        self.in_time(|world| world.transfers_sent() == 1).await;
        self.mail.taken().unwrap()
    }

    fn reports(&mut self, carried: TransferResult) {
        self.shard.handle_input(ShardInput::TransferFinished { queue: QUEUE, carried });
    }

    pub(super) fn transfers_sent(&self) -> usize {
        self.mail.letters.lock().len()
    }
}

/// The first offset of each run in `request`.
fn first_offsets(request: &TransferRequest) -> Vec<u64> {
    request.parts[0].runs.iter().map(|letter| letter.run.first.0).collect()
}

/// G5: a broker that has just started must not let later dead letters pass.
#[tokio::test]
async fn dead_letter_whose_route_is_not_known_yet_holds_up_later_ones() {
    let mut world = World::new().with_dead_letters().await;
    world.mail.bound.store(1, Ordering::Relaxed);
    let first = world.shard.queues[&QUEUE].log().machine().applied().0;
    world.mail.unknown.store(first, Ordering::Relaxed);
    for waiting in 1..=2 {
        world.takes(&[Some(1)]).await.unwrap();
        world.in_time(|world| world.dead() == (waiting, 0)).await;
    }
    let unroutable = world.shard.queues[&QUEUE].log().machine().unroutable_count();
    assert_eq!((world.transfers_sent(), unroutable), (0, 0));

    world.mail.unknown.store(0, Ordering::Relaxed);
    assert_eq!(first_offsets(&world.next_request().await)[0], first);
}

/// A leader submits a transfer once, and completes it when every target queue has the messages.
#[tokio::test]
async fn dead_letters_are_transferred_once_and_removed_when_delivered() {
    let mut world = World::with_dead(3).await;
    world.mail.bound.store(1, Ordering::Relaxed);
    world.in_time(|world| world.transfers_sent() == 1).await;
    let letters = world.mail.letters.lock().pop().unwrap();
    assert_eq!((letters.parts[0].count(), letters.source.exchange.as_str()), (3, "lost"));
    assert_eq!(world.dead(), (3, 0));
    let epoch = letters.epoch;
    let first = letters.parts[0].first;
    let delivered = |epoch, first| {
        let carried = TransferResult { epoch, first, backlog: None, unfinished: Vec::new() };
        ShardInput::TransferFinished { queue: QUEUE, carried }
    };
    world.shard.handle_input(delivered(Epoch(9), first));
    world.shard.handle_input(delivered(epoch, Seq(first.0 + 1)));
    world.shard.end_turn();
    assert_eq!((world.dead(), world.transfers_sent()), ((3, 0), 0));
    // The answer may come twice.
    world.shard.handle_input(delivered(epoch, first));
    world.shard.handle_input(delivered(epoch, first));
    world.in_time(|world| world.dead() == (0, 3)).await;
    assert_eq!(world.shard.context.environment.metrics.dead_lettered_messages.get(), 3);
    assert!(world.shard.queues[&QUEUE].log().replica().stop_reason().is_none());
}

/// A missing exchange or a deleted target queue must not lose messages.
#[tokio::test]
async fn unroutable_dead_letters_are_kept_until_a_binding_exists() {
    let mut world = World::with_dead(2).await;
    world.in_time(|world| world.shard.queues[&QUEUE].log().machine().unroutable_count() == 2).await;
    assert_eq!((world.dead(), world.transfers_sent()), ((2, 0), 0));
    world.mail.bound.store(1, Ordering::Relaxed);
    world.in_time(|world| world.transfers_sent() == 1).await;
}

/// A disk read may complete after its transfer was replaced by another. Messages missing from that
/// read would be removed without ever being sent.
#[tokio::test]
async fn transfer_is_submitted_in_full_or_not_at_all() {
    let mut world = World::with_dead(3).await;
    world.mail.refuses.store(1, Ordering::Relaxed);
    world.mail.bound.store(1, Ordering::Relaxed);
    world.in_time(|world| world.mail.refuses.load(Ordering::Relaxed) == 0).await;
    world.with_work_queue(|queue, log, ctx| {
        queue.on_read(log, ctx, &ReadPurpose::Transfer { ticket: 0 }, Some(&[])).unwrap();
    });
    assert_eq!(world.transfers_sent(), 0);
    world.in_time(|world| world.transfers_sent() == 1).await;
    let letters = world.mail.letters.lock();
    assert_eq!(letters[0].batches.iter().map(|batch| batch.count()).sum::<u32>(), 3);
}

#[tokio::test]
async fn rejected_transfer_is_retried_with_the_same_sequence_numbers() {
    let mut world = World::with_dead(3).await;
    world.mail.bound.store(1, Ordering::Relaxed);
    world.in_time(|world| world.transfers_sent() == 1).await;
    let refused = world.mail.letters.lock().pop().unwrap();
    let obstacle = Obstacle::Failed(ErrorBody::not_done(ErrorCode::QueueFull, "it is full"));
    let target = refused.parts[0].routes[0][0];
    let carried = refused.result(vec![Unfinished { target, next: Seq(0), obstacle }]);
    world.shard.handle_input(ShardInput::TransferFinished { queue: QUEUE, carried });
    world.shard.end_turn();
    assert_eq!((world.dead(), world.transfers_sent()), ((3, 0), 0), "the retry should be delayed");
    world.in_time(|world| world.transfers_sent() == 1).await;
    assert_eq!(world.mail.letters.lock()[0].parts, refused.parts);
    assert_eq!(world.mail.taken().unwrap().backlog, Some(target));
}

/// If a later transfer reached the target first, it would confirm its backlog as duplicates (G7).
#[tokio::test]
async fn later_transfer_joins_the_backlog_instead_of_overtaking_it() {
    let mut world = World::new().with_dead_letters().await;
    world.takes(&[Some(1); 3]).await.unwrap();
    world.mail.bound.store(1, Ordering::Relaxed);
    let refused = world.defers_next_transfer().await;
    let target = refused.parts[0].routes[0][0];
    let retry = world.next_request().await;
    assert_eq!((retry.backlog, &retry.parts), (Some(target), &refused.parts));
    world.takes(&[Some(1); 2]).await.unwrap();
    let later = world.next_request().await;
    assert_eq!((later.backlog, &later.behind), (None, &[target].into()));
    // The backlog ends before the later transfer completes.
    world.reports(retry.result(Vec::new()));
    world.in_time(|world| world.dead() == (2, 3)).await;
    world.reports(later.result(vec![Unfinished {
        target,
        next: Seq(0),
        obstacle: Obstacle::Behind,
    }]));
    let rest = world.next_request().await;
    assert_eq!((rest.backlog, &rest.parts), (Some(target), &later.parts));
    world.reports(rest.result(Vec::new()));
    world.in_time(|world| world.dead() == (0, 5)).await;
}

/// The cache boundary can fall inside a transfer. A read from only the disk or only the cache would
/// then be incomplete, and the transfer would never be sent.
#[tokio::test]
async fn dead_letters_split_between_cache_and_disk_are_sent() {
    for cache_bytes in (1_000..2_200).step_by(100) {
        let world = World::with(|config| config.cache_bytes = cache_bytes);
        let mut world = world.with_dead_letters().await;
        for _ in 0..3 {
            world.takes(&[Some(60_000); 20]).await.unwrap();
        }
        world.mail.bound.store(1, Ordering::Relaxed);
        let sent = |world: &World| world.mail.letters.lock().pop();
        let mut letters = 0;
        while letters < 60 {
            world.in_time(|world| world.transfers_sent() == 1).await;
            let request = sent(&world).unwrap();
            let transfer = &request.parts[0];
            let batches = &request.batches;
            let held: u32 = batches.iter().map(|batch| batch.count()).sum();
            assert_eq!(u64::from(held), transfer.count(), "{cache_bytes}");
            letters += transfer.count();
            let carried = request.result(Vec::new());
            world.shard.handle_input(ShardInput::TransferFinished { queue: QUEUE, carried });
        }
    }
}

/// Parking one dead letter under the new bindings must not mark the earlier ones as checked against
/// those bindings (guarantee G10).
#[tokio::test]
async fn newly_routable_dead_letters_are_sent_although_a_later_one_is_unroutable() {
    // Fewer would be routed again as soon as the bindings change.
    let mut world = World::with_dead(1_001).await;
    let aside = |world: &World| world.shard.queues[&QUEUE].log().machine().unroutable_count();
    world.in_time(|world| aside(world) == 1_001).await;
    let later = world.end().0;
    world.takes(&[None]).await.unwrap();
    // Run a routing check now, so that the next is a second away however long the setup took.
    let looked = Instant::now() + Duration::from_mins(10);
    world.shard.turn(looked, WakeReason::Tick, [], []);
    world.mail.stray.store(later, Ordering::Relaxed);
    world.mail.bound.store(1, Ordering::Relaxed);
    let _consumer = world.attaches_holding(1, None);
    world.settles(1, Settlement::Reject, (later, later + 1));
    world.detaches();
    world.until(|world| aside(world) == 1_002).await;
    world.shard.turn(looked + Duration::from_secs(2), WakeReason::Tick, [], []);
    world.in_time(|world| world.transfers_sent() == 1).await;
}

/// A policy may reach the shard after it has already checked the bindings that came with it.
#[tokio::test]
async fn unroutable_dead_letters_are_sent_when_the_dead_letter_exchange_changes() {
    let mut world = World::with_dead(2).await;
    world.in_time(|world| world.shard.queues[&QUEUE].log().machine().unroutable_count() == 2).await;
    world.dead_letters.exchange = Some(ExchangeName::new("found").unwrap());
    world.reads(state(Some(1), &[1]), 0);
    world.in_time(|world| world.transfers_sent() == 1).await;
}

#[tokio::test]
async fn amqp_queue_drops_and_counts_unroutable_dead_letters() {
    let mut world = World::new();
    world.amqp = Some(AmqpDeclaration::default());
    let mut world = world.with_dead_letters().await;
    world.takes(&[Some(1); 2]).await.unwrap();
    world.in_time(|world| world.transfers_sent() == 1).await;
    let request = world.mail.taken().unwrap();
    let transfer = &request.parts[0];
    assert_eq!((transfer.count(), &transfer.routes), (2, &vec![Vec::new()]));
    let carried = request.result(Vec::new());
    world.shard.handle_input(ShardInput::TransferFinished { queue: QUEUE, carried });
    world.in_time(|world| world.dead() == (0, 0)).await;
    // G9: they are accounted for as dropped.
    assert_eq!(world.shard.queues[&QUEUE].log().machine().counts().dropped, 2);
    assert_eq!(world.shard.context.environment.metrics.dead_letters_dropped.get(), 2);
    assert_eq!(world.shard.context.environment.metrics.dead_lettered_messages.get(), 0);
}

#[tokio::test]
async fn unroutable_poison_message_is_kept_within_bounds_only_at_a_limit_that_the_queue_chose() {
    for is_chosen in [false, true] {
        let mut declaration = AmqpDeclaration::default();
        declaration.arguments.extend(is_chosen.then(|| ("x-delivery-limit".to_owned(), 1.into())));
        let mut queue = Served::new(|world| {
            (world.amqp, world.limits.delivery_limit) = (Some(declaration), Some(1));
            world.dead_letters.exchange = Some(ExchangeName::new("lost").unwrap());
        })
        .await;
        queue.attach(1, PUSH, prefetch(1));
        queue.publish(1);
        for _ in 0..2 {
            queue.commit().await;
            queue.settle(1, Settlement::Return, 2);
        }
        queue.commit().await;
        let machine = queue.log().machine();
        let (kept, pending) = (machine.kept_stats().delivery_limit, machine.pending_dead_letters());
        assert_eq!((kept, pending), (u64::from(is_chosen), u64::from(!is_chosen)));
        assert_eq!(machine.unroutable_count(), 1);
    }
}

#[tokio::test]
async fn amqp_queue_with_at_least_once_keeps_unroutable_dead_letters() {
    let mut declaration = AmqpDeclaration::default();
    declaration.arguments.insert("x-dead-letter-strategy".to_owned(), "at-least-once".into());
    let mut world = World::new();
    world.amqp = Some(declaration);
    let mut world = world.with_dead_letters().await;
    world.takes(&[Some(1); 2]).await.unwrap();
    world.in_time(|world| world.shard.queues[&QUEUE].log().machine().unroutable_count() == 2).await;
    assert_eq!((world.dead(), world.transfers_sent()), ((2, 0), 0));
}

/// The lost leader may have used every number up to the present.
#[tokio::test]
async fn transfer_numbers_follow_the_wall_clock_while_the_log_time_is_behind() {
    let mut world = World::new().with_dead_letters().await;
    let mut transfer_after = |ms| {
        world.shard.context.time_ms += ms;
        let log = world.shard.queues[&QUEUE].log_mut();
        match log.transfer_record(&world.shard.context, Vec::new(), Vec::new()) {
            bellwether_log::Record::Transfer(transfer) => transfer,
            other => panic!("{other:?}"),
        }
    };
    let before = transfer_after(0);
    let after = transfer_after(3_600_000);
    assert!(after.first.0 > before.first.0 + 3_600_000);
    assert_eq!(after.time_ms, before.time_ms, "the wall clock must age no message (G15)");
}
