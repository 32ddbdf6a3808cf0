//! Routing stamps: hashes that identify a routing result, identical on every broker and in every
//! version that supports them.
//!
//! A stamp usually hashes the set of target queues. With a headers exchange that set varies per
//! message, but a client may still need to apply one message's result to another. The stamp then
//! covers every exchange on the route and its bindings. Their hashes are combined by XOR, so adding
//! or removing one of thousands takes one step.

use bellwether_protocol::client::{Binding, Destination, ExchangeOptions};
use bellwether_protocol::federation::Downstream;
use bellwether_protocol::hash_exchange::{HashExchange, HashInput};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName};

use crate::Target;

/// 64-bit FNV-1a with a final mix, so that hashes of similar names do not cancel under XOR. Stamps
/// cross the wire: never change this.
pub(crate) struct Hash(u64);

impl Hash {
    pub fn new() -> Hash {
        Hash(0xcbf2_9ce4_8422_2325)
    }

    /// Hashes `bytes` and a terminator that UTF-8 never contains.
    pub fn text(mut self, bytes: &[u8]) -> Hash {
        for byte in bytes.iter().chain(&[0xff]) {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
        self
    }

    pub fn finalize(self) -> u64 {
        // Stay below 2^63, as does any XOR of stamps: on the wire, the highest value means several
        // different stamps.
        mix(self.0) >> 1
    }
}

/// The finalizer of SplitMix64: every input bit affects every output bit.
pub(crate) fn mix(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// The stamp of a sorted, deduplicated list of target queues.
pub(crate) fn of_queues(queues: &[QueueId]) -> u64 {
    let hash = Hash::new().text(b"queues");
    queues.iter().fold(hash, |hash, queue| hash.text(queue.0.as_bytes())).finalize()
}

/// The stamp of an exchange and its options.
pub(crate) fn of_exchange(
    name: &ExchangeName,
    options: &ExchangeOptions,
    hash: Option<&HashExchange>,
) -> u64 {
    let alternate = options.alternate.as_ref().map_or("", ExchangeName::as_str);
    let kind = hash.map_or(options.kind.name(), HashExchange::name);
    let stamp = Hash::new()
        .text(b"exchange")
        .text(name.as_str().as_bytes())
        .text(kind.as_bytes())
        .text(alternate.as_bytes());
    let stamp = match hash {
        Some(HashExchange::Consistent(input)) => match input {
            HashInput::RoutingKey => stamp,
            HashInput::Header(header) => stamp.text(b"header").text(header.as_bytes()),
            HashInput::MessageId => stamp.text(b"message_id"),
            HashInput::CorrelationId => stamp.text(b"correlation_id"),
            HashInput::Timestamp => stamp.text(b"timestamp"),
        },
        Some(HashExchange::Modulus | HashExchange::Random) | None => stamp,
    };
    stamp.finalize()
}

/// The stamp that makes an exchange a delayed one.
pub(crate) fn of_delay_queue(name: &QueueName) -> u64 {
    Hash::new().text(b"delay queue").text(name.as_str().as_bytes()).finalize()
}

/// The stamp that makes an exchange a deduplicating one.
pub(crate) fn of_cache_queue(name: &QueueName) -> u64 {
    Hash::new().text(b"cache queue").text(name.as_str().as_bytes()).finalize()
}

/// The stamp that makes an exchange a federation upstream.
pub(crate) fn of_downstream(Downstream { max_hops, cluster, virtual_host }: &Downstream) -> u64 {
    let hash = Hash::new().text(b"downstream").text(&max_hops.to_be_bytes());
    hash.text(cluster.as_bytes()).text(virtual_host.as_deref().unwrap_or("").as_bytes()).finalize()
}

/// The stamp of a binding. It hashes a target queue's id, so a queue redeclared under the same name
/// gives a different stamp.
pub(crate) fn of_binding(binding: &Binding, target: &Target) -> u64 {
    let hash = Hash::new()
        .text(b"binding")
        .text(binding.exchange.as_str().as_bytes())
        .text(binding.routing_key.as_str().as_bytes());
    let hash = match (&binding.destination, target) {
        (Destination::Queue(_), Target::Queue(queue)) => {
            hash.text(b"queue").text(queue.0.as_bytes())
        }
        (destination, _) => hash.text(b"exchange").text(destination.name().as_bytes()),
    };
    let arguments = binding.arguments.iter();
    let hash = arguments.fold(hash, |hash, (name, argument)| {
        hash.text(name.as_bytes()).text(format!("{argument:?}").as_bytes())
    });
    hash.finalize()
}
