//! Quotas on the number of queues, exchanges and bindings in the cluster.

use bytes::BytesMut;

use crate::frame::FrameError;
use crate::wire::{Reader, Wire, put_uint, wire_struct};

/// The usage and limit of one quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaUsage {
    /// The quota.
    pub of: QuotaKind,
    /// The current count, as seen by the responding broker.
    pub used: u64,
    /// The limit configured on that broker.
    pub most: u64,
}

/// The kind of object that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QuotaKind {
    /// Queues of all virtual hosts.
    Queues,
    /// Deleted queues that the disk of a broker may still hold.
    DeletedQueues,
    /// Exchanges of all virtual hosts.
    Exchanges,
    /// Bindings of all virtual hosts.
    Bindings,
    /// Bindings of one queue.
    BindingsOfQueue,
    /// A quota from a newer version.
    Other(u64),
}

impl QuotaKind {
    /// A human-readable name.
    #[must_use]
    pub fn what(self) -> &'static str {
        match self {
            QuotaKind::Queues => "queues",
            QuotaKind::DeletedQueues => "deleted queues",
            QuotaKind::Exchanges => "exchanges",
            QuotaKind::Bindings => "bindings",
            QuotaKind::BindingsOfQueue => "bindings of one queue",
            QuotaKind::Other(_) => "objects unknown to this version",
        }
    }

    /// The setting that configures this quota.
    #[must_use]
    pub fn setting(self) -> &'static str {
        match self {
            QuotaKind::Queues => "queues-max",
            QuotaKind::DeletedQueues => "deleted-queues-max",
            QuotaKind::Exchanges => "exchanges-max",
            QuotaKind::Bindings => "bindings-max",
            QuotaKind::BindingsOfQueue => "bindings-per-queue-max",
            QuotaKind::Other(_) => "a setting of a later version",
        }
    }
}

wire_struct!(QuotaUsage { of, used, most });

impl Wire for QuotaKind {
    fn put(&self, out: &mut BytesMut) {
        put_uint(
            out,
            match self {
                QuotaKind::Queues => 1,
                QuotaKind::DeletedQueues => 2,
                QuotaKind::Exchanges => 3,
                QuotaKind::Bindings => 4,
                QuotaKind::BindingsOfQueue => 5,
                QuotaKind::Other(number) => *number,
            },
        );
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        Ok(match u64::take(reader)? {
            1 => QuotaKind::Queues,
            2 => QuotaKind::DeletedQueues,
            3 => QuotaKind::Exchanges,
            4 => QuotaKind::Bindings,
            5 => QuotaKind::BindingsOfQueue,
            number => QuotaKind::Other(number),
        })
    }
}
