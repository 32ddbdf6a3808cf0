//! Dead letters, and moves of messages between queues.

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_log::{Record, RemovalReason, Transfer, TransferRun};
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_queue::{
    DEAD_LETTERS_MAX, LeaderOptions, LengthLimit, Queue, TRANSFER_MESSAGES_MAX,
};

const DEAD_LETTERING: LeaderOptions =
    LeaderOptions { delivery_limit: 1, dead_letters: true, ..LeaderOptions::DEFAULT };

fn target_routes() -> Vec<Vec<QueueId>> {
    vec![vec![QueueId(uuid::Uuid::from_u128(7))]]
}

/// Starts a transfer of all routable dead letters, as the leader does.
pub fn start_transfer(queue: &mut Fixture) -> Option<Transfer> {
    let dead_letters = queue.queue.next_dead_letters();
    if !dead_letters.is_empty() {
        let record = queue.queue.transfer_record(queue.time_ms, target_routes(), dead_letters);
        queue.append(record);
    }
    queue.queue.current_transfer().cloned()
}

pub fn complete_transfer(queue: &mut Fixture, back: &[OffsetRange]) {
    queue.append(Record::CompleteTransfer { reroute: back.to_vec() });
}

fn runs(transfer: &Transfer) -> Vec<(OffsetRange, RemovalReason)> {
    transfer.runs.iter().map(|transfer_run| (transfer_run.run, transfer_run.why)).collect()
}

#[test]
fn removed_message_is_kept_as_a_dead_letter_until_its_transfer_completes() {
    let mut queue = Fixture::with_options(DEAD_LETTERING).consumer("a", 10);
    queue.publishes_with_deadlines(&[9_000, 9_000, 9_000, 3_000]);
    assert_eq!(queue.delivers(), [fresh("a", 1, 5)]);
    queue.rejects("a", &[(1, 2)]);
    queue.returns("a", &[(2, 3)]);
    assert_eq!(queue.delivers(), [again("a", 2, 3, 1)]);
    queue.returns("a", &[(2, 3)]);
    queue.returns("a", &[(4, 5)]);
    queue.advance_to(3_000);
    assert_eq!(queue.delivers(), []);
    let counts = queue.counts();
    assert_eq!((counts.dead_letters_waiting, counts.delivered, counts.ready), (3, 1, 0));
    assert_eq!(
        (queue.gone.clone(), queue.queue.unsettled_in(range(0, 9))),
        (vec![], vec![range(1, 5)])
    );
    let transfer = start_transfer(&mut queue).unwrap();
    let died = [
        (range(1, 2), RemovalReason::Rejected),
        (range(2, 3), RemovalReason::Undeliverable),
        (range(4, 5), RemovalReason::Expired),
    ];
    assert_eq!(runs(&transfer), died);
    queue.purges();
    assert_eq!(queue.counts().dead_letters_waiting, 3, "a purge must spare dead letters");
    complete_transfer(&mut queue, &[]);
    let counts = queue.counts();
    assert_eq!((counts.dead_lettered, counts.dead_letters_waiting, counts.gone()), (3, 0, 3));
    assert_eq!(queue.gone, [range(1, 2), range(2, 3), range(4, 5)]);
}

/// With new sequence numbers, targets that already have the dead letters would store them twice
/// (guarantee G7). A different target might mistake them for duplicates.
#[test]
fn next_leader_repeats_a_transfer_with_the_same_sequence_numbers_and_targets() {
    let mut queue = Fixture::with_options(DEAD_LETTERING).messages(5).consumer("a", 3);
    let checkpoint = queue.queue.checkpoint();
    queue.delivers();
    queue.rejects("a", &[(1, 3)]);
    let transfer = start_transfer(&mut queue).unwrap();
    queue.rejects("a", &[(3, 4)]);
    for from in [checkpoint, queue.queue.checkpoint()] {
        queue.fails_over(&from);
        assert_eq!(queue.queue.current_transfer(), Some(&transfer));
        assert_eq!(queue.queue.next_dead_letters(), [], "only one transfer may run at a time");
    }
    complete_transfer(&mut queue, &[]);
    let next = start_transfer(&mut queue).unwrap();
    assert_eq!(runs(&next), [(range(3, 4), RemovalReason::Rejected)]);
    assert!(next.first.0 >= transfer.first.0 + transfer.count(), "a sequence number was reused");
}

/// One transfer has dead letters for two queues, and the next leader restores it from a checkpoint.
/// If all went to the first queue, they would count as dead-lettered and the second queue would
/// never get its share (guarantee G9).
#[test]
fn checkpoint_keeps_the_route_of_each_dead_letter_in_a_transfer() {
    let mut queue = Fixture::with_options(DEAD_LETTERING).messages(2).consumer("a", 2);
    queue.delivers();
    queue.rejects("a", &[(1, 3)]);
    let routes = [7, 8].map(|id| vec![QueueId(uuid::Uuid::from_u128(id))]).to_vec();
    let transfer_run = |run, route| TransferRun { run, why: RemovalReason::Rejected, route };
    let dead_letters = vec![transfer_run(range(1, 2), 0), transfer_run(range(2, 3), 1)];
    let record = queue.queue.transfer_record(queue.time_ms, routes, dead_letters);
    queue.append(record);
    let transfer = queue.queue.current_transfer().cloned().unwrap();
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint);
    assert_eq!(queue.queue.current_transfer(), Some(&transfer));
}

/// An unclean election picks a replica that lacks the last transfer. If it reused that transfer's
/// sequence numbers, the targets would confirm new dead letters as duplicates and lose them.
#[test]
fn dead_letter_sequence_numbers_are_not_reused_after_an_unclean_election() {
    let (mut numbers, mut queue) = (Vec::new(), Fixture::with_options(DEAD_LETTERING).messages(2));
    let before = (queue.queue.checkpoint(), queue.log.len());
    for _ in 0..2 {
        queue.log.truncate(before.1);
        queue.forgets(&before.0);
        queue.time_ms += 1;
        queue.joins("a", 1);
        queue.delivers();
        queue.rejects("a", &[(1, 2)]);
        numbers.push(start_transfer(&mut queue).unwrap().first);
    }
    assert!(numbers[0] < numbers[1], "{numbers:?}");
}

#[test]
fn unroutable_dead_letters_are_skipped_until_routing_is_retried() {
    let mut queue = Fixture::with_options(DEAD_LETTERING).messages(4).consumer("a", 4);
    queue.delivers();
    queue.rejects("a", &[(1, 5)]);
    queue.queue.mark_unroutable(range(1, 3));
    assert_eq!(
        runs(&start_transfer(&mut queue).unwrap()),
        [(range(3, 5), RemovalReason::Rejected)]
    );
    complete_transfer(&mut queue, &[range(4, 6)]);
    assert_eq!(queue.counts().dead_letters_waiting, 2, "a partly covered run must not be rerouted");
    assert_eq!(queue.queue.next_dead_letters(), []);
    queue.queue.retry_unroutable();
    assert_eq!(
        runs(&start_transfer(&mut queue).unwrap()),
        [(range(1, 3), RemovalReason::Rejected)]
    );
    complete_transfer(&mut queue, &[range(0, 9)]);
    assert_eq!(queue.queue.next_dead_letters().len(), 1, "the rerouted run must be offered again");
}

#[test]
fn dead_letter_in_a_cycle_is_discarded_and_counted_as_dropped() {
    let mut queue = Fixture::with_options(DEAD_LETTERING).messages(1).consumer("a", 1);
    queue.delivers();
    queue.rejects("a", &[(1, 2)]);
    let dead_letters = queue.queue.next_dead_letters();
    let record = queue.queue.transfer_record(1, vec![vec![]], dead_letters);
    queue.append(record);
    complete_transfer(&mut queue, &[]);
    let counts = queue.counts();
    assert_eq!((counts.dropped, counts.dead_lettered, counts.dead_letters_waiting), (1, 0, 0));
}

/// Otherwise two full queues that dead-letter to each other, or one that dead-letters to itself,
/// would deadlock: each would refuse dead letters until it had sent its own.
#[test]
fn routable_dead_letters_do_not_block_incoming_dead_letters() {
    let length_limit = LengthLimit { messages: Some(2), bytes: None, reject_publish: true };
    let mut queue = Fixture::with_options(LeaderOptions { length_limit, ..DEAD_LETTERING })
        .messages(2)
        .consumer("a", 2);
    queue.delivers();
    queue.rejects("a", &[(1, 3)]);
    assert!(
        queue.queue.is_full(false).is_some(),
        "waiting dead letters must count against the length limit for publishes"
    );
    assert_eq!(queue.queue.is_full(true), None);
    queue.queue.mark_unroutable(range(1, 3));
    assert!(queue.queue.is_full(true).is_some(), "unroutable dead letters must fill the queue");
}

/// Waiting dead letters cost only disk space and a bitmap, so the checkpoint stays small.
#[test]
fn a_million_dead_letters_fill_the_queue_and_are_transferred_in_batches() {
    let mut queue = Fixture::with_options(DEAD_LETTERING).messages(DEAD_LETTERS_MAX as u32);
    queue.joins("a", u32::MAX);
    queue.delivers();
    assert_eq!(queue.queue.is_full(false), None);
    queue.rejects("a", &[(1, 1 + DEAD_LETTERS_MAX)]);
    assert!(queue.queue.is_full(false).unwrap().starts_with("1000000 dead letters"));
    let dead_letters = queue.queue.next_dead_letters();
    let expected = TransferRun {
        run: range(1, 1 + TRANSFER_MESSAGES_MAX),
        why: RemovalReason::Rejected,
        route: 0,
    };
    assert_eq!(dead_letters, [expected]);
    let bytes = queue.queue.checkpoint().len();
    assert!(bytes < 10_000, "{bytes} bytes");
}

/// An invalid record must fail when it is applied, before it can reach a checkpoint.
#[test]
fn transfer_of_a_message_that_is_not_dead_stops_the_queue() {
    let mut queue = Queue::new();
    queue.apply(range(0, 1).first, &crate::fixture::epoch_start(1, 1), &mut Vec::new()).unwrap();
    queue.apply(range(1, 2).first, &crate::fixture::enqueue(None, 1, 1), &mut Vec::new()).unwrap();
    let dead_letters =
        vec![TransferRun { run: range(1, 2), why: RemovalReason::Expired, route: 0 }];
    let transfer = queue.transfer_record(1, target_routes(), dead_letters);
    let error = queue.apply(range(2, 3).first, &transfer, &mut Vec::new()).unwrap_err();
    assert!(error.what.contains("not dead"), "{error}");
}

/// A connection breaks with an ack in flight, and the message is dead-lettered as a result. If the
/// claim reported it as settled, the consumer would consider it done while another consumer reads
/// it from the dead-letter queue.
#[test]
fn claim_does_not_report_a_dead_letter_as_settled() {
    let mut queue = Fixture::with_options(DEAD_LETTERING).messages(3).consumer("a", 3);
    queue.delivers();
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.rejects("a", &[(2, 3)]);
    queue.joins("b", 3);
    assert_eq!(queue.claims("b", &[(1, 3)]), (vec![], vec![range(1, 2)]));
    let dead_letters = queue.queue.next_dead_letters();
    let record = queue.queue.transfer_record(0, target_routes(), dead_letters);
    queue.append(record);
    queue.append(Record::CompleteTransfer { reroute: vec![] });
    assert_eq!(
        queue.claims("b", &[(1, 3)]),
        (vec![], vec![range(1, 2)]),
        "a transferred dead letter must not be reported as settled"
    );
}

/// Settles the ranges as moved and starts their transfer, as the leader does.
fn moves(queue: &mut Fixture, name: &'static str, ranges: &[(u64, u64)]) -> Transfer {
    assert!(queue.queue.can_move());
    let runs = queue.settles(name, ranges).unwrap();
    let transfer_run = |run| TransferRun { run, why: RemovalReason::Moved, route: 0 };
    let record = queue.queue.transfer_record(
        queue.time_ms,
        target_routes(),
        runs.into_iter().map(transfer_run).collect(),
    );
    queue.append(record);
    queue.queue.current_transfer().cloned().unwrap()
}

/// The moving client and the leader both die. A resend with new sequence numbers or to another
/// queue would duplicate the messages, and forgetting the transfer would lose them.
#[test]
fn moved_message_is_kept_until_the_target_has_it_and_then_counts_as_settled() {
    let mut queue = Fixture::queue().messages(5).consumer("a", 5);
    let checkpoint = queue.queue.checkpoint();
    queue.delivers();
    let transfer = moves(&mut queue, "a", &[(1, 2), (3, 5)]);
    let counts = queue.counts();
    assert_eq!((counts.dead_letters_waiting, counts.delivered, counts.settled), (3, 2, 0));
    assert_eq!(queue.gone, [], "bodies must be kept until the transfer completes");
    for from in [checkpoint, queue.queue.checkpoint()] {
        queue.fails_over(&from);
        assert_eq!(queue.queue.current_transfer(), Some(&transfer));
        assert!(
            queue.queue.is_moving() && !queue.queue.can_move(),
            "only one transfer may run at a time"
        );
        let claimed = queue.joins("a", 5).claims("a", &[(1, 6)]);
        assert_eq!(claimed, (vec![range(2, 3), range(5, 6)], vec![range(1, 2), range(3, 5)]));
    }
    complete_transfer(&mut queue, &[]);
    let counts = queue.counts();
    assert_eq!((counts.settled, counts.dead_lettered, counts.dead_letters_waiting), (3, 0, 0));
    assert_eq!(queue.gone, [range(1, 2), range(3, 5)]);
    assert!(queue.queue.can_move());
}

/// The target queue may be leaderless for a while. If compaction freed the segment meanwhile, the
/// messages could be neither sent nor requeued, and would be lost (guarantee G1).
#[test]
fn compaction_keeps_messages_that_are_being_moved() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 3);
    queue.delivers();
    moves(&mut queue, "a", &[(1, 3)]);
    assert_eq!(queue.queue.unsettled_in(range(0, 9)), [range(1, 4)]);
    complete_transfer(&mut queue, &[]);
    assert_eq!(queue.queue.unsettled_in(range(0, 9)), [range(3, 4)]);
}

/// The target queue is deleted during the transfer.
#[test]
fn move_to_a_deleted_queue_requeues_the_messages_in_place() {
    let mut queue = Fixture::queue();
    queue.publishes_with_sizes(&[10, 20, 30, 40]).joins("a", 3);
    queue.delivers();
    moves(&mut queue, "a", &[(1, 3)]);
    assert_eq!(queue.counts().bytes, 70);
    complete_transfer(&mut queue, &[range(1, 3)]);
    let counts = queue.counts();
    assert_eq!((counts.ready, counts.delivered, counts.bytes), (3, 1, 100));
    assert_eq!(
        queue.joins("b", 10).delivers(),
        [again("a", 1, 3, 1), fresh("b", 4, 5)],
        "messages of a failed move must be marked as redelivered"
    );
    let restored = Queue::restore(&queue.queue.checkpoint()).unwrap();
    assert_eq!(restored.counts().bytes, 100);
}

/// A move spans a failover, and its target is deleted before the new leader delivers anything. If
/// the leader delivered the messages both as requeued and in offset order, two consumers would hold
/// them at once (guarantee G6).
#[test]
fn messages_of_a_move_that_fails_after_a_failover_are_delivered_once() {
    let mut queue = Fixture::queue().messages(4).consumer("a", 2);
    queue.delivers();
    moves(&mut queue, "a", &[(1, 3)]);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint);
    complete_transfer(&mut queue, &[range(1, 3)]);
    assert_eq!(queue.joins("b", 2).delivers(), [again("b", 1, 3, 1)]);
    assert_eq!(queue.joins("c", 2).delivers(), [again("c", 3, 5, 0)]);
}

/// A purge covers only messages that were ready when it was requested, not those that became ready
/// before it committed.
#[test]
fn purge_spares_messages_of_a_move_that_fails_before_the_purge_commits() {
    let mut queue = Fixture::queue().messages(5).consumer("a", 3);
    queue.delivers();
    moves(&mut queue, "a", &[(1, 3)]);
    let mut queue = queue.holding_commits_back();
    complete_transfer(&mut queue, &[range(1, 3)]);
    queue.purges().commits();
    assert_eq!(queue.purged, [2], "only the undelivered messages may be purged");
    assert_eq!(queue.delivers(), [again("a", 1, 3, 1)]);
}

#[test]
fn move_of_a_missing_message_stops_the_queue() {
    let mut queue = Queue::new();
    queue.apply(range(0, 1).first, &crate::fixture::epoch_start(1, 1), &mut Vec::new()).unwrap();
    let dead_letters = vec![TransferRun { run: range(0, 1), why: RemovalReason::Moved, route: 0 }];
    let transfer = queue.transfer_record(1, target_routes(), dead_letters);
    let error = queue.apply(range(1, 2).first, &transfer, &mut Vec::new()).unwrap_err();
    assert!(error.what.contains("a moved message is not in the queue"), "{error}");
}
