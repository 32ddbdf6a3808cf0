//! A connection's inbox: the deliveries that wait for it or are in flight. Only the connection's
//! node has it.

mod id_map;
mod item;
mod kept;
mod packet_ids;
mod waiting;

use std::collections::VecDeque;

use crate::session::Terms;
use crate::{Limits, Step};
pub(crate) use item::{Body, Holder, Progress};
pub use item::{Delivery, End, Event, ITEM_BYTES, Item, Outgoing};
use kept::Places;
pub use kept::{Kept, STALLED_MS_MAX};
pub(crate) use packet_ids::{PACKET_IDS, packet_id};
use packet_ids::{PacketIds, Stage};
pub(crate) use waiting::{Slot, Waiting};

/// The capacity that an empty queue keeps.
const IDLE_CAPACITY: usize = 8;

#[derive(Default)]
pub struct Inbox {
    pub(crate) waiting: Waiting,
    pub(crate) places: Places,
    ids: PacketIds,
    sent_below: u64,
    /// Whether QoS 0 messages may be dropped.
    is_lossy: bool,
    /// Whether the next delivery was last found waiting for its packet id.
    lacks_packet_id: bool,
    ended: Option<End>,
    /// The steps that the connection must append to the log.
    pub steps: Vec<Step>,
    /// The messages that it has dropped for lack of space. The caller resets it.
    pub overflowed: u64,
    /// The messages that have expired in it. The caller resets it.
    pub expired: u64,
    /// The messages whose records are lost. The caller resets it.
    pub lost: u64,
}

impl Inbox {
    /// A full inbox drops QoS 0 messages if it `is_lossy`, and keeps the places of other messages.
    /// It ends if that is impossible.
    #[must_use]
    pub fn new(is_lossy: bool) -> Inbox {
        Inbox { is_lossy, ..Inbox::default() }
    }

    /// Returns whether the connection must be woken. It need not be while it has left messages here.
    pub fn handle(&mut self, event: Event, limits: &Limits) -> bool {
        if self.ended.is_some() {
            return false;
        }
        match event {
            Event::Opened { is_persistent } => self.ids.is_persistent = is_persistent,
            Event::Deliver(item) => return self.push(item, limits),
            Event::Backlog(range) => self.waiting.push_back(Slot::Backlog(range)),
            Event::Kept(range) => self.places.grant(range),
            Event::Retained(_) if self.is_overflowing(limits) => self.end(End::Overflow),
            Event::Retained(scan) => self.waiting.push_back(Slot::Retained(scan)),
            Event::Acknowledged(id) => {
                self.ids.free(id);
                return std::mem::take(&mut self.lacks_packet_id);
            }
            Event::Received(id) => self.ids.release(id),
            Event::Renumbered(seq, id) => self.renumber(seq, id),
            Event::StaleIds(stale) => self.ids.set_stale(stale),
            Event::Ended(end) => self.end(end),
        }
        true
    }

    /// The next packet, while fewer than `receive_max` deliveries are in flight. `now_ms` gives
    /// the log time. After `None`, see [`Inbox::needs_refill`].
    pub fn next(&mut self, receive_max: u16, now_ms: impl Fn() -> u64) -> Option<Outgoing> {
        while self.ended.is_none() {
            if let Some(id) = self.ids.next_release() {
                return Some(Outgoing::Release(id));
            }
            let Some((item, packet_id)) = self.take_sendable(receive_max) else {
                self.advance_releases();
                return self.ids.next_release().map(Outgoing::Release);
            };
            if let Some(delivery) = self.send(item, packet_id, &now_ms) {
                return Some(Outgoing::Publish(delivery));
            }
        }
        None
    }

    /// Whether the next delivery waits for [`crate::Machine::refill`].
    #[must_use]
    pub fn needs_refill(&self, receive_max: u16) -> bool {
        let has_window = self.ids.unacknowledged() < usize::from(receive_max);
        match self.waiting.front() {
            Some(Slot::Item(item)) => !item.is_ready() && (has_window || item.terms.qos == 0),
            Some(Slot::Backlog(_)) => has_window,
            Some(Slot::Kept(_)) => has_window && self.places.has_granted(),
            Some(Slot::Retained(_)) => true,
            None => false,
        }
    }

    /// Finishes a delivery. Returns whether it was in flight.
    pub fn acknowledge(&mut self, id: u16) -> bool {
        let was_in_flight = self.ids.acknowledge(id, &mut self.steps);
        if was_in_flight {
            self.places.note_progress();
        }
        was_in_flight
    }

    /// Handles PUBREC. Returns whether a QoS 2 delivery may have that packet id.
    pub fn received(&mut self, id: u16) -> bool {
        // Its resend may still be waiting, and must not follow a PUBREL (MQTT-4.3.3-6). The client
        // answers that resend with another PUBREC.
        let may_be_waiting = match self.waiting.front() {
            Some(Slot::Item(item)) => item.progress != Progress::Unsent,
            Some(Slot::Backlog(_)) => true,
            Some(Slot::Kept(_) | Slot::Retained(_)) | None => false,
        };
        self.ids.receive(id, &mut self.steps).unwrap_or(may_be_waiting)
    }

    /// Lets it keep places before it is full, if it has more than `bytes_max` of memory.
    pub fn limit_copies(&mut self, bytes_max: u64) {
        self.places.is_lagging |= self.memory() > bytes_max && self.waiting.len() > 1;
    }

    /// Ends it if it has acknowledged nothing for [`STALLED_MS_MAX`]. Call this regularly while it
    /// is one of [`crate::Machine::lagging_connections`].
    pub fn end_if_stalled(&mut self, now_ms: u64) {
        if self.places.is_stalled(now_ms) {
            self.end(End::Overflow);
        }
    }

    /// Postpones [`Inbox::end_if_stalled`] for an acknowledgement that no packet id belongs to.
    pub fn note_progress(&mut self) {
        self.places.note_progress();
    }

    /// Frees what it can without ending: the messages that can be read again or may be dropped.
    pub fn lighten(&mut self) {
        self.unload_and_drop_above(self.memory() / 2);
    }

    /// Frees at least half of its memory. It unloads what can be read again, then drops what may be
    /// dropped, and ends if that is not enough.
    pub fn shed(&mut self) {
        let kept_max = self.memory() / 2;
        self.unload_and_drop_above(kept_max);
        if self.waiting.unstored_bytes() > kept_max {
            self.end(End::Overflow);
        }
    }

    /// Ends it, and returns the connection's last step.
    pub fn disconnect(&mut self, with_will: bool, expiry_s: Option<u32>) -> Step {
        self.end(End::Unavailable);
        Step::Disconnect { with_will, expiry_s, sent_below: self.sent_below }
    }

    #[must_use]
    pub fn ended(&self) -> Option<End> {
        self.ended
    }

    #[must_use]
    pub fn is_persistent(&self) -> bool {
        self.ids.is_persistent
    }

    /// The number of messages that it has not sent. A run that is still in the state counts as one.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// The most memory that emptying it would free.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.waiting.memory()
    }

    fn unload_and_drop_above(&mut self, kept_max: u64) {
        self.waiting.unload();
        if self.is_lossy && self.waiting.unstored_bytes() > kept_max {
            self.overflowed += self.waiting.drop_qos_0();
        }
    }

    fn is_full(&self, limits: &Limits) -> bool {
        limits.is_session_full(self.waiting.len(), self.waiting.unstored_bytes())
    }

    /// A full inbox that keeps places still needs space for wills and retained messages.
    fn is_overflowing(&self, limits: &Limits) -> bool {
        let factor = if self.places.has_kept { 2 } else { 1 };
        let bytes = self.waiting.unstored_bytes() / factor as u64;
        limits.is_session_full(self.waiting.len() / factor, bytes)
    }

    /// Returns whether the item is kept as a place instead of a copy.
    fn keep(&mut self, item: &Item, limits: &Limits) -> bool {
        self.places.is_lagging = self.places.is_lagging && !self.waiting.has_caught_up();
        (self.places.is_lagging || self.is_full(limits))
            && item.holder == Holder::Nothing
            && !self.ids.is_persistent
            && self.places.keep(item, &mut self.steps)
    }

    fn push(&mut self, item: Item, limits: &Limits) -> bool {
        let was_empty = self.waiting.front().is_none();
        let may_drop = self.is_lossy && item.terms.qos == 0;
        if !may_drop && self.keep(&item, limits) {
            self.waiting.push_back(Slot::Kept(1));
            return false;
        }
        let is_full = if may_drop { self.is_full(limits) } else { self.is_overflowing(limits) };
        match item.holder {
            Holder::Backlog { seq, .. } if self.leaves_in_backlog(limits) => {
                self.waiting.push_back(Slot::Backlog(seq..seq + 1));
            }
            Holder::Nothing | Holder::RetainedTopic if is_full => {
                self.overflowed += 1;
                if !may_drop {
                    self.end(End::Overflow);
                }
                return self.ended.is_some();
            }
            Holder::Backlog { .. } | Holder::Nothing | Holder::RetainedTopic => {
                self.waiting.push_back(Slot::Item(item));
            }
        }
        was_empty
    }

    /// Whether the client is so far behind that its next message should not wait in memory.
    fn leaves_in_backlog(&self, limits: &Limits) -> bool {
        self.waiting.ends_with_backlog()
            || limits.is_session_full(self.waiting.len(), self.waiting.stored_bytes())
    }

    fn renumber(&mut self, renumbered: u64, id: u16) {
        self.ids.finish_renumbering();
        self.waiting.change_front(|item| {
            if let Holder::Backlog { seq, packet_id, .. } = &mut item.holder
                && *seq == renumbered
            {
                *packet_id = id;
            }
            false
        });
    }

    /// The first item and its packet id, unless something holds it back.
    #[inline]
    fn take_sendable(&mut self, receive_max: u16) -> Option<(Item, u16)> {
        let Slot::Item(item) = self.waiting.front()? else { return None };
        let needs_window = item.terms.qos > 0 && item.progress != Progress::Received;
        let is_window_full = self.ids.unacknowledged() >= usize::from(receive_max);
        if !item.is_ready() || (needs_window && is_window_full) {
            return None;
        }
        let packet_id = match item.holder {
            _ if item.terms.qos == 0 => 0,
            Holder::Backlog { seq, packet_id, may_renumber } if self.ids.is_persistent => {
                if item.terms.qos == 2 {
                    self.ids.clear_stale_ids(seq, &mut self.steps);
                }
                if !self.ids.prepare(seq, packet_id, may_renumber, &mut self.steps) {
                    self.lacks_packet_id = true;
                    return None;
                }
                packet_id
            }
            Holder::Backlog { .. } | Holder::Nothing | Holder::RetainedTopic => {
                self.ids.allocate()?
            }
        };
        let Slot::Item(item) = self.waiting.pop_front()? else { return None };
        Some((item, packet_id))
    }

    /// Lets PUBRELs pass the messages that the Receive Maximum holds back (MQTT-3.3.4-10).
    fn advance_releases(&mut self) {
        // Their packet ids may be among those that are being cleared.
        if self.ids.is_preparing() {
            return;
        }
        for item in self.waiting.take_releases() {
            if let Holder::Backlog { seq, packet_id, .. } = item.holder {
                self.ids.begin(packet_id, Some(seq), Stage::Released);
            }
        }
    }

    /// Begins an item's handshake. Returns its PUBLISH, if it needs one.
    #[inline]
    fn send(&mut self, item: Item, packet_id: u16, now_ms: impl Fn() -> u64) -> Option<Delivery> {
        let qos = item.terms.qos;
        if item.is_kept && matches!(item.body, Body::Lost) {
            self.lost += 1;
            self.end(End::Unavailable);
            return None;
        }
        match item.seq() {
            // Only a kept place is in a backlog at QoS 0.
            Some(seq) if qos == 0 => self.steps.push(Step::Acknowledge(seq)),
            Some(seq) if !item.is_kept => self.sent_below = seq + 1,
            Some(_) | None => {}
        }
        // A STOMP connection takes a message once its client's acks have made space.
        if !self.is_lossy && qos == 0 {
            self.places.note_progress();
        }
        if item.progress == Progress::Received {
            self.ids.begin(packet_id, item.seq(), Stage::Released);
            return None;
        }
        if qos > 0 {
            let stage = if qos == 1 { Stage::AwaitsAck } else { Stage::AwaitsReceipt };
            self.ids.begin(packet_id, item.seq(), stage);
        }
        let dup = item.progress != Progress::Unsent;
        let may_expire = item.may_expire();
        let is_expired = |at_ms: u64| may_expire && at_ms <= now_ms();
        match item.body {
            Body::Loaded(message) if !message.expires_ms.is_some_and(is_expired) => {
                let Terms { retain, ids, .. } = item.terms;
                return Some(Delivery { message, qos, retain, dup, packet_id, ids });
            }
            Body::Loaded(_) | Body::Expired => self.expired += 1,
            Body::Lost => self.lost += 1,
            Body::Unneeded => {}
            Body::Stored | Body::InLog(_) => unreachable!("only a ready item is sent"),
        }
        // The client may have the skipped message, and would keep its packet id without a PUBREL.
        if qos == 2 && dup {
            self.received(packet_id);
        } else {
            self.acknowledge(packet_id);
        }
        None
    }

    fn end(&mut self, end: End) {
        if end == End::Overflow {
            self.overflowed += self.waiting.ending_with_it();
        }
        self.ended.get_or_insert(end);
        self.waiting = Waiting::default();
    }
}

pub(crate) fn shrink_if_empty<T>(queue: &mut VecDeque<T>) {
    if queue.is_empty() && queue.capacity() > IDLE_CAPACITY {
        *queue = VecDeque::new();
    }
}
