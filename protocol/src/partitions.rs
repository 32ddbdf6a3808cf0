//! Partitioned streams, which are RabbitMQ's super streams: a direct exchange with one ordinary
//! stream per partition. The readers of one cursor name form a *group*, and share the partitions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::arguments::{Argument, Arguments};
use crate::client::{Binding, Destination};
use crate::error::{ErrorBody, ErrorCode};
use crate::headers::{HeaderValue, Headers};
use crate::names::{ExchangeName, InvalidName, QueueName, RoutingKey};
use crate::wire::{wire_enum, wire_struct};

/// The exchange argument that marks a partitioned stream.
pub const SUPER_STREAM_ARGUMENT: &str = "x-super-stream";

/// The exchange argument that holds the declared number of partitions.
pub const PARTITION_COUNT_ARGUMENT: &str = "x-stream-partition-count";

/// The binding argument by which partitions are sorted.
pub const PARTITION_ORDER_ARGUMENT: &str = "x-stream-partition-order";

/// Maximum partitions in one declaration.
pub const PARTITIONS_MAX: u16 = 256;

/// The seed with which RabbitMQ's Java client hashes keys.
const HASH_SEED: u32 = 104_729;

/// One partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    /// The stream that holds its messages.
    pub stream: QueueName,
    /// The routing key with which the exchange reaches it.
    pub key: RoutingKey,
}

impl Partition {
    /// The partition that `key` routes to.
    #[must_use]
    pub fn new(stream: QueueName, key: RoutingKey) -> Partition {
        Partition { stream, key }
    }

    /// The partition `NAME-INDEX`, whose key is its index.
    ///
    /// # Errors
    /// The name would be too long.
    pub fn numbered(name: &ExchangeName, index: u16) -> Result<Partition, InvalidName> {
        let stream = QueueName::new(format!("{name}-{index}"))?;
        Ok(Partition { stream, key: RoutingKey::new(index.to_string())? })
    }

    /// The binding that makes this the partition at `index` of `name`.
    #[must_use]
    pub fn binding(&self, name: &ExchangeName, index: usize) -> Binding {
        let order = (PARTITION_ORDER_ARGUMENT.to_owned(), HeaderValue::UInt(index as u64));
        Binding {
            exchange: name.clone(),
            destination: Destination::Queue(self.stream.clone()),
            routing_key: self.key.clone(),
            arguments: Arguments::try_from(Headers([order].into())).expect("one number is valid"),
        }
    }
}

/// A binding's [`PARTITION_ORDER_ARGUMENT`].
#[must_use]
pub fn partition_order(arguments: &Arguments) -> Option<i64> {
    match arguments.iter().find(|(name, _)| *name == PARTITION_ORDER_ARGUMENT)?.1 {
        Argument::Number(order) => Some(*order),
        Argument::Text(order) => order.parse().ok(),
        Argument::Present | Argument::Bool(_) | Argument::Real(_) => None,
    }
}

/// A partitioned stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionedStream {
    /// Its name, which is that of its exchange.
    pub name: ExchangeName,
    /// Its partitions, in order.
    pub partitions: Vec<Partition>,
    /// How many of the declared partitions are deleted, or not created yet.
    pub missing: u64,
}

impl PartitionedStream {
    /// A stream with these partitions.
    #[must_use]
    pub fn new(name: ExchangeName, partitions: Vec<Partition>, missing: u64) -> PartitionedStream {
        PartitionedStream { name, partitions, missing }
    }

    /// Checks that no partition is missing. Otherwise keys would change their partitions.
    ///
    /// # Errors
    /// [`ErrorCode::NoSuchQueue`].
    pub fn check_complete(&self) -> Result<(), ErrorBody> {
        if self.missing == 0 && !self.partitions.is_empty() {
            return Ok(());
        }
        let text = format!(
            "partitioned stream {} lacks partitions; declare it again to create them",
            self.name
        );
        Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text))
    }

    /// The partition that RabbitMQ's Java client chooses for `key`.
    ///
    /// # Panics
    /// The stream has no partitions.
    #[must_use]
    pub fn partition_for(&self, key: impl AsRef<[u8]>) -> &Partition {
        &self.partitions[murmur3(key.as_ref()) as usize % self.partitions.len()]
    }
}

/// What makes a cursor's reader a member of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// Every partition sorts the members by this, so it should be the same on all of them.
    pub rank: (u64, u64),
    /// The member gets only its [`ReaderRole`]. While it is active it reads through another
    /// attachment, and stores its offsets itself.
    pub chooses_offset: bool,
}

/// A number for a [`GroupMember::rank`]: the Unix time in microseconds, made unique in this process.
#[must_use]
pub fn next_rank() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    LAST.fetch_max(now.as_micros() as u64, Ordering::Relaxed);
    LAST.fetch_add(1, Ordering::Relaxed)
}

/// What a leader tells a [`GroupMember`], which begins as a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderRole {
    /// A committed record names the member as its cursor's reader.
    Active,
    /// Another member is to read the partition. This one finishes what it has begun, detaches, and
    /// attaches again as a standby.
    SteppingDown,
    /// The member did not step down in time, and is being closed.
    Revoked,
}

wire_struct!(Partition { stream, key });
wire_struct!(PartitionedStream { name, partitions, missing });
wire_struct!(GroupMember { rank, chooses_offset });
wire_enum!(ReaderRole "reader role" { Active = 1, SteppingDown = 2, Revoked = 3 });

/// The 32-bit MurmurHash3 for x86.
fn murmur3(key: &[u8]) -> u32 {
    let mut hash = HASH_SEED;
    for block in key.chunks(4) {
        let mut word = [0; 4];
        word[..block.len()].copy_from_slice(block);
        let word = u32::from_le_bytes(word);
        hash ^= word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
        if block.len() == 4 {
            hash = hash.rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64);
        }
    }
    hash ^= key.len() as u32;
    hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    hash ^ (hash >> 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are those that the tests of RabbitMQ's Java client expect.
    #[test]
    fn key_goes_to_its_unsigned_hash_modulo_the_partitions() {
        let name = ExchangeName::new("s").unwrap();
        let partitions = (0..7).map(|index| Partition::numbered(&name, index).unwrap()).collect();
        let stream = PartitionedStream::new(name, partitions, 0);
        for (key, hash) in
            [("hello", 1_321_743_225_u32), ("brave", 3_825_276_426), ("new", 2_970_740_106)]
        {
            assert_eq!(murmur3(key.as_bytes()), hash, "{key}");
            assert_eq!(stream.partition_for(key).stream.as_str(), format!("s-{}", hash % 7));
        }
    }
}
