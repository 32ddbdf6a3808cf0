//! The removal of sessions whose clients have stayed away. The state selects them when it applies
//! the command, so a client that has returned meanwhile keeps its session (G20).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Machine;
use crate::session::SessionId;
use crate::{Answer, Sharing};

/// Abandoned sessions are removed in steps of this much of their age.
const AGE_STEP_MS: u64 = 60 * 60 * 1000;

/// Selects sessions that have no connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfflineSessions {
    /// A part of the client id or of the user's name.
    pub filter: String,
    /// The log time by which the last connection had ended.
    pub since_ms: u64,
}

impl OfflineSessions {
    /// The most sessions that one command ends, so that deliveries go on between commands.
    pub const REMOVED_MAX: usize = 1_000;

    /// After this long offline, a session is evicted if the virtual hosts need its space.
    pub const ABANDONED_AFTER_MS: u64 = 7 * 24 * 60 * 60 * 1000;
}

impl Machine {
    #[must_use]
    pub fn count_offline(&self, wanted: &OfflineSessions) -> u64 {
        self.offline(wanted).count() as u64
    }

    /// The log time at which the session that has been offline longest lost its connection.
    #[must_use]
    pub fn longest_offline_since_ms(&self) -> Option<u64> {
        let offline = self.state.sessions.values().filter(|it| it.connection.is_none());
        offline.map(|session| session.disconnected_ms).min()
    }

    /// Whether the log takes 7/8 of what the other logs leave, and no less than an equal share of
    /// what all hold. It then stops growing before its own limits would evict anything.
    #[must_use]
    pub fn is_crowded_by_others(&self, sharing: &Sharing) -> bool {
        let own = self.totals();
        let shared = self.shared_totals(sharing);
        let is_crowded = |used: u64, left: u64, limit: u64| left < limit && used >= left / 8 * 7;
        let has_its_share =
            |used: u64, of_others: u64| used.saturating_mul(sharing.others_in_use) >= of_others;
        let lacks_memory = is_crowded(own.bytes, shared.bytes_max, own.bytes_max)
            && has_its_share(own.bytes, sharing.others.memory);
        let lacks_disk = is_crowded(own.disk_bytes, shared.disk_bytes_max, own.disk_bytes_max)
            && has_its_share(own.disk_bytes, sharing.others.disk);
        lacks_memory || lacks_disk
    }

    /// The oldest of the abandoned sessions, if their space is needed.
    #[must_use]
    pub fn abandoned_sessions(&self, now_ms: u64, sharing: &Sharing) -> Option<OfflineSessions> {
        if !self.is_crowded_by_others(sharing) {
            return None;
        }
        let latest_ms = now_ms.checked_sub(OfflineSessions::ABANDONED_AFTER_MS)?;
        let oldest_ms = self.longest_offline_since_ms().filter(|since| *since <= latest_ms)?;
        let since_ms = latest_ms.min(oldest_ms + AGE_STEP_MS);
        Some(OfflineSessions { filter: String::new(), since_ms })
    }

    /// The waiting messages that one command to remove these sessions would drop.
    #[must_use]
    pub fn count_offline_messages(&self, wanted: &OfflineSessions) -> u64 {
        let sessions = self.offline(wanted).take(OfflineSessions::REMOVED_MAX);
        self.count_messages_ending_with(&sessions.collect())
    }

    /// The waiting messages of these sessions that no other member of a group would take over.
    pub(crate) fn count_messages_ending_with(&self, ending: &BTreeSet<SessionId>) -> u64 {
        let sessions = &self.state.sessions;
        let can_take_over = |id: &SessionId| {
            !ending.contains(id) && (sessions[id].connection.is_some() || sessions[id].expiry_s > 0)
        };
        let mut count = 0;
        for backlog in ending.iter().map(|id| &sessions[id].backlog) {
            for entry in backlog.entries.iter().filter(|entry| !entry.is_received) {
                let group = entry.group.as_deref().and_then(|filter| self.state.groups.get(filter));
                let moves = entry.may_move(backlog.sent_below)
                    && group.is_some_and(|group| group.members.iter().any(can_take_over));
                count += u64::from(!moves);
            }
        }
        count
    }

    pub(super) fn remove_offline(&mut self, wanted: &OfflineSessions) -> Answer {
        let found: Vec<_> = self.offline(wanted).take(OfflineSessions::REMOVED_MAX).collect();
        for id in &found {
            self.end_session(*id);
        }
        Answer::Changed(found.len() as u64)
    }

    fn offline(&self, wanted: &OfflineSessions) -> impl Iterator<Item = SessionId> {
        let OfflineSessions { filter, since_ms } = wanted;
        let selected = self.state.sessions.iter().filter(move |(_, session)| {
            session.connection.is_none()
                && session.disconnected_ms <= *since_ms
                && (session.client_id.contains(filter) || session.user.contains(filter))
        });
        selected.map(|(id, _)| *id)
    }
}
