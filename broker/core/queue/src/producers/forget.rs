//! Forgetting producers before their retention ends, without breaking deduplication (G7).
//!
//! - A broker's own producer is *finished* once its process will send none of its stored messages
//!   again. An abandoned attempt may still be in transit, so the process leaves a *fence*.
//! - A native client's unnamed producer is *evicted* when memory is short. As after any eviction, a
//!   resend that the queue cannot judge is refused.

use std::collections::BTreeMap;

use bellwether_log::ForgetProducers;
use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::names::ProducerName;

use super::eviction::OwnerShares;
use super::{PRODUCER_RETENTION_MS, Producers};
use crate::own_producer::OwnProducer;

/// What a queue keeps of the producers that it has forgotten early.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Remains {
    /// By process. They are kept as long as a producer, so a week's restarts bound their number.
    pub fences: BTreeMap<u64, Fence>,
    /// No producer that was evicted for size or memory, up to the last `ForgetProducers` record,
    /// was used after this time. A restored replica could not tell from the remaining producers.
    pub displaced_until_ms: Option<u64>,
}

/// Stands for all finished producers of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fence {
    /// A publish with a lower sequence number is an abandoned attempt.
    pub floor: Seq,
    /// The record time at which the floor was set.
    pub time_ms: u64,
}

impl Producers {
    /// Whether the producer's broker has declared that it no longer sends message `first`.
    pub fn is_fenced(&self, name: &ProducerName, first: Seq) -> bool {
        let fence = OwnProducer::of(name).and_then(|own| self.remains.fences.get(&own.process));
        fence.is_some_and(|fence| first < fence.floor)
    }

    /// The number of producers that [`Producers::forget`] would remove.
    pub fn count_forgettable(&self, which: &ForgetProducers) -> usize {
        let sources = which.sources.iter().filter(|used| self.is_source(**used)).count();
        self.finished(which).len() + self.evictable(which).len() + sources
    }

    /// Applies a record at record time `now_ms`.
    pub fn forget(&mut self, which: &ForgetProducers, now_ms: u64) {
        let mut displaced_until_ms = self.estimate_displaced_until();
        for (used, time_ms) in self.evictable(which) {
            displaced_until_ms = displaced_until_ms.max(Some(time_ms));
            self.displaced_until_ms = self.displaced_until_ms.max(Some(time_ms));
            self.evict_one(used);
        }
        self.remains.displaced_until_ms = self.remains.displaced_until_ms.max(displaced_until_ms);
        for (used, floor) in self.finished(which) {
            if let Some((process, floor)) = floor {
                let fence = self.remains.fences.entry(process).or_default();
                *fence = Fence { floor: fence.floor.max(floor), time_ms: now_ms };
            }
            self.remove(used);
        }
        self.forget_sources(&which.sources, now_ms);
        let oldest_ms = now_ms.saturating_sub(PRODUCER_RETENTION_MS);
        self.remains.fences.retain(|_, fence| fence.time_ms >= oldest_ms);
    }

    pub fn remains(&self) -> &Remains {
        &self.remains
    }

    /// Completes a restored table.
    pub fn with_remains(self, remains: Remains) -> Producers {
        let displaced_until_ms = self.displaced_until_ms.max(remains.displaced_until_ms);
        Producers { remains, displaced_until_ms, ..self }
    }

    /// The finished producers in any order, each with its process and floor unless that has ended.
    fn finished(&self, which: &ForgetProducers) -> Vec<(Offset, Option<(u64, Seq)>)> {
        let mut finished = Vec::new();
        for (name, known) in &self.by_name {
            let Some(own) = OwnProducer::of(name) else { continue };
            let floor = which.floors.iter().copied().find(|(process, _)| *process == own.process);
            let is_finished = match floor {
                Some((_, floor)) => known.last_seq < floor,
                None => which.others_ended && known.time_ms < which.idle_before_ms,
            };
            if is_finished {
                finished.push((known.last_offset, floor));
            }
        }
        finished
    }

    /// The producers to evict, with the time of their last use. As at the size limit, the user with
    /// the most producers loses its least recently used one.
    fn evictable(&self, which: &ForgetProducers) -> Vec<(Offset, u64)> {
        if which.evictions == 0 {
            return Vec::new();
        }
        let mut shares = OwnerShares::default();
        for (used, name) in self.by_use.iter().filter(|(_, name)| is_generated_by_client(name)) {
            shares.insert(name.owner(), *used);
        }
        let in_order = std::iter::from_fn(|| {
            let used = shares.next_to_evict()?;
            let name = &self.by_use[&used];
            shares.remove(name.owner(), used);
            Some((used, self.by_name[name].time_ms))
        });
        let idle = in_order.take_while(|(_, time_ms)| *time_ms < which.idle_before_ms);
        idle.take(which.evictions as usize).collect()
    }
}

/// Whether the name ends in the 32 random digits of the client's unnamed producers. A named producer
/// may replay after a restart without marking that as a resend, and a broker resends until a
/// message is stored, so neither could be told that it was forgotten.
fn is_generated_by_client(name: &ProducerName) -> bool {
    let is_random =
        |digits: &str| digits.len() == 32 && digits.bytes().all(|it| it.is_ascii_hexdigit());
    name.as_str().rsplit_once('-').is_some_and(|(_, digits)| is_random(digits))
}
