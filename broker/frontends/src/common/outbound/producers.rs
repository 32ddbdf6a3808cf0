//! The pool of producer names. A queue remembers each name for a week, so connections reuse them:
//! their number is bounded by the peak of publishing connections, not by the connection rate.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::names::ProducerName;
use bellwether_shard::names::amqp_producer::amqp_producer;
use uuid::Uuid;

/// A producer name and its next sequence number.
#[derive(Debug)]
pub struct Producer {
    pub name: ProducerName,
    pub next: Seq,
}

/// The producers that no connection is using: those of clients' messages, and those of dead
/// letters. Each list is bounded by the connection limit.
#[derive(Debug, Default)]
pub struct ProducerPool([Mutex<Vec<Producer>>; 2]);

impl ProducerPool {
    /// Takes an idle producer, or creates one. A queue recognizes dead letters by their producer.
    pub fn take(&self, of_dead_letters: bool) -> Producer {
        self.idle(of_dead_letters).pop().unwrap_or_else(|| {
            let name = match of_dead_letters {
                true => ProducerName::of_dead_letters(QueueId(Uuid::new_v4())),
                false => amqp_producer(),
            };
            Producer { name, next: Seq(1) }
        })
    }

    /// Returns a producer that has nothing unconfirmed.
    pub fn release(&self, producer: Producer) {
        self.idle(producer.name.is_of_dead_letters()).push(producer);
    }

    fn idle(&self, of_dead_letters: bool) -> MutexGuard<'_, Vec<Producer>> {
        self.0[usize::from(of_dead_letters)].lock().unwrap_or_else(PoisonError::into_inner)
    }
}
