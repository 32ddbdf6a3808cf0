//! The removal of sessions whose clients have stayed away. The state selects them when it applies
//! the command, so a client that has returned meanwhile keeps its session (G20).

use serde::{Deserialize, Serialize};

use super::Machine;
use crate::Answer;
use crate::session::SessionId;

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
