//! A producer's failed messages, until they are reported. A receipt reports its own message. A
//! flush reports the failures of its sender, and those that no flush has reported. Closing the
//! client reports those that nothing else has.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tokio::task;

use super::relatives::{Branches, Children};
use super::sender::{Caller, Sender};
use crate::error::{FlushError, PublishError};

/// The most senders whose failures await their next flush. Many tasks never flush.
const SCOPES_MAX: usize = 32_768;

/// A set of senders. The next flush by any of them reports the failures of them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    Producer,
    Task(Option<task::Id>),
    Handler(u64),
    Handle(u64),
    Future(Sender),
}

impl Scope {
    fn all_of(sender: Sender) -> impl Iterator<Item = Scope> {
        let handler = (sender.handler != 0).then_some(Scope::Handler(sender.handler));
        [Scope::Producer, Scope::Handle(sender.handle), Scope::Task(sender.task)]
            .into_iter()
            .chain(handler)
            .chain([Scope::Future(sender.on_any_handle())])
    }
}

#[derive(Debug)]
struct Count {
    failed: u64,
    first: Arc<PublishError>,
}

impl From<Count> for FlushError {
    fn from(count: Count) -> FlushError {
        FlushError { failed: count.failed, first: Arc::unwrap_or_clone(count.first) }
    }
}

/// Stands for the scopes that were dropped at [`SCOPES_MAX`]. Every sender that may have been among
/// them fails one flush.
#[derive(Debug)]
struct Overflow {
    newest_task: Option<task::Id>,
    newest_handler: u64,
    error: Arc<PublishError>,
    reported_to: HashSet<Sender>,
}

/// A failure whose receipt is held.
#[derive(Debug)]
struct Unread {
    error: Arc<PublishError>,
    sender: Sender,
    /// [`Failures::flushes`] at its time.
    flushes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    /// How many messages have failed, and the latest error.
    total: u64,
    latest: Option<Arc<PublishError>>,
    /// How many flushes have completed.
    flushes: u64,
    /// By sequence number.
    of_receipts: HashMap<u64, Unread>,
    branches: Branches,
    children: Children,
    unflushed: HashMap<Scope, Count>,
    overflow: Option<Overflow>,
    /// The failures since the last flush whose receipts were dropped unread.
    unseen: Option<Count>,
}

impl Failures {
    pub fn note_send(&mut self, caller: Caller) {
        self.branches.note_send(caller);
    }

    pub fn record(&mut self, seq: u64, sender: Sender, has_receipt: bool, error: PublishError) {
        let error = Arc::new(error);
        self.total += 1;
        if self.unflushed.len() >= SCOPES_MAX {
            self.drop_scopes(&error);
        }
        for scope in Scope::all_of(sender) {
            let none_yet = || Count { failed: 0, first: Arc::clone(&error) };
            self.unflushed.entry(scope).or_insert_with(none_yet).failed += 1;
        }
        self.latest = Some(Arc::clone(&error));
        if has_receipt {
            self.of_receipts.insert(seq, Unread { error, sender, flushes: self.flushes });
        } else {
            self.children.note_unseen(sender, &error);
            self.add_unseen(error);
        }
    }

    /// Takes the error of a receipt.
    pub fn take(&mut self, seq: u64) -> Option<PublishError> {
        if self.of_receipts.is_empty() {
            return None;
        }
        self.of_receipts.remove(&seq).map(|unread| Arc::unwrap_or_clone(unread.error))
    }

    pub fn receipt_dropped(&mut self, seq: u64) {
        let Some(Unread { error, sender, flushes }) = self.of_receipts.remove(&seq) else { return };
        if self.unflushed.contains_key(&Scope::Task(sender.task)) {
            self.children.note_unseen(sender, &error);
        }
        if flushes == self.flushes {
            self.add_unseen(error);
        }
    }

    /// How many messages have failed so far.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Completes a flush that began when `total_before` messages had failed. Flushes that wait
    /// together, as in `join!`, may have one sender, and each reports what failed meanwhile.
    pub fn flush(&mut self, caller: Caller, total_before: u64) -> Result<(), FlushError> {
        let sender = caller.sender;
        let of_relatives = self.take_of_relatives(caller).map(|first| Count { failed: 1, first });
        self.flushes += 1;
        self.unseen = None;
        let recorded = Scope::all_of(sender).map(|scope| self.unflushed.remove(&scope));
        let failed = self.total - total_before;
        let meanwhile = self.latest.clone().filter(|_| failed > 0);
        let meanwhile = meanwhile.map(|first| Count { failed, first });
        let dropped = self.overflow.as_mut().and_then(|overflow| overflow.report_to(sender));
        // Of equal counts the last wins, which is that of the narrowest scope.
        let counts = [of_relatives, dropped, meanwhile].into_iter().chain(recorded).flatten();
        counts.max_by_key(|count| count.failed).map_or(Ok(()), |count| Err(count.into()))
    }

    /// The failures that neither a receipt nor a flush has reported.
    pub fn take_unseen(&mut self) -> Option<FlushError> {
        let unread = self.of_receipts.iter().filter(|(_, it)| it.flushes == self.flushes);
        let mut unread: Vec<_> = unread.map(|(seq, it)| (*seq, Arc::clone(&it.error))).collect();
        unread.sort_unstable_by_key(|(seq, _)| *seq);
        for (_, error) in unread {
            self.add_unseen(error);
        }
        self.flushes += 1;
        self.unseen.take().map(FlushError::from)
    }

    #[cfg(test)]
    pub fn has_receipts(&self) -> bool {
        !self.of_receipts.is_empty()
    }

    fn take_of_relatives(&mut self, caller: Caller) -> Option<Arc<PublishError>> {
        let sender = caller.sender;
        if self.unflushed.contains_key(&Scope::Producer) {
            // A child may have returned its receipt to a parent that never reads it.
            for unread in self.of_receipts.values().filter(|it| it.flushes == self.flushes) {
                self.children.note_unseen(unread.sender, &unread.error);
            }
        }
        let of_child = self.children.take_for(sender);
        let scopes = [Scope::Future(sender.on_any_handle()), Scope::Task(sender.task)];
        let own = scopes.iter().find_map(|scope| self.unflushed.get(scope));
        if let Some(error) = own.map(|own| &own.first).or(of_child.as_ref()) {
            self.branches.note_report(caller, error);
        }
        self.branches.take_for(caller).or(of_child)
    }

    fn add_unseen(&mut self, error: Arc<PublishError>) {
        self.unseen.get_or_insert(Count { failed: 0, first: error }).failed += 1;
    }

    fn drop_scopes(&mut self, error: &Arc<PublishError>) {
        let earlier = self.overflow.take().map(|it| (it.newest_task, it.newest_handler));
        let (mut newest_task, mut newest_handler) = earlier.unwrap_or_default();
        for scope in self.unflushed.keys() {
            match scope {
                Scope::Producer | Scope::Handle(_) => {}
                Scope::Task(task) => newest_task = newest_task.max(*task),
                Scope::Handler(handler) => newest_handler = newest_handler.max(*handler),
                Scope::Future(sender) => {
                    newest_task = newest_task.max(sender.task);
                    newest_handler = newest_handler.max(sender.handler);
                }
            }
        }
        self.unflushed.retain(|scope, _| *scope == Scope::Producer);
        let (error, reported_to) = (Arc::clone(error), HashSet::new());
        self.overflow = Some(Overflow { newest_task, newest_handler, error, reported_to });
    }
}

impl Overflow {
    fn report_to(&mut self, sender: Sender) -> Option<Count> {
        if self.reported_to.len() >= SCOPES_MAX {
            self.reported_to.clear();
        }
        let existed = match sender.handler {
            0 => sender.task <= self.newest_task,
            handler => handler <= self.newest_handler,
        };
        let may_have_failed = existed && self.reported_to.insert(sender);
        may_have_failed.then(|| Count { failed: 1, first: Arc::clone(&self.error) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer::as_own_sender;

    fn error() -> PublishError {
        PublishError::NoSuchQueue { message: "no queue orders".to_owned() }
    }

    async fn new_task() -> Sender {
        tokio::spawn(Caller::current()).await.unwrap().sender
    }

    fn flush(failures: &mut Failures, sender: Sender) -> Option<u64> {
        failures
            .flush(Caller { sender, branch: 0 }, failures.total())
            .err()
            .map(|error| error.failed)
    }

    #[tokio::test]
    async fn each_sender_fails_one_flush_even_if_another_has_flushed_first() {
        let (one, other, bystander) = (new_task().await, new_task().await, new_task().await);
        let sibling = Sender { waker: other.waker + 1, ..other };
        let mut failures = Failures::default();
        for (seq, sender) in (1..).zip([one, other, sibling]) {
            failures.record(seq, sender, false, error());
        }
        let flushes = [one, bystander, other, sibling, one, other, sibling];
        let reported = flushes.map(|sender| flush(&mut failures, sender));
        assert_eq!(reported, [Some(3), None, Some(2), Some(1), None, None, None]);
    }

    #[tokio::test]
    async fn a_handler_fails_its_flush_for_what_its_inner_futures_have_sent() {
        let handler = as_own_sender(Caller::current()).await.sender;
        let sibling = as_own_sender(Caller::current()).await.sender;
        let mut failures = Failures::default();
        failures.record(1, Sender { waker: handler.waker + 1, ..handler }, false, error());
        let reported = [sibling, handler, handler].map(|sender| flush(&mut failures, sender));
        assert_eq!(reported, [Some(1), Some(1), None]);
    }

    #[tokio::test]
    async fn no_sender_is_told_of_success_when_there_are_too_many_to_remember() {
        let mut failures = Failures::default();
        let mut senders = Vec::new();
        for seq in 0..SCOPES_MAX as u64 {
            let sender = new_task().await;
            failures.record(seq, sender, false, error());
            senders.push(sender);
        }
        assert!(failures.unflushed.len() <= SCOPES_MAX + 3);
        for sender in senders {
            assert!(flush(&mut failures, sender).is_some());
            assert_eq!(flush(&mut failures, sender), None);
        }
        assert_eq!(flush(&mut failures, new_task().await), None);
    }

    #[test]
    fn a_failure_is_unseen_until_its_receipt_or_a_flush_reports_it() {
        let (mut failures, sender) = (Failures::default(), Sender::default());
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

    #[tokio::test]
    async fn a_parent_fails_one_flush_for_a_failure_that_its_child_has_not_seen() {
        let (parent, child, bystander) = (new_task().await, new_task().await, new_task().await);
        let mut failures = Failures::default();
        failures.record(1, child, false, error());
        let reported = [bystander, parent, parent].map(|sender| flush(&mut failures, sender));
        assert_eq!(reported, [Some(1), Some(1), None]);

        failures.record(2, child, true, error());
        assert_eq!(failures.take(2), Some(error()));
        let reported = [bystander, parent].map(|sender| flush(&mut failures, sender));
        assert_eq!(reported, [Some(1), None]);

        failures.record(3, child, true, error());
        let reported = [bystander, parent, parent].map(|sender| flush(&mut failures, sender));
        assert_eq!(reported, [Some(1), Some(1), None]);
    }

    #[tokio::test]
    async fn each_branch_fails_one_flush_for_its_inner_futures_and_its_children() {
        let (task, child) = (new_task().await, new_task().await);
        for sender in [Sender { waker: task.waker + 1, ..task }, child] {
            let mut failures = Failures::default();
            for branch in [1, 2] {
                failures.note_send(Caller { sender, branch });
            }
            failures.record(1, sender, false, error());
            let succeeds = |branch| failures.flush(Caller { sender: task, branch }, 1).is_ok();
            assert_eq!([3, 4, 3, 4].map(succeeds), [false, false, true, true]);
        }
    }

    #[test]
    fn each_clone_fails_one_flush_although_their_callers_look_alike() {
        let [one, other] = [1, 2].map(|handle| Sender { handle, ..Sender::default() });
        let mut failures = Failures::default();
        failures.record(1, one, false, error());
        failures.record(2, other, false, error());
        let reported = [one, other, one, other].map(|sender| flush(&mut failures, sender));
        assert_eq!(reported, [Some(2), Some(1), None, None]);
    }

    #[tokio::test]
    async fn as_many_unordered_futures_fail_as_there_are_failed_children() {
        let task = new_task().await;
        let mut failures = Failures::default();
        for seq in [1, 2] {
            failures.record(seq, new_task().await, false, error());
        }
        let fails = |waker| flush(&mut failures, Sender { waker, ..task }).is_some();
        assert_eq!([1, 1, 2, 2, 3].map(fails), [true, false, true, false, false]);
    }
}
