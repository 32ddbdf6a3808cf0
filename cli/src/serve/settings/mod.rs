//! The settings of `serve`. One clap definition covers flags, environment variables and the config
//! file, and also drives `--print-config`.

pub mod docs;

mod amqp;
mod bounds;
pub(super) mod http;
mod login;
mod monitoring;
mod protocols;
mod quotas;
mod ranges;
mod startup;
mod stream;
mod tls;

use std::path::PathBuf;

use bellwether_cluster::config::{
    Addresses, BalanceScope, BrokerConfig, FRAME_OVERHEAD_BYTES, Limits, LinkHosts,
    ReplicationSettings, Storage, Timing,
};
use bellwether_protocol::ids::BrokerId;
use clap::Args;

pub use tls::{TlsSettings, ZooKeeperTlsArgs};

use super::coordination;
use crate::secrets::Secret;
use crate::values::{ByteSize, DurationArg, DurationOrOff};
pub use login::LoginSettings;

/// Broker settings. A flag's name without the leading dashes is its config file key. In upper case
/// with the prefix `BELLWETHER_`, it is the environment variable.
#[derive(Args, Clone, Debug)]
pub struct Settings {
    /// Broker id, unique in the cluster and stable across restarts
    ///
    /// Required in a cluster. A second broker with the same id is refused.
    #[arg(long, value_name = "N", env = "BELLWETHER_ID")]
    pub id: Option<u32>,
    /// Failure domain of this broker, such as a rack or availability zone
    ///
    /// Set it if the brokers span several racks or zones, so that a queue's replicas are spread
    /// across them.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_RACK")]
    pub rack: Option<String>,
    /// Name of the cluster in the HTTP API and the web UI
    ///
    /// Set it for the whole cluster, as an import of RabbitMQ's definitions does.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_CLUSTER_NAME")]
    pub cluster_name: Option<String>,
    /// Why replicas and leaders move automatically: for `all` reasons, or only for `repairs`
    ///
    /// With `repairs`, nothing moves for disk space, load or counts. The controller's value applies,
    /// so set it for the whole cluster.
    #[arg(long, value_name = "WHAT", env = "BELLWETHER_BALANCE", default_value = "all")]
    pub balance: Balance,
    /// Number of replicas of the queues that are declared with the default of three
    ///
    /// Existing queues grow to it, and half of it is their min-isr, rounded up. Use 4 for two
    /// sites. Give every broker the same value.
    #[arg(long, value_name = "N", env = "BELLWETHER_DEFAULT_REPLICAS", default_value_t = ReplicationSettings::default().default_replicas.into())]
    pub default_replicas: u32,
    /// Number of racks that must hold a message before it is confirmed
    ///
    /// With 2, the loss of a rack loses nothing, and queues pause while only one rack is left. The
    /// cluster-wide value overrides a broker's own, so that one command can lift the floor.
    #[arg(long, value_name = "N", env = "BELLWETHER_MIN_RACKS", default_value_t = ReplicationSettings::default().min_racks.into())]
    pub min_racks: u32,
    /// Data directory, which holds the journal
    ///
    /// Put it on a dedicated disk.
    #[arg(long, value_name = "DIR", env = "BELLWETHER_DATA", default_value = "bellwether-data")]
    pub data: PathBuf,
    /// ZooKeeper ensemble and chroot: h1:2181,h2:2181/chroot
    ///
    /// List all servers. Use one chroot per cluster; it is created if missing.
    #[arg(long, value_name = "ENSEMBLE", env = "BELLWETHER_ZOOKEEPER")]
    pub zookeeper: Option<String>,
    /// ZooKeeper authentication, the same on all brokers: user:password, `certificate` or `open`
    ///
    /// With authentication, only the brokers can access the cluster's znodes. Pass a password in
    /// the environment, because other users of the machine can see flags. `certificate` uses
    /// `zookeeper-tls-cert`, which must have the same subject on all brokers. This setting is
    /// required if clients must log in and ZooKeeper runs on other machines. `open` lets anyone who
    /// can reach ZooKeeper modify the users.
    #[arg(long, value_name = "AUTH", env = "BELLWETHER_ZOOKEEPER_AUTH", hide_env_values = true)]
    pub zookeeper_auth: Option<Secret>,
    /// How to log in with the user:password of --zookeeper-auth
    ///
    /// `sasl` is SASL DIGEST-MD5, for an ensemble that lists the user in its JAAS file.
    #[arg(
        long,
        value_name = "SCHEME",
        env = "BELLWETHER_ZOOKEEPER_AUTH_SCHEME",
        default_value = "digest"
    )]
    pub zookeeper_auth_scheme: coordination::AuthScheme,
    /// Secret that encrypts the password verifiers in this broker's copy of the metadata [default:
    /// the user:password of --zookeeper-auth]
    ///
    /// Without either, the copy holds no verifiers, and `cluster rebuild` restores users without
    /// their passwords. Keep the secret off the data disk, and pass it in the environment.
    #[arg(long, value_name = "SECRET", env = "BELLWETHER_METADATA_SECRET", hide_env_values = true)]
    pub metadata_secret: Option<Secret>,
    /// Number of shards, the tasks that queues are distributed over [default: the number of CPU
    /// cores, up to 8]
    ///
    /// There is no benefit in having more shards than cores.
    #[arg(long, value_name = "N", env = "BELLWETHER_SHARDS")]
    pub shards: Option<usize>,
    /// Format of the log on standard error
    ///
    /// Use `json` for log collectors.
    #[arg(long, value_name = "FORMAT", env = "BELLWETHER_LOG_FORMAT", default_value = "text")]
    pub log_format: LogFormat,
    /// Log level (error, warn, info, debug or trace) or a tracing filter [default: RUST_LOG, or
    /// info]
    ///
    /// An example filter is `info,bellwether_broker::peers=debug`. `info` suits normal operation;
    /// use a more verbose level for troubleshooting. `warning` means `warn`. A word that is no
    /// level or known target gets a warning.
    #[arg(long, value_name = "FILTER", env = "BELLWETHER_LOG")]
    pub log: Option<String>,
    /// Hosts that shovels and federation links may dial, separated by commas, or `none`
    ///
    /// An entry is a name, `*.DOMAIN`, an IP address or `*`, with an optional `:PORT`. It is compared
    /// with the host as the link's URI spells it. Running links to other hosts stop.
    #[arg(long, value_name = "HOSTS", env = "BELLWETHER_LINK_HOSTS", default_value = "*")]
    pub link_hosts: LinkHosts,
    /// Treat a publish as a retry if its connection has received its deduplication key
    ///
    /// Turn it on for workers that rebuild a retry without the headers that they received. An
    /// application that publishes and consumes on one connection then gets no deduplication by
    /// header. The value of a queue's leader applies, so set it for the whole cluster.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_RECALL_HEADER_KEYS", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub recall_header_keys: bool,
    /// Let every user with `read` on `amq.rabbitmq.event` bind to it, as in RabbitMQ
    ///
    /// Events reveal the users, clients and queues of all virtual hosts. Without this setting, a
    /// binding also needs the tag `monitoring` or `administrator`.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_OPEN_EVENTS", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub open_events: bool,
    #[command(flatten)]
    pub startup: startup::StartupSettings,
    #[command(flatten)]
    pub network: NetworkSettings,
    #[command(flatten)]
    pub amqp: amqp::AmqpSettings,
    #[command(flatten)]
    pub protocols: protocols::ProtocolSettings,
    #[command(flatten)]
    pub stream: stream::StreamSettings,
    #[command(flatten)]
    pub http: http::HttpSettings,
    #[command(flatten)]
    pub tls: TlsSettings,
    #[command(flatten)]
    pub login: LoginSettings,
    #[command(flatten)]
    pub timing: TimingSettings,
    #[command(flatten)]
    pub storage: StorageSettings,
    #[command(flatten)]
    pub limits: LimitSettings,
    #[command(flatten)]
    pub watch: monitoring::MonitoringSettings,
    #[command(flatten)]
    pub bounds: bounds::BoundSettings,
    #[command(flatten)]
    pub numbers: quotas::QuotaSettings,
}

/// Listen and advertised addresses.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Network")]
pub struct NetworkSettings {
    /// Listen address for clients
    ///
    /// Use a non-loopback address to accept clients from other machines.
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "BELLWETHER_LISTEN",
        default_value = "127.0.0.1:7400"
    )]
    pub listen: String,
    /// Address advertised to clients [default: same as --listen]
    ///
    /// Required if `listen` is a wildcard such as `0.0.0.0:7400`, or behind NAT.
    #[arg(long, value_name = "HOST[:PORT]", env = "BELLWETHER_ADVERTISE")]
    pub advertise: Option<String>,
    /// Listen address for other brokers
    ///
    /// Use a non-loopback address if the brokers run on more than one machine.
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "BELLWETHER_PEER_LISTEN",
        default_value = "127.0.0.1:7410"
    )]
    pub peer_listen: String,
    /// Address advertised to other brokers [default: same as --peer-listen]
    ///
    /// Required if `peer-listen` is a wildcard, or behind NAT.
    #[arg(long, value_name = "HOST[:PORT]", env = "BELLWETHER_PEER_ADVERTISE")]
    pub peer_advertise: Option<String>,
    /// HTTP listen address for /metrics, /healthz and /readyz [default: disabled]
    ///
    /// Required for Prometheus and for health probes. Separate several addresses with commas.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_ADMIN_LISTEN")]
    pub admin_listen: Option<String>,
    /// Allow a non-loopback --admin-listen address, although that port has no TLS or authentication
    ///
    /// Use it for remote Prometheus servers or probes on a trusted network. It does not affect the
    /// other ports.
    #[arg(long, env = "BELLWETHER_ADMIN_INSECURE", value_name = "BOOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub admin_insecure: bool,
    /// Allow non-loopback client and peer ports without TLS or client authentication
    ///
    /// Anyone who can reach such a peer port can read and write everything. Native clients must still
    /// log in unless `login` is `off`. If clients use TLS or `login` is set to `required`, this does
    /// not cover the peer port, which then needs TLS too.
    #[arg(long, env = "BELLWETHER_INSECURE", value_name = "BOOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub insecure: bool,
}

/// Timeouts and intervals.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Timing")]
pub struct TimingSettings {
    /// ZooKeeper session timeout to request, which bounds the failover time of a hung broker
    ///
    /// ZooKeeper may grant a different value, which is logged as a warning. Followers usually
    /// replace a killed or hung leader sooner. A shorter timeout speeds up the remaining failovers,
    /// but any pause of that length costs the broker its session.
    #[arg(long, value_name = "MS", env = "BELLWETHER_SESSION_TIMEOUT_MS",
          default_value_t = u64::try_from(Timing::default().session_timeout.as_millis()).unwrap_or(u64::MAX))]
    pub session_timeout_ms: u64,
    /// How long a follower may lag before it is removed from the in-sync replicas (ISR)
    ///
    /// Confirms wait for the follower until then. A lower value shortens that stall, but removes a
    /// busy follower sooner. A higher value also makes followers wait longer for a frozen leader.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_LAG_LIMIT", default_value_t = DurationArg(Timing::default().lag_limit))]
    pub lag_limit: DurationArg,
    /// How long a queue's preferred leader must be in sync before leadership moves to it
    ///
    /// A higher value keeps leadership from bouncing when a broker is flapping.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_LEADER_SETTLE", default_value_t = DurationArg(Timing::default().leader_settle))]
    pub leader_settle: DurationArg,
    /// How much slower than its peers a broker may be before it gives up its leaderships and leaves
    /// the ISRs; `0s` turns this off
    ///
    /// A broker's delay is a round trip to it plus one sync. A slow broker's delay is also more than
    /// three times its peers'. Raise it if one broker is far away or has a slower disk on purpose.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_SLOW_BROKER_THRESHOLD", default_value_t = DurationArg(Timing::default().slow_broker_threshold))]
    pub slow_broker_threshold: DurationArg,
    /// How long a slow broker must be fast again before it rejoins the ISRs
    ///
    /// Each relapse doubles the probation, up to 60 times this value. A lower value restores
    /// redundancy sooner, but lets an unsteady broker slow the cluster more often.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_SLOW_BROKER_PROBATION", default_value_t = DurationArg(Timing::default().slow_broker_probation))]
    pub slow_broker_probation: DurationArg,
    /// Leader lease duration: how long an isolated leader may keep delivering, and how long its
    /// successor waits before delivering
    ///
    /// A higher value tolerates longer network delays between brokers; the maximum is 500 ms.
    /// Confirms never wait for the lease. Use the same value on all brokers.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_PROMISE", default_value_t = DurationArg(Timing::default().lease))]
    pub promise: DurationArg,
    /// How long a stopping broker tries to hand over its queue leaderships
    ///
    /// Raise it for brokers that lead very many queues. Any remaining queues fail over after the
    /// broker exits.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_DRAIN_TIMEOUT", default_value_t = DurationArg(Timing::default().drain_timeout))]
    pub drain_timeout: DurationArg,
    /// How long a broker may be offline before its replicas are recreated on other brokers; `off`
    /// means never
    ///
    /// Set it longer than a reboot takes, and shorter than you are willing to run with a missing
    /// replica. A restarted broker also waits this long for a second in-sync replica before it
    /// leads without one.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_REPLACE_AFTER", default_value_t = DurationOrOff(Timing::default().replace_after))]
    pub replace_after: DurationOrOff,
    /// Client heartbeat interval; a connection that is silent for twice this long is closed
    ///
    /// Raise it for clients on unreliable networks.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_HEARTBEAT", default_value_t = DurationArg(Timing::default().heartbeat))]
    pub heartbeat: DurationArg,
    /// Time allowed for a new connection's handshake, including TLS and login
    ///
    /// Raise it on slow networks. An unauthenticated connection can hold a handshake slot for this
    /// long.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_HANDSHAKE_TIMEOUT", default_value_t = DurationArg(Timing::default().handshake_timeout))]
    pub handshake_timeout: DurationArg,
}

/// Journal disk and memory settings.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Storage")]
pub struct StorageSettings {
    /// Size of a journal segment file; disk space is reclaimed one segment at a time
    ///
    /// Smaller segments free space sooner. Larger segments mean fewer files.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_SEGMENT_BYTES", default_value_t = ByteSize(Storage::default().segment_bytes))]
    pub segment_bytes: ByteSize,
    /// Amount of dead data allowed in the journal before compaction starts
    ///
    /// A lower value saves disk space. A higher value reduces write amplification.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_DEAD_BYTES_MAX", default_value_t = ByteSize(Storage::default().dead_bytes_max))]
    pub dead_bytes_max: ByteSize,
    /// Journal size that an idle broker prepares by writing zeros; 0 disables it
    ///
    /// Prepared segments sync faster. Disable it on copy-on-write file systems.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_PREPARE_BYTES", default_value_t = ByteSize(Storage::default().prepare_bytes))]
    pub prepare_bytes: ByteSize,
    /// Size of the in-memory cache of recent records, which serves consumers and followers
    ///
    /// Raise it if consumers often lag by seconds and the disk is busy.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_CACHE_BYTES", default_value_t = ByteSize(Storage::default().cache_bytes))]
    pub cache_bytes: ByteSize,
    /// Refuse publishes when the file system has less free space than this
    ///
    /// Settles and deletes still work. The threshold is half this value for queues of class
    /// `vital`, and `disk-free-warn` for class `bulk`. Leave space for other writers to the file
    /// system, and at least twice `segment-bytes`. If this exceeds `disk-free-warn`, publishes are
    /// refused without prior throttling or warning.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_DISK_FREE_MIN", default_value_t = ByteSize(Storage::default().disk_free_min))]
    pub disk_free_min: ByteSize,
    /// Bandwidth limit, per second, for rebuilding a replica from a snapshot
    ///
    /// Applies to each pair of brokers. Raise it to restore full replication sooner, or lower it to
    /// reduce the impact on producers.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_SNAPSHOT_BYTES_PER_SECOND", default_value_t = ByteSize(Storage::default().snapshot_bytes_per_second))]
    pub snapshot_bytes_per_second: ByteSize,
    /// Highest read rate, per second, of the scrub that checks data on disk; 0 disables it
    ///
    /// The scrub rereads all synced data, so that a corrupt replica is detected and rebuilt while
    /// the others are intact. At 8 MiB per second, it reads up to 675 GiB a day. Raise it for
    /// larger disks, or lower it for busy ones.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_SCRUB_BYTES_PER_SECOND", default_value_t = ByteSize(Storage::default().scrub_bytes_per_second))]
    pub scrub_bytes_per_second: ByteSize,
    /// How often the scrub checks all data; it spreads its reads over this time
    ///
    /// Shorten it to find a corrupt replica sooner, at the cost of more reads.
    #[arg(long, value_name = "TIME", env = "BELLWETHER_SCRUB_PERIOD", default_value_t = DurationArg(Storage::default().scrub_period))]
    pub scrub_period: DurationArg,
}

/// Limits on clients and peers.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Limits")]
pub struct LimitSettings {
    /// Maximum message size, including headers and body
    ///
    /// Lower it to reject messages that consumers could not handle. The maximum is 16 MiB. Headers
    /// may exceed it by 60 KiB, which lets dead letters be restored.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_MESSAGE_BYTES_MAX", default_value_t = ByteSize(Limits::default().message_bytes_max))]
    pub message_bytes_max: ByteSize,
    /// Maximum frame size [default: message-bytes-max plus 64KiB]
    ///
    /// Raise it for clients whose frames carry unusually large overhead around a message.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_FRAME_BYTES_MAX")]
    pub frame_bytes_max: Option<ByteSize>,
    /// Maximum frame size before the handshake completes
    ///
    /// Bounds the memory that an unauthenticated connection can use. Raise it for clients with very
    /// long credentials.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_HANDSHAKE_BYTES_MAX", default_value_t = ByteSize(Limits::default().handshake_bytes_max))]
    pub handshake_bytes_max: ByteSize,
    /// Maximum number of client connections
    ///
    /// Each connection costs buffers and a file descriptor. CLI commands count too, so if the limit
    /// is reached, raise it in the config file and send SIGHUP.
    #[arg(long, value_name = "N", env = "BELLWETHER_CONNECTIONS_MAX", default_value_t = Limits::default().connections_max)]
    pub connections_max: usize,
    /// Maximum number of producers per connection
    ///
    /// Raise it for applications with very many producers. Each producer has its own credit.
    #[arg(long, value_name = "N", env = "BELLWETHER_PRODUCERS_PER_CONNECTION_MAX", default_value_t = Limits::default().producers_per_connection_max)]
    pub producers_per_connection_max: usize,
    /// Maximum number of consumers per connection
    ///
    /// Raise it for applications that consume from very many queues.
    #[arg(long, value_name = "N", env = "BELLWETHER_CONSUMERS_PER_CONNECTION_MAX", default_value_t = Limits::default().consumers_per_connection_max)]
    pub consumers_per_connection_max: usize,
    /// Maximum number of in-flight requests per connection
    ///
    /// Further requests are refused until earlier ones are answered.
    #[arg(long, value_name = "N", env = "BELLWETHER_REQUESTS_IN_FLIGHT_MAX", default_value_t = Limits::default().requests_in_flight_max)]
    pub requests_in_flight_max: usize,
    /// Maximum prefetch: the number of unsettled messages that one consumer may hold
    ///
    /// A larger requested prefetch is capped at this value. Lower it to spread messages more evenly
    /// across consumers. At its default, it caps only native consumers.
    #[arg(long, value_name = "N", env = "BELLWETHER_PREFETCH_MAX", default_value_t = Limits::default().prefetch_max)]
    pub prefetch_max: u32,
    /// Maximum number of unconfirmed messages per producer
    ///
    /// Raise it for producers that send very small messages over high-latency links.
    #[arg(long, value_name = "N", env = "BELLWETHER_PRODUCER_CREDIT_MESSAGES", default_value_t = Limits::default().producer_credit_messages)]
    pub producer_credit_messages: u64,
    /// Maximum size of unconfirmed messages per producer
    ///
    /// A single message is always allowed. Lower it to bound memory on a broker with many
    /// producers.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_PRODUCER_CREDIT_BYTES", default_value_t = ByteSize(Limits::default().producer_credit_bytes))]
    pub producer_credit_bytes: ByteSize,
    /// Maximum size of unconfirmed publishes across the whole broker
    ///
    /// Above it, the broker applies backpressure by granting no more credit. Raise it if memory
    /// allows and disks are slow.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_PUBLISH_BYTES_IN_FLIGHT_MAX", default_value_t = ByteSize(Limits::default().publish_bytes_in_flight_max))]
    pub publish_bytes_in_flight_max: ByteSize,
    /// Maximum size of the outgoing buffer of one client connection
    ///
    /// Deliveries to the client pause while the buffer is full. Raise it for fast consumers on
    /// high-latency links.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_OUTBOX_BYTES_MAX", default_value_t = ByteSize(Limits::default().outbox_bytes_max))]
    pub outbox_bytes_max: ByteSize,
    /// Replication window: the maximum amount of data sent to a follower but not yet acknowledged
    ///
    /// Raise it for high-latency links between brokers, to bandwidth times round-trip time.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_PEER_WINDOW_BYTES", default_value_t = ByteSize(Limits::default().peer_window_bytes))]
    pub peer_window_bytes: ByteSize,
}

/// What the balancer does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Balance {
    /// Also balance disk space, load and counts.
    All,
    /// Only restore redundancy, and follow drains and pins.
    Repairs,
}

/// The log output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

impl Settings {
    /// Whether the broker is standalone, once `standalone::resolve` has consulted the data directory.
    pub fn is_standalone(&self) -> bool {
        self.startup.standalone == Some(true)
    }

    /// Whether clients must log in although the operator has explicitly left ZooKeeper
    /// unauthenticated.
    pub fn is_coordinator_open(&self) -> bool {
        self.is_login_required() && self.zookeeper_auth.as_deref() == Some(coordination::OPEN)
    }

    /// Builds the broker's configuration, with `addresses` as its advertised addresses.
    pub fn broker(&self, id: BrokerId, addresses: Addresses) -> BrokerConfig {
        let mut config = BrokerConfig::new(id, self.data.clone(), addresses);
        config.standalone = self.is_standalone();
        config.rack.clone_from(&self.rack);
        config.replication = ReplicationSettings {
            default_replicas: self.default_replicas.try_into().unwrap_or(u8::MAX),
            min_racks: self.min_racks.try_into().unwrap_or(u8::MAX),
        };
        config.cluster_name.clone_from(&self.cluster_name);
        config.balance = match self.balance {
            Balance::All => BalanceScope::All,
            Balance::Repairs => BalanceScope::Repairs,
        };
        config.link_hosts.clone_from(&self.link_hosts);
        config.recall_header_keys = self.recall_header_keys;
        config.open_events = self.open_events;
        config.timing = self.timing.to_timing();
        config.storage = self.storage.to_storage();
        config.limits = self.limits.to_limits();
        config.amqp = self.amqp.to_config();
        config.protocols = self.protocols.to_config(self.stream.to_config());
        config.telemetry = self.watch.to_watch();
        config.login_required = self.is_login_required();
        config.plaintext_backups = self.login.plaintext_backups;
        config.coordinator_open = self.is_coordinator_open();
        config.limits.bounds = self.bounds.to_bounds();
        config.limits.quotas = self.numbers.to_quotas();
        if let Some(shards) = self.shards {
            config.shards = shards;
        }
        config
    }
}

impl TimingSettings {
    fn to_timing(&self) -> Timing {
        Timing {
            session_timeout: std::time::Duration::from_millis(self.session_timeout_ms),
            lag_limit: self.lag_limit.0,
            leader_settle: self.leader_settle.0,
            slow_broker_threshold: self.slow_broker_threshold.0,
            slow_broker_probation: self.slow_broker_probation.0,
            lease: self.promise.0,
            drain_timeout: self.drain_timeout.0,
            replace_after: self.replace_after.0,
            heartbeat: self.heartbeat.0,
            handshake_timeout: self.handshake_timeout.0,
        }
    }
}

impl StorageSettings {
    fn to_storage(&self) -> Storage {
        Storage {
            segment_bytes: self.segment_bytes.0,
            dead_bytes_max: self.dead_bytes_max.0,
            prepare_bytes: self.prepare_bytes.0,
            cache_bytes: self.cache_bytes.0,
            disk_free_min: self.disk_free_min.0,
            snapshot_bytes_per_second: self.snapshot_bytes_per_second.0,
            scrub_bytes_per_second: self.scrub_bytes_per_second.0,
            scrub_period: self.scrub_period.0,
        }
    }
}

impl LimitSettings {
    fn to_limits(&self) -> Limits {
        let message_bytes_max = self.message_bytes_max.0;
        let frame_bytes_max = self
            .frame_bytes_max
            .map_or(message_bytes_max.saturating_add(FRAME_OVERHEAD_BYTES), |size| size.0);
        Limits {
            message_bytes_max,
            frame_bytes_max,
            handshake_bytes_max: self.handshake_bytes_max.0,
            connections_max: self.connections_max,
            producers_per_connection_max: self.producers_per_connection_max,
            consumers_per_connection_max: self.consumers_per_connection_max,
            requests_in_flight_max: self.requests_in_flight_max,
            prefetch_max: self.prefetch_max,
            producer_credit_messages: self.producer_credit_messages,
            producer_credit_bytes: self.producer_credit_bytes.0,
            publish_bytes_in_flight_max: self.publish_bytes_in_flight_max.0,
            outbox_bytes_max: self.outbox_bytes_max.0,
            peer_window_bytes: self.peer_window_bytes.0,
            ..Limits::default()
        }
    }
}
