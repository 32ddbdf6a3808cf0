//! Broker configuration. Each field documents its default and when to change it. The CLI crate
//! builds these values from files, the environment and flags.

use std::path::PathBuf;
use std::time::Duration;

pub use bellwether_coordinator::balance::Scope as BalanceScope;
pub use bellwether_coordinator::records::ReplicationSettings;
use bellwether_coordinator::records::{REPLICAS_DEFAULT, REPLICAS_MAX, StreamAddresses};
use bellwether_identity::Providers;
use bellwether_journal::SEGMENT_BYTES_MIN;
use bellwether_protocol::ids::{BrokerId, ClusterId};
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
pub use bellwether_telemetry::traces::ratio::Ratio;
pub use link_hosts::LinkHosts;
pub use telemetry::TelemetryConfig;
use tls::Tls;
use tokio::net::TcpListener;

mod amqp;
mod bounds;
mod file_system;
mod http;
mod link_hosts;
mod protocols;
mod quotas;
pub mod reload;
pub mod telemetry;
pub mod tls;

pub use amqp::{AmqpConfig, AmqpListener};
pub use bounds::Bounds;
pub use file_system::file_system_bytes;
pub use http::HttpListener;
pub use protocols::{
    AllowedOrigins, MQTT_SPARKPLUG, PortOptions, PortProtocol, ProtocolConfig, ProtocolListener,
    ProtocolsConfig, SessionLimits,
};
pub use quotas::Quotas;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// Maximum lease duration T. A new leader waits T before delivering, so a longer lease would slow
/// every failover. T also bounds late deliveries by a deposed leader.
pub const LEASE_MAX: Duration = Duration::from_millis(500);
/// Minimum lease duration T. Renewals are sent every T/6, and a loaded machine must keep up.
pub const LEASE_MIN: Duration = Duration::from_millis(30);
/// Maximum number of shards. Each is a task with a mailbox; more shards than cores gain nothing.
pub const SHARDS_MAX: usize = 64;
/// Frame bytes allowed on top of a maximum-size message, for the frame header, names and routing
/// key.
pub const FRAME_OVERHEAD_BYTES: u64 = 64 * KIB;

/// The complete configuration of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerConfig {
    /// This broker's id, unique in the cluster and stable across restarts. No default.
    pub id: BrokerId,
    /// Failure domain, shown to operators. Set it when brokers span racks or zones. Default: none.
    pub rack: Option<String>,
    /// The default number of replicas, and the racks that a confirm needs. Default: 3 and 1.
    pub replication: ReplicationSettings,
    /// Data directory of the journal. Change it to give the journal its own disk. Default:
    /// `bellwether-data`.
    pub data: PathBuf,
    /// Whether this is a standalone broker, whose queues are complete with one replica. Default: no.
    pub standalone: bool,
    /// The expected cluster id, used to create a new cluster or checked against an existing one.
    /// Needed when certificates are issued before the first start. Default: any.
    pub cluster: Option<ClusterId>,
    /// The name under which the HTTP API and the web UI show the cluster. Default: from its id.
    pub cluster_name: Option<String>,
    /// What this broker moves while it is the controller. Default: everything.
    pub balance: BalanceScope,
    /// The hosts that shovels and federation links may dial. Default: all.
    pub link_hosts: LinkHosts,
    /// Whether connections remember the deduplication keys that this broker's queues deliver.
    /// Default: no.
    pub recall_header_keys: bool,
    /// Whether `read` on the event exchange is enough to bind to it. Default: no, a tag is needed.
    pub open_events: bool,
    /// Whether clients are reported on standard output, for `bellwether dev`. Default: no.
    pub reports_clients: bool,
    /// Advertised addresses.
    pub addresses: Addresses,
    /// Timeouts and intervals.
    pub timing: Timing,
    /// Disk and memory use of the journal.
    pub storage: Storage,
    /// Limits on clients and peers.
    pub limits: Limits,
    /// Options of the AMQP ports.
    pub amqp: AmqpConfig,
    /// Options of the MQTT, STOMP and WebSocket ports.
    pub protocols: ProtocolsConfig,
    /// Metrics and tracing.
    pub telemetry: TelemetryConfig,
    /// Number of tasks that the queues are spread over. More than the number of cores gains
    /// nothing. Default: one per core, at most 8.
    pub shards: usize,
    /// Whether clients must log in. Otherwise unauthenticated clients have full access. Default:
    /// no.
    pub login_required: bool,
    /// Whether an administrator may read password hashes on the client port without TLS or
    /// loopback. Default: no.
    pub plaintext_backups: bool,
    /// The identity providers of users that the cluster does not store. Default: none.
    pub providers: Providers,
    /// Whether the operator has accepted that anyone who reaches ZooKeeper can change the users.
    /// Exposed as a metric. Default: no.
    pub coordinator_open: bool,
    /// ZooKeeper's servers and the chroot, for display.
    pub ensemble: Option<String>,
    /// The setting and address of each port that other machines can use without a login.
    pub open_ports: Vec<(String, String)>,
    /// Where clients of the stream protocol are told to connect.
    pub stream_addresses: StreamAddresses,
}

/// Advertised addresses as `host:port`, with the ports that were actually bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The address for clients. Change it when they reach the broker at another address than the
    /// bound one (several interfaces, NAT, containers). Default: the client listener's.
    pub client: String,
    /// The address for other brokers, likewise. Default: the peer listener's.
    pub peer: String,
}

/// Sockets bound before the broker starts, so that the caller knows the ports and learns
/// immediately if one is in use.
#[derive(Debug)]
pub struct Listeners {
    /// For clients.
    pub client: TcpListener,
    /// For AMQP clients. Empty if AMQP is disabled.
    pub amqp: Vec<AmqpListener>,
    /// For MQTT, STOMP and WebSocket clients.
    pub protocols: Vec<ProtocolListener>,
    /// For the management API and the web UI. Empty if they are disabled.
    pub http: Vec<HttpListener>,
    /// For other brokers. A standalone broker has none.
    pub peer: Option<TcpListener>,
    /// For `/metrics`, `/healthz` and `/readyz`. Empty if they are disabled.
    pub admin: Vec<TcpListener>,
    /// Certificates of the client and peer ports. A port without one uses plaintext.
    pub tls: Tls,
}

/// Timeouts and intervals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Session timeout requested from the ensemble, which may grant a different one. It bounds the
    /// failover time for a hung or partitioned broker. A shorter one fails over sooner, but a stall
    /// of that length (a slow ZooKeeper disk, a paused machine) then costs the broker its
    /// leaderships. Default: 6 s.
    pub session_timeout: Duration,
    /// A follower that has not caught up for this long is removed from the ISR. Confirms wait for
    /// it until then, so a lower value shortens stalls but drops busy followers sooner. Default: 1
    /// s.
    pub lag_limit: Duration,
    /// How long a queue's preferred leader must be in sync before the leadership moves to it.
    pub leader_settle: Duration,
    /// A broker whose delay persistently exceeds its peers' by this much, and threefold, is slow
    /// (G18). Zero: no broker is.
    pub slow_broker_threshold: Duration,
    /// How long a slow broker must be fast before it returns. Each relapse doubles it.
    pub slow_broker_probation: Duration,
    /// Duration T of the delivery lease. A new leader waits T before its first delivery, and an
    /// isolated leader stops delivering within T. A longer lease tolerates longer delays between
    /// brokers. At most 500 ms. Default: 300 ms.
    pub lease: Duration,
    /// How long a stopping broker tries to hand over its queues before it stops anyway. Raise it
    /// for brokers that lead very many queues. Default: 30 s.
    pub drain_timeout: Duration,
    /// A broker that is offline for this long is replaced in its replica sets. `None`: never.
    pub replace_after: Option<Duration>,
    /// Client heartbeat interval. A connection that is silent for twice as long is closed. Raise it
    /// for clients on unreliable networks. Default: 10 s.
    pub heartbeat: Duration,
    /// Time allowed for a new connection's handshake, including TLS and login. Default: 10 s.
    pub handshake_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            session_timeout: Duration::from_secs(6),
            lag_limit: Duration::from_secs(1),
            leader_settle: Duration::from_secs(5),
            slow_broker_threshold: Duration::from_millis(20),
            slow_broker_probation: Duration::from_secs(10),
            lease: Duration::from_millis(300),
            drain_timeout: Duration::from_secs(30),
            replace_after: Some(Duration::from_mins(10)),
            heartbeat: Duration::from_secs(10),
            handshake_timeout: Duration::from_secs(10),
        }
    }
}

/// Disk and memory use of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// Size of a preallocated segment file. Space is reclaimed one segment at a time: smaller
    /// segments free it sooner, larger ones mean fewer files. Default: 64 MiB.
    pub segment_bytes: u64,
    /// Dead bytes allowed before compaction relocates live messages. A lower value saves disk
    /// space, a higher one saves writes. Default: 384 MiB.
    pub dead_bytes_max: u64,
    /// While idle, a broker fills future segments with zeros until its journal has this size; 0
    /// disables that. Default: 640 MiB, which a busy journal with default settings reaches anyway.
    pub prepare_bytes: u64,
    /// Cache of recent records of all queues, which serves consumers and followers. Raise it when
    /// consumers often lag by seconds and the disk is busy. Default: 64 MiB.
    pub cache_bytes: u64,
    /// Publishes are refused when the file system has less free space than this; settles and
    /// deletes continue. Leave room for other writers to the file system. Default: 256 MiB.
    pub disk_free_min: u64,
    /// Rate limit for the snapshots that rebuild a replica, per pair of brokers. Raise it to
    /// restore replication sooner, or lower it to protect producers meanwhile. Default: 64 MiB.
    pub snapshot_bytes_per_second: u64,
    /// Read rate limit of the background scrub; 0 disables scrubbing. Raise it for large disks, or
    /// lower it for busy ones. Default: 8 MiB.
    pub scrub_bytes_per_second: u64,
    /// The time over which the scrub spreads one pass. Default: one day.
    pub scrub_period: Duration,
}

impl Default for Storage {
    fn default() -> Storage {
        Storage {
            segment_bytes: 64 * MIB,
            dead_bytes_max: 384 * MIB,
            prepare_bytes: 640 * MIB,
            cache_bytes: 64 * MIB,
            disk_free_min: 256 * MIB,
            snapshot_bytes_per_second: 64 * MIB,
            scrub_bytes_per_second: 8 * MIB,
            scrub_period: Duration::from_hours(24),
        }
    }
}

/// Limits on clients and peers. Each of them bounds memory use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum message size, headers and body together. Lower it to reject messages that consumers
    /// could not handle. At most 16 MiB. Default: 16 MiB.
    pub message_bytes_max: u64,
    /// Maximum frame size after the handshake: one maximum-size message plus framing. Default:
    /// `message_bytes_max` plus 64 KiB.
    pub frame_bytes_max: u64,
    /// Maximum frame size during the handshake, while the client is unauthenticated. Default: 4
    /// KiB.
    pub handshake_bytes_max: u64,
    /// Concurrent client connections. Each costs buffers and a file descriptor. Default: 12,000.
    pub connections_max: usize,
    /// Producers per connection. Default: 1,024.
    pub producers_per_connection_max: usize,
    /// Consumers per connection. Default: 1,024.
    pub consumers_per_connection_max: usize,
    /// Unanswered requests per connection. Further ones wait in the socket. Default: 256.
    pub requests_in_flight_max: usize,
    /// Maximum prefetch of a consumer. Larger requests are capped. Default: 65,535.
    pub prefetch_max: u32,
    /// Unconfirmed messages per producer. Default: 16,384.
    pub producer_credit_messages: u64,
    /// Unconfirmed bytes per producer; a single message is always allowed. Lower it to bound memory
    /// on a broker with many producers. Default: 8 MiB.
    pub producer_credit_bytes: u64,
    /// Unconfirmed bytes across the broker at which it stops granting credit. Default: 64 MiB.
    pub publish_bytes_in_flight_max: u64,
    /// Bytes queued for writing to one client. Beyond this its deliveries pause. Default: 2 MiB.
    pub outbox_bytes_max: u64,
    /// Unacknowledged bytes that a leader streams to a follower. Raise it to the bandwidth-delay
    /// product for distant brokers. Default: 8 MiB.
    pub peer_window_bytes: u64,
    /// Broker-wide resource limits, and limits on unauthenticated connections.
    pub bounds: Bounds,
    /// Cluster-wide quotas on queues, exchanges and bindings.
    pub quotas: Quotas,
}

impl Default for Limits {
    fn default() -> Limits {
        let message_bytes_max = MESSAGE_BYTES_MAX as u64;
        Limits {
            message_bytes_max,
            frame_bytes_max: message_bytes_max + FRAME_OVERHEAD_BYTES,
            handshake_bytes_max: 4 * KIB,
            connections_max: 12_000,
            producers_per_connection_max: 1_024,
            consumers_per_connection_max: 1_024,
            requests_in_flight_max: 256,
            prefetch_max: 65_535,
            producer_credit_messages: 16_384,
            producer_credit_bytes: 8 * MIB,
            publish_bytes_in_flight_max: 64 * MIB,
            outbox_bytes_max: 2 * MIB,
            peer_window_bytes: 8 * MIB,
            bounds: Bounds::default(),
            quotas: Quotas::default(),
        }
    }
}

/// An invalid setting, with its value and the allowed values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key} = {given}: {allowed}")]
pub struct InvalidSetting {
    /// The setting's name, as in the configuration file.
    pub key: &'static str,
    /// The rejected value.
    pub given: String,
    /// What is allowed, and why.
    pub allowed: String,
}

impl BrokerConfig {
    /// The default configuration for broker `id`, with its journal in `data`.
    #[must_use]
    pub fn new(id: BrokerId, data: PathBuf, addresses: Addresses) -> BrokerConfig {
        BrokerConfig {
            id,
            rack: None,
            replication: ReplicationSettings::default(),
            standalone: false,
            cluster_name: None,
            balance: BalanceScope::All,
            link_hosts: LinkHosts::default(),
            data,
            cluster: None,
            addresses,
            timing: Timing::default(),
            storage: Storage::default(),
            limits: Limits::default(),
            amqp: AmqpConfig::default(),
            protocols: ProtocolsConfig::default(),
            telemetry: TelemetryConfig::default(),
            shards: default_shards(),
            login_required: false,
            plaintext_backups: false,
            providers: Providers::default(),
            coordinator_open: false,
            recall_header_keys: false,
            open_events: false,
            reports_clients: false,
            ensemble: None,
            open_ports: Vec::new(),
            stream_addresses: Default::default(),
        }
    }

    /// Validates the settings, individually and in combination.
    ///
    /// # Errors
    /// The first invalid setting, with the allowed values.
    pub fn check(&self) -> Result<(), InvalidSetting> {
        self.check_timing()?;
        self.check_limits()?;
        self.check_storage()?;
        self.telemetry.check()?;
        self.protocols.check()?;
        let is_valid =
            |name: &str| (1..=255).contains(&name.len()) && !name.contains(char::is_control);
        if let Some(name) = self.cluster_name.as_deref().filter(|name| !is_valid(name)) {
            let allowed = "1 to 255 bytes without control characters".to_owned();
            return Err(InvalidSetting {
                key: "cluster-name",
                given: format!("{name:.300?}"),
                allowed,
            });
        }
        let ReplicationSettings { default_replicas, min_racks } = self.replication;
        let (fewest, most) = (REPLICAS_DEFAULT.into(), REPLICAS_MAX.into());
        check_range("default-replicas", default_replicas.into(), fewest, most)?;
        check_range("min-racks", min_racks.into(), 1, 2)?;
        check_range("shards", self.shards as u64, 1, SHARDS_MAX as u64)
    }

    fn check_timing(&self) -> Result<(), InvalidSetting> {
        let Timing {
            session_timeout,
            lag_limit,
            leader_settle,
            slow_broker_threshold,
            slow_broker_probation,
            lease,
            heartbeat,
            handshake_timeout,
            ..
        } = self.timing;
        let ms = Duration::from_millis;
        check_duration("session-timeout-ms", session_timeout, ms(400), ms(60_000))?;
        check_duration("promise", lease, LEASE_MIN, LEASE_MAX)?;
        check_duration("lag-limit", lag_limit, ms(100), ms(60_000))?;
        check_duration("leader-settle", leader_settle, ms(100), ms(86_400_000))?;
        check_duration("slow-broker-threshold", slow_broker_threshold, ms(0), ms(60_000))?;
        check_duration("slow-broker-probation", slow_broker_probation, ms(100), ms(3_600_000))?;
        check_duration("heartbeat", heartbeat, ms(100), ms(600_000))?;
        check_duration("handshake-timeout", handshake_timeout, ms(100), ms(60_000))
    }

    fn check_limits(&self) -> Result<(), InvalidSetting> {
        let limits = &self.limits;
        check_range("message-bytes-max", limits.message_bytes_max, KIB, MESSAGE_BYTES_MAX as u64)?;
        let smallest_frame = limits.message_bytes_max + FRAME_OVERHEAD_BYTES;
        check_range("frame-bytes-max", limits.frame_bytes_max, smallest_frame, 2 * smallest_frame)?;
        check_range("handshake-bytes-max", limits.handshake_bytes_max, KIB, 64 * KIB)?;
        check_range("connections-max", limits.connections_max as u64, 1, 1_000_000)?;
        check_range(
            "producers-per-connection-max",
            limits.producers_per_connection_max as u64,
            1,
            65_536,
        )?;
        check_range(
            "consumers-per-connection-max",
            limits.consumers_per_connection_max as u64,
            1,
            65_536,
        )?;
        check_range("requests-in-flight-max", limits.requests_in_flight_max as u64, 1, 65_536)?;
        check_range("prefetch-max", u64::from(limits.prefetch_max), 1, 1_000_000)?;
        check_range("producer-credit-messages", limits.producer_credit_messages, 1, 1_000_000)?;
        check_range("producer-credit-bytes", limits.producer_credit_bytes, 64 * KIB, 1024 * MIB)?;
        check_range(
            "publish-bytes-in-flight-max",
            limits.publish_bytes_in_flight_max,
            MIB,
            16_384 * MIB,
        )?;
        check_range("outbox-bytes-max", limits.outbox_bytes_max, 64 * KIB, 1024 * MIB)?;
        check_range("peer-window-bytes", limits.peer_window_bytes, 512 * KIB, 1024 * MIB)?;
        limits.quotas.check()?;
        limits.bounds.check(limits.connections_max)
    }

    fn check_storage(&self) -> Result<(), InvalidSetting> {
        let storage = &self.storage;
        // A batch never spans segments, so a segment must hold the largest message with room to
        // spare.
        let smallest = SEGMENT_BYTES_MIN.max(2 * MIB + 2 * self.limits.message_bytes_max);
        check_range("segment-bytes", storage.segment_bytes, smallest, 1024 * MIB)?;
        check_range(
            "dead-bytes-max",
            storage.dead_bytes_max,
            storage.segment_bytes,
            1024 * 1024 * MIB,
        )?;
        check_range("prepare-bytes", storage.prepare_bytes, 0, 64 * 1024 * MIB)?;
        check_range("cache-bytes", storage.cache_bytes, MIB, 1024 * 1024 * MIB)?;
        check_range(
            "disk-free-min",
            storage.disk_free_min,
            2 * storage.segment_bytes,
            1024 * 1024 * MIB,
        )?;
        check_range(
            "snapshot-bytes-per-second",
            storage.snapshot_bytes_per_second,
            64 * KIB,
            1024 * 1024 * MIB,
        )?;
        let (shortest, longest) = (Duration::from_secs(1), Duration::from_hours(30 * 24));
        check_duration("scrub-period", storage.scrub_period, shortest, longest)?;
        match storage.scrub_bytes_per_second {
            0 => Ok(()),
            rate => check_range("scrub-bytes-per-second", rate, 64 * KIB, 1024 * 1024 * MIB),
        }
    }
}

/// One shard per core, at most 8.
#[must_use]
pub fn default_shards() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get).min(8)
}

pub(crate) fn check_range(
    key: &'static str,
    given: u64,
    min: u64,
    max: u64,
) -> Result<(), InvalidSetting> {
    if (min..=max).contains(&given) {
        return Ok(());
    }
    Err(InvalidSetting {
        key,
        given: given.to_string(),
        allowed: format!("the allowed range is {min} to {max}"),
    })
}

fn check_duration(
    key: &'static str,
    given: Duration,
    min: Duration,
    max: Duration,
) -> Result<(), InvalidSetting> {
    if (min..=max).contains(&given) {
        return Ok(());
    }
    Err(InvalidSetting {
        key,
        given: format_duration(given),
        allowed: format!(
            "the allowed range is {} to {}",
            format_duration(min),
            format_duration(max)
        ),
    })
}

/// Formats a duration for error messages. Zero is shown as `0s` instead of `0ns`.
fn format_duration(time: Duration) -> String {
    if time.is_zero() { "0s".to_owned() } else { format!("{time:?}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> BrokerConfig {
        let addresses =
            Addresses { client: "127.0.0.1:7400".into(), peer: "127.0.0.1:7500".into() };
        BrokerConfig::new(BrokerId(1), PathBuf::from("data"), addresses)
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(config().check(), Ok(()));
    }

    #[test]
    fn lease_grant_over_its_bound_is_refused_by_name() {
        let mut config = config();
        config.timing.lease = Duration::from_millis(501);
        assert_eq!(
            config.check().unwrap_err().to_string(),
            "promise = 501ms: the allowed range is 30ms to 500ms"
        );
    }

    #[test]
    fn a_segment_must_hold_the_largest_message() {
        let mut config = config();
        config.storage.segment_bytes = 32 * MIB;
        assert_eq!(config.check().unwrap_err().key, "segment-bytes");
        config.limits.message_bytes_max = MIB;
        config.limits.frame_bytes_max = MIB + FRAME_OVERHEAD_BYTES;
        assert_eq!(config.check(), Ok(()));
        // Validation must refuse this value, because the journal would.
        config.storage.segment_bytes = 16 * MIB;
        assert_eq!(config.check().unwrap_err().key, "segment-bytes");
    }
}
