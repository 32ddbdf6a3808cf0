//! What a log holds, as far as the index tells without a read. A recovery uses it to tell lost
//! messages from lost bookkeeping records (G22).

use bellwether_log::RecordKind;
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::Log;

impl Log {
    /// The log end without the final bookkeeping records, as far as they are known.
    pub fn content_end(&self) -> Offset {
        if self.bookkeeping.end == self.end { self.bookkeeping.first } else { self.end }
    }

    /// An upper bound of the messages from `from` on. It is exact for synced batches after the
    /// checkpoint.
    pub fn messages_from(&self, mut from: Offset) -> u64 {
        let mut messages = 0;
        while let Some(batch) = self.index.find(from) {
            if batch.location.has_messages {
                messages += batch.end().0 - from.0;
            }
            from = batch.end();
        }
        messages + self.end.0.saturating_sub(from.0)
    }

    /// Notes the kind of the log's last batch, which begins at `base`.
    pub(super) fn note_kind(&mut self, kind: RecordKind, base: Offset) {
        if kind.is_bookkeeping() {
            let first = if self.bookkeeping.end == base { self.bookkeeping.first } else { base };
            self.bookkeeping = OffsetRange::new(first, self.end);
        }
    }

    /// Sets the last run of bookkeeping records, as recovery has found it.
    pub fn restore_bookkeeping(&mut self, run: OffsetRange) {
        self.bookkeeping = run;
    }

    pub(super) fn truncate_bookkeeping(&mut self, to: Offset) {
        let run = self.bookkeeping;
        self.bookkeeping = OffsetRange::new(run.first.min(to), run.end.min(to));
    }
}
