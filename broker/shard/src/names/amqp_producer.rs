//! The producer names of AMQP connections. Native clients may not choose names that begin with `@`.

use bellwether_protocol::names::ProducerName;
use bellwether_queue::LinkProducer;

const PREFIX: &str = "@a";
const DIGITS: usize = 16;

/// A new, random name.
pub fn amqp_producer() -> ProducerName {
    let name = format!("{PREFIX}{:0DIGITS$x}", rand::random::<u64>());
    ProducerName::new(name).expect("18 plain characters")
}

/// Whether an AMQP connection publishes under this name.
pub fn is_amqp_producer(name: &ProducerName) -> bool {
    let digits = name.as_str().strip_prefix(PREFIX).unwrap_or_default();
    digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        || LinkProducer::of(name).is_some()
}
