//! The number of documents in one pipelined read.
//!
//! New changes are handled between two reads, which takes up to five round trips while queues elect
//! their leaders, so a distant coordinator calls for large reads. All requests of the session wait
//! behind a read, so on a thin link a large one would make them time out.

use std::time::Duration;

const SMALL: usize = 1_024;
const LARGE: usize = 4_096;

/// Reads are large if one is expected to take at most this long. A request times out after 5 s or
/// more.
const LARGE_READ_TIME_MAX: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub(super) struct ReadSize {
    is_fast: bool,
    /// A large read has failed, and would fail again in the retry if its documents are the cause.
    has_failed: bool,
}

impl ReadSize {
    pub fn documents(&self) -> usize {
        if self.is_fast && !self.has_failed { LARGE } else { SMALL }
    }

    pub fn on_read(&mut self, documents: usize, took: Duration) {
        // The time of a smaller read says little about the bandwidth.
        if documents >= SMALL {
            self.is_fast = took.mul_f64(LARGE as f64 / documents as f64) <= LARGE_READ_TIME_MAX;
        }
    }

    pub fn on_failure(&mut self, documents: usize) {
        self.has_failed |= documents > SMALL;
    }

    pub fn on_full_read(&mut self) {
        self.has_failed = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(100);
    const SLOW: Duration = Duration::from_secs(2);

    #[test]
    fn reads_are_large_only_while_the_link_is_known_to_be_fast() {
        let mut size = ReadSize::default();
        size.on_read(1, Duration::ZERO);
        assert_eq!(size.documents(), SMALL);
        size.on_read(SMALL, FAST);
        size.on_read(1, FAST);
        assert_eq!(size.documents(), LARGE);
        size.on_read(LARGE, SLOW);
        assert_eq!(size.documents(), SMALL);
    }

    /// Otherwise small documents that precede large ones would make every full read fail (G10).
    #[test]
    fn reads_stay_small_after_a_large_one_has_failed_until_the_tree_is_read() {
        let mut size = ReadSize::default();
        size.on_read(SMALL, FAST);
        size.on_failure(1);
        assert_eq!(size.documents(), LARGE);
        size.on_failure(LARGE);
        size.on_read(SMALL, FAST);
        assert_eq!(size.documents(), SMALL);
        size.on_full_read();
        assert_eq!(size.documents(), LARGE);
    }
}
