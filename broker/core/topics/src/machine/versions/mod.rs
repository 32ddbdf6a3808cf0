//! Versions: every place where the [`Rules`] differ. The rest of the machine calls these methods
//! and names no version. The last arm of each `match` is today's rule, and the other arms are
//! frozen.
//!
//! To change what a record does to the state, add a version, move the old code into a frozen module
//! here, and dispatch to it. `tests/golden` fails if a released version changes.

mod admission;
mod packed;
mod v1;
mod v2;

use bellwether_protocol::hidden_headers;

use super::{Machine, takeover};
use crate::command::{put, take};
use crate::entries::Entries;
use crate::filter_tree::Dots;
use crate::limits::Size;
use crate::session::{Backlog, PACKED_ENTRY_BYTES, Session, SessionId};
use crate::unreleased::resend_hash;
use crate::{
    Connect, Content, LogError, Message, MessageId, NameHash, Place, Published, RetainHandling,
    Rules, Subscription,
};

/// A backlog's search for expired messages waits a further millisecond for this many entries.
const ENTRIES_PER_MS: u64 = 16;

impl Machine {
    #[must_use]
    pub fn rules(&self) -> Rules {
        self.rules
    }

    /// Whether the log has had a [`crate::Command::UseDisk`], and so takes the commands after it.
    #[must_use]
    pub fn uses_disk(&self) -> bool {
        self.rules >= Rules::V2
    }

    /// The offset below which no message's content is needed (guarantee G20). Only a
    /// [`crate::Step::Keep`] lowers it, for records that no trim can have reached.
    #[must_use]
    pub fn needed_from(&self) -> u64 {
        match self.rules {
            Rules::V1 => self.batch_start,
            Rules::V2 | Rules::V3 | Rules::V4 => self.state.store.sections.needed_from(),
        }
    }

    /// Whether the log takes a [`crate::Command::SetQuota`]. Otherwise its quota is unlimited.
    pub(super) fn has_quotas(&self) -> bool {
        self.rules >= Rules::V3
    }

    /// Whether a session keeps an [admitted](crate::Record::is_admitted) message beyond its limits.
    #[must_use]
    pub fn keeps_admitted(&self) -> bool {
        self.rules >= Rules::V4
    }

    /// Gives a transient message of another protocol QoS 1, so that sessions keep it.
    pub(super) fn upgrade_transient(&self, message: &mut Message) {
        if self.rules >= Rules::V4 && message.is_transient {
            message.qos = 1;
        }
    }

    pub(super) fn use_disk(&mut self, bytes_max: u64) {
        if self.rules == Rules::V1 {
            v1::upgrade(self);
            self.rules = Rules::V2;
        }
        self.state.disk.bytes_max = bytes_max;
    }

    /// Whether a request may take this session only as a [`crate::Command::Adopt`].
    pub(super) fn needs_check(&self, session: &Session, request: &Connect) -> bool {
        match self.rules {
            Rules::V1 => false,
            Rules::V2 => v2::needs_check(session, request),
            Rules::V3 | Rules::V4 => session.user != request.user,
        }
    }

    /// See [`crate::ForeignSession::hash`].
    pub(super) fn checked_hash(&self, session: &Session) -> Option<NameHash> {
        match self.rules {
            Rules::V1 => None,
            Rules::V2 => Some(NameHash::of_filters(&session.subscriptions)),
            Rules::V3 | Rules::V4 => Some(takeover::hash(session)),
        }
    }

    /// Returns which of the subscriptions were within the limits.
    pub(super) fn subscribe(
        &mut self,
        id: SessionId,
        wanted: Vec<(Subscription, RetainHandling)>,
    ) -> Vec<bool> {
        match self.rules {
            Rules::V1 => v1::subscribe(self, id, wanted),
            Rules::V2 | Rules::V3 | Rules::V4 => self.subscribe_with_scans(id, wanted),
        }
    }

    pub(super) fn dots(&self) -> Dots {
        match self.rules {
            Rules::V1 => Dots::Literal,
            Rules::V2 | Rules::V3 | Rules::V4 => Dots::AlsoSeparators,
        }
    }

    /// Whether a message's retain flag was copied from an earlier publish, and so has no effect.
    pub(super) fn is_retain_copied(&self, message: &Message) -> bool {
        match self.rules {
            Rules::V1 | Rules::V2 => false,
            Rules::V3 | Rules::V4 => {
                hidden_headers::is_retain_copied(message.content.headers.as_ref())
            }
        }
    }

    /// Whether the client id in a message counts for the No Local option.
    pub(super) fn names_its_publisher(&self, message: &Message) -> bool {
        match self.rules {
            Rules::V1 | Rules::V2 => true,
            Rules::V3 | Rules::V4 => {
                hidden_headers::is_from_mqtt_client(message.content.headers.as_ref())
            }
        }
    }

    /// A new message, whose content the log has at `place`.
    pub(super) fn share_new(
        &self,
        id: MessageId,
        message: Message,
        place: Option<Place>,
    ) -> Published {
        let store = &self.state.store;
        match (self.rules, place) {
            (Rules::V1, _) | (_, None) => store.share(id, message, None),
            (Rules::V2 | Rules::V3, Some(_)) => store.share(id, message, place),
            (Rules::V4, Some(place)) => {
                let is_expendable = message.is_transient;
                Published { is_expendable, ..store.share_keepable(id, message, place) }
            }
        }
    }

    /// Whether backlogs take expendable entries, and the log a [`crate::Command::SetAllowance`].
    pub(super) fn has_expendable_entries(&self) -> bool {
        self.rules >= Rules::V4
    }

    /// The size of the stored messages and of their entries, without the expendable ones.
    pub(super) fn size_of_messages(&self) -> Size {
        let index = &self.index;
        let (mut size, of_entries) = match self.rules {
            Rules::V1 | Rules::V2 | Rules::V3 => (self.state.store.size(), index.entry_bytes),
            Rules::V4 => {
                let entries = index.entries - index.expendable_entries;
                (self.state.store.packed_size(), PACKED_ENTRY_BYTES * entries + index.extra_bytes)
            }
        };
        size.memory += of_entries;
        size
    }

    /// The memory that an imported message counts.
    pub(super) fn memory_of_message(&self, published: &Published) -> u64 {
        match self.rules {
            Rules::V1 | Rules::V2 | Rules::V3 => published.size().memory,
            Rules::V4 => published.packed_size().memory,
        }
    }

    /// The memory that an imported backlog's entries count.
    pub(super) fn memory_of_entries(&self, entries: &Entries) -> u64 {
        match self.rules {
            Rules::V1 | Rules::V2 | Rules::V3 => entries.iter().map(|entry| entry.bytes()).sum(),
            Rules::V4 => PACKED_ENTRY_BYTES * entries.len() as u64 + entries.extra_bytes(),
        }
    }

    /// The added pause between searches for expired messages in a backlog of this length.
    pub(super) fn search_pause_ms(&self, entries: u64) -> u64 {
        match self.rules {
            Rules::V1 => 0,
            Rules::V2 | Rules::V3 | Rules::V4 => entries / ENTRIES_PER_MS,
        }
    }

    /// The sequence number below which the entries count as sent for certain.
    pub(super) fn reported_below(&self, backlog: &Backlog) -> u64 {
        match self.rules {
            Rules::V1 => backlog.sent_below,
            Rules::V2 | Rules::V3 | Rules::V4 => backlog.extension.reported_below,
        }
    }

    /// Whether an inbox may append a [`crate::Step::Renumber`].
    pub(super) fn may_renumber(&self) -> bool {
        match self.rules {
            Rules::V1 => false,
            Rules::V2 | Rules::V3 | Rules::V4 => true,
        }
    }

    /// See [`Session::mark_ids_stale`].
    pub(super) fn mark_ids_stale(&mut self, id: SessionId, from_seq: u64) {
        match self.rules {
            Rules::V1 => {}
            Rules::V2 | Rules::V3 | Rules::V4 => self.state.session(id).mark_ids_stale(from_seq),
        }
    }

    /// Records what a resend of this QoS 2 publish must contain.
    pub(super) fn track_publish(&mut self, id: SessionId, packet_id: u16, content: &Content) {
        match self.rules {
            Rules::V1 | Rules::V2 => {}
            Rules::V3 | Rules::V4 => {
                self.state.session(id).resend_hashes.insert(packet_id, resend_hash(content));
            }
        }
    }

    /// Starts to record which queues have a published will.
    pub(super) fn track_will(&mut self, will: MessageId, client_id: String) {
        match self.rules {
            Rules::V1 => {}
            Rules::V2 | Rules::V3 | Rules::V4 => self.state.will_progress.add(will, client_id),
        }
    }

    pub(super) fn put_state(&self, out: Vec<u8>) -> Vec<u8> {
        match self.rules {
            Rules::V1 | Rules::V2 | Rules::V3 => put(&self.state, out),
            Rules::V4 => packed::put_state(&self.state, out),
        }
    }

    /// Encodes what follows the `State` in a snapshot.
    pub(super) fn put_extension(&self, out: Vec<u8>) -> Vec<u8> {
        match self.rules {
            Rules::V1 => put(&v1::extension(self), out),
            Rules::V2 | Rules::V3 => put(&self.extension(self.listed_messages()), out),
            Rules::V4 => packed::put_extension(self, out),
        }
    }

    pub(super) fn take_extension(&mut self, bytes: &mut &[u8]) -> Result<(), LogError> {
        let restored = match self.rules {
            Rules::V1 => v1::restore_extension(self, take(bytes)?),
            Rules::V2 | Rules::V3 => self.restore_extension(take(bytes)?, std::iter::empty()),
            Rules::V4 => packed::take_extension(self, bytes)?,
        };
        restored.ok_or(LogError::Malformed)
    }
}
