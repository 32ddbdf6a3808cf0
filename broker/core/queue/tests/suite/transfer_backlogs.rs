//! Transfer backlogs against a model that lists each target's messages, and their stored formats.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{Batch, Record, RemovalReason, TargetProgress, Transfer, TransferRun};
use bellwether_protocol::ids::{Epoch, Offset, QueueId, Seq};
use bellwether_queue::{LeaderOptions, LengthLimit, Queue};

use crate::fixture::{Fixture, again, enqueue, range};

const CHECKPOINT_VERSION_11: &[u8] = include_bytes!("../../fixtures/checkpoint-version-11");
const BATCH_KIND_21: &[u8] = include_bytes!("../../fixtures/batch-kind-21");

const DEAD_LETTERING: LeaderOptions =
    LeaderOptions { dead_letters: true, ..LeaderOptions::DEFAULT };

fn id(number: u64) -> QueueId {
    QueueId(uuid::Uuid::from_u128(number.into()))
}

/// `target` has stored the messages below the sequence number `next`.
fn stored_below(target: u64, next: u64) -> TargetProgress {
    TargetProgress { target: id(target), next: Seq(next), is_deleted: false }
}

/// `target` stored the messages below the sequence number `next`, and was then deleted.
fn deleted_at(target: u64, next: u64) -> TargetProgress {
    TargetProgress { is_deleted: true, ..stored_below(target, next) }
}

/// A queue whose consumer "a" holds `messages`, from offset 1 on.
fn holding(messages: u32) -> Fixture {
    let mut queue =
        Fixture::with_options(DEAD_LETTERING).messages(messages).consumer("a", messages);
    queue.delivers();
    queue
}

/// Starts a transfer to `targets`, and completes it before any of them has stored anything. Returns
/// its first sequence number.
fn defer(queue: &mut Fixture, runs: Vec<TransferRun>, targets: &[u64]) -> u64 {
    let routes = vec![targets.iter().copied().map(id).collect()];
    queue.append(queue.queue.transfer_record(queue.time_ms, routes, runs));
    let first = queue.queue.current_transfer().unwrap().first;
    let targets = targets.iter().map(|target| stored_below(*target, 0)).collect();
    queue.append(Record::TransferProgress { completes: true, targets });
    first.0
}

fn defer_dead(queue: &mut Fixture, targets: &[u64]) -> u64 {
    let runs = queue.queue.next_dead_letters();
    defer(queue, runs, targets)
}

fn advance(queue: &mut Fixture, progress: TargetProgress) {
    queue.append(Record::TransferProgress { completes: false, targets: vec![progress] });
}

/// The sequence number and offset of each message for `target`.
fn messages_of(parts: &[Transfer], target: QueueId) -> Vec<(u64, u64)> {
    let mut messages = Vec::new();
    for part in parts {
        for (first, one) in
            part.numbered_runs().filter(|(_, it)| part.route_of(it).contains(&target))
        {
            messages.extend((first.0..).zip(one.run.first.0..one.run.end.0));
        }
    }
    messages
}

/// The model has one route for each non-empty subset of its four targets.
const ROUTES: u64 = 15;
const MODEL_MESSAGES: u32 = 200;

struct Model {
    queue: Fixture,
    seed: u64,
    lacking: BTreeMap<QueueId, Vec<(u64, u64)>>,
    /// The offsets that some target has stored.
    stored: BTreeSet<u64>,
}

impl Model {
    /// A pseudo-random number below `end`.
    fn below(&mut self, end: u64) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.seed >> 33) % end
    }

    /// The target stores some of its messages, and may be deleted.
    fn stores(&mut self, target: u64) -> TargetProgress {
        let count = self.below(9) as usize;
        let is_deleted = self.below(12) == 0;
        let lacking = self.lacking.entry(id(target)).or_default();
        let mut next = 0;
        for (number, offset) in lacking.drain(..count.min(lacking.len())) {
            self.stored.insert(offset);
            next = number + 1;
        }
        if is_deleted {
            lacking.clear();
            return deleted_at(target, next);
        }
        stored_below(target, next)
    }

    /// Transfers the waiting dead letters to random targets. Target 4 never falls behind.
    fn transfer(&mut self) {
        let mut runs = self.queue.queue.next_dead_letters();
        for run in &mut runs {
            run.route = self.below(ROUTES) as u32;
        }
        let route = |bits: u64| (1..=4).filter(|n| bits >> (n - 1) & 1 == 1).map(id).collect();
        let record = self.queue.queue.transfer_record(
            self.queue.time_ms,
            (1..=ROUTES).map(route).collect(),
            runs,
        );
        self.queue.append(record);
        let parts = [self.queue.queue.current_transfer().unwrap().clone()];
        self.stored.extend(messages_of(&parts, id(4)).into_iter().map(|(_, offset)| offset));
        for target in (1..=3).map(id) {
            self.lacking.entry(target).or_default().extend(messages_of(&parts, target));
        }
        let targets = (1..=3).map(|target| self.stores(target)).collect();
        self.queue.append(Record::TransferProgress { completes: true, targets });
    }

    fn check(&self, messages: u64) {
        let checkpoint = self.queue.queue.checkpoint();
        let restored = Queue::restore(&checkpoint).unwrap();
        assert_eq!(restored.checkpoint(), checkpoint);
        let lacked: BTreeSet<_> = self.lacking.values().flatten().map(|(_, at)| *at).collect();
        let is_kept = |at: &u64| lacked.contains(at) || !self.stored.contains(at);
        let kept: Vec<_> = (1..=messages).filter(is_kept).collect();
        for queue in [&self.queue.queue, &restored] {
            for (target, lacking) in &self.lacking {
                assert_eq!(&messages_of(&queue.backlog_front(*target, 1024), *target), lacking);
            }
            assert_eq!(Vec::from_iter(queue.unsettled().flat_map(|it| it.first.0..it.end.0)), kept);
            assert_eq!(queue.counts().dead_lettered, messages - kept.len() as u64);
        }
    }
}

/// A message must keep its sequence number and its turn (G7), and stay until every target that
/// still exists has it (G9).
#[test]
fn each_target_lacks_exactly_what_it_has_not_stored_in_the_order_of_the_transfers() {
    for seed in 0..40 {
        let mut model = Model {
            queue: holding(MODEL_MESSAGES),
            seed,
            lacking: BTreeMap::new(),
            stored: BTreeSet::new(),
        };
        let mut held: Vec<_> = (0..40).map(|n| (1 + 5 * n, 6 + 5 * n)).collect();
        while !held.is_empty() || model.queue.queue.has_dead_letters() {
            model.queue.time_ms += model.below(2);
            match model.below(8) {
                0..=3 if !held.is_empty() => {
                    let run = held.remove(model.below(held.len() as u64) as usize);
                    model.queue.rejects("a", &[run]);
                }
                0 => {
                    model.queue.fails_over(&model.queue.queue.checkpoint());
                }
                1 => {
                    model.queue.purges();
                }
                4 => model.transfer(),
                other => {
                    let progress = model.stores(1 + other % 3);
                    advance(&mut model.queue, progress);
                }
            }
            model.check(MODEL_MESSAGES.into());
        }
    }
}

#[test]
fn large_backlog_stays_small_while_another_target_takes_its_messages_in_small_steps() {
    let mut queue = holding(102_400);
    queue.rejects("a", &[(1, 102_401)]);
    for _ in 0..100 {
        let first = defer_dead(&mut queue, &[1, 2]);
        for step in 1..=16 {
            advance(&mut queue, stored_below(2, first + 64 * step));
        }
    }
    assert_eq!([1, 2].map(|n| queue.queue.backlog_len(id(n))), [102_400, 0]);
    assert!(queue.queue.checkpoint().len() < 2_000);
    assert!(queue.queue.has_backlog_capacity());
    assert!((1..300_000).contains(&queue.queue.index_bytes()));
}

#[test]
fn backlogs_have_no_capacity_at_their_limit_until_one_ends() {
    const TARGETS_MAX: u64 = 16_384;
    let mut queue = holding(1);
    queue.rejects("a", &[(1, 2)]);
    defer_dead(&mut queue, &Vec::from_iter(1..=TARGETS_MAX));
    assert!(!queue.queue.has_backlog_capacity());
    advance(&mut queue, deleted_at(1, 0));
    assert!(queue.queue.has_backlog_capacity());
}

#[test]
fn moved_messages_that_a_deleted_target_lacked_return_to_the_queue() {
    let mut queue = holding(4);
    let run = queue.settles("a", &[(1, 4)]).unwrap()[0];
    let first =
        defer(&mut queue, vec![TransferRun { run, why: RemovalReason::Moved, route: 0 }], &[1]);
    queue.rejects("a", &[(4, 5)]);
    defer_dead(&mut queue, &[1]);
    assert_eq!(queue.claims("a", &[(4, 5)]), (vec![], vec![]), "a dead letter is not settled");
    queue.fails_over(&queue.queue.checkpoint());
    assert!(queue.queue.has_moves_waiting_for(id(1)));
    assert_eq!(queue.queue.backlog_front(id(1), 9).len(), 1, "moves have their own producer");
    advance(&mut queue, deleted_at(1, first + 1));
    assert_eq!(queue.joins("b", 9).delivers(), [again("b", 2, 4, 1)]);
    assert_eq!(queue.counts().settled, 1);
    assert_eq!(queue.queue.next_dead_letters()[0].run, range(4, 5));
}

#[test]
fn refused_messages_take_no_room_and_are_not_delivered_by_the_next_leader() {
    let length_limit = LengthLimit { messages: Some(1), bytes: None, reject_publish: true };
    let options = LeaderOptions { length_limit, ..DEAD_LETTERING };
    let mut queue = Fixture::with_options(options).holding_commits_back();
    let Record::Enqueue(mut refused) = enqueue(None, 2, 2) else { unreachable!() };
    refused.mark_refused();
    queue.append(Record::Enqueue(refused));
    assert_eq!(queue.queue.is_full(true), None);
    queue.commits();
    queue.fails_over(&queue.queue.checkpoint());
    let removal = Record::DeadLetter { why: RemovalReason::Expired, ranges: vec![range(1, 3)] };
    assert_eq!(queue.queue.refused_in(&removal), 2);
    queue.advance_to(queue.time_ms);
    queue.commits();
    assert_eq!(queue.joins("a", 9).delivers(), []);
    assert_eq!(queue.counts().dead_letters_waiting, 2);
}

#[test]
fn stored_checkpoint_and_batch_are_those_that_a_queue_writes() {
    let mut queue = holding(5);
    queue.rejects("a", &[(3, 6)]);
    let first = defer_dead(&mut queue, &[1, 2, 3]);
    queue.rejects("a", &[(1, 2)]);
    defer_dead(&mut queue, &[1]);
    let targets = vec![stored_below(1, first + 2), deleted_at(3, 0)];
    let record = Record::TransferProgress { completes: false, targets };
    let batch = Batch::encode(id(9), Epoch(1), Offset(12), &record);
    queue.append(record.clone());
    assert_eq!(queue.queue.checkpoint(), CHECKPOINT_VERSION_11);
    assert_eq!(batch.bytes(), BATCH_KIND_21);

    let front = Queue::restore(CHECKPOINT_VERSION_11).unwrap().backlog_front(id(1), 9);
    assert_eq!(messages_of(&front, id(1)), [(first + 2, 5), (first + 3, 1)]);
    let stored = Batch::decode(&mut BATCH_KIND_21.into()).unwrap();
    assert_eq!(CHECKPOINT_VERSION_11[0], 11);
    assert_eq!(stored.kind() as u8, 21);
    assert_eq!(stored.record().unwrap(), record);
}

#[test]
fn corrupt_checkpoint_is_refused_or_has_consistent_backlogs() {
    for bit in 0..CHECKPOINT_VERSION_11.len() * 8 {
        let mut bytes = CHECKPOINT_VERSION_11.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let Ok(queue) = Queue::restore(&bytes) else { continue };
        for target in queue.backlog_targets() {
            let count: u64 = queue.backlog_front(target, 9).iter().map(Transfer::count).sum();
            assert!((1..=queue.backlog_len(target)).contains(&count), "bit {bit}");
        }
    }
}
