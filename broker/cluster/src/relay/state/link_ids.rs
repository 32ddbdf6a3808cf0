//! The ids that a link gives to its source's messages, and by which its target deduplicates.
//!
//! An id combines a message's offset with the epoch that stored it. No failover changes either
//! (G19), and a message that reuses a lost one's offset has a later epoch (G24). A run lies within
//! one record, so its ids are consecutive.

use bellwether_protocol::ids::{Epoch, Offset};

/// What each epoch adds. A new id could meet a lost one only after a loss of this many offsets.
const IDS_PER_EPOCH: u64 = 1 << 29;

/// Keeps the ids within the range that a target accepts.
const EPOCHS_MAX: u64 = 1 << 32;

/// The epochs of the source's log, each with its first offset, ascending.
#[derive(Debug, Default)]
pub(super) struct LinkIds {
    starts: Vec<(Epoch, Offset)>,
}

impl LinkIds {
    /// Takes a new attachment's epochs. A stream may have trimmed messages that still wait here, so
    /// their epochs are kept.
    pub fn update(&mut self, starts: Vec<(Epoch, Offset)>, first_untaken: Option<Offset>) {
        let known_from = starts.first().map_or(Offset(0), |(_, start)| *start);
        let has_trimmed = first_untaken.is_some_and(|first| first < known_from);
        self.starts.retain(|(_, start)| has_trimmed && *start < known_from);
        self.starts.extend(starts);
    }

    pub fn id_of(&self, offset: Offset) -> u64 {
        let begun = self.starts.partition_point(|(_, start)| *start <= offset);
        let epoch = self.starts[..begun].last().map_or(0, |(epoch, _)| epoch.0);
        (epoch % EPOCHS_MAX) * IDS_PER_EPOCH + offset.0 + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts(pairs: &[(u64, u64)]) -> Vec<(Epoch, Offset)> {
        pairs.iter().map(|(epoch, start)| (Epoch(*epoch), Offset(*start))).collect()
    }

    fn ids_of(ids: &LinkIds, offsets: std::ops::Range<u64>) -> Vec<u64> {
        offsets.map(|offset| ids.id_of(Offset(offset))).collect()
    }

    #[test]
    fn surviving_messages_keep_their_ids_and_reused_offsets_get_higher_ones() {
        let mut ids = LinkIds::default();
        assert_eq!(ids_of(&ids, 0..3), [1, 2, 3]);
        ids.update(starts(&[(0, 0), (2, 3)]), None);
        let before = ids_of(&ids, 0..9);
        assert_eq!(before[..3], [1, 2, 3]);

        // Epoch 3 has stored no message.
        ids.update(starts(&[(0, 0), (2, 3), (3, 5), (4, 5)]), None);
        assert_eq!(ids_of(&ids, 0..5), before[..5]);
        assert_eq!(ids.id_of(Offset(5)), before[5] + 2 * IDS_PER_EPOCH);
    }

    #[test]
    fn untaken_message_keeps_its_id_after_the_stream_has_trimmed_it() {
        let mut ids = LinkIds::default();
        ids.update(starts(&[(0, 0), (2, 3), (3, 6)]), None);
        let before = ids_of(&ids, 1..9);
        ids.update(starts(&[(3, 7), (4, 9)]), Some(Offset(1)));
        assert_eq!(ids_of(&ids, 1..9), before);
        ids.update(starts(&[(4, 9)]), None);
        assert_eq!(ids.starts.len(), 1);
    }
}
