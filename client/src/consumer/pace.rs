//! A worker's prefetch, if the application has set none: the state machine that lowers it while
//! messages wait for slow handlers, and raises it while handlers wait for messages. It has no I/O,
//! clock or tasks.

use std::time::Duration;

/// The time between two samples. A worker keeps what its handlers take in that time.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The state of a worker's consumer at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub prefetch: u32,
    /// The messages that handlers have been given since the consumer started.
    pub handed_out: u64,
    pub buffered: u64,
    /// A handler is free and has no message.
    pub is_starved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrefetchChange {
    /// Lower the prefetch, and release the messages beyond it.
    Lower(u32),
    Raise(u32),
}

#[derive(Debug)]
pub(super) struct Pace {
    concurrency: u32,
    prefetch_max: u32,
    previous: Sample,
}

impl Pace {
    pub fn new(concurrency: u32, prefetch_max: u32) -> Pace {
        Pace { concurrency, prefetch_max, previous: Sample::default() }
    }

    /// Whether sampling can pause, because nothing could change the prefetch.
    pub fn is_idle(&self, sample: Sample) -> bool {
        sample.buffered == 0
            && sample.handed_out == self.previous.handed_out
            && sample.prefetch >= self.concurrency
    }

    pub fn on_sample(&mut self, sample: Sample) -> Option<PrefetchChange> {
        let previous = std::mem::replace(&mut self.previous, sample);
        let taken = sample.handed_out - previous.handed_out;
        let needed = self.concurrency.saturating_add(u32::try_from(taken).unwrap_or(u32::MAX));
        let needed = needed.min(self.prefetch_max);
        // The factors of two keep a steady worker from asking for a change with every sample.
        let has_surplus = 2 * taken < previous.buffered.min(sample.buffered);
        if has_surplus && needed < sample.prefetch {
            return Some(PrefetchChange::Lower(needed));
        }
        let doubled = sample.prefetch.saturating_mul(2).min(self.prefetch_max);
        let is_too_low = sample.prefetch < self.concurrency
            || taken > 0 && (sample.is_starved || needed >= doubled);
        let raised = needed.max(doubled);
        (is_too_low && raised > sample.prefetch).then_some(PrefetchChange::Raise(raised))
    }
}

#[cfg(test)]
mod tests {
    use super::PrefetchChange::{Lower, Raise};
    use super::*;

    const PREFETCH_MAX: u32 = 500;

    /// The change after an interval in which handlers took `taken` messages and `buffered` waited.
    fn change(
        concurrency: u32,
        prefetch: u32,
        taken: u64,
        buffered: u64,
    ) -> Option<PrefetchChange> {
        let mut pace = Pace::new(concurrency, PREFETCH_MAX.max(concurrency));
        let first = Sample { prefetch, handed_out: 0, buffered, is_starved: buffered == 0 };
        pace.on_sample(first);
        pace.on_sample(Sample { handed_out: taken, ..first })
    }

    #[test]
    fn slow_handlers_keep_their_concurrency_and_what_they_take_in_one_interval() {
        assert_eq!(change(1, 500, 0, 9), Some(Lower(1)));
        assert_eq!(change(16, 500, 10, 400), Some(Lower(26)));
        assert_eq!(change(16, 26, 10, 10), None);
        assert_eq!(change(16, 16, 0, 0), None);
    }

    #[test]
    fn fast_handlers_keep_the_whole_prefetch_and_get_it_back() {
        assert_eq!(change(1, 500, 20_000, 499), None);
        assert_eq!(change(1, 1, 900, 0), Some(Raise(500)));
    }

    #[test]
    fn a_distant_broker_is_not_mistaken_for_slow_handlers() {
        assert_eq!(change(1, 4, 1, 0), Some(Raise(8)));
        let mut pace = Pace::new(1, PREFETCH_MAX);
        let just_arrived = Sample { prefetch: 500, buffered: 500, ..Sample::default() };
        assert_eq!(pace.on_sample(just_arrived), None);
    }

    #[test]
    fn a_concurrency_above_the_default_prefetch_raises_it() {
        assert_eq!(change(2_000, 500, 0, 0), Some(Raise(2_000)));
    }
}
