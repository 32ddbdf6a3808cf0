//! The rate limit on drains that achieve nothing. Each drain is a round trip to the queue's leader,
//! so a few clients that poll without a pause could occupy every CPU. The limit delays only the
//! link's credit, and the connection's other links go on.

use std::time::{Duration, Instant};

/// A link may make 10 fruitless drains a second.
const DRAIN_COST: Duration = Duration::from_millis(100);
/// How far its drains may be ahead of that rate.
const BURST: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DrainLimit {
    /// When the drains so far would have ended at the allowed rate.
    end: Option<Instant>,
}

impl DrainLimit {
    /// Counts a drain, and returns how long it must wait.
    pub fn count_drain(&mut self, now: Instant) -> Option<Duration> {
        let start = self.end.unwrap_or(now).clamp(now, now + BURST);
        let end = start + DRAIN_COST;
        self.end = Some(end);
        (end > now + BURST).then(|| end - (now + BURST))
    }

    /// The link has delivered a new message or removed one, so its drains were real work.
    pub fn note_progress(&mut self) {
        self.end = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_drains_without_progress_are_held_to_the_rate() {
        let began = Instant::now();
        let mut now = began;
        let mut limit = DrainLimit::default();
        for _ in 0..100 {
            now += limit.count_drain(now).unwrap_or_default();
        }
        assert_eq!(now - began + BURST, 100 * DRAIN_COST);
        for _ in 0..100 {
            limit.note_progress();
            assert_eq!(limit.count_drain(now), None);
        }
    }
}
