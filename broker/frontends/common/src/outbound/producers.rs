//! The pool of this broker's own producers. Connections reuse them, so their number is bounded by
//! the peak of publishing connections, not by the connection rate.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bellwether_protocol::ids::Seq;
use bellwether_protocol::names::ProducerName;
use bellwether_queue::OwnProducer;
use bellwether_shard::retry_floors::{Generation, RetryFloors};
use parking_lot::{Mutex, MutexGuard};

/// An abandoned producer is reused after this many others, so that the names never run out.
const ABANDONED_MAX: usize = 16_384;

/// A producer name and its next sequence number.
#[derive(Debug)]
pub struct Producer {
    pub name: ProducerName,
    pub next: Seq,
}

#[derive(Debug, Default)]
pub struct ProducerPool {
    floors: Arc<RetryFloors>,
    created: AtomicU64,
    /// Those of clients' messages, and those of dead letters.
    unused: [Mutex<Unused>; 2],
}

/// The producers that no connection is using.
#[derive(Debug, Default)]
struct Unused {
    /// Bounded by the connection limit.
    idle: Vec<Producer>,
    abandoned: VecDeque<Producer>,
}

impl ProducerPool {
    pub fn new(floors: Arc<RetryFloors>) -> ProducerPool {
        ProducerPool { floors, created: AtomicU64::new(0), unused: Default::default() }
    }

    /// The generation for new batches.
    pub fn generation(&self) -> Arc<Generation> {
        self.floors.generation()
    }

    /// Takes an idle producer, or creates one. A queue recognizes dead letters by their producer.
    pub fn take(&self, sends_dead_letters: bool) -> Producer {
        let idle = self.unused(sends_dead_letters).idle.pop();
        idle.unwrap_or_else(|| {
            let slot = self.created.fetch_add(1, Ordering::Relaxed);
            let own = OwnProducer { process: self.floors.process(), slot, sends_dead_letters };
            Producer { name: own.name(), next: Seq(1) }
        })
    }

    /// Returns a producer that has nothing unconfirmed.
    pub fn release(&self, producer: Producer) {
        self.unused(producer.name.is_of_dead_letters()).idle.push(producer);
    }

    /// Returns a producer whose attempts may be in flight. If the next user's messages overtook
    /// them, they would be dropped as duplicates.
    pub fn abandon(&self, producer: Producer) {
        let Unused { idle, abandoned } = &mut *self.unused(producer.name.is_of_dead_letters());
        abandoned.push_back(producer);
        if abandoned.len() > ABANDONED_MAX {
            idle.extend(abandoned.pop_front());
        }
    }

    fn unused(&self, of_dead_letters: bool) -> MutexGuard<'_, Unused> {
        self.unused[usize::from(of_dead_letters)].lock()
    }
}
