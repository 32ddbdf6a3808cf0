//! A connection's inbox: the deliveries that wait for it or are in flight, and their packet ids.
//! Only the connection's node has it.
//!
//! A persistent session's packet ids follow from the sequence numbers in its backlog, so a resend
//! from any broker has the same id (guarantee G20).

use std::collections::VecDeque;
use std::sync::Arc;

use crate::session::Terms;
use crate::{Ids, Limits, Message, Step};

/// Approximate memory of an [`Item`] without its message.
pub const ITEM_BYTES: u64 = 80;

/// Packet ids run from 1 to this number.
const PACKET_IDS: u64 = 65_535;

/// The capacity that an empty queue keeps.
const IDLE_CAPACITY: usize = 8;

/// What the machine tells one connection.
#[derive(Debug)]
pub enum Event {
    Opened {
        is_persistent: bool,
    },
    Deliver(Item),
    /// The acknowledgements below this sequence number are committed.
    Floor(u64),
    /// The PUBREC for this sequence number is committed.
    Received(u64),
    Ended(End),
}

/// A message for one connection.
#[derive(Debug)]
pub struct Item {
    pub(crate) message: Arc<Message>,
    pub(crate) terms: Terms,
    /// Its sequence number, if the session's backlog holds it.
    pub(crate) seq: Option<u64>,
    pub(crate) dup: bool,
    pub(crate) is_received: bool,
}

/// Why a connection must close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Another connection has the client id now.
    TakenOver,
    /// An operator has removed the session.
    Removed,
    /// The client reads too slowly, and would have missed a message that may not be dropped.
    Overflow,
    /// The broker cannot follow the topic log.
    Unavailable,
}

/// What to send next.
#[derive(Clone, Debug)]
pub enum Outgoing {
    Publish(Delivery),
    /// PUBREL for this packet id.
    Release(u16),
}

#[derive(Clone, Debug)]
pub struct Delivery {
    pub message: Arc<Message>,
    pub qos: u8,
    pub retain: bool,
    pub dup: bool,
    /// 0 at QoS 0.
    pub packet_id: u16,
    pub ids: Ids,
}

#[derive(Default)]
pub struct Inbox {
    waiting: VecDeque<Item>,
    /// The size of the waiting messages that no backlog holds.
    bytes: u64,
    /// In the order of their numbers.
    in_flight: VecDeque<InFlight>,
    releases: VecDeque<u16>,
    /// The next delivery's number, unless the session is persistent.
    next_number: u64,
    floor: u64,
    sent_below: u64,
    is_persistent: bool,
    /// Whether QoS 0 messages may be dropped.
    is_lossy: bool,
    /// Whether `waiting` may hold a resumed delivery that lacks only its PUBREL.
    has_waiting_releases: bool,
    ended: Option<End>,
    /// The steps that the connection must append to the log.
    pub steps: Vec<Step>,
    /// The messages that it has dropped for lack of space. The caller resets it.
    pub overflowed: u64,
    /// The messages that have expired in it. The caller resets it.
    pub expired: u64,
}

struct InFlight {
    /// Decides its packet id.
    number: u64,
    seq: Option<u64>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    AwaitsAck,
    AwaitsReceipt,
    AwaitsCommit,
    Released,
}

impl Inbox {
    /// A full inbox drops QoS 0 messages if it `is_lossy`. Any other overflow ends it.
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
            Event::Opened { is_persistent } => self.is_persistent = is_persistent,
            Event::Deliver(item) => return self.push(item, limits),
            Event::Floor(floor) => {
                let was_blocked = self.lacks_packet_id();
                self.floor = floor;
                return was_blocked;
            }
            Event::Received(seq) => self.release(packet_id(seq)),
            Event::Ended(end) => self.end(end),
        }
        true
    }

    /// The next packet, while fewer than `receive_max` deliveries are in flight. `now_ms` gives
    /// the log time.
    pub fn next(&mut self, receive_max: u16, now_ms: impl Fn() -> u64) -> Option<Outgoing> {
        if let Some(id) = self.releases.pop_front() {
            return Some(Outgoing::Release(id));
        }
        loop {
            let front = self.waiting.front()?;
            let needs_window = front.terms.qos > 0 && !front.is_received;
            let is_window_full = self.in_flight.len() >= usize::from(receive_max);
            if (needs_window && is_window_full) || self.lacks_packet_id() {
                self.advance_releases();
                return self.releases.pop_front().map(Outgoing::Release);
            }
            let item = self.waiting.pop_front()?;
            shrink_if_empty(&mut self.waiting);
            self.bytes -= item.unstored_bytes();
            // A delivery that has begun must be completed, or its packet id would stay in use.
            if item.dup || item.message.expires_ms.is_none_or(|at_ms| now_ms() < at_ms) {
                return Some(self.send(item));
            }
            self.expired += 1;
            if let Some(seq) = item.seq {
                self.steps.push(Step::Acknowledge(seq));
            }
        }
    }

    /// Finishes a delivery. Returns whether it was in flight.
    pub fn acknowledge(&mut self, id: u16) -> bool {
        let Some(done) = self.position(id).and_then(|at| self.in_flight.remove(at)) else {
            return false;
        };
        shrink_if_empty(&mut self.in_flight);
        if let Some(seq) = done.seq {
            self.steps.push(Step::Acknowledge(seq));
        }
        true
    }

    /// Handles PUBREC. Returns whether a QoS 2 delivery may have that packet id.
    pub fn received(&mut self, id: u16) -> bool {
        let Some(at) = self.position(id) else {
            // Its resend may still be waiting, and must not follow a PUBREL (MQTT-4.3.3-6). The
            // client answers that resend with another PUBREC.
            return self.waiting.front().is_some_and(|item| item.dup);
        };
        let delivery = &mut self.in_flight[at];
        match delivery.stage {
            Stage::AwaitsAck => return false,
            // After PUBREL the client takes a resend for a new message, so commit first (G20).
            Stage::AwaitsReceipt if self.is_persistent => {
                delivery.stage = Stage::AwaitsCommit;
                self.steps.push(Step::Received(delivery.number));
            }
            Stage::AwaitsCommit => {}
            Stage::Released if self.releases.contains(&id) => {}
            Stage::AwaitsReceipt | Stage::Released => self.release(id),
        }
        true
    }

    /// Frees its memory: drops what may be dropped, or ends it if that is less than half.
    pub fn shed(&mut self) {
        let messages = self.waiting.len();
        let memory = self.memory();
        self.waiting.retain(|item| !self.is_lossy || item.terms.qos > 0);
        self.waiting.shrink_to_fit();
        self.bytes = self.waiting.iter().map(Item::unstored_bytes).sum();
        self.overflowed += (messages - self.waiting.len()) as u64;
        if self.memory() > memory / 2 {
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
        self.is_persistent
    }

    /// The number of messages that it has not sent.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// The most memory that emptying it would free.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.bytes + ITEM_BYTES * self.waiting()
    }

    fn push(&mut self, item: Item, limits: &Limits) -> bool {
        // The machine has already applied the limits to a message that a backlog holds.
        if item.seq.is_none() && limits.is_session_full(self.waiting.len(), self.bytes) {
            self.overflowed += 1;
            if !self.is_lossy || item.terms.qos > 0 {
                self.end(End::Overflow);
            }
            return self.ended.is_some();
        }
        self.bytes += item.unstored_bytes();
        self.has_waiting_releases |= item.is_received;
        self.waiting.push_back(item);
        self.waiting.len() == 1
    }

    /// Lets PUBRELs pass the messages that the Receive Maximum holds back (MQTT-3.3.4-10).
    fn advance_releases(&mut self) {
        if !std::mem::take(&mut self.has_waiting_releases) {
            return;
        }
        for item in std::mem::take(&mut self.waiting) {
            if item.is_received {
                self.releases.push_back(packet_id(self.number_of(&item)));
                self.send(item);
            } else {
                self.waiting.push_back(item);
            }
        }
    }

    fn send(&mut self, item: Item) -> Outgoing {
        let number = self.number_of(&item);
        let Item { message, terms: Terms { qos, retain, ids }, seq, dup, is_received } = item;
        let packet_id = if qos == 0 { 0 } else { packet_id(number) };
        if qos > 0 {
            let stage = match (qos, is_received) {
                (_, true) => Stage::Released,
                (1, false) => Stage::AwaitsAck,
                (_, false) => Stage::AwaitsReceipt,
            };
            // Only a resend that a PUBREL has passed is out of order.
            let at = if dup {
                self.in_flight.partition_point(|earlier| earlier.number < number)
            } else {
                self.in_flight.len()
            };
            self.in_flight.insert(at, InFlight { number, seq, stage });
            self.next_number = number + 1;
            if let Some(seq) = seq {
                self.sent_below = seq + 1;
            }
        }
        if is_received {
            Outgoing::Release(packet_id)
        } else {
            Outgoing::Publish(Delivery { message, qos, retain, dup, packet_id, ids })
        }
    }

    /// The number that decides an item's packet id.
    fn number_of(&self, item: &Item) -> u64 {
        match item.seq {
            Some(seq) if self.is_persistent => seq,
            Some(_) | None => self.next_number,
        }
    }

    /// Whether the next message's packet id may be that of a delivery that could still be resent.
    fn lacks_packet_id(&self) -> bool {
        let Some(next) = self.waiting.front() else { return false };
        let oldest = if self.is_persistent {
            self.floor
        } else {
            self.in_flight.front().map_or(self.next_number, |first| first.number)
        };
        next.terms.qos > 0 && self.number_of(next) >= oldest + PACKET_IDS
    }

    /// The index in `in_flight` of the delivery with this packet id.
    fn position(&self, id: u16) -> Option<usize> {
        let first = self.in_flight.front()?.number;
        // This inverts `packet_id`: it finds the lowest number from `first` on that has this id.
        let remainder = u64::from(id.checked_sub(1)?);
        let ahead = (remainder + PACKET_IDS - first % PACKET_IDS) % PACKET_IDS;
        self.in_flight.binary_search_by_key(&(first + ahead), |delivery| delivery.number).ok()
    }

    fn release(&mut self, id: u16) {
        if let Some(at) = self.position(id) {
            self.in_flight[at].stage = Stage::Released;
            self.releases.push_back(id);
        }
    }

    fn end(&mut self, end: End) {
        if end == End::Overflow {
            self.overflowed += self.waiting.iter().filter(|item| item.seq.is_none()).count() as u64;
        }
        self.ended.get_or_insert(end);
        self.waiting = VecDeque::new();
        self.releases = VecDeque::new();
        self.bytes = 0;
    }
}

impl Item {
    fn unstored_bytes(&self) -> u64 {
        if self.seq.is_some() { 0 } else { self.message.content.bytes() }
    }
}

fn packet_id(number: u64) -> u16 {
    (number % PACKET_IDS + 1) as u16
}

pub(crate) fn shrink_if_empty<T>(queue: &mut VecDeque<T>) {
    if queue.is_empty() && queue.capacity() > IDLE_CAPACITY {
        *queue = VecDeque::new();
    }
}
