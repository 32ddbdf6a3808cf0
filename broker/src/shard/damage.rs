//! A log in which damage was found, by a read, by the scrub or at the start. Where another in-sync copy is known to be there, it is given
//! up and fetched anew. Until then it goes on being used as far as it can be read: what cannot is neither delivered nor streamed nor
//! passed over, but held, and tried again.

use std::sync::Arc;

use bellwether_replication::Event;

use super::guard::Guard;
use super::queue::LocalQueue;
use super::tools::Tools;
use crate::metrics::Metrics;

/// A damaged log that is used all the same; counted as long as it is.
pub(crate) struct Kept {
    what: String,
    metrics: Arc<Metrics>,
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.metrics.damaged_copies_kept.subtract(1);
    }
}

impl LocalQueue {
    /// Synced data of the log is damaged: it is fetched anew, from the moment on at which another copy is known to be there.
    pub(super) fn log_is_damaged(&mut self, tools: &mut Tools, what: &str) {
        if self.is_replaced_anyway() || self.kept_damaged.is_some() {
            return tools.guards.held(Guard::DamageOfReplacedIgnored);
        }
        tools.environment.metrics.damaged_copies.increment();
        self.step(tools, Event::LogDamaged);
        if self.replica.is_last(tools.now) {
            return self.keep(tools, what);
        }
        self.give_damaged_up(tools, what);
    }

    /// The same at a start, where something may be missing of which nothing is known: nothing of the log can be used. What is there stays
    /// as it is until another takes its place: it may be the last.
    pub(super) fn log_is_unusable(&mut self, tools: &mut Tools, what: &str) {
        tools.environment.metrics.damaged_copies.increment();
        self.give_damaged_up(tools, what);
    }

    fn give_damaged_up(&mut self, tools: &mut Tools, what: &str) {
        tools.guards.held(Guard::DamagedGivenUp);
        tracing::error!(queue = %self.definition.name, queue.id = %self.id, what, "the log of a queue on this broker is damaged: it is fetched anew from the leader");
        let why = format!(
            "its log on this broker is damaged: {what}. The other copies go on, and it is fetched anew from the leader; until then nothing of it is deleted"
        );
        self.give_log_up(tools, what, why);
    }

    /// A leader was forced on the queue that lacks what this log is committed to: it is not the queue's log any more.
    pub(super) fn log_is_superseded(&mut self, tools: &mut Tools, what: &str) {
        tools.guards.held(Guard::SupersededGivenUp);
        let why = format!(
            "its log on this broker is not the queue's any more: {what}. It is fetched anew from the leader; until then nothing of it is deleted"
        );
        self.give_log_up(tools, what, why);
    }

    pub(super) fn is_replaced_anyway(&self) -> bool {
        self.is_installing() || self.replica.awaits_snapshot()
    }

    fn give_log_up(&mut self, tools: &mut Tools, what: &str, why: String) {
        if self.is_replaced_anyway() {
            return;
        }
        self.kept_damaged = None;
        self.abandon_snapshot(tools);
        tools.logs.quarantine(self.id, what.to_owned());
        self.damage = Some(what.to_owned());
        let store = tools.environment.nature.new_store();
        self.step(tools, Event::LogLost { store, why });
    }

    // To give up the last copy would be to lose all of the queue for a part of it (promises G1, G10).
    fn keep(&mut self, tools: &mut Tools, what: &str) {
        tools.guards.held(Guard::LastCopyKept);
        tracing::error!(queue = %self.definition.name, queue.id = %self.id, what, "the log of a queue on this broker is damaged. Until another in-sync copy says that it is there, what can be read of this one goes on being used, and the rest is held: where that lasts, bring the other brokers back");
        let metrics = tools.environment.metrics.clone();
        metrics.damaged_copies_kept.add(1);
        self.kept_damaged = Some(Kept { what: what.to_owned(), metrics });
        self.damage = Some(format!(
            "its log on this broker is damaged: {what}. No other in-sync copy has said that it is there: what can be read goes on being served, and what cannot is held. Bring the other brokers back; it is fetched anew then"
        ));
        tools.logs.keep_damaged(self.id);
    }

    /// Another in-sync copy may be there by now.
    pub(super) fn give_kept_up(&mut self, tools: &mut Tools) {
        if self.kept_damaged.is_none() || self.replica.is_last(tools.now) {
            return;
        }
        // The word by which another copy is known to be there commits what waited for it.
        self.apply_committed(tools);
        if let Some(kept) = &self.kept_damaged {
            tools.guards.held(Guard::KeptGivenUpLater);
            let what = kept.what.clone();
            self.give_damaged_up(tools, &what);
        }
    }

    /// Bytes read at once: of a damaged log one batch at a time, so that what is whole beside the damage is not held with it.
    pub(super) fn read_bytes_max(&self, usual: usize) -> usize {
        if self.kept_damaged.is_some() { 1 } else { usual }
    }
}
