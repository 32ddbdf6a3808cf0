//! Message groups: one at a time and in order (G14), in turns.

use bellwether_log::{Attached, Consumers, MessageAttributes, Record, RemovalReason, TransferRun};
use bellwether_protocol::ids::{Offset, QueueId};
use bellwether_queue::{CauseDelays, LeaderOptions, LengthLimit};

use crate::fixture::{Fixture, again, fresh, in_group, range};

const GROUPED: LeaderOptions = LeaderOptions { is_grouped: true, ..LeaderOptions::DEFAULT };

fn grouped(groups: &str) -> Fixture {
    let mut queue = Fixture::with_options(GROUPED);
    queue.publishes_in_groups(groups);
    queue
}

#[test]
fn only_heads_and_ungrouped_messages_are_delivered() {
    let mut queue = grouped("aab--b").consumer("c", 10);
    assert_eq!(queue.delivered_offsets(), [1, 3, 4, 5]);
    queue.acks("c", &[(3, 4)]).unwrap();
    assert_eq!(queue.delivered_offsets(), [6]);
}

/// If the ack were lost in a failover, the first message would be delivered after the second.
#[test]
fn next_message_waits_for_the_commit_of_the_ack() {
    let mut queue = grouped("aa").consumer("c", 10).holding_commits_back();
    assert_eq!(queue.delivered_offsets(), [1]);
    queue.acks("c", &[(1, 2)]).unwrap();
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.commits().delivered_offsets(), [2]);
}

#[test]
fn groups_take_turns_whatever_their_backlog() {
    let backlog = format!("{}{}c", "a".repeat(500), "b".repeat(500));
    let mut queue = grouped(&backlog).consumer("c", 1);
    let mut order = Vec::new();
    for _ in 0..5 {
        let offset = queue.delivered_offsets()[0];
        queue.acks("c", &[(offset, offset + 1)]).unwrap();
        order.push(offset);
    }
    assert_eq!(order, [1, 501, 1_001, 2, 502]);
}

#[test]
fn backlog_without_groups_does_not_delay_a_group() {
    let mut queue = grouped(&format!("{}a", "-".repeat(10_000))).consumer("c", 300);
    assert!(queue.delivered_offsets().contains(&10_001));
}

#[test]
fn head_that_is_always_requeued_does_not_starve_other_groups() {
    let mut queue = grouped("aab").consumer("c", 1).holding_commits_back();
    assert_eq!(queue.delivered_offsets(), [1]);
    queue.returns("c", &[(1, 2)]);
    assert_eq!(queue.delivered_offsets(), [3]);
    queue.returns("c", &[(3, 4)]);
    assert_eq!(queue.commits().delivers(), [again("c", 1, 2, 1)]);
    queue.returns("c", &[(1, 2)]);
    assert_eq!(queue.commits().delivered_offsets(), [3]);
}

#[test]
fn retry_delay_blocks_its_own_group_and_is_reported() {
    let cause_delays = CauseDelays { failed_ms: 500, ms_max: 500, ..CauseDelays::NONE };
    let mut queue = Fixture::with_options(LeaderOptions { cause_delays, ..GROUPED });
    queue.publishes_in_groups("aabbb").joins("c", 10).delivers();
    queue.returns("c", &[(1, 2)]);
    queue.acks("c", &[(3, 4)]).unwrap();
    assert_eq!(queue.publishes_in_groups("bc").delivered_offsets(), [4, 9]);

    let report = queue.queue.describe_groups(2);
    assert_eq!((report.groups, report.retrying_groups), (3, 1));
    let longest: Vec<_> =
        report.longest.iter().map(|it| (it.head.0, it.tail.0, it.messages)).collect();
    assert_eq!(longest, [(4, 8, 3), (1, 2, 2)]);
    assert_eq!((report.retrying[0].head, report.retrying[0].retry_at_ms), (Offset(1), Some(1_500)));
    assert_eq!(queue.advance_to(1_500).delivered_offsets(), [1]);
}

#[test]
fn restored_leader_delivers_only_what_it_has_indexed() {
    let mut queue = grouped("ab");
    queue.publishes_in_groups("ac");
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).publishes_in_groups("cd").joins("c", 10);
    assert_eq!(queue.delivers(), []);
    assert!(queue.indexes_one());
    assert_eq!(queue.delivered_offsets(), [1, 2]);
    assert_eq!(queue.indexes().delivered_offsets(), [4, 7]);
}

#[test]
fn claimed_head_blocks_its_group_even_if_it_was_not_indexed_yet() {
    let mut queue = grouped("aab");
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).joins("c", 10);
    assert_eq!(queue.claims("c", &[(1, 2)]).0, [range(1, 2)]);
    assert_eq!(queue.indexes().delivered_offsets(), [3]);
}

#[test]
fn new_leader_marks_the_heads_but_not_the_messages_behind_them() {
    let mut queue = grouped("aba");
    let attached = Attached { native: 1, relayed: false };
    queue.append(Record::Consumers(Consumers { attached, delivered: None }));
    queue.fails_over(&bellwether_queue::Queue::new().checkpoint()).joins("c", 10);
    assert_eq!(queue.delivers(), [again("c", 1, 3, 0)]);
    queue.acks("c", &[(1, 2)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("c", 3, 4)]);
}

#[test]
fn expired_messages_leave_their_group_from_any_position() {
    let mut queue = Fixture::with_options(GROUPED).consumer("c", 10);
    let deadlines = [None, Some(2_000), None];
    queue.publishes_each(
        deadlines.map(|expires_ms| MessageAttributes { expires_ms, ..in_group(b'a') }),
    );
    assert_eq!(queue.advance_to(2_000).delivered_offsets(), [1]);
    queue.acks("c", &[(1, 2)]).unwrap();
    assert_eq!((queue.delivered_offsets(), queue.counts().expired), (vec![3], 1));
}

#[test]
fn length_limit_drops_the_oldest_waiting_messages() {
    let length_limit = LengthLimit { messages: Some(2), bytes: None, reject_publish: false };
    let mut queue = Fixture::with_options(LeaderOptions { length_limit, ..GROUPED });
    queue.publishes_in_groups("aaabc").drops().joins("c", 10);
    assert_eq!((queue.delivered_offsets(), queue.counts().dropped), (vec![4, 5], 3));
}

#[test]
fn scheduled_message_keeps_its_place_in_its_group() {
    let mut queue = Fixture::with_options(GROUPED).consumer("c", 10);
    let times = [Some(3_000), Some(2_000)];
    queue.publishes_each(times.map(|due_ms| MessageAttributes { due_ms, ..in_group(b'a') }));
    assert_eq!(queue.releases_at(2_000).delivers(), []);
    assert_eq!(queue.releases_at(3_000).delivered_offsets(), [1]);
}

#[test]
fn head_that_is_being_moved_blocks_its_group_because_the_move_may_fail() {
    let mut queue = grouped("aa").consumer("c", 10);
    queue.delivers();
    let run = queue.settles("c", &[(1, 2)]).unwrap()[0];
    let routes = vec![vec![QueueId(uuid::Uuid::from_u128(2))]];
    let moved = vec![TransferRun { run, why: RemovalReason::Moved, route: 0 }];
    queue.append(queue.queue.transfer_record(1_000, routes, moved));
    assert_eq!(queue.delivers(), []);
    let checkpoint = queue.queue.checkpoint();
    assert_eq!(queue.fails_over(&checkpoint).indexes().joins("d", 10).delivers(), []);
    queue.append(Record::CompleteTransfer { reroute: vec![run] });
    assert_eq!(queue.delivered_offsets(), [1]);
}
