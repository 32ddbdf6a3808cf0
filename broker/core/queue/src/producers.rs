//! The idempotent producer table: the last sequence number of each named producer, which
//! deduplication uses to recognise a retry (guarantee G7). It is replicated state, bounded by age
//! and size.

mod eviction;
mod forget;
mod sources;

use std::collections::{BTreeMap, HashMap};

use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::names::ProducerName;
use eviction::OwnerShares;
pub(crate) use forget::{Fence, Remains};
pub(crate) use sources::source_of;

use crate::own_producer::OwnProducer;

/// The memory of a producer beside its name: an entry in each map, with their unused capacity.
const PRODUCER_BYTES: u64 = 200;

/// What the smallest allocations of both maps add to that.
const TABLE_BYTES: u64 = 300;

/// How long a producer is tracked after its last message, in milliseconds of record time: 7 days.
/// That outlasts an unattended weekend, and still clears out per-process producer names.
pub const PRODUCER_RETENTION_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Maximum producers that one queue tracks: 100,000. They take about 22 MB, and more while
/// producers are being evicted. Over the limit, the user with the most producers loses its least
/// recently used one. No user can therefore evict the producers of a user who stays within an equal
/// share.
pub const PRODUCERS_MAX: usize = 100_000;

/// Added to the age of a resend, for its time in transit and for the difference between the clocks
/// of successive leaders: 10 minutes.
const AGE_MARGIN_MS: u64 = 10 * 60 * 1000;

/// Added to the age of a resend for its time in transit, when it is compared with the time since a
/// jump of the log clock: 5 s.
const TRANSIT_MARGIN_MS: u64 = 5_000;

/// The producers of one queue. Derived only from committed records, so identical on all replicas.
///
/// *Invariant:* both maps hold the same producers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    by_name: HashMap<ProducerName, ProducerState>,
    /// Keyed by the offset of the last enqueue, which gives least recently used order.
    by_use: BTreeMap<Offset, ProducerName>,
    /// The number of producers evicted so far.
    forgotten: u64,
    remains: Remains,
    /// How many of the producers are brokers' own.
    own: usize,
    /// How many of them are source queues.
    sources: usize,
    /// The total length of the names.
    name_bytes: u64,
    /// Producers per owner, built at the first eviction for size. It is derived from the other
    /// fields, so equality ignores it: a replica restored from a checkpoint lacks it.
    shares: Option<OwnerShares>,
    /// No producer that was evicted for size was used after this record time. Checkpoints omit it
    /// and equality ignores it: a restored replica has a later estimate.
    displaced_until_ms: Option<u64>,
    /// The record time right after the last jump that evicted producers. A new leader whose clock is
    /// days ahead causes one, so those producers may have been active a moment before (G7).
    /// Checkpoints omit it and equality ignores it.
    jumped_to_ms: Option<u64>,
}

impl PartialEq for Producers {
    fn eq(&self, other: &Producers) -> bool {
        let Producers {
            by_name,
            by_use,
            forgotten,
            remains,
            own: _,
            sources: _,
            name_bytes: _,
            shares: _,
            displaced_until_ms: _,
            jumped_to_ms: _,
        } = self;
        (by_name, by_use, forgotten) == (&other.by_name, &other.by_use, &other.forgotten)
            && *remains == other.remains
    }
}

/// The deduplication state of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerState {
    /// The highest sequence number in the log.
    pub last_seq: Seq,
    /// The base offset of its last enqueue.
    pub last_offset: Offset,
    /// The record time of its last enqueue.
    pub time_ms: u64,
}

impl Producers {
    /// The producer's highest sequence number in the log.
    pub fn last_seq(&self, name: &ProducerName) -> Option<Seq> {
        self.by_name.get(name).map(|known| known.last_seq)
    }

    /// The base offset of the producer's last enqueue.
    pub fn last_offset(&self, name: &ProducerName) -> Option<Offset> {
        self.by_name.get(name).map(|known| known.last_offset)
    }

    /// Whether any producer was ever evicted, so that an unknown producer may be an evicted one.
    pub fn has_forgotten(&self) -> bool {
        self.forgotten > 0
    }

    /// Whether an evicted producer may have had a message stored within `age_ms` before `now_ms`.
    pub fn may_have_forgotten_within(&self, age_ms: u64, now_ms: u64) -> bool {
        let covers = |at_ms: Option<u64>, margin_ms| {
            at_ms.is_some_and(|at_ms| {
                now_ms.saturating_sub(at_ms) <= age_ms.saturating_add(margin_ms)
            })
        };
        self.has_forgotten()
            && (age_ms.saturating_add(AGE_MARGIN_MS) > PRODUCER_RETENTION_MS
                || covers(self.displaced_until_ms, AGE_MARGIN_MS)
                || covers(self.jumped_to_ms, TRANSIT_MARGIN_MS))
    }

    pub fn forgotten(&self) -> u64 {
        self.forgotten
    }

    /// The number of tracked producers.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn own(&self) -> usize {
        self.own
    }

    pub fn sources(&self) -> usize {
        self.sources
    }

    /// An estimate of the table's memory.
    pub fn memory_bytes(&self) -> u64 {
        match self.len() as u64 {
            0 => 0,
            producers => TABLE_BYTES + producers * PRODUCER_BYTES + self.name_bytes,
        }
    }

    /// All producers, least recently used first.
    pub fn iter(&self) -> impl Iterator<Item = (&ProducerName, ProducerState)> + '_ {
        self.by_use.values().map(|name| (name, self.by_name[name]))
    }

    /// Records an enqueue.
    pub fn record(&mut self, name: ProducerName, known: ProducerState) {
        let before = self.by_name.insert(name.clone(), known);
        if let Some(before) = before {
            self.by_use.remove(&before.last_offset);
        } else {
            self.own += usize::from(OwnProducer::of(&name).is_some());
            self.sources += usize::from(source_of(&name).is_some());
            self.name_bytes += name.as_str().len() as u64;
        }
        if let Some(shares) = &mut self.shares {
            if let Some(before) = before {
                shares.remove(name.owner(), before.last_offset);
            }
            shares.insert(name.owner(), known.last_offset);
        }
        self.by_use.insert(known.last_offset, name);
    }

    /// Evicts the producers that are over the age or size limit. It depends only on record time and
    /// log order, so every replica evicts the same producers at the same record.
    pub fn evict(&mut self, before_ms: u64, now_ms: u64) {
        let forgotten = self.forgotten;
        self.evict_beyond(PRODUCERS_MAX, now_ms);
        if self.forgotten > forgotten && now_ms - before_ms > PRODUCER_RETENTION_MS / 2 {
            self.jumped_to_ms = Some(now_ms);
        }
    }

    /// Estimates the last jump for a table that was restored at record time `now_ms`. A jump beyond
    /// the retention evicts every producer, so it came before the oldest one's last use.
    pub fn with_estimated_jump(self, now_ms: u64) -> Producers {
        let oldest_ms = self.iter().next().map_or(now_ms, |(_, known)| known.time_ms);
        Producers { jumped_to_ms: self.has_forgotten().then_some(oldest_ms), ..self }
    }

    pub fn evict_beyond(&mut self, max: usize, now_ms: u64) {
        while let Some((used, oldest)) = self.by_use.first_key_value() {
            let time_ms = self.by_name[oldest].time_ms;
            if now_ms.saturating_sub(time_ms) <= PRODUCER_RETENTION_MS {
                break;
            }
            self.evict_one(*used);
        }
        while self.by_name.len() > max {
            let shares = self.shares.get_or_insert_with(|| OwnerShares::of(&self.by_use));
            let Some(used) = shares.next_to_evict() else { break };
            let used_ms = self.by_use.get(&used).map(|name| self.by_name[name].time_ms);
            self.displaced_until_ms = self.displaced_until_ms.max(used_ms);
            self.evict_one(used);
        }
        if self.by_name.len() < max / 2 {
            self.shares = None;
        }
    }

    fn evict_one(&mut self, used: Offset) {
        self.remove(used);
        self.forgotten += 1;
    }

    fn remove(&mut self, used: Offset) {
        let Some(name) = self.by_use.remove(&used) else { return };
        if let Some(shares) = &mut self.shares {
            shares.remove(name.owner(), used);
        }
        self.by_name.remove(&name);
        self.own -= usize::from(OwnProducer::of(&name).is_some());
        self.sources -= usize::from(source_of(&name).is_some());
        self.name_bytes -= name.as_str().len() as u64;
        // This halves a map that is two fifths full, which `PRODUCER_BYTES` still covers.
        self.by_name.shrink_to(self.by_name.len() * 5 / 4);
    }

    /// The inverse of [`Producers::iter`]. `None` if the input is invalid.
    pub fn restore(
        forgotten: u64,
        producers: impl IntoIterator<Item = (ProducerName, ProducerState)>,
    ) -> Option<Producers> {
        let mut restored = Producers { forgotten, ..Producers::default() };
        for (name, known) in producers {
            let last = restored.by_use.last_key_value();
            if last.is_some_and(|(used, _)| *used >= known.last_offset)
                || restored.by_name.contains_key(&name)
            {
                return None;
            }
            restored.record(name, known);
        }
        restored.displaced_until_ms = restored.estimate_displaced_until();
        Some(restored)
    }

    /// A bound for `displaced_until_ms` that follows from the replicated fields alone.
    fn estimate_displaced_until(&self) -> Option<u64> {
        // An eviction for size needs more than the maximum to have been tracked. The present size
        // proves nothing, because the other producers may have expired since.
        if self.forgotten.saturating_add(self.len() as u64) <= PRODUCERS_MAX as u64 {
            return None;
        }
        self.by_name.values().map(|known| known.time_ms).max()
    }
}

#[cfg(test)]
mod tests;
