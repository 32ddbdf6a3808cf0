//! Divergence: where the log that a returning reader has read stops agreeing with this replica's.
//!
//! A stream that resumes on a shorter log gives old offsets to new messages, and the reader must go
//! back to the first of them (guarantee G24). As in Kafka's KIP-320, the epochs show that offset
//! even if no broker knows of the loss. Unlike there, the reader brings several epochs, because a
//! log that missed its last one may end in messages that the reader's leaders had truncated.

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_protocol::stream::ReadProgress;

/// The log offset below which a log with these epoch `starts` holds the same records as the log
/// that the reader has read. `None` if both are still in the same epoch.
pub(super) fn shared_end(starts: &[(Epoch, Offset)], progress: &ReadProgress) -> Option<Offset> {
    let end_of = |index: usize| starts.get(index + 1).map(|(_, start)| *start);
    let Some(lineage) = &progress.lineage else {
        // A client may state only its last epoch.
        let found = starts.binary_search_by_key(&progress.epoch, |(epoch, _)| *epoch);
        return found.map_or(Some(Offset(0)), end_of);
    };
    let mut readers_end = None;
    for &(epoch, start) in lineage.epochs().iter().rev() {
        // The start must match too, because a reverted coordinator reuses epochs.
        if let Ok(index) = starts.binary_search(&(epoch, start)) {
            return end_of(index).into_iter().chain(readers_end).min();
        }
        readers_end = Some(start);
    }
    Some(Offset(0))
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::QueueId;
    use bellwether_protocol::stream::Lineage;

    use super::*;

    const LOG: [(u64, u64); 3] = [(1, 0), (2, 10), (20, 30)];

    fn starts(epochs: &[(u64, u64)]) -> Vec<(Epoch, Offset)> {
        epochs.iter().map(|(epoch, start)| (Epoch(*epoch), Offset(*start))).collect()
    }

    fn reader_of(epochs: &[(u64, u64)]) -> ReadProgress {
        let epochs = starts(epochs);
        ReadProgress {
            queue: QueueId(uuid::Uuid::nil()),
            epoch: epochs.last().unwrap().0,
            next: Offset(0),
            is_active: true,
            requeued: None,
            lineage: Some(Lineage::new(&epochs, None)),
        }
    }

    fn shared_with(reader: ReadProgress) -> Option<u64> {
        shared_end(&starts(&LOG), &reader).map(|end| end.0)
    }

    #[test]
    fn logs_agree_until_either_leaves_their_last_common_epoch() {
        assert_eq!(shared_with(reader_of(&LOG)), None);
        assert_eq!(shared_with(reader_of(&LOG[..2])), Some(30));
        assert_eq!(shared_with(reader_of(&[(1, 0), (2, 10), (3, 40)])), Some(30));
        assert_eq!(shared_with(reader_of(&[(1, 0), (2, 10), (3, 25), (4, 50)])), Some(25));
        assert_eq!(shared_with(reader_of(&[(1, 0), (3, 15)])), Some(10));
    }

    #[test]
    fn reused_epoch_with_another_start_is_not_common() {
        assert_eq!(shared_with(reader_of(&[(1, 0), (2, 10), (20, 35)])), Some(30));
    }

    #[test]
    fn reader_without_a_common_epoch_shares_nothing() {
        let missed = Vec::from_iter((3..11).map(|epoch| (epoch, epoch * 10)));
        assert_eq!(shared_with(reader_of(&[&LOG[..2], &missed[1..]].concat())), Some(30));
        assert_eq!(shared_with(reader_of(&[&LOG[..2], &missed[..]].concat())), Some(0));
    }

    #[test]
    fn older_reader_is_judged_by_its_last_epoch() {
        for (epoch, shared) in [(20, None), (2, Some(30)), (3, Some(0))] {
            let reader = ReadProgress { lineage: None, ..reader_of(&[(epoch, 0)]) };
            assert_eq!(shared_with(reader), shared);
        }
    }
}
