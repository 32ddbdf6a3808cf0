//! Failures that a flush must report although another caller has sent the message: a branch of the
//! same `join!`, or a task that the caller has spawned. Neither relation is visible, so every caller
//! that may have it fails one flush.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tokio::task;

use super::sender::{Caller, Sender, newest_handler};
use crate::error::PublishError;

/// The most entries of each map.
const ENTRIES_MAX: usize = 32_768;

/// The most branches that share a waker. `join_all` gives each its own waker beyond 30.
const BRANCHES_MAX: usize = 64;

/// The failures that one branch of a sender has been told, for its other branches.
#[derive(Debug, Default)]
pub(super) struct Branches {
    first_send: Option<Caller>,
    /// Whether a second caller has ever sent. Otherwise no other branch has a message.
    is_shared: bool,
    reported: HashMap<Sender, Reported>,
}

#[derive(Debug)]
struct Reported {
    error: Arc<PublishError>,
    to: Vec<usize>,
}

impl Branches {
    pub fn note_send(&mut self, caller: Caller) {
        self.is_shared |= *self.first_send.get_or_insert(caller) != caller;
    }

    pub fn note_report(&mut self, caller: Caller, error: &Arc<PublishError>) {
        if !self.is_shared {
            return;
        }
        if self.reported.len() >= ENTRIES_MAX {
            // Most of them belong to tasks that have ended.
            self.reported.clear();
        }
        let reported = Reported { error: Arc::clone(error), to: vec![caller.branch] };
        self.reported.insert(caller.sender, reported);
    }

    pub fn take_for(&mut self, caller: Caller) -> Option<Arc<PublishError>> {
        let reported = self.reported.get_mut(&caller.sender)?;
        if reported.to.len() >= BRANCHES_MAX || reported.to.contains(&caller.branch) {
            return None;
        }
        reported.to.push(caller.branch);
        Some(Arc::clone(&reported.error))
    }
}

/// The failures that their own tasks have not seen, for the older tasks that may have spawned them.
#[derive(Debug, Default)]
pub(super) struct Children {
    unseen: BTreeMap<task::Id, Unseen>,
    last_number: u64,
    /// No later handler can be a parent.
    newest_handler: u64,
    /// By task and handler.
    parents: HashMap<(Option<task::Id>, u64), Parent>,
}

#[derive(Debug, Default)]
struct Parent {
    /// `last_number` at its last flush.
    reported_up_to: u64,
    error: Option<Arc<PublishError>>,
    /// Each failed child may belong to another of its futures or clones.
    reports_left: usize,
    told: HashSet<Sender>,
}

#[derive(Debug)]
struct Unseen {
    number: u64,
    error: Arc<PublishError>,
}

impl Children {
    pub fn note_unseen(&mut self, child: Sender, error: &Arc<PublishError>) {
        let Some(task) = child.task else { return };
        if self.unseen.len() >= ENTRIES_MAX {
            // Its parent is older than the other tasks too, and so still fails a flush.
            self.unseen.pop_first();
        }
        self.last_number += 1;
        self.newest_handler = newest_handler();
        let unseen = Unseen { number: self.last_number, error: Arc::clone(error) };
        self.unseen.insert(task, unseen);
    }

    pub fn take_for(&mut self, parent: Sender) -> Option<Arc<PublishError>> {
        if let Some(task) = parent.task {
            self.unseen.remove(&task);
        }
        if self.unseen.is_empty() || parent.handler > self.newest_handler {
            return None;
        }
        if self.parents.len() >= ENTRIES_MAX {
            self.parents.clear();
        }
        let known = self.parents.entry((parent.task, parent.handler)).or_default();
        let reported = std::mem::replace(&mut known.reported_up_to, self.last_number);
        if reported < self.last_number {
            let younger =
                self.unseen.iter().rev().take_while(|(task, _)| Some(**task) > parent.task);
            let mut new = younger.map(|(_, unseen)| unseen).filter(|it| it.number > reported);
            if let Some(newest) = new.next() {
                // Counting thousands at each task's flush would take too long.
                let others = new.take(BRANCHES_MAX).count();
                let children = if others < BRANCHES_MAX { others + 1 } else { self.unseen.len() };
                known.error = Some(Arc::clone(&newest.error));
                known.reports_left = ENTRIES_MAX.min(known.reports_left + children);
                known.told.clear();
            }
        }
        if known.reports_left == 0 || !known.told.insert(parent) {
            return None;
        }
        known.reports_left -= 1;
        known.error.clone()
    }
}
