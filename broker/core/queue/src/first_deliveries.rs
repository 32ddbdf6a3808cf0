//! First deliveries: tells whether a recalled message was overtaken (guarantee G5).

use bellwether_protocol::ids::{Offset, OffsetRange};

/// How far unmarked deliveries have got, for the latest consumer and for all others.
#[derive(Debug, Default)]
pub(crate) struct FirstDeliveries {
    latest: u64,
    latest_end: Offset,
    others_end: Offset,
}

impl FirstDeliveries {
    pub fn record(&mut self, key: u64, run: OffsetRange) {
        if key != self.latest {
            *self = FirstDeliveries {
                latest: key,
                latest_end: run.end,
                others_end: self.end_beside(key),
            };
        }
        self.latest_end = self.latest_end.max(run.end);
    }

    /// No consumer other than `key` was given an unmarked message at or above this offset.
    pub fn end_beside(&self, key: u64) -> Offset {
        if key == self.latest { self.others_end } else { self.others_end.max(self.latest_end) }
    }

    /// Forgets the deliveries to `key` from `first` on, which were recalled.
    pub fn rewind(&mut self, key: u64, first: Offset) {
        if key == self.latest {
            self.latest_end = self.latest_end.min(first);
        }
    }
}
