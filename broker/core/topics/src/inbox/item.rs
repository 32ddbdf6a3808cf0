//! What an inbox receives from the machine, and what it gives to its connection.

use std::ops::Range;
use std::sync::Arc;

use crate::retained::Scan;
use crate::session::Terms;
use crate::{Ids, Message, MessageId, Published};

/// Approximate memory of an [`Item`] without its message.
pub const ITEM_BYTES: u64 = 80;

/// What the machine tells one connection.
#[derive(Debug)]
pub enum Event {
    Opened {
        is_persistent: bool,
    },
    Deliver(Item),
    /// The backlog holds deliveries with these sequence numbers.
    Backlog(Range<u64>),
    /// The next places that the connection has kept have these sequence numbers in the backlog.
    Kept(Range<u64>),
    /// A new subscription has further retained messages that no backlog holds.
    Retained(Box<Scan>),
    /// The acknowledgement of this packet id is committed.
    Acknowledged(u16),
    /// The PUBREC of this packet id is committed.
    Received(u16),
    /// The delivery with this sequence number has this packet id now.
    Renumbered(u64, u16),
    /// The client may still hold the packet ids of these sequence numbers for lost deliveries.
    StaleIds(Range<u64>),
    Ended(End),
}

/// A message for one connection.
#[derive(Debug)]
pub struct Item {
    pub(crate) id: MessageId,
    pub(crate) body: Body,
    pub(crate) terms: Terms,
    pub(crate) holder: Holder,
    pub(crate) progress: Progress,
    /// Whether it comes from a place that its clean session has kept.
    pub(crate) is_kept: bool,
}

#[derive(Debug)]
pub(crate) enum Body {
    Loaded(Arc<Message>),
    /// Must be looked up in the store.
    Stored,
    /// Must be read from this place, unless the store knows a newer one.
    InLog(Box<Published>),
    Expired,
    /// A salvage has lost its record.
    Lost,
    /// A retained message that was replaced, or a delivery that lacks only its PUBREL.
    Unneeded,
}

/// What holds an item's message in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    Nothing,
    RetainedTopic,
    Backlog { seq: u64, packet_id: u16, may_renumber: bool },
}

/// How far earlier connections have come with a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Unsent,
    /// A connection has ended without reporting what it had sent.
    MaybeSent,
    Sent,
    /// The client has sent PUBREC, so it must never get the message again.
    Received,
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

impl Item {
    pub(crate) fn unsent(published: &Published, terms: Terms, holder: Holder) -> Item {
        let body = match &published.message {
            Some(message) => Body::Loaded(Arc::clone(message)),
            None if holder == Holder::Nothing => Body::InLog(Box::new(published.clone())),
            None => Body::Stored,
        };
        Item { id: published.id, body, terms, holder, progress: Progress::Unsent, is_kept: false }
    }

    pub(crate) fn seq(&self) -> Option<u64> {
        match self.holder {
            Holder::Backlog { seq, .. } => Some(seq),
            Holder::Nothing | Holder::RetainedTopic => None,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        !matches!(self.body, Body::Stored | Body::InLog(_))
    }

    pub(crate) fn loaded_bytes(&self) -> u64 {
        if let Body::Loaded(message) = &self.body { message.content.bytes() } else { 0 }
    }

    /// A delivery that is known to have begun is completed (MQTT-3.3.2-5).
    pub(crate) fn may_expire(&self) -> bool {
        matches!(self.progress, Progress::Unsent | Progress::MaybeSent)
    }
}
