//! The attached consumers: what each holds, how much more it may get, and whose turn it is.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};
use rustc_hash::FxHashMap;

use super::round_robin::{RoundRobin, Ticket};
use crate::guard::{Guard, Guards};
use crate::offset_set::OffsetSet;
use crate::ranges::expect_ascending;

/// The consumers and the messages in flight.
///
/// *Invariant:* `held` is the total that all consumers hold. After [`Consumers::relist`],
/// `round_robin` lists a consumer exactly if it is served and has capacity.
#[derive(Debug, Default)]
pub(crate) struct Consumers {
    /// The broker assigns the keys, so they need no collision-resistant hash.
    attached: FxHashMap<u64, Consumer>,
    round_robin: RoundRobin,
    /// The total capacity of the consumers in the round robin.
    capacity: u64,
    held: u64,
    /// Messages whose settle or requeue is not committed yet.
    pending: OffsetSet,
    /// While the queue is paused, no consumer has capacity. Each keeps its turn.
    is_queue_paused: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Consumer {
    terms: Terms,
    held: OffsetSet,
    /// Its position in the round robin, while it has capacity.
    ticket: Option<Ticket>,
    /// Its part of [`Consumers::capacity`].
    counted_capacity: u64,
}

/// How a consumer wants to be served.
#[derive(Debug, Default)]
pub(crate) struct Terms {
    pub prefetch: u64,
    pub priority: i16,
    /// The consumer gets no messages until it is resumed.
    pub paused: bool,
    /// The consumer gets only the messages it acquires, and is never the single active consumer.
    pub excluded: bool,
    /// The consumer is never the single active consumer, and is served beside that one.
    pub passive: bool,
    /// See [`crate::Queue::cancel`].
    pub cancelled: bool,
    /// See [`crate::Queue::deal_singly`].
    pub deals_singly: bool,
    /// The remaining grant of a pull consumer. `None`: limited only by prefetch.
    pub granted: Option<u64>,
}

impl Consumer {
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    pub fn held(&self) -> &OffsetSet {
        &self.held
    }

    pub fn capacity(&self) -> u64 {
        if self.terms.paused {
            return 0;
        }
        let room = self.terms.prefetch.saturating_sub(self.held.len());
        self.terms.granted.map_or(room, |granted| granted.min(room))
    }
}

impl Consumers {
    pub fn get(&self, key: u64) -> Option<&Consumer> {
        self.attached.get(&key)
    }

    pub fn count(&self) -> usize {
        self.attached.len()
    }

    pub fn set_queue_paused(&mut self, is_paused: bool) {
        self.is_queue_paused = is_paused;
    }

    /// How many messages the served consumers can take.
    pub fn capacity(&self) -> u64 {
        if self.is_queue_paused { 0 } else { self.capacity }
    }

    pub fn has_capacity(&self) -> bool {
        !self.is_queue_paused && !self.round_robin.is_empty()
    }

    /// The next consumer to serve with its key, and the number of consumers with its priority.
    pub fn next(&self) -> Option<(u64, &Consumer, u64)> {
        let (key, equals) = self.round_robin.first().filter(|_| !self.is_queue_paused)?;
        Some((key, &self.attached[&key], equals as u64))
    }

    pub fn pending(&self) -> &OffsetSet {
        &self.pending
    }

    /// The number of messages that are held or pending.
    pub fn in_flight(&self) -> u64 {
        self.held + self.pending.len()
    }

    pub fn is_in_flight(&self, offset: Offset) -> bool {
        self.pending.has(offset) || self.attached.values().any(|consumer| consumer.held.has(offset))
    }

    /// All in-flight messages, which a purge record lists in order to spare them.
    pub fn in_flight_ranges(&self) -> Vec<OffsetRange> {
        let mut out = self.pending.clone();
        out.extend(self.attached.values().flat_map(|consumer| consumer.held.iter()));
        out.iter().collect()
    }

    pub fn granted(&self, key: u64) -> u64 {
        self.get(key).and_then(|consumer| consumer.terms.granted).unwrap_or(0)
    }

    /// Whether the consumer holds all of `ranges`.
    pub fn holds(&self, key: u64, ranges: &[OffsetRange]) -> bool {
        let consumer = self.get(key);
        consumer.is_some_and(|consumer| ranges.iter().all(|range| consumer.held.contains(*range)))
    }

    pub fn holds_any(&self, key: u64) -> bool {
        self.get(key).is_some_and(|consumer| !consumer.held.is_empty())
    }

    pub fn held_by(&self, key: u64) -> Vec<OffsetRange> {
        self.get(key).map_or(Vec::new(), |consumer| consumer.held.iter().collect())
    }

    pub fn insert(&mut self, key: u64, terms: Terms) {
        let before = self.attached.insert(key, Consumer { terms, ..Consumer::default() });
        assert!(before.is_none(), "consumer {key} is already attached");
    }

    /// Removes a consumer. Its messages are no longer in flight.
    pub fn remove(&mut self, key: u64) -> Option<Consumer> {
        let consumer = self.attached.remove(&key)?;
        if let Some(ticket) = consumer.ticket {
            self.round_robin.leave(ticket);
        }
        self.capacity -= consumer.counted_capacity;
        self.held -= consumer.held.len();
        Some(consumer)
    }

    pub fn terms_mut(&mut self, key: u64) -> Option<&mut Terms> {
        self.attached.get_mut(&key).map(|consumer| &mut consumer.terms)
    }

    /// Gives `run` to the consumer whose turn it is, which leaves the round robin.
    pub fn deal(&mut self, key: u64, run: OffsetRange, guards: &mut Guards) {
        let consumer =
            self.attached.get_mut(&key).expect("every consumer in the round robin is attached");
        self.held += consumer.held.insert(run);
        if let Some(granted) = &mut consumer.terms.granted {
            *granted -= run.count();
            guards.held(Guard::PullLimitsDelivery);
        }
        if consumer.capacity() == 0 {
            guards.held(Guard::PrefetchLimitsDelivery);
        }
        if let Some(ticket) = consumer.ticket.take() {
            self.round_robin.leave(ticket);
        }
    }

    /// Gives `run` to a consumer out of turn. Returns whether the consumer is attached.
    pub fn assign(&mut self, key: u64, run: OffsetRange) -> bool {
        let Some(consumer) = self.attached.get_mut(&key) else { return false };
        self.held += consumer.held.insert(run);
        true
    }

    /// Revokes and returns the part of `ranges` that the consumer holds.
    pub fn revoke(&mut self, key: u64, ranges: &[OffsetRange]) -> Vec<OffsetRange> {
        let Some(consumer) = self.attached.get_mut(&key) else { return Vec::new() };
        let taken: Vec<_> = ranges.iter().flat_map(|range| consumer.held.runs(*range)).collect();
        for run in &taken {
            self.held -= consumer.held.remove(*run);
        }
        taken
    }

    /// Marks messages that the consumer holds as pending: all of `ranges` or none.
    pub fn settle(
        &mut self,
        key: u64,
        ranges: &[OffsetRange],
        guards: &mut Guards,
    ) -> Result<(), ErrorBody> {
        let Some(consumer) = self.attached.get_mut(&key) else {
            guards.held(Guard::DetachedSettleRefused);
            let message = "the consumer is not attached; the messages it held were requeued";
            return Err(ErrorBody::not_done(ErrorCode::NoSuchConsumer, message));
        };
        expect_ascending(ranges)?;
        if let Some(range) = ranges.iter().find(|range| !consumer.held.contains(**range)) {
            guards.held(Guard::NotHeldSettleRefused);
            let message = format!(
                "this consumer does not hold all of the offsets {} to {}: they were already \
                 settled or requeued, or were never delivered to it",
                range.first,
                range.end.0 - 1,
            );
            return Err(ErrorBody::not_done(ErrorCode::Stale, message));
        }
        for range in ranges {
            self.held -= consumer.held.remove(*range);
            self.pending.insert(*range);
        }
        Ok(())
    }

    pub fn add_pending(&mut self, ranges: &[OffsetRange]) {
        self.pending.extend(ranges.iter().copied());
    }

    /// Returns how many messages of `run` were pending.
    pub fn remove_pending(&mut self, run: OffsetRange) -> u64 {
        self.pending.remove(run)
    }

    /// Adds the consumer to the round robin if it can be served, and removes it otherwise. Returns
    /// whether it is attached.
    pub fn relist(&mut self, key: u64, is_active: bool) -> bool {
        let Some(consumer) = self.attached.get_mut(&key) else { return false };
        let is_served = consumer.terms.passive || is_active;
        let capacity = if is_served { consumer.capacity() } else { 0 };
        self.capacity -= std::mem::replace(&mut consumer.counted_capacity, capacity);
        self.capacity += capacity;
        match (capacity > 0, consumer.ticket) {
            (true, None) => {
                consumer.ticket = Some(self.round_robin.join(consumer.terms.priority, key))
            }
            (false, Some(ticket)) => {
                consumer.ticket = None;
                self.round_robin.leave(ticket);
            }
            (true, Some(_)) | (false, None) => {}
        }
        true
    }
}
