//! Metrics of the memory pools.

use super::{Family, Kind};
use crate::memory::{Memory, Pool};

/// A metric family with one series per pool, and the function that reads a pool's value, if it has
/// one.
pub type PoolColumn = (Family, fn(&Memory, Pool) -> Option<u64>);

/// Per-pool metrics.
pub const POOL_METRICS: &[PoolColumn] = &[
    (
        Family {
            name: "bellwether_memory_pool_bytes",
            kind: Kind::Gauge,
            labels: &["pool"],
            help: "Bytes held in the memory pool.",
        },
        |memory, pool| Some(memory.held(pool).get()),
    ),
    (
        Family {
            name: "bellwether_memory_pool_limit_bytes",
            kind: Kind::Gauge,
            labels: &["pool"],
            help: "Limit of the memory pool.",
        },
        Memory::limit_of,
    ),
];

/// The limit on all pools together.
pub const LIMIT: Family = Family {
    name: "bellwether_memory_limit_bytes",
    kind: Kind::Gauge,
    labels: &[],
    help: "Limit on all memory pools together.",
};
