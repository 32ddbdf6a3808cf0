//! Deleting abandoned sessions, with their subscriptions and backlogs.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::limits::Resource;
use crate::session::SessionId;
use crate::{Count, Effect, Machine};

impl Machine {
    /// Deletes the sessions that have been offline longest, if the records exceed `bytes_max`.
    /// Offline sessions keep half of that, so that connected clients cannot displace them all.
    pub(crate) fn evict_sessions(&mut self, bytes_max: u64, exempt: Option<SessionId>) {
        let must_wait = self.state.now_ms < self.state.disk.pauses.sessions_until_ms;
        if self.index.bytes <= bytes_max || must_wait || self.is_migrating() {
            return;
        }
        let mut offline = Vec::new();
        let mut connected_bytes = self.index.bytes;
        for (&id, session) in &self.state.sessions {
            if session.connection.is_none() && Some(id) != exempt {
                offline.push(Reverse((session.disconnected_ms, id)));
                connected_bytes -= session.record_bytes();
            }
        }
        offline.sort_unstable();
        let wanted = bytes_max.saturating_sub(self.round_bytes(Resource::Memory));
        while self.index.bytes > wanted.max(connected_bytes + bytes_max / 2)
            && let Some(Reverse((_, id))) = offline.pop()
        {
            // The total in the snapshots leaves out shared messages, and all releases must agree on it.
            let entries = self.state.sessions[&id].backlog.entries.iter();
            let own = entries.filter(|it| it.group.is_none() && !it.is_received).count();
            self.state.dropped += own as u64;
            for _ in 0..self.count_messages_ending_with(&BTreeSet::from([id])) {
                self.effects.push(Effect::Count(Count::Dropped));
            }
            self.effects.push(Effect::Count(Count::SessionEvicted));
            self.end_session(id);
        }
        if self.index.bytes > wanted {
            self.state.disk.pauses.sessions_until_ms = self.pause_end_ms();
        }
    }
}
