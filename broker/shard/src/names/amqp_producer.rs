//! The producer names of AMQP connections. Native clients may not choose names that begin with `@`.

use bellwether_protocol::names::ProducerName;
use bellwether_queue::{LinkProducer, OwnProducer};

/// Whether an AMQP connection publishes under this name.
pub fn is_amqp_producer(name: &ProducerName) -> bool {
    OwnProducer::of(name).is_some_and(|own| !own.sends_dead_letters)
        || LinkProducer::of(name).is_some()
}
