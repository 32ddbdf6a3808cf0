//! Kept messages: dead letters that have no target, and that nobody has asked the queue to keep or
//! to drop. The queue keeps them within bounds, and they count toward none of its other limits.
//!
//! In the replicated state they are waiting dead letters like any other. Only the leader knows which
//! ones are kept, from reading them, so a new leader reads them again and restarts their age.
//!
//! *Invariant:* every kept message is a waiting dead letter.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{RemovalReason, TransferRun};
use bellwether_protocol::client::stats::KeptStats;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offset_set::OffsetSet;
use crate::{Queue, TRANSFER_MESSAGES_MAX};

/// Maximum kept messages of one queue: 100,000. Each takes about 100 bytes on the leader.
pub const KEPT_MESSAGES_MAX: u64 = 100_000;
/// Their maximum size: 256 MiB.
pub const KEPT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// How long a message is kept: seven days.
pub const KEPT_AGE_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;

/// Why a message is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptCause {
    Rejected,
    DeliveryLimit,
    /// It is mandatory, and its delayed exchange has no route for it.
    Delayed,
    /// It is a duplicate that may be a retry. `key` is a hash of its deduplication key.
    Retry {
        key: u64,
    },
}

/// What a queue may keep at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptBounds {
    pub messages: u64,
    pub bytes: u64,
    /// The oldest messages that fit into this many bytes must go in any case.
    pub surplus_bytes: u64,
}

impl KeptBounds {
    pub const DEFAULT: KeptBounds =
        KeptBounds { messages: KEPT_MESSAGES_MAX, bytes: KEPT_BYTES_MAX, surplus_bytes: 0 };
    pub const NOTHING: KeptBounds = KeptBounds { messages: 0, ..KeptBounds::DEFAULT };
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    cause: KeptCause,
    bytes: u64,
    since_ms: u64,
}

/// The kept messages that a leader has found.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    entries: BTreeMap<Offset, Entry>,
    /// By `since_ms`.
    by_age: BTreeSet<(u64, Offset)>,
    retry_by_key: BTreeMap<u64, Offset>,
    /// The retries that a later one with the same key has replaced. They only await their removal.
    replaced: OffsetSet,
    stats: KeptStats,
}

impl Kept {
    pub fn len(&self) -> u64 {
        self.entries.len() as u64 + self.replaced.len()
    }

    /// The messages that no binding could release.
    pub fn retries(&self) -> OffsetSet {
        let mut retries = self.replaced.clone();
        retries.extend(self.retry_by_key.values().map(|offset| single(*offset)));
        retries
    }

    /// A message that is kept already keeps its age.
    pub fn add(&mut self, offset: Offset, cause: KeptCause, bytes: u64, now_ms: u64) {
        if self.entries.contains_key(&offset) || self.replaced.has(offset) {
            return;
        }
        if let KeptCause::Retry { key } = cause {
            if let Some(other) = self.retry_by_key.get(&key).copied() {
                let older = single(other.min(offset));
                self.remove(older);
                self.replaced.insert(older);
                if other > offset {
                    return;
                }
            }
            self.retry_by_key.insert(key, offset);
        }
        self.entries.insert(offset, Entry { cause, bytes, since_ms: now_ms });
        self.by_age.insert((now_ms, offset));
        *self.count_of(cause) += 1;
        self.stats.bytes += bytes;
    }

    pub fn remove(&mut self, run: OffsetRange) {
        self.replaced.remove(run);
        while let Some((&offset, &entry)) = self.entries.range(run.first..run.end).next() {
            self.entries.remove(&offset);
            self.by_age.remove(&(entry.since_ms, offset));
            if let KeptCause::Retry { key } = entry.cause {
                self.retry_by_key.remove(&key);
            }
            *self.count_of(entry.cause) -= 1;
            self.stats.bytes -= entry.bytes;
        }
    }

    /// The oldest messages beyond `bounds` or their age, as many as one transfer takes.
    fn excess(&self, bounds: KeptBounds, now_ms: u64) -> OffsetSet {
        let mut excess = OffsetSet::default();
        let mut messages = self.entries.len() as u64;
        let mut freed_bytes = 0;
        for (offset, entry) in self.oldest(TRANSFER_MESSAGES_MAX) {
            let must_go = messages > bounds.messages
                || self.stats.bytes - freed_bytes > bounds.bytes
                || freed_bytes + entry.bytes <= bounds.surplus_bytes
                || now_ms.saturating_sub(entry.since_ms) >= KEPT_AGE_MS_MAX;
            if !must_go {
                break;
            }
            excess.insert(single(offset));
            messages -= 1;
            freed_bytes += entry.bytes;
        }
        excess
    }

    fn oldest(&self, max: u64) -> impl Iterator<Item = (Offset, Entry)> + '_ {
        let oldest = self.by_age.iter().take(max.min(TRANSFER_MESSAGES_MAX) as usize);
        oldest.map(|(_, offset)| (*offset, self.entries[offset]))
    }

    fn count_of(&mut self, cause: KeptCause) -> &mut u64 {
        match cause {
            KeptCause::Rejected => &mut self.stats.rejected,
            KeptCause::DeliveryLimit => &mut self.stats.delivery_limit,
            KeptCause::Delayed => &mut self.stats.delayed,
            KeptCause::Retry { .. } => &mut self.stats.retries,
        }
    }
}

impl Queue {
    /// Keeps a dead letter from [`Queue::next_dead_letters`], which takes `bytes` on disk. It is
    /// skipped like an [unroutable](Queue::mark_unroutable) one. `now_ms` is on any steady clock.
    pub fn keep(&mut self, offset: Offset, cause: KeptCause, bytes: u64, now_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.transfers.skip(single(offset));
            serving.transfers.kept.add(offset, cause, bytes, now_ms);
        }
    }

    /// Leaves the inherited dead letters out of the length limits until this leader has read them.
    /// Otherwise kept ones would refuse publishes after each failover.
    pub fn presume_kept(&mut self) {
        if let Some(serving) = &mut self.serving {
            serving.transfers.presume_kept();
        }
    }

    /// How many of the waiting dead letters are kept messages.
    #[must_use]
    pub fn kept_count(&self) -> u64 {
        self.kept().map_or(0, Kept::len)
    }

    #[must_use]
    pub fn kept_stats(&self) -> KeptStats {
        self.kept().map(|kept| kept.stats).unwrap_or_default()
    }

    /// The bytes of the kept messages in `run`.
    #[must_use]
    pub fn kept_bytes_in(&self, run: OffsetRange) -> u64 {
        let within = self.kept().into_iter().flat_map(|it| it.entries.range(run.first..run.end));
        within.map(|(_, entry)| entry.bytes).sum()
    }

    /// The runs of a transfer that drops the kept retries which later ones have replaced.
    #[must_use]
    pub fn replaced_retries(&self) -> Vec<TransferRun> {
        let Some(kept) = self.kept() else { return Vec::new() };
        self.state.dead_letters.batch_among(&kept.replaced)
    }

    /// The runs of a transfer that drops the oldest kept messages beyond `bounds` or their age.
    #[must_use]
    pub fn excess_kept(&self, bounds: KeptBounds, now_ms: u64) -> Vec<TransferRun> {
        let Some(kept) = self.kept() else { return Vec::new() };
        self.state.dead_letters.batch_among(&kept.excess(bounds, now_ms))
    }

    /// The runs of a transfer that moves up to `max` of the oldest kept messages.
    #[must_use]
    pub fn kept_to_move(&self, max: u64) -> Vec<TransferRun> {
        let oldest = self.kept().into_iter().flat_map(|kept| kept.oldest(max));
        let oldest: OffsetSet = oldest.map(|(offset, _)| single(offset)).collect();
        oldest.iter().map(|run| TransferRun { run, why: RemovalReason::Moved, route: 0 }).collect()
    }

    fn kept(&self) -> Option<&Kept> {
        self.serving.as_ref().map(|serving| &serving.transfers.kept)
    }
}

fn single(offset: Offset) -> OffsetRange {
    OffsetRange::new(offset, offset.plus(1))
}
