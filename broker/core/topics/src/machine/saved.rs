//! The encoded state, which snapshots and backups hold. It is encoded with postcard:
//!
//! ```text
//! | version: u8 = 1 | `State` | the ids of the retained messages |
//! | version: u8 = 2 | `State` | `Extension` |
//! | version: u8 = 3 | `State` | `Extension` | `Tail`, unless it is the default |
//! | version: u8 = 4 | `State` without entries | `Extension` without messages | packed summaries |
//!     each session's packed entries | `Tail4` | `Tail`, unless it is the default |
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Allowance, Disk, Machine, State, WillProgress};
use crate::command::{put, take};
use crate::retained::RetainedRecord;
use crate::session::{BacklogExtension, Session, SessionId};
use crate::store::{MessageId, Sections, Summary};
use crate::{LogError, NodeId, Quota, Rules, Subscription};

/// No real counter reaches this, and one that starts below it cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;

/// The parts of the state that the first version of a snapshot lacks.
#[derive(Serialize, Deserialize)]
pub(super) struct Extension<'a> {
    disk: Disk,
    sections: Sections,
    /// Those that are not inline.
    messages: Vec<(MessageId, Summary)>,
    #[serde(borrow)]
    retained: Vec<(&'a str, RetainedRecord)>,
    /// One for each session.
    backlogs: Vec<BacklogExtension>,
    /// One for each node.
    staged: Vec<BTreeMap<MessageId, MessageId>>,
    will_progress: WillProgress,
}

/// The parts of the state that the second version lacks. A backup needs none of them.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Tail {
    quota: Quota,
    /// The number of records after the state's offset whose quotas it has taken.
    quotas_ahead: u64,
    /// Of the sessions that have any.
    resend_hashes: Vec<(SessionId, BTreeMap<u16, u32>)>,
}

/// The parts of the state that the third version lacks.
#[derive(Serialize, Deserialize)]
pub(super) struct Tail4 {
    allowance: Allowance,
}

impl Machine {
    /// Encodes the state.
    #[must_use]
    pub fn snapshot(&self) -> Bytes {
        let mut out = self.snapshot_without_tail();
        let tail = self.tail();
        if tail != Tail::default() {
            out = put(&tail, out);
        }
        out.into()
    }

    pub(crate) fn snapshot_without_tail(&self) -> Vec<u8> {
        let out = self.put_state(vec![self.rules.snapshot_version()]);
        self.put_extension(out)
    }

    /// Decodes a state for a node that has no connections in it.
    ///
    /// # Errors
    /// The bytes are not a valid state.
    pub fn restore(node: NodeId, snapshot: &[u8]) -> Result<Machine, LogError> {
        let (&version, mut rest) = snapshot.split_first().ok_or(LogError::Malformed)?;
        let rules = Rules::ALL.into_iter().find(|it| it.snapshot_version() == version);
        let rules = rules.ok_or(LogError::Version(version))?;
        let state: State = take(&mut rest)?;
        let mut machine = Machine { rules, state, ..Machine::new(node) };
        machine.take_extension(&mut rest)?;
        if machine.has_quotas() && !rest.is_empty() {
            machine.restore_tail(take(&mut rest)?).ok_or(LogError::Malformed)?;
        }
        if !rest.is_empty() {
            return Err(LogError::Malformed);
        }
        machine.restore_index().ok_or(LogError::Malformed)?;
        Ok(machine)
    }

    pub(super) fn extension(&self, messages: Vec<(MessageId, Summary)>) -> Extension<'_> {
        let State { store, sessions, nodes, disk, will_progress, .. } = &self.state;
        Extension {
            disk: disk.clone(),
            sections: store.sections.clone(),
            messages,
            retained: self.retained.all().collect(),
            backlogs: sessions.values().map(|it| it.backlog.extension.clone()).collect(),
            staged: nodes.values().map(|node| node.staged.clone()).collect(),
            will_progress: will_progress.clone(),
        }
    }

    /// The messages that are not inline.
    pub(super) fn listed_messages(&self) -> Vec<(MessageId, Summary)> {
        let store = &self.state.store;
        store.summaries().filter(|(id, _)| !store.inline().contains_key(id)).collect()
    }

    pub(super) fn fourth_tail(&self) -> Tail4 {
        Tail4 { allowance: self.state.allowance }
    }

    pub(super) fn restore_fourth_tail(&mut self, tail: Tail4) {
        self.state.allowance = tail.allowance;
    }

    fn tail(&self) -> Tail {
        let state = &self.state;
        let quotas_ahead = state.quotas_taken_below.saturating_sub(state.offset);
        let publishing = state.sessions.iter().filter(|(_, it)| !it.resend_hashes.is_empty());
        let resend_hashes = publishing.map(|(id, it)| (*id, it.resend_hashes.clone())).collect();
        Tail { quota: state.quota, quotas_ahead, resend_hashes }
    }

    /// This and the next functions return `None` if the state is inconsistent.
    pub(super) fn restore_extension(
        &mut self,
        extension: Extension<'_>,
        packed: impl Iterator<Item = (MessageId, Summary)>,
    ) -> Option<()> {
        let State { store, sessions, nodes, disk, will_progress, .. } = &mut self.state;
        *disk = extension.disk;
        *will_progress = extension.will_progress;
        store.sections = Some(extension.sections).filter(Sections::is_valid)?;
        for (id, summary) in extension.messages.into_iter().chain(packed) {
            store.restore(id, summary)?;
        }
        for (topic, record) in extension.retained {
            let published = store.find(record.id)?;
            self.retained.insert(store, topic, record, &published);
        }
        for (session, backlog) in sessions.values_mut().zip(extension.backlogs) {
            session.backlog.extension = backlog;
        }
        for (node, staged) in nodes.values_mut().zip(extension.staged) {
            for id in staged.values() {
                let published = store.find(*id)?;
                store.hold(&published);
            }
            node.staged = staged;
        }
        Some(())
    }

    fn restore_tail(&mut self, tail: Tail) -> Option<()> {
        self.state.quota = tail.quota;
        self.state.quotas_taken_below = self.state.offset.checked_add(tail.quotas_ahead)?;
        for (id, hashes) in tail.resend_hashes {
            self.state.sessions.get_mut(&id)?.resend_hashes = hashes;
        }
        Some(())
    }

    /// Rebuilds the index and the remaining holders of the messages.
    fn restore_index(&mut self) -> Option<()> {
        for id in &self.state.wills {
            let published = self.state.store.find(*id).filter(|it| it.message.is_some())?;
            self.state.store.hold(&published);
        }
        for (id, mut session) in std::mem::take(&mut self.state.sessions) {
            if !is_valid(&session) || self.index.by_client_id.contains_key(&session.client_id) {
                return None;
            }
            for entry in session.backlog.take_saved() {
                let published = self.state.store.find(entry.message)?;
                session.backlog.add(&mut self.state.store, entry, &published);
            }
            self.add_session(id, session);
        }
        self.state.store.drop_unheld();
        Some(())
    }
}

/// A backup may have been edited, and every node would fail on it in the same way.
fn is_valid(session: &Session) -> bool {
    let backlog = &session.backlog;
    let is_ascending = backlog.entries.back().is_none_or(|last| last.seq < backlog.next_seq);
    let has_valid_counters = backlog.next_seq < COUNTER_MAX && session.dropped < COUNTER_MAX;
    let has_valid_qos = backlog.entries.iter().all(|entry| match entry.terms.qos {
        0 => entry.is_expendable && !session.is_persistent,
        1 => true,
        2 => !entry.is_expendable || !session.is_persistent,
        3.. => false,
    });
    let has_valid_subscriptions = session.subscriptions.iter().all(Subscription::is_valid);
    let can_be_resumed = session.is_persistent && !session.client_id.is_empty();
    let has_valid_expiry = session.expiry_s == 0 || can_be_resumed;
    let BacklogExtension { stale_ids, packet_ids, .. } = &backlog.extension;
    let has_valid_ids = stale_ids.end < COUNTER_MAX && packet_ids.values().all(|id| *id > 0);
    is_ascending
        && has_valid_ids
        && has_valid_counters
        && has_valid_qos
        && has_valid_subscriptions
        && has_valid_expiry
}
