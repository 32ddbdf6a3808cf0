//! A producer's failed messages, until they are reported. A receipt reports its own message. The
//! rules for a flush are on [`Producer::flush`](super::Producer::flush). Closing the client reports
//! the failures that nothing else has.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::sender::{CloneId, Origin, Sender};
use crate::error::{FlushError, PublishError};

/// The failures of at least this many tasks are kept for their next flush. Many tasks never flush.
const ORIGINS_KEPT: usize = 32_768;

#[derive(Clone, Debug)]
struct Count {
    failed: u64,
    first: Arc<PublishError>,
}

impl Count {
    fn add(count: &mut Option<Count>, error: &Arc<PublishError>) {
        count.get_or_insert_with(|| Count { failed: 0, first: Arc::clone(error) }).failed += 1;
    }
}

impl From<Count> for FlushError {
    fn from(count: Count) -> FlushError {
        FlushError { failed: count.failed, first: Arc::unwrap_or_clone(count.first) }
    }
}

#[derive(Debug)]
struct Failure {
    error: Arc<PublishError>,
    clone: CloneId,
    /// Its position among the producer's failures, from 1.
    number: u64,
}

/// One clone of the producer.
#[derive(Debug, Default)]
struct CloneRecord {
    /// Its failures since its last flush.
    unflushed: Option<Count>,
    /// Its latest failed message whose receipt was dropped unread.
    unread: Option<(u64, Arc<PublishError>)>,
    /// Its latest confirmed message, as far as that may follow a failed one.
    confirmed: u64,
}

/// The state at the start of a flush.
#[derive(Debug)]
pub(super) struct FlushStart {
    unreported: Option<Count>,
    total: u64,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    /// How many messages have failed, and the latest error.
    total: u64,
    latest: Option<Arc<PublishError>>,
    /// A flush has reported the failures up to this number.
    reported: u64,
    /// The later failures whose receipts were dropped unread.
    dropped: Option<Count>,
    /// The failures whose receipts are held and unread, by sequence number.
    held: BTreeMap<u64, Failure>,
    /// The clones that exist.
    clones: BTreeMap<u64, CloneRecord>,
    /// Each origin's failures since its last flush. A full map replaces `older_origins`.
    origins: HashMap<Origin, Option<Count>>,
    older_origins: HashMap<Origin, Option<Count>>,
}

impl Failures {
    pub fn add_clone(&mut self, clone: u64) {
        self.clones.insert(clone, CloneRecord::default());
    }

    pub fn remove_clone(&mut self, clone: CloneId) {
        let record = self.clones.remove(&clone.own).filter(|record| record.unflushed.is_some());
        if let Some((_, error)) = record.and_then(|record| record.unread) {
            self.leave_to_parent(clone, &error);
        }
    }

    /// How many messages have failed so far.
    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn record(&mut self, seq: u64, sender: Sender, has_receipt: bool, error: PublishError) {
        let error = Arc::new(error);
        self.total += 1;
        if self.origins.len() >= ORIGINS_KEPT {
            self.older_origins = std::mem::take(&mut self.origins);
        }
        let earlier = || self.older_origins.remove(&sender.origin).flatten();
        Count::add(self.origins.entry(sender.origin).or_insert_with(earlier), &error);
        // A worker's handlers mostly share a clone, and must not fail for each other.
        let is_handler = matches!(sender.origin, Origin::Handler(_));
        if let Some(clone) = self.clones.get_mut(&sender.clone.own).filter(|_| !is_handler) {
            Count::add(&mut clone.unflushed, &error);
        }
        self.latest = Some(Arc::clone(&error));
        let failure = Failure { error, clone: sender.clone, number: self.total };
        if has_receipt {
            self.held.insert(seq, failure);
        } else {
            self.add_dropped(seq, failure);
        }
    }

    /// Records a confirm. The caller may leave out those that no failed message can precede.
    pub fn record_confirm(&mut self, seq: u64, sender: Sender) {
        if let Some(clone) = self.clones.get_mut(&sender.clone.own) {
            clone.confirmed = clone.confirmed.max(seq);
        }
    }

    /// Takes the error of a receipt.
    pub fn take(&mut self, seq: u64) -> Option<PublishError> {
        self.held.remove(&seq).map(|failure| Arc::unwrap_or_clone(failure.error))
    }

    pub fn receipt_dropped(&mut self, seq: u64) {
        if let Some(failure) = self.held.remove(&seq) {
            self.add_dropped(seq, failure);
        }
    }

    /// Changes nothing, so a flush that is dropped leaves its failures to the next one.
    pub fn start_flush(&self) -> FlushStart {
        FlushStart { unreported: self.unreported(), total: self.total }
    }

    /// Completes a flush, or the flush of a clone that `is_closing`.
    pub fn finish_flush(
        &mut self,
        start: FlushStart,
        sender: Sender,
        is_closing: bool,
    ) -> Result<(), FlushError> {
        let unread = if is_closing { None } else { self.unread_on(sender.clone.own) };
        let of_anyone = self.unreported_since(start);
        let of_clone = self.clones.get_mut(&sender.clone.own).and_then(|it| it.unflushed.take());
        let of_origin = self.origins.remove(&sender.origin);
        let of_origin = of_origin.or_else(|| self.older_origins.remove(&sender.origin)).flatten();
        (self.reported, self.dropped) = (self.total, None);
        // Of equal counts the last wins, which is the caller's own.
        let counts = [unread, of_anyone, of_clone, of_origin].into_iter().flatten();
        counts.max_by_key(|count| count.failed).map_or(Ok(()), |count| Err(count.into()))
    }

    /// Takes the failures that neither a receipt nor a flush has reported.
    pub fn take_unseen(&mut self) -> Option<FlushError> {
        let unreported = self.unreported();
        (self.reported, self.dropped) = (self.total, None);
        unreported.map(FlushError::from)
    }

    #[cfg(test)]
    pub fn has_receipts(&self) -> bool {
        !self.held.is_empty()
    }

    fn add_dropped(&mut self, seq: u64, failure: Failure) {
        if failure.number > self.reported {
            Count::add(&mut self.dropped, &failure.error);
        }
        let Some(clone) = self.clones.get_mut(&failure.clone.own) else {
            return self.leave_to_parent(failure.clone, &failure.error);
        };
        if clone.unread.as_ref().is_none_or(|(earlier, _)| *earlier < seq) {
            clone.unread = Some((seq, failure.error));
        }
    }

    fn leave_to_parent(&mut self, dropped: CloneId, error: &Arc<PublishError>) {
        if let Some(parent) = self.clones.get_mut(&dropped.parent) {
            Count::add(&mut parent.unflushed, error);
        }
    }

    fn unreported(&self) -> Option<Count> {
        if self.reported == self.total {
            return None;
        }
        let mut count = self.dropped.clone();
        for failure in self.held.values().filter(|failure| failure.number > self.reported) {
            Count::add(&mut count, &failure.error);
        }
        count
    }

    /// What was unreported at `start`, and everything that has failed since.
    fn unreported_since(&self, start: FlushStart) -> Option<Count> {
        let since = self.total - start.total;
        match start.unreported {
            Some(Count { failed, first }) => Some(Count { failed: failed + since, first }),
            None if since == 0 => None,
            None => {
                let first = self.unreported().map(|count| count.first).or(self.latest.clone())?;
                Some(Count { failed: since, first })
            }
        }
    }

    /// A failure on `clone` that no receipt has returned and no confirm has followed.
    fn unread_on(&self, clone: u64) -> Option<Count> {
        let record = self.clones.get(&clone)?;
        let dropped = record.unread.as_ref().filter(|(seq, _)| *seq > record.confirmed);
        let mut held = self.held.range(record.confirmed..).map(|(_, failure)| failure);
        let error = match dropped {
            Some((_, error)) => error,
            None => &held.find(|failure| failure.clone.own == clone)?.error,
        };
        Some(Count { failed: 1, first: Arc::clone(error) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error() -> PublishError {
        PublishError::NoSuchQueue { message: "no queue orders".to_owned() }
    }

    fn sender(origin: u64, clone: u64) -> Sender {
        let origin = if origin == 0 { Origin::BlockOn } else { Origin::Handler(origin) };
        Sender { origin, clone: CloneId { own: clone, parent: u64::MAX } }
    }

    fn with_clones(clones: u64) -> Failures {
        let mut failures = Failures::default();
        (0..clones).for_each(|clone| failures.add_clone(clone));
        failures
    }

    fn flush(failures: &mut Failures, sender: Sender) -> Option<u64> {
        failures.finish_flush(failures.start_flush(), sender, false).err().map(|it| it.failed)
    }

    #[test]
    fn any_clone_reports_what_nothing_has_reported() {
        let mut failures = with_clones(2);
        let (read, held, without_receipt) = (1, 2, 3);
        for seq in [read, held, without_receipt] {
            failures.record(seq, sender(1, 0), seq != without_receipt, error());
        }
        assert_eq!(failures.take(read), Some(error()));
        assert_eq!([(); 2].map(|()| flush(&mut failures, sender(2, 1))), [Some(2), None]);
    }

    #[test]
    fn flushes_that_overlap_all_fail() {
        let mut failures = with_clones(3);
        failures.record(1, sender(0, 0), false, error());
        let starts = [1, 2].map(|clone| (failures.start_flush(), sender(clone, clone)));
        failures.record(2, sender(0, 0), true, error());
        failures.take(2);
        for (start, sender) in starts {
            assert_eq!(failures.finish_flush(start, sender, false).unwrap_err().failed, 2);
        }
    }

    #[test]
    fn a_task_and_a_clone_each_fail_one_flush_after_others_have_seen_the_failure() {
        let mut failures = with_clones(3);
        failures.record(1, sender(0, 1), true, error());
        failures.take(1);
        let flushes = [sender(1, 0), sender(0, 0), sender(0, 0), sender(2, 1), sender(2, 1)];
        let reported = flushes.map(|sender| flush(&mut failures, sender));
        assert_eq!(reported, [None, Some(1), None, Some(1), None]);
    }

    #[test]
    fn a_handler_does_not_fail_for_what_another_has_read() {
        let mut failures = with_clones(1);
        failures.record(1, sender(1, 0), true, error());
        failures.take(1);
        assert_eq!([2, 1].map(|handler| flush(&mut failures, sender(handler, 0))), [None, Some(1)]);
    }

    #[test]
    fn a_dropped_clone_leaves_its_unread_failure_to_its_parent() {
        for is_dropped_first in [false, true] {
            let mut failures = with_clones(3);
            let child = Sender { origin: Origin::BlockOn, clone: CloneId { own: 2, parent: 1 } };
            if is_dropped_first {
                failures.remove_clone(child.clone);
            }
            failures.record(1, child, false, error());
            failures.remove_clone(child.clone);
            let reported = [0, 1, 1].map(|clone| flush(&mut failures, sender(1, clone)));
            assert_eq!(reported, [Some(1), Some(1), None]);
        }
    }

    #[test]
    fn an_unread_failure_fails_its_clone_until_a_later_confirm_there() {
        for has_receipt in [false, true] {
            let mut failures = with_clones(2);
            failures.record(2, sender(0, 0), has_receipt, error());
            failures.record_confirm(1, sender(0, 0));
            failures.record_confirm(3, sender(0, 1));
            for task in 1..4 {
                assert_eq!(flush(&mut failures, sender(task, 0)), Some(1));
            }
            assert_eq!(flush(&mut failures, sender(1, 1)), None);
            assert_eq!(failures.finish_flush(failures.start_flush(), sender(1, 0), true), Ok(()));
            failures.record_confirm(4, sender(0, 0));
            assert_eq!(flush(&mut failures, sender(1, 0)), None);
        }
    }

    #[test]
    fn only_the_latest_tasks_are_remembered() {
        let (mut failures, tasks) = (with_clones(1), 3 * ORIGINS_KEPT as u64);
        for task in 1..=tasks {
            failures.record(task, sender(task, 1), false, error());
        }
        assert!(failures.origins.len() + failures.older_origins.len() <= 2 * ORIGINS_KEPT);
        assert_eq!(flush(&mut failures, sender(0, 0)), Some(tasks));
        for task in tasks - ORIGINS_KEPT as u64..=tasks {
            assert_eq!(flush(&mut failures, sender(task, 0)), Some(1));
        }
    }

    #[test]
    fn a_failure_is_unseen_until_its_receipt_or_a_flush_reports_it() {
        let (mut failures, sender) = (with_clones(1), Sender::default());
        let (flushed, read, dropped, held, without_receipt) = (1, 2, 3, 4, 5);
        failures.record(flushed, sender, true, error());
        flush(&mut failures, sender);
        failures.receipt_dropped(flushed);
        for seq in [read, dropped, held] {
            failures.record(seq, sender, true, error());
        }
        failures.record(without_receipt, sender, false, error());
        assert_eq!(failures.take(read), Some(error()));
        failures.receipt_dropped(dropped);
        assert_eq!(failures.take_unseen().map(|unseen| unseen.failed), Some(3));
        assert_eq!(failures.take_unseen(), None);
        assert_eq!(failures.take(held), Some(error()));
    }
}
