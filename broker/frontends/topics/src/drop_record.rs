//! The drop record: the messages that a hub has lately seen a full session drop, by fingerprint.
//!
//! Equal messages cannot be told apart, so each drop refuses one of the equal messages that were in
//! flight. Refusing all of them would make a resent burst fill the session again and again.
//!
//! *Invariant:* a broker confirms no more equal messages than the sessions have taken (G20).

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use bellwether_topics::Content;

/// The most drops in a record. It then forgets the older half.
const DROPS_MAX: usize = 65_536;

#[derive(Default)]
pub(super) struct DropRecord {
    by_fingerprint: HashMap<u64, EqualDrops>,
    /// The times of all remembered drops, oldest first.
    times: VecDeque<Instant>,
    forgotten_up_to: Option<Instant>,
}

struct EqualDrops {
    last_at: Instant,
    /// The times of those that have caused no refusal yet, oldest first.
    unclaimed: VecDeque<Instant>,
    /// The sessions have taken an equal message since the last drop.
    is_superseded: bool,
}

/// When a message was published.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub at: Instant,
    /// An earlier attempt may have claimed its drop.
    pub is_resend: bool,
}

impl DropRecord {
    pub fn note_dropped(&mut self, content: &Content, now: Instant) {
        if self.times.len() >= DROPS_MAX {
            self.forget_older_half();
        }
        self.times.push_back(now);
        let new = || EqualDrops { last_at: now, unclaimed: VecDeque::new(), is_superseded: false };
        let drops = self.by_fingerprint.entry(fingerprint(content)).or_insert_with(new);
        drops.last_at = now;
        drops.unclaimed.push_back(now);
        drops.is_superseded = false;
    }

    pub fn note_taken(&mut self, content: &Content) {
        if !self.by_fingerprint.is_empty()
            && let Some(drops) = self.by_fingerprint.get_mut(&fingerprint(content))
        {
            drops.is_superseded = true;
        }
    }

    /// Whether a message that the hub has read must be refused. That uses up one drop.
    pub fn claim(&mut self, fingerprint: u64, sent: Sent) -> bool {
        if self.forgotten_up_to >= Some(sent.at) {
            return true;
        }
        let Some(drops) = self.by_fingerprint.get_mut(&fingerprint) else { return false };
        if drops.last_at < sent.at {
            // The log confirms a repeated sequence number without a new record.
            return !drops.is_superseded;
        }
        let first_since = drops.unclaimed.partition_point(|at| *at < sent.at);
        drops.unclaimed.remove(first_since).is_some() || sent.is_resend
    }

    fn forget_older_half(&mut self) {
        self.forgotten_up_to = self.times.drain(..DROPS_MAX / 2).next_back();
        let is_kept = |at: &Instant| Some(*at) > self.forgotten_up_to;
        self.by_fingerprint.retain(|_, drops| {
            drops.unclaimed.retain(is_kept);
            drops.unclaimed.shrink_to_fit();
            is_kept(&drops.last_at)
        });
    }
}

pub(super) fn fingerprint(content: &Content) -> u64 {
    let mut hasher = DefaultHasher::new();
    (content.routing_key.as_str(), &content.headers, &content.body).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::time::Duration;

    use bellwether_protocol::topic_log::exchange_name;

    use super::*;

    fn at(ms: usize) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + Duration::from_millis(ms as u64)
    }

    fn numbered(number: usize) -> Content {
        Content {
            exchange: exchange_name(),
            routing_key: "orders".parse().unwrap(),
            headers: None,
            properties: Default::default(),
            body: number.to_string().into(),
            address: None,
        }
    }

    fn refuses(record: &mut DropRecord, number: usize, sent_ms: usize) -> bool {
        record.claim(fingerprint(&numbered(number)), Sent { at: at(sent_ms), is_resend: false })
    }

    #[test]
    fn each_drop_refuses_one_equal_message_that_was_in_flight() {
        let mut record = DropRecord::default();
        for ms in [1, 3, 4] {
            record.note_dropped(&numbered(1), at(ms));
        }
        assert!(!refuses(&mut record, 0, 2));
        assert_eq!([2; 3].map(|sent_ms| refuses(&mut record, 1, sent_ms)), [true, true, false]);
    }

    #[test]
    fn resend_is_refused_until_an_equal_message_is_taken() {
        let mut record = DropRecord::default();
        record.note_dropped(&numbered(1), at(1));
        assert!(refuses(&mut record, 1, 0));
        assert!(record.claim(fingerprint(&numbered(1)), Sent { at: at(0), is_resend: true }));
        assert!(refuses(&mut record, 1, 2));
        record.note_taken(&numbered(1));
        assert!(!refuses(&mut record, 1, 2));
    }

    #[test]
    fn message_from_before_a_forgotten_drop_is_refused() {
        let mut record = DropRecord::default();
        for number in 1..=DROPS_MAX + 1 {
            record.note_dropped(&numbered(number), at(number));
        }
        assert_eq!(record.by_fingerprint.len(), DROPS_MAX / 2 + 1);
        assert!(refuses(&mut record, 0, 0));
        assert!(!refuses(&mut record, 0, DROPS_MAX));
    }
}
