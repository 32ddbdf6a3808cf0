//! Broker-wide resource limits: memory, connections, handshakes, slow clients and low disk space.

use bellwether_cluster::config::Bounds;
use clap::Args;

use crate::values::{ByteSize, DurationArg};

/// Broker-wide resource limits.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Resource limits")]
pub struct BoundSettings {
    /// Memory limit for data held for clients, queues and peers; above it, producers are blocked
    /// [default: 40% of the machine's or cgroup's memory]
    ///
    /// Lower it if other programs share the machine. Raise it for very many connections or queued
    /// messages. The minimum is 96 MiB.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_MEMORY_LIMIT")]
    pub memory_limit: Option<ByteSize>,
    /// Maximum number of connections from one IP address; 0 means unlimited
    ///
    /// Set it if a single client could use up all connections. An IPv6 /64 network counts as one
    /// address.
    #[arg(long, value_name = "N", env = "BELLWETHER_CONNECTIONS_PER_ADDRESS_MAX", default_value_t = Bounds::default().connections_per_address_max)]
    pub connections_per_address_max: usize,
    /// Maximum number of connections that have not completed their handshake
    ///
    /// Limits the resources that unauthenticated connections can hold. Further native clients are
    /// refused and reconnect. Clients of the other protocols wait for their turn.
    #[arg(long, value_name = "N", env = "BELLWETHER_HANDSHAKES_MAX", default_value_t = Bounds::default().handshakes_max)]
    pub handshakes_max: usize,
    /// Maximum number of incomplete handshakes from one IP address
    ///
    /// Raise it if many clients share an address, for example behind NAT.
    #[arg(long, value_name = "N", env = "BELLWETHER_HANDSHAKES_PER_ADDRESS_MAX", default_value_t = Bounds::default().handshakes_per_address_max)]
    pub handshakes_per_address_max: usize,
    /// Maximum number of connections accepted per second; 0 means unlimited
    ///
    /// Excess connections wait in the kernel's listen backlog, so that a connection storm does not
    /// disturb existing clients.
    #[arg(long, value_name = "N", env = "BELLWETHER_ACCEPTS_PER_SECOND_MAX", default_value_t = Bounds::default().accepts_per_second_max)]
    pub accepts_per_second_max: u32,
    /// Time over which an incomplete frame must arrive at 1 kB a second or more
    ///
    /// Raise it for clients whose networks stall for longer.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_FRAME_TIMEOUT", default_value_t = DurationArg(Bounds::default().frame_timeout))]
    pub frame_timeout: DurationArg,
    /// How long a client may go without reading its pending data before it is disconnected
    ///
    /// Raise it for clients that pause for long periods and should stay connected.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_WRITE_TIMEOUT", default_value_t = DurationArg(Bounds::default().write_timeout))]
    pub write_timeout: DurationArg,
    /// Throttle producers and warn when the journal's file system has less free space than this
    ///
    /// Publishes to queues of class `bulk` are refused below this level. Set it high enough for an
    /// operator to react before `disk-free-min` is reached and other queues are affected.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_DISK_FREE_WARN", default_value_t = ByteSize(Bounds::default().disk_free_warn))]
    pub disk_free_warn: ByteSize,
    /// Maximum number of producers across all connections
    ///
    /// Each producer holds credit, so this also bounds how much they can send at once.
    #[arg(long, value_name = "N", env = "BELLWETHER_PRODUCERS_MAX", default_value_t = Bounds::default().producers_max)]
    pub producers_max: usize,
    /// Maximum number of consumers across all connections
    ///
    /// Each consumer costs state in its queue and holds unacknowledged messages.
    #[arg(long, value_name = "N", env = "BELLWETHER_CONSUMERS_MAX", default_value_t = Bounds::default().consumers_max)]
    pub consumers_max: usize,
}

impl BoundSettings {
    pub(super) fn to_bounds(&self) -> Bounds {
        Bounds {
            memory_limit: self.memory_limit.map(|size| size.0),
            connections_per_address_max: self.connections_per_address_max,
            handshakes_max: self.handshakes_max,
            handshakes_per_address_max: self.handshakes_per_address_max,
            accepts_per_second_max: self.accepts_per_second_max,
            frame_timeout: self.frame_timeout.0,
            write_timeout: self.write_timeout.0,
            disk_free_warn: self.disk_free_warn.0,
            producers_max: self.producers_max,
            consumers_max: self.consumers_max,
        }
    }
}
