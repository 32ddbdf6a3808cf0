//! The rate limit on drains that achieve nothing. Each drain is a round trip to the queue's leader,
//! so a few clients that poll without a pause could occupy every CPU. The limit delays only the
//! link's credit, and the connection's other links go on.

use std::time::{Duration, Instant};

/// A link may make 10 fruitless drains a second.
const DRAIN_COST: Duration = Duration::from_millis(100);
/// A link that keeps releasing what it drains also costs a disk sync each time. After
/// [`RELEASES_MAX`] of those, it may drain once a second.
const RELEASE_LOOP_COST: Duration = Duration::from_secs(1);
const RELEASES_MAX: u32 = 10;
/// How far its drains may be ahead of that rate.
const BURST: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DrainLimit {
    /// When the drains so far would have ended at the allowed rate.
    end: Option<Instant>,
    /// The drains since the last progress that followed a release.
    releases: u32,
    /// Whether the link has released a message since its last drain.
    has_released: bool,
}

impl DrainLimit {
    /// Counts a drain, and returns how long it must wait.
    pub fn count_drain(&mut self, now: Instant) -> Option<Duration> {
        let start = self.end.unwrap_or(now).clamp(now, now + BURST);
        let has_released = std::mem::take(&mut self.has_released);
        self.releases = self.releases.saturating_add(has_released.into());
        let is_release_loop = has_released && self.releases >= RELEASES_MAX;
        let end = start + if is_release_loop { RELEASE_LOOP_COST } else { DRAIN_COST };
        self.end = Some(end);
        (end > now + BURST).then(|| end - (now + BURST))
    }

    /// The link has delivered a new message or removed one, so its drains were real work.
    pub fn note_progress(&mut self) {
        *self = DrainLimit::default();
    }

    pub fn note_release(&mut self) {
        self.has_released = true;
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

    #[test]
    fn a_release_loop_is_slowed_until_it_ends() {
        let mut now = Instant::now();
        let mut limit = DrainLimit::default();
        let mut delay = Duration::ZERO;
        for _ in 0..2 * RELEASES_MAX {
            limit.note_release();
            delay = limit.count_drain(now).unwrap_or_default();
            now += delay;
        }
        assert_eq!(delay, RELEASE_LOOP_COST);
        assert_eq!(limit.count_drain(now), Some(DRAIN_COST), "the last drain found nothing");
    }
}
