//! Generations: how a process knows which sequence numbers its own producers may still send.
//!
//! All its producers number a new batch from the current generation's first number or higher. An
//! unconfirmed batch *holds* its generation, and the oldest held generation gives the floor.

use std::sync::Arc;

use bellwether_protocol::ids::{QueueId, Seq};

/// Queues are divided into this many buckets, each with its own floor. A queue that keeps a batch
/// waiting therefore affects few others, and a report has a fixed size.
pub(super) const BUCKETS: usize = 64;

/// The distance between generations. A producer that uses more numbers is only forgotten later.
const NUMBERS: u64 = 1 << 26;

/// A period in which batches are numbered. A reference to it holds it for all queues.
#[derive(Debug)]
pub struct Generation {
    first: Seq,
    holds: [Hold; BUCKETS],
}

/// Keeps a queue's floor at or below a generation's first number until it is dropped.
#[derive(Clone, Debug, Default)]
pub struct Hold(Arc<()>);

impl Generation {
    fn new(first: Seq) -> Arc<Generation> {
        Arc::new(Generation { first, holds: std::array::from_fn(|_| Hold::default()) })
    }

    /// The lowest sequence number for a batch of this generation.
    #[must_use]
    pub fn first(&self) -> Seq {
        self.first
    }

    #[must_use]
    pub fn hold(&self, queue: QueueId) -> Hold {
        self.holds[bucket_of(queue)].clone()
    }
}

#[derive(Debug)]
pub(super) struct Generations {
    current: Arc<Generation>,
    /// The earlier generations that are held. Each has at least one unconfirmed batch.
    held: Vec<Arc<Generation>>,
}

impl Default for Generations {
    fn default() -> Generations {
        Generations { current: Generation::new(Seq(1)), held: Vec::new() }
    }
}

impl Generations {
    pub fn current(&self) -> Arc<Generation> {
        Arc::clone(&self.current)
    }

    /// Begins a generation, and returns each bucket's floor. The generation that ends counts as
    /// held, so that a producer that publishes steadily is not forgotten between its batches.
    pub fn advance(&mut self) -> Vec<Seq> {
        let mut floors = vec![self.current.first; BUCKETS];
        self.held.retain_mut(|generation| {
            let mut is_needed = false;
            for (bucket, floor) in floors.iter_mut().enumerate() {
                if is_held(generation, bucket) {
                    *floor = generation.first.min(*floor);
                    is_needed = true;
                }
            }
            is_needed
        });
        let next = Generation::new(Seq(self.current.first.0 + NUMBERS));
        self.held.push(std::mem::replace(&mut self.current, next));
        floors
    }
}

/// Once this is false it stays so, because nobody has a reference from which to take a hold.
fn is_held(generation: &mut Arc<Generation>, bucket: usize) -> bool {
    Arc::get_mut(generation).is_none_or(|it| Arc::strong_count(&it.holds[bucket].0) > 1)
}

pub(super) fn bucket_of(queue: QueueId) -> usize {
    (queue.0.as_u128() % BUCKETS as u128) as usize
}
