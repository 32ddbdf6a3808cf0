//! The pool of producer names. A queue remembers each name for a week, so connections reuse them:
//! their number is bounded by the peak of publishing connections, not by the connection rate.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bellwether_protocol::ids::Seq;
use bellwether_protocol::names::ProducerName;

/// A producer name and its next sequence number.
#[derive(Debug)]
pub(crate) struct Producer {
    pub name: ProducerName,
    pub next: Seq,
}

/// The producers that no connection is using. Bounded by the connection limit.
#[derive(Debug, Default)]
pub(crate) struct ProducerPool(Mutex<Vec<Producer>>);

impl ProducerPool {
    /// Takes an idle producer, or creates one. Native clients may not use names that begin with
    /// `@`.
    pub fn take(&self) -> Producer {
        self.idle().pop().unwrap_or_else(|| {
            let name = ProducerName::new(format!("@a{:016x}", rand::random::<u64>()));
            Producer { name: name.expect("18 plain characters"), next: Seq(1) }
        })
    }

    /// Returns a producer that has nothing unconfirmed.
    pub fn release(&self, producer: Producer) {
        self.idle().push(producer);
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Producer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
