//! The ledger of one queue with one producer, for workloads that the main checker does not model.
//! It checks that each message is stored once (G7), is never early (G15) and is not lost (G1).

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::{MessageId, Violation};

/// What was sent to one queue, and what arrived.
#[derive(Debug)]
pub struct Ledger {
    queue: String,
    messages: HashMap<MessageId, Entry>,
    /// Confirmed, and no ack was sent yet.
    outstanding: BTreeSet<MessageId>,
}

#[derive(Debug)]
struct Entry {
    sent: Duration,
    delay: Duration,
    offset: Option<u64>,
    is_acked: bool,
}

impl Ledger {
    #[must_use]
    pub fn new(queue: &str) -> Ledger {
        Ledger { queue: queue.to_owned(), messages: HashMap::new(), outstanding: BTreeSet::new() }
    }

    /// Call this before the message is sent.
    pub fn publish(&mut self, message: MessageId, sent: Duration, delay: Duration) {
        self.messages.insert(message, Entry { sent, delay, offset: None, is_acked: false });
    }

    pub fn confirmed(&mut self, message: MessageId) {
        if self.messages.get(&message).is_some_and(|entry| !entry.is_acked) {
            self.outstanding.insert(message);
        }
    }

    /// Checks a delivery that was read at `now`.
    pub fn delivered(
        &mut self,
        message: MessageId,
        offset: u64,
        now: Duration,
    ) -> Option<Violation> {
        let queue = self.queue.clone();
        let Some(entry) = self.messages.get_mut(&message) else {
            let what = format!("{message}, which was not published to this queue");
            return Some(Violation::Invented { queue, offset, what });
        };
        let first = *entry.offset.get_or_insert(offset);
        if first != offset {
            return Some(Violation::Duplicated { queue, message, offsets: (Some(first), offset) });
        }
        let by = (entry.sent + entry.delay).saturating_sub(now);
        (!by.is_zero()).then_some(Violation::Early { queue, message, by })
    }

    /// Call this before the ack is sent.
    pub fn ack(&mut self, message: MessageId) {
        self.outstanding.remove(&message);
        if let Some(entry) = self.messages.get_mut(&message) {
            entry.is_acked = true;
        }
    }

    /// The number of confirmed messages that were not acked yet.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.outstanding.len()
    }

    /// The confirmed messages that were never acked. Once the queue is drained, they are lost.
    #[must_use]
    pub fn lost(&self) -> Vec<Violation> {
        let lost = |&message| Violation::Lost {
            queue: self.queue.clone(),
            message,
            delivered_at: self.messages[&message].offset,
        };
        self.outstanding.iter().map(lost).collect()
    }

    /// The number of distinct messages that were delivered.
    #[must_use]
    pub fn checked(&self) -> u64 {
        self.messages.values().filter(|entry| entry.offset.is_some()).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: MessageId = MessageId { producer: 0, number: 1 };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// The message is sent at 1 s and due at 3 s.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::new("reminders");
        ledger.publish(MESSAGE, ms(1_000), ms(2_000));
        ledger
    }

    fn deliver(ledger: &mut Ledger, offset: u64, at_ms: u64) -> &'static str {
        ledger.delivered(MESSAGE, offset, ms(at_ms)).map_or("ok", |found| found.kind())
    }

    #[test]
    fn early_delivery_is_reported() {
        assert_eq!(deliver(&mut ledger(), 0, 2_999), "early");
        assert_eq!(deliver(&mut ledger(), 0, 3_000), "ok");
    }

    #[test]
    fn second_offset_is_reported_but_a_redelivery_is_not() {
        let mut ledger = ledger();
        let kinds = [4, 4, 9].map(|offset| deliver(&mut ledger, offset, 3_000));
        assert_eq!(kinds, ["ok", "ok", "duplicated"]);
        assert_eq!(ledger.checked(), 1);
    }

    #[test]
    fn confirmed_message_is_lost_until_it_is_acked() {
        let mut ledger = ledger();
        assert_eq!(ledger.lost(), []);
        ledger.confirmed(MESSAGE);
        assert_eq!(ledger.lost()[0].kind(), "lost");
        assert_eq!(ledger.backlog(), 1);
        ledger.ack(MESSAGE);
        assert_eq!(ledger.lost(), []);
        assert_eq!(ledger.backlog(), 0);
    }
}
