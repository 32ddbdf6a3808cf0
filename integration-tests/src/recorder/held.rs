//! Reports about scheduled and grouped messages, and about streams.

use super::Recorder;
use crate::checker::Violation;

impl Recorder {
    /// Writes an event of a queue that has its own checks to the history.
    pub fn event(&self, queue: &str, what: &str) {
        self.state().write(self.begun, format_args!("{queue}: {what}"));
    }

    /// Records how many messages of such a queue were checked. None at all is a violation.
    pub fn checked(&self, queue: &str, messages: u64) {
        self.state().checked.insert(queue.to_owned(), messages);
        if messages == 0 {
            let what = "no message was delivered, so nothing was checked".to_owned();
            self.broken(Violation::Stuck { queue: queue.to_owned(), what });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_that_checked_nothing_is_not_clean() {
        let is_clean = |messages| {
            let recorder = Recorder::new(None).unwrap();
            recorder.checked("orders", messages);
            let verdict = recorder.finish(&[]).unwrap();
            assert_eq!(verdict.checked["orders"], messages);
            verdict.is_clean()
        };
        assert_eq!([0, 1].map(is_clean), [false, true]);
    }
}
