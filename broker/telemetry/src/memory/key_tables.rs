//! The sizes of all key tables on this broker. When their pool is full, the largest tables give up
//! keys first, so that one tenant's keys do not shorten another's window.

use crate::metrics::Gauge;

/// Tables are counted by the power of two of their size, so the cost does not grow with their
/// number.
const CLASSES: usize = u64::BITS as usize;

#[derive(Debug)]
pub struct KeyTables([SizeClass; CLASSES]);

#[derive(Debug, Default)]
struct SizeClass {
    tables: Gauge,
    bytes: Gauge,
}

impl Default for KeyTables {
    fn default() -> KeyTables {
        KeyTables(std::array::from_fn(|_| SizeClass::default()))
    }
}

impl KeyTables {
    /// Records that a table has changed from `before` to `after` bytes.
    pub fn resize(&self, before: u64, after: u64) {
        if before == after {
            return;
        }
        if let Some(class) = self.class_of(after) {
            class.tables.add(1);
            class.bytes.add(after);
        }
        if let Some(class) = self.class_of(before) {
            class.tables.subtract(1);
            class.bytes.subtract(before);
        }
    }

    /// About what all tables would take if none were larger than `bytes_max`.
    #[must_use]
    pub fn total_if_capped(&self, bytes_max: u64) -> u64 {
        let capped =
            |class: &SizeClass| class.bytes.get().min(class.tables.get().saturating_mul(bytes_max));
        self.0.iter().map(capped).sum()
    }

    fn class_of(&self, bytes: u64) -> Option<&SizeClass> {
        bytes.checked_ilog2().map(|class| &self.0[class as usize])
    }
}
