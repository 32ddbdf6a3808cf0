//! Pull consumers, ack timeouts, and acquiring messages by offset.

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::OffsetRange;
use bellwether_queue::{LeaderOptions, merged};

impl Fixture {
    fn pulls(&mut self, name: &'static str, messages: u64) -> &mut Fixture {
        self.queue.grant(self.key(name), messages);
        self
    }

    fn with_ack_timeout(&mut self, name: &'static str, timeout_ms: u64) -> &mut Fixture {
        self.queue.set_ack_timeout(self.key(name), timeout_ms);
        self
    }

    /// Dispatches, and records that every delivery reached its consumer at `now_ms`.
    fn deliver_at(&mut self, now_ms: u64) -> Vec<crate::fixture::Delivery> {
        let deliveries = self.delivers();
        for one in &deliveries {
            let run = range(one.offsets.0, one.offsets.1);
            self.queue.start_ack_timer(self.key(one.to), run, now_ms);
        }
        deliveries
    }

    /// Requeues messages whose ack timeout has passed, as the leader does, and returns them.
    fn requeue_timed_out(&mut self, now_ms: u64) -> Vec<OffsetRange> {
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

/// With prefetch instead, a worker that takes ten messages and leaves would use up one delivery
/// attempt of every prefetched message.
#[test]
fn pull_consumer_receives_only_what_it_requested() {
    let mut queue = Fixture::queue().messages(10).consumer("a", 100);
    queue.pulls("a", 0);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.pulls("a", 3).delivers(), [fresh("a", 1, 4)]);
    queue.acks("a", &[(1, 4)]).unwrap();
    assert_eq!(queue.delivers(), [], "a settle must not add pull credit");
    queue.pulls("a", 2).joins("b", 1);
    assert_eq!(queue.delivers(), [fresh("a", 4, 6), fresh("b", 6, 7)]);
    queue.leaves("a");
    assert_eq!(queue.joins("c", 10).delivers(), [again("c", 4, 6, 1), fresh("c", 7, 11)]);
}

#[test]
fn pull_consumer_without_credit_does_not_block_lower_priorities() {
    let mut queue = Fixture::queue().messages(3);
    queue.joins_as("high", 10, 5).pulls("high", 0).joins("low", 10);
    assert_eq!(queue.delivers(), [fresh("low", 1, 4)]);
}

/// Consumer a times out on 1 to 3, and b now processes them. Accepting a's late ack would make b's
/// ack fail for work that b did. If a still held the messages, two consumers would hold them at
/// once (guarantee G6).
#[test]
fn timed_out_messages_go_to_another_consumer_and_a_late_settle_is_refused() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 10);
    queue.with_ack_timeout("a", 1_000);
    assert_eq!(queue.deliver_at(50), [fresh("a", 1, 4)]);
    assert_eq!(queue.requeue_timed_out(1_050), [], "an ack timeout must not fire early");
    assert_eq!(queue.requeue_timed_out(1_100), [range(1, 4)]);
    queue.pauses("a").joins("b", 10);
    assert_eq!(queue.delivers(), [again("b", 1, 4, 1)]);
    assert_eq!(queue.acks("a", &[(1, 2)]), Err(ErrorCode::Stale));
    queue.acks("b", &[(1, 4)]).unwrap();
    assert_eq!((queue.counts().settled, queue.queue.next_ack_deadline()), (3, None));
}

/// The settle is appended in time and commits later. A requeue in between would deliver the message
/// after its settle was confirmed (guarantee G3).
#[test]
fn uncommitted_settle_prevents_an_ack_timeout() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 10);
    queue.with_ack_timeout("a", 1_000).deliver_at(0);
    let mut queue = queue.holding_commits_back();
    queue.acks("a", &[(1, 3)]).unwrap();
    assert_eq!(queue.requeue_timed_out(5_000), [range(3, 4)]);
    queue.commits();
    assert_eq!((queue.counts().settled, queue.counts().ready), (2, 1));
    assert_eq!(queue.deliver_at(5_000), [again("a", 3, 4, 1)]);
}

#[test]
fn extension_applies_only_to_the_requested_messages_while_they_are_held() {
    let mut queue = Fixture::queue().messages(6).consumer("a", 10);
    queue.with_ack_timeout("a", 1_000).deliver_at(0);
    queue.extends("a", (2, 4), 900, 5_000).unwrap();
    assert_eq!(queue.requeue_timed_out(1_100), [range(1, 2), range(4, 7)]);
    assert_eq!(
        queue.extends("a", (1, 3), 1_100, 5_000),
        Err(ErrorCode::Stale),
        "offset 1 is no longer held"
    );
    queue.acks("a", &[(2, 3)]).unwrap();
    // An extension can also shorten the timeout.
    queue.extends("a", (3, 4), 1_100, 100).unwrap();
    assert_eq!(queue.requeue_timed_out(1_300), [range(3, 4)]);
}

/// A consumer that never answers counts against the delivery limit like one that crashes.
#[test]
fn ack_timeout_counts_as_a_requeue() {
    let options = LeaderOptions { delivery_limit: 1, ..LeaderOptions::default() };
    let mut queue = Fixture::with_options(options).messages(1).consumer("a", 1);
    queue.with_ack_timeout("a", 1_000);
    assert_eq!(queue.deliver_at(0), [fresh("a", 1, 2)]);
    queue.requeue_timed_out(2_000);
    assert_eq!(queue.deliver_at(2_000), [again("a", 1, 2, 1)]);
    queue.requeue_timed_out(4_000);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.counts().undeliverable, 1);
}

/// A thousand messages delivered one by one within a second share a few rounded deadlines.
#[test]
fn held_messages_share_a_bounded_number_of_ack_deadlines() {
    let mut queue = Fixture::queue().consumer("a", 10_000);
    queue.with_ack_timeout("a", 1_000);
    for now_ms in 0..1_000 {
        queue.publishes(1);
        queue.deliver_at(now_ms);
    }
    let (mut looks, mut returned) = (0, 0);
    while let Some(at) = queue.queue.next_ack_deadline() {
        assert!(at > 1_000 + returned, "the timeout at {at} fired too early");
        let back = queue.requeue_timed_out(at);
        returned += back.iter().map(|range| range.count()).sum::<u64>();
        looks += 1;
    }
    assert_eq!((returned, looks <= 34), (1_000, true), "{looks} distinct deadlines");
}

/// A client can set a different deadline for each held message. If the leader scanned all deadlines
/// for each message, it would stall for minutes.
#[test]
fn distinct_ack_deadlines_do_not_cause_quadratic_work() {
    const MESSAGES: u64 = 60_000;
    let mut queue = Fixture::queue().messages(MESSAGES as u32).consumer("a", MESSAGES as u32);
    queue.with_ack_timeout("a", 100).deliver_at(0);
    for offset in 1..=MESSAGES {
        queue.extends("a", (offset, offset + 1), 0, 100 * offset).unwrap();
    }
    for offset in (1..=MESSAGES).rev().step_by(2) {
        queue.acks("a", &[(offset, offset + 1)]).unwrap();
    }
    assert_eq!(queue.requeue_timed_out(400), [range(1, 2), range(3, 4)]);
}

#[test]
fn acquire_takes_only_the_requested_ready_messages() {
    let mut queue = Fixture::queue().messages(10).consumer("a", 2).consumer("b", 10);
    queue.pulls("b", 0);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    let taken = queue.queue.acquire(queue.key("b"), &[range(2, 5), range(9, 12)]).unwrap();
    assert_eq!(taken, [range(3, 5), range(9, 11)], "a holds offset 2");
    queue.acks("b", &[(3, 5)]).unwrap();
    queue.leaves("b");
    queue.acks("a", &[(1, 3)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 5, 7)]);
    queue.joins("c", 10);
    assert_eq!(queue.delivers(), [fresh("c", 7, 9), again("c", 9, 11, 1)]);
}

/// Without the bound, a tiny request would make the leader list every run of a queue in which every
/// second message is settled.
#[test]
fn acquire_from_a_fragmented_queue_proceeds_in_bounded_batches() {
    let mut queue = Fixture::queue().messages(30_000).consumer("a", 60_000).consumer("b", 1);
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
    assert_eq!(
        everything.unwrap_err().code,
        ErrorCode::InvalidOption,
        "an oversized range must be refused"
    );
}

/// A client that moves messages must not become the single active consumer, which would stall the
/// others. If it is interrupted, its messages must not count as failed deliveries.
#[test]
fn mover_gets_no_deliveries_and_its_messages_return_unmarked_when_it_detaches() {
    for single_active_consumer in [false, true] {
        let options = LeaderOptions { single_active_consumer, ..LeaderOptions::DEFAULT };
        let mut queue = Fixture::with_options(options).messages(6);
        queue.joins("mover", 100);
        let mover = queue.key("mover");
        queue.queue.exclude_from_dispatch(mover);
        queue.pulls("mover", 0).joins("worker", 2);
        assert_eq!(queue.delivers(), [fresh("worker", 1, 3)], "{options:?}");
        assert_eq!(queue.queue.acquire(mover, &[range(3, 5)]).unwrap(), [range(3, 5)]);
        queue.leaves("mover").acks("worker", &[(1, 3)]).unwrap();
        assert_eq!(queue.delivers(), [fresh("worker", 3, 5)], "{options:?}");
    }
}

fn single_active(messages: u32) -> Fixture {
    let options = LeaderOptions { single_active_consumer: true, ..LeaderOptions::default() };
    Fixture::with_options(options).messages(messages)
}

#[test]
fn standby_takes_over_in_order_once_the_timed_out_consumer_holds_nothing() {
    let mut queue = single_active(1).consumer("hung", 2).consumer("standby", 9);
    assert_eq!(queue.with_ack_timeout("hung", 100).deliver_at(0), [fresh("hung", 1, 2)]);
    assert_eq!(queue.publishes(2).deliver_at(50), [fresh("hung", 2, 3)]);
    assert_eq!(queue.requeue_timed_out(110), [range(1, 2)]);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.requeue_timed_out(160), [range(2, 3)]);
    assert_eq!(queue.delivers(), [again("standby", 1, 3, 1), fresh("standby", 3, 4)]);
}

#[test]
fn hung_consumers_of_higher_priority_do_not_shut_out_a_working_one() {
    let mut queue = single_active(1);
    queue.joins_as("a", 1, 5).with_ack_timeout("a", 100).deliver_at(0);
    queue.requeue_timed_out(200);
    assert_eq!(queue.deliver_at(200), [again("a", 1, 2, 1)], "the only consumer must stay active");
    queue.joins_as("b", 1, 5).with_ack_timeout("b", 100).joins("c", 1).requeue_timed_out(400);
    assert_eq!(queue.deliver_at(400), [again("b", 1, 2, 2)]);
    queue.requeue_timed_out(600);
    assert_eq!(queue.deliver_at(600), [again("c", 1, 2, 3)]);
    assert_eq!(queue.leaves("c").delivers(), [again("a", 1, 2, 4)]);
}

#[test]
fn late_standby_replaces_a_timed_out_consumer_that_takes_nothing() {
    let mut queue = single_active(2);
    queue.joins("hung", 1).with_ack_timeout("hung", 100).deliver_at(0);
    queue.pauses("hung").requeue_timed_out(200);
    assert_eq!(queue.delivers(), []);
    queue.joins("standby", 9);
    assert_eq!(queue.delivers(), [again("standby", 1, 2, 1), fresh("standby", 2, 3)]);
}

#[test]
fn one_timeout_does_not_hand_the_queue_back_to_a_consumer_that_takes_nothing() {
    let mut queue = single_active(1);
    queue.joins("hung", 1).with_ack_timeout("hung", 100).deliver_at(0);
    queue.pauses("hung").joins("slow", 1).with_ack_timeout("slow", 100).requeue_timed_out(200);
    assert_eq!(queue.deliver_at(200), [again("slow", 1, 2, 1)]);
    queue.requeue_timed_out(400);
    assert_eq!(queue.deliver_at(400), [again("slow", 1, 2, 2)]);
}
