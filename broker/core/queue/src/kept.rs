//! Kept messages: dead letters that have no target, and that nobody has asked the queue to keep or
//! to drop. The queue keeps them within bounds, and they count toward none of its other limits.
//!
//! In the replicated state they are waiting dead letters with a deadline. Only the leader knows their
//! causes and sizes, from reading them, so a new leader reads them again.
//!
//! *Invariant:* every kept message is a waiting dead letter.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{DelayedRun, Record, RemovalReason, TransferRun};
use bellwether_protocol::client::stats::KeptStats;
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::offset_set::OffsetSet;
use crate::{Queue, TRANSFER_MESSAGES_MAX, merged};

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
    /// The size that the queue's byte limit counts.
    limit_bytes: u64,
    until_ms: u64,
}

/// The kept messages that a leader has found.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    entries: BTreeMap<Offset, Entry>,
    /// By `until_ms`.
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
    pub fn add(&mut self, offset: Offset, cause: KeptCause, bytes: u64, until_ms: u64) {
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
        self.entries.insert(offset, Entry { cause, bytes, limit_bytes: bytes, until_ms });
        self.by_age.insert((until_ms, offset));
        *self.count_of(cause) += 1;
        self.stats.bytes += bytes;
    }

    pub fn remove(&mut self, run: OffsetRange) {
        self.replaced.remove(run);
        while let Some((&offset, &entry)) = self.entries.range(run.first..run.end).next() {
            self.entries.remove(&offset);
            self.by_age.remove(&(entry.until_ms, offset));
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
                || now_ms >= entry.until_ms;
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
    /// skipped like an [unroutable](Queue::mark_unroutable) one. `now_ms` is the log time.
    pub fn keep(&mut self, offset: Offset, cause: KeptCause, bytes: u64, now_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.transfers.skip(single(offset));
            let (logged_ms, _) = self.state.kept_until.at(offset);
            let until_ms = logged_ms.unwrap_or(now_ms + KEPT_AGE_MS_MAX);
            serving.transfers.kept.add(offset, cause, bytes, until_ms);
        }
    }

    /// The parts of `run` that have a deadline in the log, because a leader has kept them.
    #[must_use]
    pub fn logged_as_kept(&self, run: OffsetRange) -> Vec<OffsetRange> {
        let deadlines = &self.state.kept_until;
        merged(deadlines.parts(run).filter(|part| deadlines.at(part.first).0.is_some()).collect())
    }

    /// The record that tells later leaders the deadlines of the kept messages in `letters`, unless
    /// the log has them all. Without it, each failover would start their seven days again.
    #[must_use]
    pub fn keep_record(&self, letters: &[TransferRun]) -> Option<Record> {
        let kept = self.kept()?;
        let mut runs: Vec<DelayedRun> = Vec::new();
        let entries = letters.iter().flat_map(|it| kept.entries.range(it.run.first..it.run.end));
        for (&offset, &Entry { until_ms, .. }) in entries {
            match runs.last_mut() {
                _ if self.state.kept_until.at(offset).0.is_some() => {}
                Some(last) if last.run.end == offset && last.until_ms == until_ms => {
                    last.run.end = offset.plus(1);
                }
                _ => runs.push(DelayedRun { run: single(offset), until_ms }),
            }
        }
        (!runs.is_empty()).then_some(Record::Keep { runs })
    }

    /// Leaves the inherited dead letters out of the length limits until this leader has read them.
    /// Otherwise kept ones would refuse publishes after each failover. Those that the log lists as
    /// kept are not [pending](Queue::pending_dead_letters) either, and so delay no deletion.
    pub fn presume_kept(&mut self) {
        if let Some(serving) = &mut self.serving {
            let logged = self.state.kept_until.iter().map(|(run, _)| run);
            serving.transfers.presume_kept(logged.collect());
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

    /// Notes the size that the queue's byte limit would count for a kept message.
    pub fn set_kept_limit_bytes(&mut self, offset: Offset, bytes: u64) {
        let kept = self.serving.as_mut().map(|serving| &mut serving.transfers.kept);
        if let Some(entry) = kept.and_then(|kept| kept.entries.get_mut(&offset)) {
            entry.limit_bytes = bytes;
        }
    }

    /// The size that the queue's byte limit would count for the kept message at `offset`.
    #[must_use]
    pub fn kept_limit_bytes(&self, offset: Offset) -> u64 {
        self.kept().and_then(|kept| kept.entries.get(&offset)).map_or(0, |entry| entry.limit_bytes)
    }

    /// The bytes that count toward the byte limit, including those of uncommitted messages.
    #[must_use]
    pub fn waiting_bytes(&self) -> u64 {
        let length = self.serving.as_ref().map(|serving| &serving.length);
        length.map_or(0, |length| length.ready_bytes(&self.state) + length.uncommitted_bytes())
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
