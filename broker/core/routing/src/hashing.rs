//! Hash exchanges: each message goes to one destination.
//!
//! A consistent-hash exchange uses weighted rendezvous hashing. Every destination draws a score from
//! its name and the message's key, and the best one wins. No score depends on another destination,
//! so adding or removing one moves only its own share.
//!
//! *Invariant:* every broker and every release maps a key alike, or a key's messages would lose
//! their order. The arithmetic therefore uses only integers, and must never change.

use std::cmp::Ordering;

use bellwether_protocol::amqp_properties::{CORRELATION_ID, Envelope, Property, PropertyList};
use bellwether_protocol::client::{Binding, Destination};
use bellwether_protocol::hash_exchange::{HashExchange, HashInput};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use crate::stamp::{Hash, mix};
use crate::{Message, Target};

/// The fractional bits of a logarithm.
const FRACTION_BITS: u32 = 32;

/// The destinations of one hash exchange.
#[derive(Clone, Debug)]
pub(crate) struct HashIndex {
    kind: HashExchange,
    /// A hash of the exchange's name, so that chained random exchanges draw independently.
    salt: u64,
    /// Sorted by destination.
    members: Vec<Member>,
}

#[derive(Clone, Debug)]
struct Member {
    destination: Destination,
    /// A hash of the name, so that a queue keeps its keys when it is restored or declared again.
    seed: u64,
    /// Its bindings' weights and targets, sorted and never empty. The first one counts.
    bindings: Vec<(u32, Target)>,
}

impl HashIndex {
    pub fn new(name: &ExchangeName, kind: HashExchange) -> HashIndex {
        HashIndex { kind, salt: hash_bytes(name.as_str().as_bytes()), members: Vec::new() }
    }

    pub fn kind(&self) -> &HashExchange {
        &self.kind
    }

    /// Whether the routing key alone does not decide.
    pub fn needs_message(&self) -> bool {
        match &self.kind {
            HashExchange::Consistent(input) => *input != HashInput::RoutingKey,
            HashExchange::Modulus => false,
            HashExchange::Random => true,
        }
    }

    pub fn bind(&mut self, binding: &Binding, target: Target) {
        let entry = (self.weight(binding), target);
        let at = self.position(&binding.destination).unwrap_or_else(|at| {
            let destination = binding.destination.clone();
            let kind: &[u8] = if destination.queue().is_some() { b"queue" } else { b"exchange" };
            let seed = Hash::new().text(kind).text(destination.name().as_bytes()).finalize();
            self.members.insert(at, Member { destination, seed, bindings: Vec::new() });
            at
        });
        let bindings = &mut self.members[at].bindings;
        bindings.insert(bindings.partition_point(|other| *other < entry), entry);
    }

    pub fn unbind(&mut self, binding: &Binding, target: &Target) {
        let entry = (self.weight(binding), target.clone());
        let Ok(at) = self.position(&binding.destination) else { return };
        let bindings = &mut self.members[at].bindings;
        if let Ok(found) = bindings.binary_search(&entry) {
            bindings.remove(found);
        }
        if bindings.is_empty() {
            self.members.remove(at);
        }
    }

    /// The one target of a message. `None` if nothing is bound.
    pub fn choose(&self, key: &RoutingKey, message: Message<'_>) -> Option<&Target> {
        let by_modulus = |hash: u64| {
            self.members.get(usize::try_from(hash.checked_rem(self.members.len() as u64)?).ok()?)
        };
        let member = match &self.kind {
            HashExchange::Consistent(input) => self.best(hash_input(input, key, message.headers)),
            HashExchange::Modulus => by_modulus(hash_bytes(key.as_str().as_bytes())),
            HashExchange::Random => by_modulus(mix(message.seed ^ self.salt)),
        };
        member.map(|member| &member.bindings[0].1)
    }

    fn best(&self, hash: u64) -> Option<&Member> {
        let scores = self.members.iter().map(|member| {
            (Score { draw: mix(hash ^ member.seed), weight: member.bindings[0].0 }, member)
        });
        scores.max_by(|(one, _), (other, _)| one.compare(*other)).map(|(_, member)| member)
    }

    /// A binding that raced with the declaration may have no valid weight. It still gets messages.
    fn weight(&self, binding: &Binding) -> u32 {
        self.kind.weight(binding.routing_key.as_str()).unwrap_or(1)
    }

    fn position(&self, destination: &Destination) -> Result<usize, usize> {
        self.members.binary_search_by(|member| member.destination.cmp(destination))
    }
}

/// The score `weight / -log(draw)`, which wins with a probability proportional to the weight.
#[derive(Clone, Copy)]
struct Score {
    /// A uniform fraction of 2^64.
    draw: u64,
    weight: u32,
}

impl Score {
    fn compare(self, other: Score) -> Ordering {
        let by_draw = self.draw.cmp(&other.draw);
        if self.weight == other.weight {
            return by_draw;
        }
        let cross = |one: Score, other: Score| {
            u128::from(one.weight) * u128::from(negative_log2(other.draw))
        };
        cross(self, other).cmp(&cross(other, self)).then(by_draw)
    }
}

/// `-log2(draw / 2^64)` in fixed point, by repeated squaring. It never rises with `draw`.
fn negative_log2(draw: u64) -> u64 {
    let zeros = draw.max(1).leading_zeros();
    // The mantissa is in [1, 2), with 63 fractional bits.
    let (mut mantissa, mut fraction) = (draw.max(1) << zeros, 0);
    for _ in 0..FRACTION_BITS {
        let square = u128::from(mantissa) * u128::from(mantissa);
        let bit = (square >> 127) as u64;
        (mantissa, fraction) = ((square >> (63 + bit)) as u64, fraction << 1 | bit);
    }
    (u64::from(zeros + 1) << FRACTION_BITS) - fraction
}

fn hash_bytes(bytes: &[u8]) -> u64 {
    Hash::new().text(bytes).finalize()
}

/// A missing value hashes like an empty one, so such messages share one destination.
fn hash_input(input: &HashInput, key: &RoutingKey, headers: &Headers) -> u64 {
    let property = |property| {
        let envelope = Envelope::of(headers);
        let value = envelope.and_then(|found| PropertyList::parse(found.properties)?.get(property));
        hash_bytes(value.unwrap_or_default())
    };
    match input {
        HashInput::RoutingKey => hash_bytes(key.as_str().as_bytes()),
        HashInput::Header(name) => headers.0.get(name).map_or(hash_bytes(b""), hash_value),
        HashInput::MessageId => property(Property::MessageId),
        HashInput::CorrelationId => match headers.0.get(CORRELATION_ID) {
            Some(value) => hash_value(value),
            None => property(Property::CorrelationId),
        },
        HashInput::Timestamp => property(Property::Timestamp),
    }
}

/// An integer hashes like its decimal text, because clients differ in the type that they send.
fn hash_value(value: &HeaderValue) -> u64 {
    match value {
        HeaderValue::Text(text) => hash_bytes(text.as_bytes()),
        HeaderValue::Binary(bytes) => hash_bytes(bytes),
        HeaderValue::UInt(number) => hash_bytes(number.to_string().as_bytes()),
        HeaderValue::Int(number) => hash_bytes(number.to_string().as_bytes()),
        HeaderValue::Bool(truth) => hash_bytes(truth.to_string().as_bytes()),
        HeaderValue::Float(number) => hash_bytes(&number.to_bits().to_be_bytes()),
        HeaderValue::Nil | HeaderValue::List(_) | HeaderValue::Map(_) => hash_bytes(b""),
    }
}

#[cfg(test)]
mod tests;
