//! Consumers that pull, that have so much time, or that take what they have chosen; one story each.

use crate::given::{Given, again, fresh, range};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::OffsetRange;
use bellwether_queue::{LeaderOptions, merged};

impl Given {
    fn pulls(&mut self, name: &'static str, messages: u64) -> &mut Given {
        self.queue.grant(self.key(name), messages);
        self
    }

    fn has_time(&mut self, name: &'static str, timeout_ms: u64) -> &mut Given {
        self.queue.set_ack_timeout(self.key(name), timeout_ms);
        self
    }

    /// Everything that is dispatched now is with its consumer at that time.
    fn hands_over(&mut self, now_ms: u64) -> Vec<crate::given::Delivery> {
        let deliveries = self.delivers();
        for one in &deliveries {
            let run = range(one.offsets.0, one.offsets.1);
            self.queue.start_ack_timer(self.key(one.to), run, now_ms);
        }
        deliveries
    }

    /// As the leader does it: what consumers had their time for goes back. Says what that is.
    fn time_passes(&mut self, now_ms: u64) -> Vec<OffsetRange> {
        let overdue = self.queue.revoke_timed_out(now_ms);
        let ranges = merged(overdue.into_iter().flat_map(|(_, ranges)| ranges).collect());
        if !ranges.is_empty() {
            for record in self.queue.requeue(ranges.clone(), now_ms) {
                self.append(record);
            }
        }
        ranges
    }

    fn extends(
        &mut self,
        name: &'static str,
        (first, end): (u64, u64),
        now_ms: u64,
        for_ms: u64,
    ) -> Result<(), ErrorCode> {
        let (key, ranges) = (self.key(name), [range(first, end)]);
        let extended = self.queue.extend_ack_timeout(key, self.epoch, &ranges, now_ms, for_ms);
        extended.map_err(|error| error.code)
    }
}

/// A worker that takes ten at a time used up a delivery of each message in its prefetch whenever it left.
#[test]
fn a_consumer_that_pulls_gets_what_it_asked_for_and_nothing_else() {
    let mut queue = Given::queue().messages(10).consumer("a", 100);
    queue.pulls("a", 0);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.pulls("a", 3).delivers(), [fresh("a", 1, 4)]);
    queue.acks("a", &[(1, 4)]).unwrap();
    assert_eq!(queue.delivers(), [], "what it settles makes no room");
    queue.pulls("a", 2).joins("b", 1);
    assert_eq!(queue.delivers(), [fresh("a", 4, 6), fresh("b", 6, 7)]);
    queue.leaves("a");
    assert_eq!(queue.joins("c", 10).delivers(), [again("c", 4, 6, 1), fresh("c", 7, 11)]);
}

#[test]
fn a_consumer_that_asks_for_nothing_keeps_nothing_from_those_below_it() {
    let mut queue = Given::queue().messages(3);
    queue.joins_as("high", 10, 5).pulls("high", 0).joins("low", 10);
    assert_eq!(queue.delivers(), [fresh("low", 1, 4)]);
}

/// a had 1 to 3 for a second, and b works on them now. Were a's late ack taken, b's would be refused for work that it did; and were b's message still a's, two
/// would hold it at once (promise G6).
#[test]
fn what_a_consumer_had_its_time_for_is_anothers_and_its_late_settle_is_refused() {
    let mut queue = Given::queue().messages(3).consumer("a", 10);
    queue.has_time("a", 1_000);
    assert_eq!(queue.hands_over(50), [fresh("a", 1, 4)]);
    assert_eq!(queue.time_passes(1_050), [], "never too early");
    assert_eq!(queue.time_passes(1_100), [range(1, 4)]);
    queue.pauses("a").joins("b", 10);
    assert_eq!(queue.delivers(), [again("b", 1, 4, 1)]);
    assert_eq!(queue.acks("a", &[(1, 2)]), Err(ErrorCode::Stale));
    queue.acks("b", &[(1, 4)]).unwrap();
    assert_eq!((queue.counts().settled, queue.queue.next_ack_deadline()), (3, None));
}

/// It was appended in time and is committed later. Given back by then, the message would be delivered after its settle was confirmed (promise G3).
#[test]
fn what_was_settled_in_time_does_not_go_back_though_that_is_not_committed_yet() {
    let mut queue = Given::queue().messages(3).consumer("a", 10);
    queue.has_time("a", 1_000).hands_over(0);
    let mut queue = queue.holding_commits_back();
    queue.acks("a", &[(1, 3)]).unwrap();
    assert_eq!(queue.time_passes(5_000), [range(3, 4)]);
    queue.commits();
    assert_eq!((queue.counts().settled, queue.counts().ready), (2, 1));
    assert_eq!(queue.hands_over(5_000), [again("a", 3, 4, 1)]);
}

#[test]
fn more_time_is_for_what_it_was_asked_for_and_only_while_that_is_held() {
    let mut queue = Given::queue().messages(6).consumer("a", 10);
    queue.has_time("a", 1_000).hands_over(0);
    queue.extends("a", (2, 4), 900, 5_000).unwrap();
    assert_eq!(queue.time_passes(1_100), [range(1, 2), range(4, 7)]);
    assert_eq!(queue.extends("a", (1, 3), 1_100, 5_000), Err(ErrorCode::Stale), "not all is held");
    queue.acks("a", &[(2, 3)]).unwrap();
    // A shorter time counts, too.
    queue.extends("a", (3, 4), 1_100, 100).unwrap();
    assert_eq!(queue.time_passes(1_300), [range(3, 4)]);
}

/// A consumer that never answers is as bad as one that dies of the message.
#[test]
fn time_that_runs_out_counts_as_a_return() {
    let manner = LeaderOptions { delivery_limit: 1, ..LeaderOptions::default() };
    let mut queue = Given::queue_served(manner).messages(1).consumer("a", 1);
    queue.has_time("a", 1_000);
    assert_eq!(queue.hands_over(0), [fresh("a", 1, 2)]);
    queue.time_passes(2_000);
    assert_eq!(queue.hands_over(2_000), [again("a", 1, 2, 1)]);
    queue.time_passes(4_000);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.counts().undeliverable, 1);
}

/// A thousand messages that came one by one within a second are due at a few times.
#[test]
fn there_are_few_times_to_look_at_however_many_messages_are_held() {
    let mut queue = Given::queue().consumer("a", 10_000);
    queue.has_time("a", 1_000);
    for now_ms in 0..1_000 {
        queue.publishes(1);
        queue.hands_over(now_ms);
    }
    let (mut looks, mut returned) = (0, 0);
    while let Some(at) = queue.queue.next_ack_deadline() {
        assert!(at > 1_000 + returned, "{at}: none is late by more than a part of its time");
        let back = queue.time_passes(at);
        returned += back.iter().map(|range| range.count()).sum::<u64>();
        looks += 1;
    }
    assert_eq!((returned, looks <= 34), (1_000, true), "{looks} looks");
}

/// A client asked for another time for each of what it held, and with every message the leader went through all of these times: it stood still for minutes.
#[test]
fn messages_that_each_have_a_time_of_their_own_cost_no_more_than_others() {
    const MESSAGES: u64 = 60_000;
    let mut queue = Given::queue().messages(MESSAGES as u32).consumer("a", MESSAGES as u32);
    queue.has_time("a", 100).hands_over(0);
    for offset in 1..=MESSAGES {
        queue.extends("a", (offset, offset + 1), 0, 100 * offset).unwrap();
    }
    for offset in (1..=MESSAGES).rev().step_by(2) {
        queue.acks("a", &[(offset, offset + 1)]).unwrap();
    }
    assert_eq!(queue.time_passes(400), [range(1, 2), range(3, 4)]);
}

#[test]
fn who_takes_what_it_has_looked_at_leaves_all_else_untouched() {
    let mut queue = Given::queue().messages(10).consumer("a", 2).consumer("b", 10);
    queue.pulls("b", 0);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    let taken = queue.queue.acquire(queue.key("b"), &[range(2, 5), range(9, 12)]).unwrap();
    assert_eq!(taken, [range(3, 5), range(9, 11)], "2 is with a");
    queue.acks("b", &[(3, 5)]).unwrap();
    queue.leaves("b");
    queue.acks("a", &[(1, 3)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 5, 7)]);
    queue.joins("c", 10);
    assert_eq!(queue.delivers(), [fresh("c", 7, 9), again("c", 9, 11, 1)]);
}

/// A request of a few bytes had the leader write down every run of a queue in which each second message was settled.
#[test]
fn who_takes_from_a_queue_full_of_holes_is_given_a_part_of_it_at_a_time() {
    let mut queue = Given::queue().messages(30_000).consumer("a", 60_000).consumer("b", 1);
    queue.pulls("b", 0);
    assert_eq!(queue.delivers(), [fresh("a", 1, 30_001)]);
    let settled: Vec<_> = (1..30_000).step_by(2).map(|first| (first, first + 1)).collect();
    queue.acks("a", &settled).unwrap();
    queue.leaves("a");
    for expected in [10_000, 5_000, 0] {
        let ready = queue.queue.ready_in(&[range(0, 1 << 20)]).unwrap();
        assert_eq!(ready.len(), expected);
        if expected > 0 {
            assert_eq!(queue.queue.acquire(queue.key("b"), &ready).unwrap(), ready);
        }
    }
    let everything = queue.queue.ready_in(&[range(0, 1 << 60)]);
    assert_eq!(everything.unwrap_err().code, ErrorCode::InvalidOption, "nothing is looked at");
}

/// Somebody moved messages out of a queue whose consumers take them in order. It was made the active one, and everybody stood still; and when it was interrupted,
/// what it had taken counted as come back from a victim.
#[test]
fn who_takes_to_move_is_served_nothing_and_leaves_what_it_took_where_it_was() {
    for single_active_consumer in [false, true] {
        let manner = LeaderOptions { single_active_consumer, ..LeaderOptions::DEFAULT };
        let mut queue = Given::queue_served(manner).messages(6);
        queue.joins("mover", 100);
        let mover = queue.key("mover");
        queue.queue.exclude_from_dispatch(mover);
        queue.pulls("mover", 0).joins("worker", 2);
        assert_eq!(queue.delivers(), [fresh("worker", 1, 3)], "{manner:?}");
        assert_eq!(queue.queue.acquire(mover, &[range(3, 5)]).unwrap(), [range(3, 5)]);
        queue.leaves("mover").acks("worker", &[(1, 3)]).unwrap();
        assert_eq!(queue.delivers(), [fresh("worker", 3, 5)], "{manner:?}");
    }
}

fn single_active(messages: u32) -> Given {
    let options = LeaderOptions { single_active_consumer: true, ..LeaderOptions::default() };
    Given::queue_served(options).messages(messages)
}

#[test]
fn standby_takes_over_in_order_once_the_timed_out_consumer_holds_nothing() {
    let mut queue = single_active(1).consumer("hung", 2).consumer("standby", 9);
    assert_eq!(queue.has_time("hung", 100).hands_over(0), [fresh("hung", 1, 2)]);
    assert_eq!(queue.publishes(2).hands_over(50), [fresh("hung", 2, 3)]);
    assert_eq!(queue.time_passes(110), [range(1, 2)]);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.time_passes(160), [range(2, 3)]);
    assert_eq!(queue.delivers(), [again("standby", 1, 3, 1), fresh("standby", 3, 4)]);
}

#[test]
fn hung_consumers_of_higher_priority_do_not_shut_out_a_working_one() {
    let mut queue = single_active(1);
    queue.joins_as("a", 1, 5).has_time("a", 100).hands_over(0);
    queue.time_passes(200);
    assert_eq!(queue.hands_over(200), [again("a", 1, 2, 1)], "alone, it stays active");
    queue.joins_as("b", 1, 5).has_time("b", 100).joins("c", 1).time_passes(400);
    assert_eq!(queue.hands_over(400), [again("b", 1, 2, 2)]);
    queue.time_passes(600);
    assert_eq!(queue.hands_over(600), [again("c", 1, 2, 3)]);
    assert_eq!(queue.leaves("c").delivers(), [again("a", 1, 2, 4)]);
}

#[test]
fn late_standby_replaces_a_timed_out_consumer_that_takes_nothing() {
    let mut queue = single_active(2);
    queue.joins("hung", 1).has_time("hung", 100).hands_over(0);
    queue.pauses("hung").time_passes(200);
    assert_eq!(queue.delivers(), []);
    queue.joins("standby", 9);
    assert_eq!(queue.delivers(), [again("standby", 1, 2, 1), fresh("standby", 2, 3)]);
}

#[test]
fn one_timeout_does_not_hand_the_queue_back_to_a_consumer_that_takes_nothing() {
    let mut queue = single_active(1);
    queue.joins("hung", 1).has_time("hung", 100).hands_over(0);
    queue.pauses("hung").joins("slow", 1).has_time("slow", 100).time_passes(200);
    assert_eq!(queue.hands_over(200), [again("slow", 1, 2, 1)]);
    queue.time_passes(400);
    assert_eq!(queue.hands_over(400), [again("slow", 1, 2, 2)]);
}
