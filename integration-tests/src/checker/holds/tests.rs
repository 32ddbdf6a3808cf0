//! Tests that the checker reports two holders of one message, and accepts legal lookalikes.

use std::time::Duration;

use super::*;
use crate::checker::{Consumers, Delivered, ProducerIndex, Recipient, Verdict};

/// A queue whose message *n* has offset *n*, with its consumers' reports.
struct History {
    checker: Checker,
    queue: QueueIndex,
    producer: ProducerIndex,
    now: Duration,
}

/// A settle in flight.
struct Sent {
    by: Attachment,
    at: Moment,
    offsets: Vec<u64>,
}

const EPOCH: u64 = 4;

impl History {
    /// A history with `messages` published messages.
    fn of(messages: u64) -> History {
        let mut checker = Checker::new(Duration::from_secs(2));
        let queue = checker.queue("orders", Consumers::Several);
        let producer = checker.producer(&[queue]);
        for _ in 0..messages {
            let message = checker.publish(producer);
            checker.published(message, Outcome::Unknown);
        }
        History { checker, queue, producer, now: Duration::ZERO }
    }

    fn attaches(&mut self, epoch: u64, terms: impl Into<Terms>) -> Attachment {
        self.checker.attached(self.queue, epoch, terms)
    }

    fn message(&self, offset: u64) -> MessageId {
        MessageId { producer: self.producer.0, number: offset }
    }

    fn gets(&mut self, by: Attachment, offset: u64) {
        // The requeue count grows with each delivery.
        self.gets_requeued(by, offset, self.checker.deliveries() as u32);
    }

    fn gets_requeued(&mut self, by: Attachment, offset: u64, returns: u32) {
        self.checker.delivered(&Delivered {
            queue: self.queue,
            to: Recipient::Exact(by),
            message: Ok(self.message(offset)),
            offset,
            epoch: EPOCH,
            redelivered: true,
            returns,
            at: self.now,
        });
    }

    fn sends(&mut self, by: Attachment, settling: Settling, offsets: &[u64]) -> Sent {
        let at = self.checker.settling(by, offsets, settling);
        Sent { by, at, offsets: offsets.to_vec() }
    }

    fn receives_answer(&mut self, sent: Sent, answer: Answer) {
        let Sent { by, at, offsets } = sent;
        let settled: Vec<_> = offsets.iter().map(|&at| (at, self.message(at))).collect();
        self.checker.answered(by, at, &settled, answer, self.now);
    }

    fn acks(&mut self, by: Attachment, offset: u64) {
        let sent = self.sends(by, Settling::Final, &[offset]);
        self.receives_answer(sent, Answer::Done);
    }

    #[track_caller]
    fn assert_violations(self, expected: &[(&'static str, u64)]) -> Verdict {
        let verdict = self.checker.finish(&[]);
        let found: Vec<_> =
            verdict.violations.iter().map(|(kind, times)| (*kind, *times)).collect();
        assert_eq!(found, expected, "{verdict:#?}");
        verdict
    }
}

#[test]
fn two_attached_holders_of_one_message_are_reported() {
    let mut history = History::of(9);
    let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
    history.gets(a, 5);
    history.gets(b, 5);
    // Each consumer proves that it is still attached by settling any message.
    history.gets(a, 6);
    history.acks(a, 6);
    history.acks(b, 5);
    let verdict = history.assert_violations(&[("held_twice", 1)]);
    let text = "orders: p0#5 at offset 5 was held by a1 when it was delivered to a2, in epoch 4"
        .to_owned();
    assert_eq!(verdict.evidence, [text]);
}

#[test]
fn redelivery_during_a_successful_ack_is_reported() {
    let mut history = History::of(9);
    let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
    history.gets(a, 5);
    let ack = history.sends(a, Settling::Final, &[5]);
    history.gets(b, 5);
    history.gets(b, 6);
    history.acks(b, 6);
    history.receives_answer(ack, Answer::Done);
    history.assert_violations(&[("held_twice", 1)]);
}

/// The leader notices a lost connection and redelivers its messages before the consumer notices.
#[test]
fn consumer_with_an_unnoticed_disconnect_holds_nothing() {
    let mut history = History::of(9);
    let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
    history.gets(a, 5);
    history.gets(b, 5);
    history.acks(b, 5);
    let _unanswered = history.sends(a, Settling::Final, &[5]);
    history.checker.release_all(a);
    // The same consumer reattaches.
    let again = history.attaches(EPOCH, 10);
    history.gets(again, 6);
    history.acks(again, 6);
    history.assert_violations(&[]);
}

/// The second consumer reads a delivery late, after its connection ended and the leader redelivered
/// the message to the first.
#[test]
fn delivery_read_after_its_attachment_ended_is_not_a_hold() {
    let mut history = History::of(9);
    let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
    history.gets(a, 5);
    history.gets(b, 5);
    history.gets(a, 6);
    history.acks(a, 6);
    history.checker.release_all(b);
    history.acks(a, 5);
    history.assert_violations(&[]);
}

#[test]
fn requeued_or_abandoned_message_may_go_to_any_consumer() {
    let mut history = History::of(9);
    let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
    history.gets(a, 5);
    let back = history.sends(a, Settling::Return, &[5]);
    // The redelivery arrives before the answer.
    history.gets(b, 5);
    history.receives_answer(back, Answer::Done);
    history.checker.release_all(b);
    history.gets(a, 5);
    history.acks(a, 5);
    history.assert_violations(&[]);
}

/// A leader that is about to hand over refuses the ack and requeues the message.
#[test]
fn refused_or_unknown_ack_proves_no_hold() {
    for answer in [Answer::Other, Answer::Stale] {
        let mut history = History::of(9);
        let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
        history.gets(a, 5);
        let ack = history.sends(a, Settling::Final, &[5]);
        history.gets(b, 5);
        history.acks(b, 5);
        history.receives_answer(ack, answer);
        history.checker.release_all(a);
        history.assert_violations(&[]);
    }
}

/// The old holder may claim the message from the new leader in time, late or never. It cannot know
/// the result before it asks.
#[test]
fn later_epoch_may_redeliver_a_held_message() {
    let mut history = History::of(9);
    let old = history.attaches(EPOCH - 1, 10);
    history.gets(old, 5);
    history.gets(old, 6);
    let new = history.attaches(EPOCH, 10);
    history.gets(new, 5);
    history.acks(new, 5);
    // The old leader answers late to a settle that it had committed.
    history.acks(old, 6);
    history.assert_violations(&[]);
}

#[test]
fn message_claimed_after_a_failover_counts_as_held() {
    let mut history = History::of(9);
    let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
    let kept = history.message(5);
    history.checker.claimed(a, kept, 5);
    history.gets(b, 5);
    history.acks(a, 5);
    history.acks(b, 5);
    history.assert_violations(&[("held_twice", 1)]);
}

#[test]
fn redelivery_to_the_holder_is_reported_and_counts_once_against_prefetch() {
    let mut history = History::of(9);
    let a = history.attaches(EPOCH, 2);
    history.gets(a, 5);
    history.gets(a, 5);
    history.gets(a, 6);
    history.acks(a, 6);
    history.assert_violations(&[("held_twice", 1)]);
}

#[test]
fn stale_settle_is_reported_only_if_the_consumer_stays_attached() {
    let refused = |stays: bool| {
        let mut history = History::of(9);
        let a = history.attaches(EPOCH, 10);
        history.gets(a, 5);
        history.gets(a, 6);
        let before = history.sends(a, Settling::Final, &[6]);
        let ack = history.sends(a, Settling::Final, &[5]);
        history.receives_answer(ack, Answer::Stale);
        // This settle was sent earlier, so it proves nothing.
        history.receives_answer(before, Answer::Done);
        if stays {
            history.gets(a, 7);
            history.acks(a, 7);
        } else {
            // The leader had closed the consumer, which learns that only now.
            history.checker.release_all(a);
        }
        history
    };
    refused(true).assert_violations(&[("taken_away", 1)]);
    refused(false).assert_violations(&[]);
}

#[test]
fn exceeded_prefetch_is_reported_and_ignores_settles_in_flight() {
    let mut history = History::of(9);
    let a = history.attaches(EPOCH, 2);
    history.gets(a, 1);
    history.gets(a, 2);
    // The leader may deliver more as soon as it receives these settles.
    let _ack = history.sends(a, Settling::Final, &[1]);
    let _back = history.sends(a, Settling::Return, &[2]);
    history.gets(a, 3);
    history.gets(a, 4);
    assert_eq!(history.checker.violations(), 0);
    history.gets(a, 5);
    let verdict = history.assert_violations(&[("prefetch_exceeded", 1)]);
    assert_eq!(verdict.evidence, ["orders: a1 asked for 2 messages and holds 3"]);
}

/// A claim includes unanswered settles, so it can exceed the prefetch.
#[test]
fn claim_may_exceed_the_prefetch() {
    let mut history = History::of(9);
    let a = history.attaches(EPOCH, 2);
    for offset in 1..=3 {
        let message = history.message(offset);
        history.checker.claimed(a, message, offset);
    }
    history.acks(a, 1);
    history.acks(a, 2);
    history.gets(a, 4);
    history.assert_violations(&[]);
}

#[test]
fn memory_is_bounded_by_unsettled_messages() {
    let mut history = History::of(100_000);
    let size = |history: &History| history.checker.queues[history.queue.0].holds.size();
    let mut a = history.attaches(EPOCH, 1);
    for offset in 1..=50_000 {
        history.gets(a, offset);
        history.acks(a, offset);
        if offset % 100 == 0 {
            history.checker.release_all(a);
            a = history.attaches(EPOCH, 1);
        }
    }
    assert_eq!(size(&history), 1);
    // These consumers never prove anything, and a defect delivers every message to both.
    let (b, c) = (history.attaches(EPOCH, u32::MAX), history.attaches(EPOCH, u32::MAX));
    for offset in 50_001..=60_000 {
        history.gets(b, offset);
        history.gets(c, offset);
    }
    assert!(size(&history) <= 3 + 10_000 + SUSPICIONS_MAX);
}

/// A redelivery is legal once the ack timeout has passed, and a violation 1 ms earlier.
#[test]
fn redelivery_is_legal_only_after_the_ack_timeout() {
    let (within, since) = (Duration::from_secs(2), Duration::from_secs(10));
    let after = |time: Duration| {
        let mut history = History::of(9);
        history.now = since;
        let (a, b) =
            (history.attaches(EPOCH, Terms::Pulls { within }), history.attaches(EPOCH, 10));
        history.checker.asks(a, 2, history.now);
        history.gets(a, 5);
        history.gets(a, 6);
        history.now = since + time;
        history.gets(b, 5);
        history.acks(a, 6);
        history.acks(b, 5);
        history
    };
    after(within).assert_violations(&[]);
    after(within - Duration::from_millis(1)).assert_violations(&[("held_twice", 1)]);
}

/// A consumer reads a delivery only after another has received the message. That is legal if the
/// ack timeout has passed and the requeue counts show that the leader made this delivery first.
#[test]
fn late_report_is_accepted_only_for_an_earlier_delivery_that_timed_out() {
    let within = Duration::from_secs(2);
    let reads_late = |at: Duration, returns: u32, is_settled: bool| {
        let mut history = History::of(9);
        let (a, b) =
            (history.attaches(EPOCH, Terms::Pulls { within }), history.attaches(EPOCH, 10));
        history.checker.asks(a, 2, history.now);
        history.now = at;
        history.gets_requeued(b, 5, 1);
        if is_settled {
            history.acks(b, 5);
            let message = history.message(5);
            history.checker.settled(history.queue, &[message], EPOCH, Outcome::Done, at);
        }
        history.gets_requeued(a, 5, returns);
        for (by, offset) in [(a, 6), (b, 7)] {
            history.gets(by, offset);
            history.acks(by, offset);
        }
        history
    };
    for (is_settled, violation) in [(false, "held_twice"), (true, "resurrected")] {
        reads_late(within, 0, is_settled).assert_violations(&[]);
        reads_late(within / 2, 0, is_settled).assert_violations(&[(violation, 1)]);
        reads_late(within, 2, is_settled).assert_violations(&[(violation, 1)]);
    }
}

#[test]
fn consumer_may_receive_its_own_timed_out_message_again() {
    let within = Duration::from_secs(2);
    let mut history = History::of(9);
    let a = history.attaches(EPOCH, Terms::Pulls { within });
    history.checker.asks(a, 2, history.now);
    history.gets(a, 5);
    history.now = within;
    history.gets(a, 5);
    history.acks(a, 5);
    history.assert_violations(&[]);
}

#[test]
fn settle_may_be_refused_only_after_the_ack_timeout() {
    let within = Duration::from_secs(2);
    let after = |time: Duration| {
        let mut history = History::of(9);
        let a = history.attaches(EPOCH, Terms::Pulls { within });
        history.checker.asks(a, 2, history.now);
        history.gets(a, 5);
        let late = history.sends(a, Settling::Final, &[5]);
        history.now = time;
        history.receives_answer(late, Answer::Stale);
        history.gets(a, 6);
        history.acks(a, 6);
        history
    };
    after(within).assert_violations(&[]);
    after(within - Duration::from_millis(1)).assert_violations(&[("taken_away", 1)]);
}

/// Message 5 returns to the same consumer, with a new deadline, while its settle is in flight.
#[test]
fn settle_that_crosses_a_redelivery_is_judged_by_the_first_deadline() {
    let within = Duration::from_secs(2);
    let after = |time: Duration| {
        let mut history = History::of(9);
        let a = history.attaches(EPOCH, Terms::Pulls { within });
        history.checker.asks(a, 1, history.now);
        history.gets(a, 5);
        history.checker.pulled(a, 1);
        history.now = time;
        history.checker.asks(a, 2, history.now);
        history.gets(a, 6);
        let late = history.sends(a, Settling::Final, &[5, 6]);
        history.gets(a, 5);
        history.receives_answer(late, Answer::Stale);
        history.acks(a, 5);
        history
    };
    after(within).assert_violations(&[]);
    after(within - Duration::from_millis(1)).assert_violations(&[("taken_away", 1)]);
}

/// A pull's answer can precede its messages, so the next pull may be sent before they arrive. Their
/// ack timeout still counts from the first pull.
#[test]
fn ack_timeout_of_a_late_delivery_starts_at_its_pull() {
    let within = Duration::from_secs(2);
    let mut history = History::of(9);
    let a = history.attaches(EPOCH, Terms::Pulls { within });
    history.checker.asks(a, 1, history.now);
    history.checker.pulled(a, 1);
    history.checker.asks(a, 1, within / 2);
    history.gets(a, 5);
    let late = history.sends(a, Settling::Final, &[5]);
    history.now = within;
    history.receives_answer(late, Answer::Stale);
    history.gets(a, 6);
    history.acks(a, 6);
    history.assert_violations(&[]);
}

/// A message that never arrives must not make all later ack timeouts count from the first pull,
/// which would hide every early redelivery.
#[test]
fn missing_delivery_hides_at_most_one_early_redelivery() {
    let within = Duration::from_secs(2);
    let mut history = History::of(9);
    let (a, b) = (history.attaches(EPOCH, Terms::Pulls { within }), history.attaches(EPOCH, 10));
    history.checker.asks(a, 1, Duration::ZERO);
    history.checker.pulled(a, 1);
    history.checker.asks(a, 1, within);
    history.gets(a, 5);
    history.acks(a, 5);
    history.checker.pulled(a, 2);
    history.checker.asks(a, 1, within * 2);
    history.gets(a, 6);
    history.now = within * 2 - Duration::from_millis(1);
    history.gets(b, 6);
    history.acks(b, 6);
    history.gets(a, 7);
    history.acks(a, 7);
    history.assert_violations(&[("held_twice", 1)]);
}

#[test]
fn delivery_beyond_the_pulled_count_is_reported() {
    let mut history = History::of(9);
    let a = history.attaches(EPOCH, Terms::Pulls { within: Duration::from_secs(2) });
    history.checker.asks(a, 3, history.now);
    history.gets(a, 1);
    history.acks(a, 1);
    // The queue had no more messages.
    history.checker.pulled(a, 1);
    history.checker.asks(a, 2, history.now);
    history.gets(a, 2);
    history.gets(a, 3);
    assert_eq!(history.checker.violations(), 0);
    history.gets(a, 4);
    history.assert_violations(&[("prefetch_exceeded", 1)]);
}

/// Two consumers each receive one message. With `releases`, the first settles before the second
/// receives.
fn served_in_turn(epochs: [u64; 2], releases: bool) -> History {
    let mut history = History::of(9);
    history.checker.single_active(history.queue);
    let (a, b) = (history.attaches(epochs[0], 10), history.attaches(epochs[1], 10));
    history.gets(a, 5);
    if releases {
        history.acks(a, 5);
    }
    history.gets(b, 6);
    if !releases {
        history.acks(a, 5);
    }
    history.acks(b, 6);
    history
}

#[test]
fn overlapping_single_active_consumers_are_reported() {
    let verdict = served_in_turn([EPOCH, EPOCH], false).assert_violations(&[("both_served", 1)]);
    let text = "orders: a2 received a message in epoch 4 while a1 was active and held messages";
    assert_eq!(verdict.evidence, [text]);
    served_in_turn([EPOCH, EPOCH], true).assert_violations(&[]);
    served_in_turn([EPOCH, EPOCH + 1], false).assert_violations(&[]);
}

/// A consumer reattaches with a claimed message after a failover, but another one attached first.
#[test]
fn claim_after_a_failover_does_not_make_a_consumer_active() {
    let mut history = History::of(9);
    history.checker.single_active(history.queue);
    let (a, b) = (history.attaches(EPOCH, 10), history.attaches(EPOCH, 10));
    let kept = history.message(5);
    history.checker.claimed(a, kept, 5);
    history.gets(b, 6);
    history.acks(a, 5);
    history.acks(b, 6);
    history.assert_violations(&[]);
}

#[test]
fn overtaken_requeue_is_found() {
    let mut history = History::of(9);
    let a = history.attaches(EPOCH, 1);
    history.gets(a, 1);
    history.sends(a, Settling::Return, &[1]);
    for (offset, returns) in [(2, 0), (1, 1)] {
        history.checker.delivered(&Delivered {
            queue: history.queue,
            to: Recipient::Exact(a),
            message: Ok(history.message(offset)),
            offset,
            epoch: EPOCH,
            redelivered: returns > 0,
            returns,
            at: history.now,
        });
        history.acks(a, offset);
    }
    history.assert_violations(&[("requeue_overtaken", 1)]);
}
