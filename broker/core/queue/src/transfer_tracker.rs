//! What only a leader knows about its transfers: the records that are not committed yet, and the dead
//! letters for which it has found no target.

use bellwether_protocol::ids::OffsetRange;

use crate::offset_set::OffsetSet;

#[derive(Debug, Default)]
pub(crate) struct TransferTracker {
    /// The number of uncommitted records that start or complete a transfer.
    uncommitted: u32,
    unroutable: OffsetSet,
}

impl TransferTracker {
    /// Counts a record that starts or completes a transfer.
    pub fn on_appended(&mut self) {
        self.uncommitted += 1;
    }

    pub fn on_committed(&mut self) {
        self.uncommitted = self.uncommitted.saturating_sub(1);
    }

    /// Whether the committed state tells which transfer is in progress.
    pub fn is_certain(&self) -> bool {
        self.uncommitted == 0
    }

    pub fn unroutable(&self) -> &OffsetSet {
        &self.unroutable
    }

    pub fn mark_unroutable(&mut self, run: OffsetRange) {
        self.unroutable.insert(run);
    }

    pub fn retry_unroutable(&mut self) {
        self.unroutable = OffsetSet::default();
    }
}
