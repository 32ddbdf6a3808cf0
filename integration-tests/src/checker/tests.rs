//! Tests that the checker finds each kind of violation, and none in a legal history.

use super::*;

const STALE_FOR: Duration = Duration::from_secs(2);

/// A history with one producer and one queue, built step by step.
struct History {
    checker: Checker,
    queue: QueueIndex,
    producer: ProducerIndex,
    now: Duration,
}

impl History {
    fn new() -> History {
        History::among(Consumers::One)
    }

    fn among(consumers: Consumers) -> History {
        let mut checker = Checker::new(STALE_FOR);
        let queue = checker.queue("orders", consumers);
        let producer = checker.producer(&[queue]);
        History { checker, queue, producer, now: Duration::ZERO }
    }

    /// Publishes `count` messages, all with this outcome.
    fn publish(mut self, count: u64, outcome: Outcome) -> Self {
        for _ in 0..count {
            let message = self.checker.publish(self.producer);
            self.checker.published(message, outcome);
        }
        self
    }

    fn message(&self, number: u64) -> MessageId {
        MessageId { producer: self.producer.0, number }
    }

    /// Delivers with a requeue count that grows each time.
    fn deliver_as(self, number: u64, offset: u64, epoch: u64, redelivered: bool) -> Self {
        let returns = self.checker.deliveries() as u32;
        self.deliver_with(number, offset, (epoch, redelivered, returns))
    }

    fn deliver_with(mut self, number: u64, offset: u64, marks: (u64, bool, u32)) -> Self {
        let (epoch, redelivered, returns) = marks;
        let message = Ok(self.message(number));
        let (queue, to, at) = (self.queue, Recipient::Client(1), self.now);
        self.checker.delivered(&Delivered {
            queue,
            to,
            message,
            offset,
            epoch,
            redelivered,
            returns,
            at,
        });
        self
    }

    fn deliver(self, number: u64, offset: u64) -> Self {
        self.deliver_as(number, offset, 1, false)
    }

    fn redeliver(self, number: u64, offset: u64, epoch: u64) -> Self {
        self.deliver_as(number, offset, epoch, true)
    }

    fn settle_as(mut self, number: u64, epoch: u64, outcome: Outcome) -> Self {
        let message = self.message(number);
        self.checker.settled(self.queue, &[message], epoch, outcome, self.now);
        self
    }

    fn settle(self, number: u64) -> Self {
        self.settle_as(number, 1, Outcome::Done)
    }

    fn after(mut self, time: Duration) -> Self {
        self.now += time;
        self
    }

    fn verdict(self) -> Verdict {
        self.checker.finish(&[])
    }

    fn counting(self, counts: Counts) -> Verdict {
        let queue = self.queue;
        self.checker.finish(&[(queue, counts)])
    }
}

fn assert_only(verdict: &Verdict, kind: &str, times: u64) {
    assert_eq!(
        verdict.violations.iter().map(|(k, n)| (*k, *n)).collect::<Vec<_>>(),
        [(kind, times)],
        "{verdict:#?}"
    );
}

#[test]
fn a_legal_history_with_unknowns_and_redeliveries_is_accepted() {
    let verdict = History::new()
        .publish(3, Outcome::Done)
        .publish(1, Outcome::Unknown)
        .publish(1, Outcome::Unknown)
        .publish(1, Outcome::NotDone)
        .publish(1, Outcome::Done)
        .deliver(1, 1)
        .deliver(2, 2)
        .settle(1)
        .settle_as(2, 1, Outcome::Unknown)
        .redeliver(2, 2, 2)
        .redeliver(3, 3, 2)
        .settle_as(3, 2, Outcome::NotDone)
        .redeliver(3, 3, 3)
        .settle_as(2, 3, Outcome::Done)
        .settle_as(3, 3, Outcome::Done)
        // Of the two unknown publishes, the fourth was stored and the fifth was not.
        .deliver_as(4, 7, 3, false)
        .deliver_as(7, 8, 3, false)
        .settle_as(4, 3, Outcome::Done)
        .settle_as(7, 3, Outcome::Done)
        .counting(Counts { enqueued: 5, settled: 5, ..Counts::default() });
    assert!(verdict.is_clean(), "{verdict:#?}");
    assert_eq!(
        (verdict.published, verdict.confirmed, verdict.unknown, verdict.refused),
        (7, 4, 2, 1)
    );
    assert_eq!((verdict.deliveries, verdict.redeliveries, verdict.settled), (7, 3, 5));
}

#[test]
fn a_confirmed_message_that_never_comes_is_lost() {
    let verdict = History::new().publish(2, Outcome::Done).deliver(1, 1).settle(1).verdict();
    assert_only(&verdict, "lost", 1);
    assert_eq!(verdict.evidence, ["orders: p0#2 was confirmed and never delivered"]);
}

#[test]
fn a_confirmed_message_that_was_delivered_but_not_settled_and_does_not_come_back_is_lost() {
    let verdict = History::new()
        .publish(1, Outcome::Done)
        .deliver(1, 1)
        .settle_as(1, 1, Outcome::NotDone)
        .verdict();
    assert_only(&verdict, "lost", 1);
}

#[test]
fn a_message_that_nobody_published_is_invented() {
    let verdict =
        History::new().publish(1, Outcome::Done).deliver(1, 1).settle(1).deliver(2, 2).verdict();
    assert_only(&verdict, "invented", 1);
}

#[test]
fn a_body_that_was_changed_is_invented() {
    let mut history = History::new();
    history.checker.delivered(&Delivered {
        queue: history.queue,
        to: Recipient::Client(1),
        message: Err("a body with a wrong checksum".to_owned()),
        offset: 4,
        epoch: 1,
        redelivered: false,
        returns: 0,
        at: Duration::ZERO,
    });
    let verdict = history.verdict();
    assert_only(&verdict, "invented", 1);
    assert_eq!(verdict.evidence, ["orders: offset 4 holds a body with a wrong checksum"]);
}

#[test]
fn a_message_in_a_queue_it_was_not_routed_to_is_invented() {
    let mut history = History::new().publish(1, Outcome::Done).deliver(1, 1).settle(1);
    history.queue = history.checker.queue("invoices", Consumers::One);
    assert_only(&history.deliver(1, 1).verdict(), "invented", 1);
}

#[test]
fn a_refused_message_must_not_be_delivered() {
    assert_only(
        &History::new().publish(1, Outcome::NotDone).deliver(1, 1).settle(1).verdict(),
        "refused_but_delivered",
        1,
    );
}

#[test]
fn a_delivered_message_must_not_be_refused_afterwards() {
    let mut history = History::new();
    let message = history.checker.publish(history.producer);
    history = history.deliver(1, 1).settle(1);
    history.checker.published(message, Outcome::NotDone);
    assert_only(&history.verdict(), "refused_but_delivered", 1);
}

#[test]
fn a_message_delivered_after_its_settle_was_confirmed_is_resurrected() {
    let history =
        History::new().publish(1, Outcome::Done).deliver(1, 1).settle(1).redeliver(1, 1, 2);
    assert_only(&history.verdict(), "resurrected", 1);
    let history =
        History::new().publish(1, Outcome::Done).deliver(1, 1).settle(1).redeliver(1, 1, 1);
    assert_only(&history.verdict(), "resurrected", 1);
}

#[test]
fn deposed_leader_may_deliver_until_its_lease_expires() {
    let settled = |time| {
        let history = History::new().publish(1, Outcome::Done).deliver_as(1, 1, 2, true).settle_as(
            1,
            2,
            Outcome::Done,
        );
        history.after(time).redeliver(1, 1, 1).verdict()
    };
    assert!(settled(STALE_FOR).is_clean());
    assert_only(&settled(STALE_FOR + Duration::from_millis(1)), "resurrected", 1);
}

#[test]
fn a_message_at_two_offsets_is_duplicated() {
    assert_only(
        &History::new().publish(1, Outcome::Done).deliver(1, 1).settle(1).deliver(1, 5).verdict(),
        "duplicated",
        1,
    );
}

#[test]
fn two_messages_at_one_offset_are_reported() {
    let history =
        History::new().publish(2, Outcome::Done).deliver(1, 1).settle(1).deliver(2, 1).settle(2);
    assert_only(&history.verdict(), "offset_taken_twice", 1);
}

#[test]
fn messages_stored_in_another_order_than_published_are_reordered() {
    let history =
        History::new().publish(3, Outcome::Done).deliver(1, 1).deliver(3, 2).deliver(2, 3);
    let verdict = history.settle(1).settle(2).settle(3).verdict();
    assert_only(&verdict, "reordered", 1);
    assert_eq!(verdict.evidence, ["orders: p0#2 is stored at offset 3, behind p0#3 at offset 2"]);
}

#[test]
fn first_deliveries_come_in_order_of_offset() {
    let history =
        History::new().publish(2, Outcome::Done).deliver(2, 2).deliver(1, 1).settle(1).settle(2);
    assert_only(&history.verdict(), "delivered_out_of_order", 1);
    let history = History::new()
        .publish(2, Outcome::Done)
        .deliver(2, 2)
        .redeliver(1, 1, 1)
        .settle(1)
        .settle(2);
    assert!(history.verdict().is_clean(), "a requeued message returns to its original position");
}

#[test]
fn redelivery_must_be_flagged() {
    let history = History::new().publish(1, Outcome::Done).deliver(1, 1).deliver(1, 1).settle(1);
    assert_only(&history.verdict(), "not_marked_redelivered", 1);
}

/// Several consumers report deliveries of one message as `(epoch, redelivered, returns)`. Then its
/// settle is confirmed.
fn shared(deliveries: &[(u64, bool, u32)], settled_in_epoch: u64) -> Verdict {
    let mut history = History::among(Consumers::Several).publish(1, Outcome::Done);
    for marks in deliveries {
        history = history.deliver_with(1, 1, *marks);
    }
    history.settle_as(1, settled_in_epoch, Outcome::Done).verdict()
}

/// A deposed leader confirms a settle that its successor lacks, and the successor's delivery is
/// reported first.
#[test]
fn a_message_that_a_later_leader_had_delivered_when_its_settle_was_confirmed_is_resurrected() {
    let deliveries = [(1, false, 0), (2, true, 0)];
    assert_only(&shared(&deliveries, 1), "resurrected", 1);
    assert!(shared(&deliveries, 2).is_clean());
    assert!(
        shared(&deliveries, 3).is_clean(),
        "the consumer claimed the message in the later epoch"
    );
}

#[test]
fn redelivery_must_be_flagged_for_any_consumer() {
    assert_only(&shared(&[(1, false, 0), (1, false, 1)], 1), "not_marked_redelivered", 1);
    assert_only(&shared(&[(1, false, 0), (2, false, 0)], 2), "not_marked_redelivered", 1);
    assert_only(&shared(&[(3, false, 0), (2, true, 0)], 3), "not_marked_redelivered", 1);
}

/// The leader revoked the message from a slow consumer and delivered it to a fast one.
#[test]
fn first_delivery_may_be_reported_after_the_second() {
    assert!(shared(&[(1, true, 1), (1, false, 0)], 1).is_clean());
    assert!(shared(&[(2, true, 0), (1, false, 0)], 2).is_clean());
}

#[test]
fn redelivery_in_one_epoch_must_raise_the_requeue_count() {
    assert_only(&shared(&[(1, false, 0), (1, true, 0)], 1), "return_not_counted", 1);
    assert_only(&shared(&[(1, true, 1), (1, true, 1)], 1), "return_not_counted", 1);
    assert!(
        shared(&[(1, true, 1), (2, true, 1)], 2).is_clean(),
        "a requeue may be lost with its leader"
    );
}

#[test]
fn tracking_of_unsettled_deliveries_is_bounded() {
    let mut history = History::new();
    for number in 1..=2 * redelivery_log::MESSAGES_MAX as u64 {
        history = history.publish(1, Outcome::Done).deliver(number, number);
    }
    assert_eq!(history.checker.queues[0].redelivery_log.held(), redelivery_log::MESSAGES_MAX);
}

#[test]
fn counts_that_do_not_add_up_are_found() {
    let drained =
        || History::new().publish(2, Outcome::Done).deliver(1, 1).deliver(2, 2).settle(1).settle(2);
    let right = Counts { enqueued: 2, settled: 2, ..Counts::default() };
    assert!(drained().counting(right).is_clean());
    assert_only(&drained().counting(Counts { settled: 1, ..right }), "counts_differ", 1);
    assert_only(
        &drained().counting(Counts { enqueued: 3, settled: 3, ..right }),
        "counts_differ",
        1,
    );
    assert_only(&drained().counting(Counts { settled: 1, ready: 1, ..right }), "counts_differ", 1);
}

/// Publishes three messages with `outcome`, then deletes and redeclares the queue. Also returns the
/// first incarnation's producer.
fn redeclared(outcome: Outcome) -> (History, ProducerIndex) {
    let mut history = History::new().publish(3, outcome).deliver(1, 1).settle(1).deliver(2, 2);
    let (before, deleted) = (history.producer, history.queue);
    history.checker.deleted(deleted);
    history.queue = history.checker.queue("orders", Consumers::One);
    history.producer = history.checker.producer(&[history.queue]);
    (history, before)
}

#[test]
fn deleted_queue_may_lose_messages_and_its_offsets_restart() {
    let (history, _) = redeclared(Outcome::Done);
    let history = history.publish(1, Outcome::Done).deliver(1, 1).settle(1);
    let verdict = history.counting(Counts { enqueued: 1, settled: 1, ..Counts::default() });
    assert!(verdict.is_clean(), "{verdict:#?}");
    assert_eq!((verdict.published, verdict.confirmed, verdict.settled), (4, 4, 2));
}

/// The publish outcome and any settle are irrelevant: the message belongs to the deleted queue.
#[test]
fn message_of_a_deleted_queue_in_its_successor_is_reported() {
    for (outcome, number) in [(Outcome::Done, 1), (Outcome::Done, 3), (Outcome::Unknown, 2)] {
        let (mut history, before) = redeclared(outcome);
        let message = Ok(MessageId { producer: before.0, number });
        history.checker.delivered(&Delivered {
            queue: history.queue,
            to: Recipient::Client(1),
            message,
            offset: 7,
            epoch: 1,
            redelivered: false,
            returns: 0,
            at: Duration::ZERO,
        });
        let verdict = history.verdict();
        assert_only(&verdict, "came_back_after_delete", 1);
        let text = format!(
            "orders was deleted and redeclared, and offset 7 holds p0#{number}, which was \
             published to the deleted queue"
        );
        assert_eq!(verdict.evidence, [text]);
    }
}

/// After a failed or unknown delete, the caller reports `deleted` only once the queue is gone.
#[test]
fn queue_whose_delete_failed_is_checked_as_usual() {
    let history = History::new().publish(2, Outcome::Done).deliver(1, 1).settle(1);
    assert_only(&history.verdict(), "lost", 1);
}

#[test]
fn a_flood_of_violations_is_counted_but_not_kept() {
    let verdict = History::new().publish(10_000, Outcome::Done).verdict();
    assert_only(&verdict, "lost", 10_000);
    assert_eq!(verdict.evidence.len(), VIOLATIONS_KEPT);
}

/// Publishes, delivers and settles `messages` messages in turn, starting at offset 1.
fn long(messages: u64) -> History {
    let mut history = History::new();
    for number in 1..=messages {
        history = history.publish(1, Outcome::Done).deliver(number, number).settle(number);
        history.now += Duration::from_millis(1);
    }
    history
}

const OLD: u64 = stream::NEWEST_KEPT as u64 * 2;

#[test]
fn long_history_keeps_a_bounded_number_of_offsets() {
    let history = long(4 * OLD);
    let held: usize = history.checker.queues[0].streams.values().map(stream::Stream::held).sum();
    assert!(held <= stream::NEWEST_KEPT, "{held}");
    assert!(history.checker.queues[0].recently_settled.len() <= STALE_FOR.as_millis() as usize + 1);
    assert!(history.verdict().is_clean());
}

#[test]
fn old_settled_message_is_reported_at_the_same_or_another_offset() {
    assert_only(&long(OLD).redeliver(5, 5, 1).verdict(), "resurrected", 1);
    let verdict = long(OLD).redeliver(5, OLD + 1, 1).verdict();
    assert_only(&verdict, "duplicated", 1);
}

#[test]
fn unsettled_message_is_tracked_however_old_it_is() {
    let mut history = History::new().publish(1, Outcome::Done).deliver(1, 1);
    for number in 2..=OLD {
        history = history.publish(1, Outcome::Done).deliver(number, number).settle(number);
    }
    assert_only(
        &history.deliver_as(1, 1, 1, false).settle(1).verdict(),
        "not_marked_redelivered",
        1,
    );
}

#[test]
fn late_first_delivery_must_have_a_lower_offset_than_later_messages() {
    let late = |offset| {
        let mut history = History::new().publish(1, Outcome::Unknown);
        for number in 2..=OLD {
            history = history.publish(1, Outcome::Done).deliver(number, number).settle(number);
        }
        history.redeliver(1, offset, 1).redeliver(1, offset, 1).settle(1).verdict()
    };
    assert!(late(1).is_clean());
    assert_only(&late(OLD + 1), "reordered", 1);
}

/// A reply queue delivers these of its four messages and is then deleted.
fn exclusive(delivered: &[u64]) -> Verdict {
    let mut history = History::new();
    history.checker.removal_policy(history.queue, RemovalPolicy::Exclusive);
    history = history.publish(4, Outcome::Done);
    for number in delivered {
        history = history.redeliver(*number, number - 1, 1);
    }
    history.checker.deleted(history.queue);
    history.verdict()
}

#[test]
fn exclusive_queue_may_lose_only_its_undelivered_tail() {
    assert!(exclusive(&[1, 2]).is_clean());
    assert!(exclusive(&[]).is_clean());
    assert_only(&exclusive(&[1, 3]), "lost", 1);
}

#[test]
fn exclusive_queue_delivers_each_message_at_most_once() {
    assert_only(&exclusive(&[1, 2, 2]), "duplicated", 1);
}

#[test]
fn queue_may_remove_only_as_many_messages_as_it_counts() {
    for (dropped, violations) in [(2, None), (1, Some("counts_differ"))] {
        let mut history = History::new();
        history.checker.removal_policy(history.queue, RemovalPolicy::DropAndCount);
        let queue = history.queue;
        let history = history.publish(3, Outcome::Done).deliver(2, 1).settle(2);
        let counts = Counts { enqueued: 3, settled: 1, dropped, ready: 0, ..Counts::default() };
        let counts = Counts { purged: 2 - dropped, ..counts };
        let verdict = history.checker.finish(&[(queue, counts)]);
        assert_eq!(verdict.violations.keys().copied().next(), violations);
    }
}
