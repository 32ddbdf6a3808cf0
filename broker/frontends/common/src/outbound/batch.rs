//! Batches: messages of one channel that share an exchange and target queues, and are stored and
//! confirmed together.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bellwether_admission::AddressPermit;
use bellwether_cluster::metadata::KeyCheck;
use bellwether_cluster::relay::AwaitedPublish;
use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::message::{
    HEADERS_BYTES_MAX, KEYED_BYTES_MAX, MessageBlock, MessageBlockBuilder,
};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::publishing_ids::PublishingIds;
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::publish::RunLimit;
use bellwether_telemetry::memory::Copies;

use super::dropped::{Refusable, Refusables};
use super::{Holder, Stamp, Terms};

/// A batch is sealed at this size. Larger records must be read whole for any one message.
const BATCH_BYTES_MAX: u64 = 128 * 1024;

// The last message's headers can exceed that size. Followers refuse a keyed record over its limit.
const _: () = assert!(BATCH_BYTES_MAX as usize + HEADERS_BYTES_MAX < KEYED_BYTES_MAX);

/// Identifies one opening of a channel, so that a late confirm never reaches its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelId {
    pub number: u16,
    pub opening: u64,
}

/// An address and the queues that it leads to. A retry goes to the same queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub exchange: ExchangeName,
    /// The key as it is stored: of at most 255 bytes, and printable.
    pub routing_key: RoutingKey,
    pub queues: Vec<QueueId>,
    pub run_limit: Option<RunLimit>,
    pub permit: AddressPermit,
    /// Those of `queues` that deduplicate by key.
    pub deduplicating: Vec<Deduplicating>,
}

/// A queue that deduplicates by key, and what it is told about the publisher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deduplicating {
    pub queue: QueueId,
    pub check: KeyCheck,
    pub sender: Arc<Sender>,
}

impl Route {
    /// A route without a run limit.
    pub fn new(
        permit: AddressPermit,
        exchange: ExchangeName,
        routing_key: RoutingKey,
        queues: Vec<QueueId>,
    ) -> Route {
        Route { exchange, routing_key, queues, run_limit: None, permit, deduplicating: Vec::new() }
    }

    fn may_meet_full_session(&self) -> bool {
        self.run_limit.is_some() && self.queues.iter().copied().any(is_topic_log_id)
    }

    pub(super) fn sender_for(&self, queue: QueueId) -> Option<Arc<Sender>> {
        let target = self.deduplicating.iter().find(|target| target.queue == queue)?;
        Some(Arc::clone(&target.sender))
    }

    /// The memory of the senders' offsets.
    pub(super) fn sender_bytes(&self) -> u64 {
        let senders = self.deduplicating.iter().map(|target| &target.sender);
        senders.map(|it| (size_of_val(&it.held[..]) + size_of_val(&it.settled[..])) as u64).sum()
    }
}

/// The publishes that a batch answers for.
#[derive(Debug, PartialEq, Eq)]
pub struct Receipt {
    pub channel: ChannelId,
    pub messages: u64,
    /// The confirm numbers of those that were published in confirm mode.
    pub tags: Vec<Range<u64>>,
}

impl Receipt {
    pub(super) fn add_tag(&mut self, tag: u64) {
        match self.tags.last_mut() {
            Some(last) if last.end == tag => last.end += 1,
            Some(_) | None => self.tags.push(tag..tag + 1),
        }
    }
}

/// A batch that still accepts messages.
pub(super) struct Open {
    /// The first message's route.
    pub route: Arc<Route>,
    pub receipt: Receipt,
    pub messages: MessageBlockBuilder,
    pub stamp: Option<Stamp>,
    pub holders: Vec<Weak<Holder>>,
    pub wrapped: Option<(ExchangeName, MessageBlock)>,
    pub ids: Option<PublishingIds>,
    pub terms: Terms,
    pub awaited: Vec<AwaitedPublish>,
    /// Empty unless a full session may refuse its messages.
    pub refusable: Vec<Refusable>,
}

impl Open {
    pub fn new(channel: ChannelId, route: Arc<Route>, terms: Terms) -> Open {
        let receipt = Receipt { channel, messages: 0, tags: Vec::new() };
        Open {
            route,
            receipt,
            messages: MessageBlock::builder(),
            stamp: None,
            holders: Vec::new(),
            wrapped: None,
            ids: None,
            terms,
            awaited: Vec::new(),
            refusable: Vec::new(),
        }
    }

    /// Whether a message with this stamp continues the batch's ids.
    pub fn is_followed_by(&self, stamp: Option<Stamp>) -> bool {
        self.stamp.map(|first| first.plus(self.receipt.messages)) == stamp
    }

    pub fn accepts(&self, channel: ChannelId, route: &Arc<Route>, bytes: usize) -> bool {
        let limit = self.route.run_limit.unwrap_or(RunLimit::UNLIMITED);
        self.receipt.channel == channel
            && self.wrapped.is_none()
            && (&self.route.exchange, &self.route.queues) == (&route.exchange, &route.queues)
            && self.route.deduplicating == route.deduplicating
            && self.messages.has_room_for_key(&self.route.routing_key, &route.routing_key)
            && self.receipt.messages < limit.messages
            && ((self.messages.len() + bytes) as u64) < limit.bytes.min(BATCH_BYTES_MAX)
    }

    pub fn count(&mut self, tag: Option<u64>) {
        // A link would only repeat a refused message for the other subscribers.
        if self.route.may_meet_full_session() && self.stamp.is_none() {
            self.refusable.push(Refusable { position: self.receipt.messages, tag });
        }
        self.receipt.messages += 1;
        if let Some(tag) = tag {
            self.receipt.add_tag(tag);
        }
    }
}

/// A numbered batch, shared by the lanes of its queues.
pub(super) struct Sealed {
    pub route: Arc<Route>,
    pub first: Seq,
    pub messages: MessageBlock,
    pub created_at: Instant,
    /// For a link's batch, what the queues get instead of the connection's name and number.
    pub stamp: Option<Stamp>,
    /// The publishers for whom it waits while a queue is full or has stopped.
    pub holders: Vec<Weak<Holder>>,
    /// The exchange and the message that a topic log gets instead.
    pub wrapped: Option<(ExchangeName, MessageBlock)>,
    pub ids: Option<Arc<PublishingIds>>,
    pub terms: Terms,
    pub refusables: Option<Refusables>,
    pub copies: Option<Arc<Copies>>,
}

impl Sealed {
    pub fn is_held(&self, refusal: ErrorCode) -> bool {
        self.holders.iter().filter_map(Weak::upgrade).any(|holder| holder.waits_at(refusal))
    }

    pub fn contents_for(&self, queue: QueueId) -> (&ExchangeName, &MessageBlock) {
        match &self.wrapped {
            Some((exchange, messages)) if is_topic_log_id(queue) => (exchange, messages),
            Some(_) | None => (&self.route.exchange, &self.messages),
        }
    }

    /// The first sequence number that the queues get.
    pub fn first_sent(&self) -> Seq {
        self.stamp.map_or(self.first, |stamp| Seq(stamp.id))
    }

    pub fn last(&self) -> Seq {
        Seq(self.first_sent().0 + u64::from(self.messages.count()) - 1)
    }
}
