//! Scheduled messages: never early (G15), and how they combine with the other features.

use bellwether_log::{Batch, DeliveryWindow, MessageAttributes, Record, RemovalReason};
use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use bellwether_queue::{LeaderOptions, LengthLimit, Queue};

use crate::dead::{complete_transfer, start_transfer};
use crate::fixture::{Fixture, again, due_at, fresh, in_group, range};

fn listed(queue: &Fixture) -> Vec<(u64, u64)> {
    let all = queue.queue.list_scheduled(None, usize::MAX);
    all.into_iter().map(|message| (message.due_ms, message.offset.0)).collect()
}

fn change(queue: &mut Fixture, first: u64, end: u64, cancel: bool) -> u64 {
    let changed = queue.queue.change_scheduled(&[range(first, end)], cancel).unwrap();
    changed.map_or(0, |(record, messages)| {
        queue.append(record);
        messages
    })
}

#[test]
fn scheduled_message_waits_until_it_is_due_and_holds_nothing_back() {
    let mut queue = Fixture::queue().consumer("a", 10);
    queue.publishes_due_at(&[3_000, 0, 2_000]).publishes(1);
    assert_eq!(queue.delivered_offsets(), [2, 4]);
    assert_eq!((queue.counts().ready, queue.counts().delayed, queue.queue.waiting()), (2, 2, 0));
    assert_eq!(queue.queue.next_release(), Some(2_000));
    assert_eq!(queue.releases_at(1_999).delivers(), []);
    assert_eq!(queue.releases_at(2_000).delivers(), [fresh("a", 3, 4)]);
    assert_eq!(queue.releases_at(9_000).delivers(), [fresh("a", 1, 2)]);
    assert_eq!(queue.queue.next_release(), None);
}

#[test]
fn message_is_delivered_only_once_its_release_is_committed() {
    let mut queue = Fixture::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_due_at(&[2_000]).commits();
    assert_eq!(queue.releases_at(2_000).delivers(), []);
    assert_eq!(queue.commits().delivered_offsets(), [1]);
}

#[test]
fn restored_queue_rebuilds_its_due_times_from_the_log() {
    let mut queue = Fixture::queue();
    queue.publishes_due_at(&[5_000, 2_000]).publishes_due_at(&[4_000]).releases_at(2_000);
    let checkpoint = queue.queue.checkpoint();
    queue.publishes_due_at(&[3_000]).fails_over(&checkpoint).joins("b", 10);
    assert_eq!((queue.queue.is_indexed(), queue.queue.scheduled()), (false, 3));
    assert_eq!(queue.delivered_offsets(), [2]);
    assert_eq!(listed(queue.indexes()), [(3_000, 5), (4_000, 3), (5_000, 1)]);
    assert_eq!(queue.releases_at(4_000).delivered_offsets(), [3, 5]);
}

/// Released messages are delivered out of offset order, so the window cannot locate them. They must
/// not use it up either.
#[test]
fn new_leader_marks_released_messages_and_the_window_of_the_others() {
    let mut queue = Fixture::queue();
    queue.publishes_due_at(&[9_000; 40]).publishes(40).publishes_due_at(&[2_000; 40]);
    queue.releases_at(2_000);
    let (_, last) = queue.log.last().unwrap();
    queue.queue.apply_header(last, DeliveryWindow::covering(32));
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).indexes().joins("b", 1_000);
    queue.queue.apply_header(&Record::Requeue { ranges: Vec::new() }, DeliveryWindow::UNBOUNDED);
    let marked = [again("b", 41, 73, 0), fresh("b", 73, 81), again("b", 81, 121, 0)];
    assert_eq!(queue.delivers(), marked);
    assert_eq!(queue.releases_at(9_000).delivers(), [fresh("b", 1, 41)]);
}

#[test]
fn pages_follow_the_due_times_across_chunks() {
    let mut queue = Fixture::queue();
    let times: Vec<u64> = (0..5_000).map(|at| 2_000 + at * 7_919 % 997).collect();
    queue.publishes_due_at(&times);
    let mut expected: Vec<_> = times.iter().copied().zip(1..).collect();
    expected.sort_unstable();
    let (mut paged, mut after) = (Vec::new(), None);
    while let page @ [.., last] = &queue.queue.list_scheduled(after, 700)[..] {
        paged.extend(page.iter().map(|message| (message.due_ms, message.offset.0)));
        after = Some(*last);
    }
    assert_eq!(paged, expected);
}

#[test]
fn operator_releases_and_cancels_only_what_is_still_scheduled() {
    let mut queue = Fixture::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_due_at(&[0, 5_000, 6_000, 7_000]).commits();
    assert_eq!(change(&mut queue, 1, 3, false), 1);
    assert_eq!(change(&mut queue, 1, 4, true), 1);
    assert_eq!(queue.commits().releases_at(6_500).commits().delivered_offsets(), [1, 2]);
    assert_eq!((listed(&queue), queue.counts().settled), (vec![(7_000, 4)], 1));
}

#[test]
fn cancelled_message_is_not_released_while_its_cancellation_is_uncommitted() {
    let mut queue = Fixture::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_due_at(&[2_000]).commits();
    assert_eq!(change(&mut queue, 1, 2, true), 1);
    assert_eq!(queue.queue.release_due(2_000), None);
}

#[test]
fn purge_removes_scheduled_messages_even_during_their_release() {
    let mut queue = Fixture::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_due_at(&[2_000, 5_000]).commits().releases_at(2_000).purges();
    assert_eq!(queue.commits_one().delivers(), []);
    assert_eq!(queue.commits().releases_at(9_000).commits().delivers(), []);
    assert_eq!((&queue.purged[..], listed(&queue)), (&[2][..], Vec::new()));
}

#[test]
fn length_limit_ignores_messages_until_they_are_due() {
    let length_limit = LengthLimit { messages: None, bytes: Some(10), reject_publish: false };
    let mut queue = Fixture::with_options(LeaderOptions { length_limit, ..LeaderOptions::DEFAULT });
    queue.publishes_each([2_000, 0].map(|at| MessageAttributes { bytes: 10, ..due_at(at) }));
    assert_eq!(queue.drops().counts().dropped, 0);
    let checkpoint = queue.queue.checkpoint();
    assert_eq!(queue.fails_over(&checkpoint).indexes().drops().counts().dropped, 0);
    assert_eq!(queue.releases_at(2_000).drops().gone, [range(1, 2)]);
}

#[test]
fn message_that_expired_before_a_late_release_is_not_delivered() {
    let mut queue = Fixture::queue().consumer("a", 10);
    queue.publishes_each([MessageAttributes { expires_ms: Some(3_000), ..due_at(2_000) }]);
    assert_eq!(queue.releases_at(4_000).delivers(), []);
    assert_eq!(queue.advance_to(4_000).counts().expired, 1);
}

#[test]
fn delay_queue_passes_an_overdue_backlog_on_in_order_of_due_time() {
    let options =
        LeaderOptions { is_delay_queue: true, dead_letters: true, ..LeaderOptions::DEFAULT };
    let mut queue = Fixture::with_options(options).consumer("a", 10);
    queue.publishes_due_at(&[4_000, 2_000, 2_050]).releases_at(9_000).releases_at(9_000);
    let due = Record::DeadLetter { why: RemovalReason::Expired, ranges: vec![range(2, 4)] };
    assert_eq!(queue.log.last().map(|(_, record)| record), Some(&due));
    assert_eq!((queue.delivers(), queue.queue.scheduled()), (Vec::new(), 1));
}

#[test]
fn delay_queue_keeps_up_when_each_transfer_is_slow() {
    const TRANSFER_MS: u64 = 300;
    let options =
        LeaderOptions { is_delay_queue: true, dead_letters: true, ..LeaderOptions::DEFAULT };
    let mut queue = Fixture::with_options(options);
    queue.publishes_due_at(&(2_000..32_000).step_by(20).collect::<Vec<_>>());
    for now_ms in (2_000..32_000).step_by(TRANSFER_MS as usize) {
        queue.releases_at(now_ms);
        assert!(start_transfer(&mut queue).is_some(), "nothing was passed on at {now_ms} ms");
        complete_transfer(&mut queue, &[]);
        let late_ms = now_ms.saturating_sub(queue.queue.next_release().unwrap_or(now_ms));
        assert!(late_ms <= TRANSFER_MS, "at {now_ms} ms a message is {late_ms} ms overdue");
    }
}

/// The queue of the test below, and its records of kinds 16 and 17.
const CHECKPOINT_VERSION_8: &[u8] = include_bytes!("../../fixtures/checkpoint-version-8");
const BATCHES_KIND_16_AND_17: &[u8] = include_bytes!("../../fixtures/batches-kind-16-and-17");

#[test]
fn stored_checkpoint_and_batches_keep_due_times_and_groups() {
    let mut queue =
        Fixture::with_options(LeaderOptions { is_grouped: true, ..LeaderOptions::DEFAULT });
    let all =
        MessageAttributes { priority: 3, bytes: 4, expires_ms: Some(90_000), ..in_group(b'a') };
    let marks = [2_000, 0, 5_000].map(|at| MessageAttributes { due_ms: due_at(at).due_ms, ..all });
    queue.publishes_each(marks).releases_at(2_000);
    let encode = |(base, record): &(Offset, Record)| {
        Batch::encode(QueueId(uuid::Uuid::from_u128(1)), Epoch(1), *base, record).bytes().clone()
    };
    let batches = queue.log[1..].iter().map(encode).collect::<Vec<_>>().concat();
    assert_eq!(
        (&queue.queue.checkpoint()[..], &batches[..]),
        (CHECKPOINT_VERSION_8, BATCHES_KIND_16_AND_17)
    );
    assert_eq!(
        (CHECKPOINT_VERSION_8[0], Queue::restore(CHECKPOINT_VERSION_8).unwrap().scheduled()),
        (8, 1)
    );

    let mut stored = BATCHES_KIND_16_AND_17.into();
    for (kind, (_, record)) in (16..).zip(&queue.log[1..]) {
        let batch = Batch::decode(&mut stored).unwrap();
        assert_eq!((batch.kind() as u8, &batch.record().unwrap()), (kind, record));
    }
    queue.fails_over(CHECKPOINT_VERSION_8).indexes().joins("b", 10);
    assert_eq!((queue.delivered_offsets(), listed(&queue)), (vec![1], vec![(5_000, 3)]));
}

#[test]
fn messages_held_back_since_an_unclean_election_are_marked_and_later_ones_are_not() {
    let mut queue = Fixture::queue().consumer("a", 10);
    queue.publishes_due_at(&[2_000, 2_000]).queue.mark_held_back(Offset(2));
    assert_eq!(queue.releases_at(2_000).delivers(), [again("a", 1, 2, 0), fresh("a", 2, 3)]);
}
