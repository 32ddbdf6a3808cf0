//! The epochs in the ids of a link's messages. A restarted leader may reuse offsets without knowing
//! it, but an offset and the epoch that stored it identify one message on every replica (G19, G24).
//!
//! A link (a shovel or federation) sends those ids so that its target can drop duplicates. They
//! have epochs from the first recorded *unverified* epoch on, whose leader could not prove that its
//! log was complete. All earlier epochs count as epoch 0, so that their ids never change.
//! If epochs 1, 2 and 3 start at 0, 10 and 25, and 3 is unverified, links get `[(0, 0), (3, 25)]`.

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_protocol::topic_log::is_topic_log_id;

use super::ReplicatedLog;
use crate::names::QueueKind;
use crate::shard::context::ShardContext;

impl ReplicatedLog {
    /// Each epoch with its first offset, as consumers see offsets. `None` while ids have no
    /// epochs, which includes every cluster with a broker that could not read them.
    pub fn link_epochs(&self, ctx: &ShardContext) -> Option<Vec<(Epoch, Offset)>> {
        let (state, _) = self.replica.state()?;
        if is_topic_log_id(self.id) {
            return None;
        }
        let since = state.history.first_unverified_epoch?;
        let starts = ctx.logs.epochs(self.id).starts();
        if QueueKind::of(self.id).is_stream() {
            // A stream's readers count only messages, and its log counts other records too.
            return Some(delivered_starts(starts, since, |at| self.machine.to_stream_offset(at)));
        }
        Some(delivered_starts(starts, since, |at| at))
    }
}

/// Epoch 0 stands for all epochs before `since`. Epochs that a stream has trimmed are left out.
fn delivered_starts(
    starts: &[(Epoch, Offset)],
    since: Epoch,
    to_delivered: impl Fn(Offset) -> Offset,
) -> Vec<(Epoch, Offset)> {
    // `to_delivered` maps all trimmed offsets to this one.
    let oldest_offset = to_delivered(Offset(0));
    let mut oldest_epoch = Epoch(0);
    let mut newest_first = Vec::new();
    for &(epoch, start) in starts.iter().rev().take_while(|(epoch, _)| *epoch >= since) {
        let start = to_delivered(start);
        let holds_oldest_message = start == oldest_offset;
        if holds_oldest_message {
            oldest_epoch = epoch;
            break;
        }
        newest_first.push((epoch, start));
    }
    newest_first.push((oldest_epoch, oldest_offset));
    newest_first.into_iter().rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_retained_message_keeps_its_epoch_while_a_stream_is_trimmed() {
        let starts = [(1, 0), (2, 10), (3, 20), (5, 30)].map(|(n, at)| (Epoch(n), Offset(at)));
        let trimmed_to = |first: u64| {
            let delivered = delivered_starts(&starts, Epoch(3), |at| at.max(Offset(first)));
            Vec::from_iter(delivered.iter().map(|(epoch, at)| (epoch.0, at.0)))
        };
        assert_eq!(trimmed_to(0), [(0, 0), (3, 20), (5, 30)]);
        assert_eq!(trimmed_to(25), [(3, 25), (5, 30)]);
        assert_eq!(trimmed_to(30), [(5, 30)]);
    }
}
