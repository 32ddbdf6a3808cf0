//! A session as every node holds it, and its backlog of unacknowledged deliveries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::entries::Entries;
use crate::inbox::{PACKET_IDS, packet_id};
use crate::limits::{Limits, Size};
use crate::store::{MessageId, Published, Store};
use crate::{ConnectionId, DelayedWill, Filter, Ids, NodeId, Scan, Subscription, Unreleased, Will};

/// Approximate memory of an empty session, of an entry, and of an unreleased packet id.
const SESSION_BYTES: usize = 600;
pub(crate) const ENTRY_BYTES: u64 = 64;
pub(crate) const PACKET_ID_BYTES: u64 = 8;

/// What an entry counts from [`crate::Rules::V4`] on.
pub(crate) const PACKED_ENTRY_BYTES: u64 = 6;

/// Approximate memory of an entry's shared filter, without its text.
const GROUP_BYTES: usize = 32;

/// The expiry of a session that never ends.
const NEVER_EXPIRES: u32 = u32::MAX;

/// The least time between two searches of a backlog for expired messages.
const EXPIRY_INTERVAL_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SessionId(pub u64);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Session {
    pub client_id: String,
    pub user: String,
    pub connection: Option<(NodeId, ConnectionId)>,
    /// Whether the backlog holds all its deliveries of QoS 1 and 2. Otherwise it holds only those
    /// of shared subscriptions, which another member can take over, and the places that it keeps.
    pub is_persistent: bool,
    pub expiry_s: u32,
    pub disconnected_ms: u64,
    pub will: Option<Box<Will>>,
    /// Sorted by filter.
    pub subscriptions: Vec<Subscription>,
    /// The packet ids of QoS 2 publishes that the client has not released.
    pub received: BTreeSet<u16>,
    /// The hashes of their contents, by packet id.
    #[serde(skip)]
    pub resend_hashes: BTreeMap<u16, u32>,
    pub backlog: Backlog,
    pub dropped: u64,
    /// The offset of the last new message that it has missed since this node loaded it.
    #[serde(skip)]
    pub last_drop: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    /// In the order of their sequence numbers. Each holds its message in the store.
    pub entries: Entries,
    pub next_seq: u64,
    /// An earlier connection may have sent the entries below this sequence number.
    pub sent_below: u64,
    /// When to look next for expired messages, and for shared ones that another member can take.
    pub expiry_check_ms: Option<u64>,
    /// The size of the messages.
    #[serde(skip)]
    pub bytes: u64,
    /// The entries that are evicted before other messages.
    #[serde(skip)]
    pub expendable: Tally,
    /// [`Entries::extra_bytes`] as the index has counted it.
    #[serde(skip)]
    pub extra_bytes: u64,
    #[serde(skip)]
    pub extension: BacklogExtension,
}

/// Some entries of a backlog, and the size of their messages.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tally {
    pub messages: u64,
    pub bytes: u64,
}

/// The fields of a backlog that a snapshot stores separately, because its first version lacks them.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct BacklogExtension {
    /// A connection has reported that it sent the entries below this sequence number.
    pub reported_below: u64,
    /// The entries below this sequence number may be from subscriptions that have ended.
    pub orphans_below: u64,
    /// The packet ids that do not follow from their sequence numbers.
    pub packet_ids: BTreeMap<u64, u16>,
    /// The sequence numbers whose packet ids the client may hold for lost deliveries.
    pub stale_ids: Range<u64>,
    /// At most one for each subscription.
    pub scans: VecDeque<Scan>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub seq: u64,
    pub message: MessageId,
    pub terms: Terms,
    /// The client has sent PUBREC, so it must never get the message again.
    pub is_received: bool,
    /// See `machine/eviction/expendable.rs`.
    #[serde(skip)]
    pub is_expendable: bool,
    /// The shared subscription that chose this session.
    pub group: Option<Box<Filter>>,
}

/// How a message is delivered to one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Terms {
    pub qos: u8,
    pub retain: bool,
    pub ids: Ids,
}

impl Session {
    /// Its memory without subscriptions and backlog.
    pub fn own_bytes(&self) -> u64 {
        (SESSION_BYTES + 2 * self.client_id.len() + self.user.len()) as u64
            + self.will.as_ref().map_or(0, |will| will.content.bytes())
            + PACKET_ID_BYTES * self.received.len() as u64
    }

    /// Its memory without the backlog.
    pub fn record_bytes(&self) -> u64 {
        self.own_bytes() + self.subscriptions.iter().map(Subscription::bytes).sum::<u64>()
    }

    /// Its connection, if that belongs to `node`.
    pub fn connection_at(&self, node: NodeId) -> Option<ConnectionId> {
        let (owner, connection) = self.connection?;
        (owner == node).then_some(connection)
    }

    /// Whether a connect with this flag continues the session. Otherwise it ends the session.
    pub fn is_resumed_by(&self, clean_start: bool) -> bool {
        !clean_start && self.expiry_s > 0
    }

    pub fn position(&self, filter: &Filter) -> Result<usize, usize> {
        self.subscriptions.binary_search_by(|subscription| subscription.filter.cmp(filter))
    }

    pub fn expires_ms(&self) -> Option<u64> {
        if self.expiry_s == NEVER_EXPIRES {
            return None;
        }
        self.after_disconnect(self.expiry_s)
    }

    pub fn will_due_ms(&self) -> Option<u64> {
        self.after_disconnect(self.will.as_ref()?.delay_s)
    }

    pub fn delayed_will(&self) -> Option<DelayedWill> {
        let will = self.will.as_ref().filter(|will| will.delay_s > 0)?;
        Some(DelayedWill {
            client_id: self.client_id.clone(),
            user: self.user.clone(),
            routing_key: will.content.whole_key().as_str().to_owned(),
        })
    }

    /// When the time alone next changes it. A connection expires its messages itself.
    pub fn deadline_ms(&self) -> Option<u64> {
        if self.connection.is_some() {
            return None;
        }
        let check_ms = self.backlog.expiry_check_ms;
        [self.expires_ms(), self.will_due_ms(), check_ms].into_iter().flatten().min()
    }

    pub fn unreleased(&self) -> Vec<Unreleased> {
        let with_hash =
            |id: &u16| Unreleased { packet_id: *id, hash: self.resend_hashes.get(id).copied() };
        self.received.iter().map(with_hash).collect()
    }

    pub fn release(&mut self, packet_id: u16) {
        self.received.remove(&packet_id);
        self.resend_hashes.remove(&packet_id);
    }

    pub fn release_all(&mut self) {
        self.received.clear();
        self.resend_hashes.clear();
    }

    /// Notes that the client may hold any packet id for a QoS 2 delivery that the state has lost.
    pub fn mark_ids_stale(&mut self, from_seq: u64) {
        if self.is_persistent {
            let stale = &mut self.backlog.extension.stale_ids;
            let start = if Range::is_empty(stale) { from_seq } else { stale.start.min(from_seq) };
            *stale = start..from_seq + PACKET_IDS;
        }
    }

    fn after_disconnect(&self, seconds: u32) -> Option<u64> {
        let at_ms = self.disconnected_ms.saturating_add(u64::from(seconds) * 1_000);
        self.connection.is_none().then_some(at_ms)
    }
}

impl Backlog {
    /// The lowest sequence number that is not acknowledged.
    pub fn floor(&self) -> u64 {
        self.entries.front().map_or(self.next_seq, |entry| entry.seq)
    }

    /// The entries that are not expendable.
    pub fn firm(&self) -> Tally {
        let messages = self.entries.len() as u64 - self.expendable.messages;
        Tally { messages, bytes: self.bytes - self.expendable.bytes }
    }

    /// Whether it takes no further message, even if its expendable entries are evicted.
    pub fn is_full(&self, limits: &Limits) -> bool {
        let Tally { messages, bytes } = self.firm();
        limits.is_session_full(messages as usize, bytes)
    }

    /// Adds an entry, and holds its message.
    pub fn add(&mut self, store: &mut Store, entry: Entry, published: &Published) {
        store.hold_as(published, entry.is_expendable);
        self.bytes += published.bytes();
        if entry.is_expendable {
            self.expendable.messages += 1;
            self.expendable.bytes += published.bytes();
        }
        self.entries.insert(entry);
    }

    /// Releases the message of an entry that was removed.
    pub fn release(&mut self, store: &mut Store, entry: &Entry) -> Published {
        let is_expendable = entry.is_expendable;
        let published = store.release_as(entry.message, is_expendable);
        self.bytes -= published.bytes();
        if is_expendable {
            self.expendable.messages -= 1;
            self.expendable.bytes -= published.bytes();
        }
        Published { is_expendable, ..published }
    }

    /// Removes the entries of a saved backlog, which hold nothing here yet.
    pub fn take_saved(&mut self) -> impl Iterator<Item = Entry> + use<> {
        self.bytes = 0;
        self.extra_bytes = 0;
        self.expendable = Tally::default();
        self.entries.drain()
    }

    /// Schedules a search for a message that expires, or may be reassigned, at `expires_ms`.
    pub fn expect_expiry(&mut self, expires_ms: Option<u64>, now_ms: u64) {
        let Some(expires_ms) = expires_ms else { return };
        let at_ms = expires_ms.max(now_ms + EXPIRY_INTERVAL_MS);
        if self.expiry_check_ms.is_none_or(|scheduled_ms| at_ms < scheduled_ms) {
            self.expiry_check_ms = Some(at_ms);
        }
    }

    pub fn packet_id(&self, seq: u64) -> u16 {
        self.extension.packet_ids.get(&seq).copied().unwrap_or_else(|| packet_id(seq))
    }

    /// The weight of its firm entries. A shared message counts whole.
    pub fn weight(&self) -> Size {
        let Tally { messages, bytes } = self.firm();
        Size { memory: ENTRY_BYTES * messages, disk: bytes }
    }

    /// Removes the oldest entry, or else the newest, unless its QoS 2 handshake may have begun.
    pub fn pop_droppable(&mut self) -> Option<Entry> {
        let oldest = self.entries.front()?;
        if oldest.may_move(self.sent_below) {
            return self.entries.remove(oldest.seq);
        }
        let lacks_packet_id = self.entries.len() as u64 > PACKET_IDS;
        let newest = self.entries.back();
        let newest = newest.filter(|it| lacks_packet_id || it.may_move(self.sent_below))?;
        self.entries.remove(newest.seq)
    }
}

impl Entry {
    /// No other member may get a message whose delivery at QoS 2 may have begun (MQTT-4.8.2-5).
    pub fn may_move(&self, sent_below: u64) -> bool {
        self.terms.qos < 2 || self.seq >= sent_below
    }

    /// Its memory without the message, before [`crate::Rules::V4`].
    pub fn bytes(&self) -> u64 {
        Entry::bytes_with(self.group.as_deref(), self.terms.ids.as_slice())
    }

    pub fn bytes_with(group: Option<&Filter>, ids: &[u32]) -> u64 {
        let group = group.map_or(0, |filter| GROUP_BYTES + filter.as_str().len());
        let ids = size_of_val(ids);
        ENTRY_BYTES + (group + ids) as u64
    }
}
