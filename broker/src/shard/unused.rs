//! Queues that go by themselves: when nobody has used them for long enough, or when their last consumer has left. Their leader finds that out, by a clock that
//! nobody can set, and has them deleted as an operator would (promise G8): under the versions of their documents that it knows. A new leader begins to count anew.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::Lifetime;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use tokio::sync::oneshot;

use super::delete::AskedDelete;
use super::input::Deletable;
use super::queue::LocalQueue;
use super::tools::Tools;

/// How long a queue that goes with its last consumer waits for those that did not leave by themselves, because their leader was lost or sent them away, and for the
/// one for which it was declared. Twice as long as a client looks for a leader when nothing else was said.
const COMES_WITHIN: Duration = Duration::from_secs(60);

/// How soon it is tried again to delete a queue, when it was not possible: the coordinator was away, or the queue's state was about to change.
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// Since when a queue is not used, as its leader has seen it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unused {
    /// It had a consumer, or was declared, or this leader began.
    since: Instant,
    /// Until then consumers may come back that were lost or sent away. One that leaves says nothing of the others: it does not make this shorter.
    returning_by: Instant,
    /// Until then somebody may come who declared it.
    coming_by: Instant,
    /// This leader has served a consumer. The one before it wrote that down.
    had_consumer: bool,
    /// Not before it is tried (again) to delete it.
    not_before: Instant,
    /// Behind the last record by which messages die.
    pub deaths_end: Offset,
}

impl Unused {
    /// A leader begins, and knows nothing of what was before; but of a queue that is new, that there was nobody.
    pub fn begins(now: Instant, is_new: bool) -> Unused {
        let returning_by = if is_new { now } else { now + COMES_WITHIN };
        Unused {
            since: now,
            returning_by,
            coming_by: now,
            had_consumer: false,
            not_before: now,
            deaths_end: Offset(0),
        }
    }

    /// It was declared again.
    pub fn declared(&mut self, now: Instant) {
        (self.since, self.coming_by) = (now, now + COMES_WITHIN);
    }

    /// A consumer is here. One that pulls or moves messages is a passer-by.
    pub fn came(&mut self, now: Instant, stays: bool) {
        if stays {
            (self.had_consumer, self.coming_by) = (true, now);
        }
    }

    /// A consumer has left.
    pub fn left(&mut self, now: Instant) {
        self.since = now;
    }

    /// Consumers were sent away, and may come back.
    pub fn sent_away(&mut self, now: Instant) {
        (self.since, self.returning_by) = (now, now + COMES_WITHIN);
    }

    /// It goes by other rules from now on: what it was not used before does not count.
    pub fn begins_anew(&mut self, now: Instant) {
        self.since = now;
    }

    /// When the queue goes, if it has no consumer until then. `used`: it had one once.
    pub fn ends_at(&self, lifetime: Lifetime, used: bool) -> Option<Instant> {
        let expires = lifetime.expires_ms.map(Duration::from_millis);
        // What is beyond the clock is never.
        let expires = expires.and_then(|after| self.since.checked_add(after));
        let has_gone = lifetime.auto_delete && (used || self.had_consumer);
        let left = has_gone.then(|| self.since.max(self.returning_by).max(self.coming_by));
        expires.into_iter().chain(left).min().map(|at| at.max(self.not_before))
    }
}

impl LocalQueue {
    /// When nobody uses it any more, if nothing happens before. Dead letters that wait are not to be lost: they keep it.
    pub(super) fn ends_at(&self) -> Option<Instant> {
        let (lifetime, used) = (self.definition.lifetime, self.definition.used);
        if lifetime == Lifetime::default() {
            return None;
        }
        let leader = self.leader.as_ref().filter(|leader| {
            leader.serves && leader.consumers.is_empty() && leader.held_attaches.is_empty()
        })?;
        let goes_on = self.is_to_be_deleted() || self.has_dead_or_dying();
        (!goes_on).then(|| leader.unused.ends_at(lifetime, used)).flatten()
    }

    /// What the last consumer rejected as it left is not committed yet.
    fn has_dead_or_dying(&self) -> bool {
        let deaths_end = self.leader.as_ref().map(|leader| leader.unused.deaths_end);
        self.machine.has_dead() || Some(self.machine.applied()) < deaths_end
    }

    /// No consumer can come to a leader that is cut off: the time that they have does not begin before that is over.
    pub(super) fn wait_while_cut_off(&mut self, tools: &Tools) {
        if self.definition.lifetime != Lifetime::default()
            && self.is_cut_off(tools)
            && let Some(leader) = &mut self.leader
        {
            leader.unused.sent_away(tools.now);
        }
    }

    /// Has it deleted when its time has come.
    pub(super) fn end_if_unused(&mut self, tools: &mut Tools) {
        // Who leaves takes its consumers with it, and not the queue.
        if tools.leaves || self.ends_at().is_none_or(|at| tools.now < at) {
            return;
        }
        let Some(leader) = &mut self.leader else { return };
        leader.unused.not_before = tools.now + TRY_AGAIN;
        tools.errands.delete_unused(self.id);
    }

    /// Stops the leader for that, if nobody has come meanwhile.
    pub fn prepare_end(
        &mut self,
        tools: &mut Tools,
        reply: oneshot::Sender<Result<Deletable, ErrorBody>>,
    ) {
        let asked = AskedDelete { if_unused: true, if_empty: false, by_itself: true, reply };
        self.prepare_delete(tools, asked);
    }

    /// Whether it is still unused. What says when it is tried again does not count.
    pub(super) fn is_still_unused(&self, now: Instant) -> Result<(), ErrorBody> {
        let (lifetime, used) = (self.definition.lifetime, self.definition.used);
        let unused = self.leader.as_ref().map(|leader| Unused { not_before: now, ..leader.unused });
        let at = unused.and_then(|unused| unused.ends_at(lifetime, used));
        if at.is_some_and(|at| at <= now) && !self.has_dead_or_dying() {
            return Ok(());
        }
        let words = format!("queue {} is in use again", self.definition.name);
        Err(ErrorBody::not_done(ErrorCode::InUse, words))
    }

    /// Its definition was read, with this version; `was` is the one before it.
    pub(super) fn is_declared(&mut self, tools: &Tools, was: &QueueDefinition, version: Version) {
        let Some(leader) = &mut self.leader else {
            self.declared = version;
            return;
        };
        if self.declared != version && !is_note(was, self.declared, &self.definition, version) {
            leader.unused.declared(tools.now);
        }
        self.declared = version;
        let expires = |definition: &QueueDefinition| definition.lifetime.expires_ms;
        let (before, after) = (expires(was), expires(&self.definition));
        // A policy came, or was changed. Queues that were there before were not to go before their time.
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            leader.unused.begins_anew(tools.now);
        }
    }
}

/// Whether nothing became of a definition but that it was written down that the queue has a consumer: nobody has declared it.
pub(crate) fn is_note(
    was: &QueueDefinition,
    version: Version,
    is: &QueueDefinition,
    now: Version,
) -> bool {
    now == Version(version.0 + 1) && is.used && !was.used
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Lifetime = Lifetime { expires_ms: Some(3_600_000), auto_delete: false };
    const WITH_ITS_LAST: Lifetime = Lifetime { expires_ms: None, auto_delete: true };
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_queue_expires_so_long_after_it_was_used_last() {
        let now = Instant::now();
        let hour = Duration::from_secs(3_600);
        let mut unused = Unused::begins(now, false);
        assert_eq!(unused.ends_at(HOUR, false), Some(now + hour));
        unused.declared(now + hour / 2);
        assert_eq!(unused.ends_at(HOUR, false), Some(now + hour + hour / 2));
        unused.left(now + hour);
        assert_eq!(unused.ends_at(HOUR, false), Some(now + hour * 2));
    }

    #[test]
    fn a_queue_goes_as_soon_as_its_last_consumer_has_left() {
        let now = Instant::now();
        let mut unused = Unused::begins(now, true);
        assert_eq!(unused.ends_at(WITH_ITS_LAST, false), None, "it never had one");
        unused.came(now + SECOND, true);
        unused.left(now + SECOND * 2);
        assert_eq!(unused.ends_at(WITH_ITS_LAST, false), Some(now + SECOND * 2));
    }

    /// Its leader died, and its consumers were looking for the next one. The first that found it left at once, and took the queue along that the others held messages of.
    #[test]
    fn one_that_leaves_says_nothing_of_those_that_are_looking_for_the_leader() {
        let now = Instant::now();
        let mut unused = Unused::begins(now, false);
        assert_eq!(unused.ends_at(WITH_ITS_LAST, true), Some(now + COMES_WITHIN));
        unused.came(now + SECOND, true);
        unused.left(now + SECOND * 2);
        assert_eq!(unused.ends_at(WITH_ITS_LAST, true), Some(now + COMES_WITHIN));
        unused.sent_away(now + SECOND * 3);
        unused.left(now + SECOND * 4);
        assert_eq!(unused.ends_at(WITH_ITS_LAST, true), Some(now + SECOND * 3 + COMES_WITHIN));
    }

    #[test]
    fn somebody_who_declared_it_has_time_to_come() {
        let now = Instant::now();
        let mut unused = Unused::begins(now, true);
        unused.came(now, true);
        unused.declared(now + SECOND);
        unused.left(now + SECOND * 2);
        assert_eq!(unused.ends_at(WITH_ITS_LAST, true), Some(now + SECOND + COMES_WITHIN));
    }

    #[test]
    fn a_passer_by_neither_keeps_a_queue_nor_takes_it_along() {
        let now = Instant::now();
        let mut unused = Unused::begins(now, true);
        unused.came(now, false);
        unused.left(now);
        assert_eq!(unused.ends_at(WITH_ITS_LAST, false), None);
    }
}
