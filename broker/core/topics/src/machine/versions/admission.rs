//! Admission: passes each request for space to the policy of the rules in force.

use super::{v1, v2};
use crate::limits::Size;
use crate::machine::eviction;
use crate::retained::Replaced;
use crate::session::SessionId;
use crate::{Machine, Message, NameHash, Published, Rules};

impl Machine {
    /// Whether a publisher may send this retained message.
    #[must_use]
    pub fn may_retain(&self, message: &Message) -> bool {
        match self.rules {
            Rules::V1 => v1::may_retain(self, message),
            Rules::V2 => v2::may_retain(self, message),
            Rules::V3 | Rules::V4 => {
                self.quota_lets_retain(message) && eviction::may_retain(self, message)
            }
        }
    }

    /// Whether to keep a retained message, after the one that it replaces is removed.
    pub(crate) fn admit_retained(
        &mut self,
        published: &Published,
        user: NameHash,
        replaced: Replaced,
    ) -> bool {
        match self.rules {
            Rules::V1 => v1::admit_retained(self, published, replaced.freed_memory),
            Rules::V2 => v2::admit_retained(self, published, user, replaced.size),
            Rules::V3 | Rules::V4 => {
                self.quota_takes_retained(published, user, replaced.size)
                    && eviction::admit_retained(self, published, user, replaced.size)
            }
        }
    }

    /// Whether a session or a subscription of this size may be added. `exempt` is never deleted.
    pub(crate) fn admit_record(&mut self, bytes: u64, exempt: Option<SessionId>) -> bool {
        match self.rules {
            Rules::V1 => v1::admit_record(self, bytes),
            Rules::V2 => v2::admit_record(self, bytes, exempt),
            Rules::V3 | Rules::V4 => {
                self.quota_takes_record(bytes) && eviction::admit_record(self, bytes, exempt)
            }
        }
    }

    /// Whether an import fits without causing an eviction. `fixed_bytes` of its memory are session
    /// records and retained messages.
    pub(crate) fn admit_import(&self, size: Size, fixed_bytes: u64) -> bool {
        match self.rules {
            Rules::V1 => v1::admit_record(self, size.memory),
            Rules::V2 => v2::admit_import(self, size, fixed_bytes),
            Rules::V3 | Rules::V4 => eviction::admit_import(self, size, fixed_bytes),
        }
    }

    /// Whether a will of this size may wait for its queues.
    pub(crate) fn admit_will(&mut self, bytes: u64) -> bool {
        match self.rules {
            Rules::V1 => v1::admit_will(self, bytes),
            Rules::V2 => v2::admit_will(self, bytes),
            Rules::V3 | Rules::V4 => eviction::admit_will(self, bytes),
        }
    }

    /// Whether a session's backlog takes another message.
    pub(crate) fn admit_entry(&mut self, id: SessionId, published: &Published) -> bool {
        let session = &*self.state.sessions[&id];
        let backlog = &session.backlog;
        if backlog.is_full(&self.state.limits) && !self.is_admitted {
            return false;
        }
        match self.rules {
            Rules::V1 => v1::admit_entry(self, session, published),
            Rules::V2 => v2::admit_entry(self, id, published),
            Rules::V3 | Rules::V4 => eviction::admit_entry(self, id, published),
        }
    }

    /// Whether a backlog would keep a message that the store holds, and still have space for more.
    pub(crate) fn can_adopt(&self, id: SessionId) -> bool {
        let session = &*self.state.sessions[&id];
        let held = session.backlog.firm();
        if self.state.limits.is_session_full(2 * held.messages as usize, 2 * held.bytes) {
            return false;
        }
        match self.rules {
            Rules::V1 => v1::can_adopt(self, session),
            Rules::V2 => v2::can_adopt(self, session),
            Rules::V3 | Rules::V4 => eviction::can_adopt(self, session),
        }
    }
}
