//! Reference-counted binding targets: a target is removed with its last binding.

use crate::Target;

/// Sorted by target, with no zero counts. Usually holds one entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct TargetCounts(Vec<(Target, u32)>);

impl TargetCounts {
    pub fn add(&mut self, target: Target) {
        match self.0.binary_search_by(|(known, _)| known.cmp(&target)) {
            Ok(at) => self.0[at].1 += 1,
            Err(at) => self.0.insert(at, (target, 1)),
        }
    }

    pub fn remove(&mut self, target: &Target) {
        let Ok(at) = self.0.binary_search_by(|(known, _)| known.cmp(target)) else { return };
        self.0[at].1 -= 1;
        if self.0[at].1 == 0 {
            self.0.remove(at);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Target> {
        self.0.iter().map(|(target, _)| target)
    }
}
