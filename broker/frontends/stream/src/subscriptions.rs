//! The subscriptions of a connection, which take turns at its output.

use std::collections::VecDeque;

use bellwether_cluster::stats::{ConsumerOutline, IndexedConsumer, Inspection};
use bellwether_frontends_common::Connection;
use bellwether_protocol::client::stats::ClientKind;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::QueueId;
use bellwether_stream::{Code, ServerFrame};

use crate::failure::Failure;
use crate::streams::Stream;
use crate::subscription::Subscription;

/// The largest chunk of several messages, which is the frame size that clients expect by default.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;

pub struct Subscriptions {
    /// The first one delivers next. Their ids limit them to 256.
    slots: VecDeque<Slot>,
    chunk_bytes_max: usize,
    next_correlation: u32,
}

struct Slot {
    id: u8,
    subscription: Box<Subscription>,
    _indexed: Option<IndexedConsumer>,
}

impl Subscriptions {
    pub fn new(frame_max: usize) -> Subscriptions {
        let chunk_bytes_max = frame_max.min(CHUNK_BYTES_MAX);
        Subscriptions { slots: VecDeque::new(), chunk_bytes_max, next_correlation: 1 }
    }

    /// Checks that a subscription may be added under `id`.
    pub fn admit(&self, id: u8, connection: &Connection) -> Result<(), Failure> {
        if self.slots.iter().any(|slot| slot.id == id) {
            let text = format!("the connection already has a subscription with id {id}");
            return Err(Failure::refused(Code::SUBSCRIPTION_EXISTS, text));
        }
        Ok(connection.client.admission.one_more("consumers", self.slots.len())?)
    }

    pub fn insert(&mut self, id: u8, subscription: Box<Subscription>, connection: &Connection) {
        let name = &subscription.stream().name;
        let tag = format!("stream.subid-{id}");
        let outline = ConsumerOutline { tag, no_ack: true, ..ConsumerOutline::default() };
        let indexed = connection.registration().map(|listed| listed.consumers().add(name, outline));
        self.slots.push_back(Slot { id, subscription, _indexed: indexed });
    }

    pub fn remove(&mut self, id: u8) -> Result<(), Failure> {
        let at = self.slots.iter().position(|slot| slot.id == id).ok_or_else(|| {
            Failure::refused(Code::NO_SUBSCRIPTION, format!("no subscription has id {id}"))
        })?;
        self.slots.remove(at);
        Ok(())
    }

    /// Removes the subscriptions of a stream, and returns whether there were any.
    pub fn end(&mut self, stream: QueueId) -> bool {
        let before = self.slots.len();
        self.slots.retain(|slot| slot.subscription.stream().id != stream);
        self.slots.len() < before
    }

    pub fn clear(&mut self) {
        self.slots.clear();
    }

    pub fn get_mut(&mut self, id: u8) -> Option<&mut Subscription> {
        self.slots.iter_mut().find(|slot| slot.id == id).map(|slot| &mut *slot.subscription)
    }

    /// The subscription that was sent this `ConsumerUpdate`.
    pub fn awaiting(&mut self, correlation: u32) -> Option<&mut Subscription> {
        let mut all = self.slots.iter_mut().map(|slot| &mut *slot.subscription);
        all.find(|subscription| subscription.awaits(correlation))
    }

    /// The earliest time by which the client must answer a `ConsumerUpdate`.
    pub fn answer_deadline(&self) -> Option<std::time::Instant> {
        self.slots.iter().filter_map(|slot| slot.subscription.answer_deadline()).min()
    }

    pub fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.slots.iter().map(|slot| slot.subscription.stream())
    }

    /// Writes consumer updates and chunks. Returns the streams of subscriptions that have ended.
    pub fn advance(&mut self, connection: &mut Connection) -> Vec<Stream> {
        let mut ended = Vec::new();
        for Slot { id, subscription, .. } in &mut self.slots {
            let correlation = self.next_correlation;
            if let Some(error) = subscription.ended() {
                if error.code != ErrorCode::NoSuchQueue {
                    connection.log_refusal(&error.message);
                }
                ended.push(subscription.stream().clone());
            } else if let Some(is_active) = subscription.begin_update(correlation, connection.now) {
                self.next_correlation = correlation.wrapping_add(1);
                let update =
                    ServerFrame::ConsumerUpdate { correlation, subscription: *id, is_active };
                update.encode(&mut connection.output);
            }
        }
        let mut idle_turns = 0;
        while idle_turns < self.slots.len() && !connection.is_output_full() {
            let Slot { id, subscription, .. } = &mut self.slots[0];
            let has_delivered = subscription.deliver(*id, self.chunk_bytes_max, connection);
            idle_turns = if has_delivered { 0 } else { idle_turns + 1 };
            self.slots.rotate_left(1);
        }
        ended
    }

    pub fn inspect(&self, connection: &Connection, kind: ClientKind) -> Inspection {
        let mut inspection = connection.inspection();
        inspection.consumer_count = self.slots.len() as u32;
        if let (ClientKind::Consumers, Some(registration)) = (kind, connection.registration()) {
            let rows = self.slots.iter().map(|slot| slot.subscription.row(slot.id, registration));
            inspection.consumers.extend(rows.map(|row| (row, None)));
        }
        inspection
    }
}
