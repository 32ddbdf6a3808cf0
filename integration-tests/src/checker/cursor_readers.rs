//! Checks that a cursor has one active reader (G17).
//!
//! Deliveries prove nothing, because a reader may read late what it was sent before it lost the
//! cursor. But a leader confirms only the active reader's acks, and the next reader starts after
//! them. Two readers that both have their ack of one offset confirmed were thus active at once.

use std::collections::BTreeMap;

/// The number of offsets from one probe to the next.
const PROBE_INTERVAL: u64 = 25;
/// The most confirms tracked. The lowest offsets are evicted.
const CONFIRMS_MAX: usize = 4096;

/// The reader whose ack was confirmed, by offset. Readers must ack in order.
#[derive(Debug, Default)]
pub struct CursorReaders(BTreeMap<u64, u64>);

impl CursorReaders {
    /// Whether every reader waits for the confirm of this offset, so that two can be compared.
    #[must_use]
    pub fn is_probe(offset: u64) -> bool {
        offset.is_multiple_of(PROBE_INTERVAL)
    }

    /// Records a confirmed ack, and describes the violation if it is one.
    pub fn confirmed(&mut self, reader: u64, offset: u64) -> Option<String> {
        if self.0.len() == CONFIRMS_MAX {
            self.0.pop_first();
        }
        let other = self.0.insert(offset, reader).filter(|other| *other != reader)?;
        Some(format!(
            "the cursor had two active readers: {other:x} and {reader:x} both had their ack of \
             offset {offset} confirmed"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_violation(confirms: &[(u64, u64)]) -> Option<usize> {
        let mut readers = CursorReaders::default();
        confirms.iter().position(|&(reader, offset)| readers.confirmed(reader, offset).is_some())
    }

    #[test]
    fn two_readers_that_advance_side_by_side_are_a_violation() {
        assert_eq!(first_violation(&[(1, 25), (1, 50), (2, 25)]), Some(2));
    }

    #[test]
    fn readers_may_take_turns_and_report_late() {
        assert_eq!(first_violation(&[(1, 25), (2, 75), (1, 50), (1, 100)]), None);
    }
}
