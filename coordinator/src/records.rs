//! Typed forms of the documents stored in the coordinator. Separate JSON types serialize them and
//! preserve fields that this version does not know.

#[cfg(test)]
mod compatibility;
mod forced_epoch;
mod history;
mod json;
mod parameters;
mod placement;
mod release;
mod salvage_gaps;
mod shutdown;
mod survivor;
mod unknown_fields;

pub use history::{
    Cleared, ClearedBy, Committed, ELECTIONS_MAX, Election, LeaderHistory, LogPoint, Resignation,
    Trigger, UncleanElection, WHY_CHARS_MAX, truncate_reason,
};
pub use json::{RecordError, arguments_from_json, arguments_to_json};
pub use parameters::{
    LinkTerms, ParametersRecord, ShovelProgress, StoredParameter, has_masked_password,
};
pub use placement::{OperatorPlacement, REPLICAS_DEFAULT, REPLICAS_MAX, ReplicationSettings};
pub use release::{
    FEATURE_LEVEL, FEATURE_LEVEL_PREVIOUS, FORMAT, FORMAT_PREVIOUS, PREVIOUS_RELEASE,
};
pub use salvage_gaps::SalvageGaps;
pub use shutdown::Shutdown;
pub use survivor::SoleSurvivor;
pub use unknown_fields::{UnknownEntryFields, UnknownStateFields};

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{
    DeadLetters, Drain, ExchangeOptions, Lifetime, PolicyDetails, QueueClass, QueueLimits,
    VirtualHostOptions,
};
use bellwether_protocol::deduplication::Deduplication;
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, ClusterId, Epoch, Incarnation, Member, QueueId, StoreId,
};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use bellwether_protocol::unroutable::Unroutable;

use crate::coordinator::Version;

/// Fields of a document that this version does not know. They are preserved on write.
pub type UnknownFields = serde_json::Map<String, serde_json::Value>;

/// `/cluster`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRecord {
    pub cluster: ClusterId,
    /// The metadata format in use. It only increases, and a broker with a lower [`FORMAT`] cannot
    /// join.
    pub format: u32,
    pub unknown: UnknownFields,
}

/// `/brokers/live/<id>.<incarnation>` and `/brokers/ids/<id>`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerRecord {
    pub incarnation: BrokerIncarnation,
    pub store: StoreId,
    /// The address for clients.
    pub client_address: String,
    /// The address for other brokers.
    pub peer_address: String,
    /// The broker's own host name, shown when two brokers claim one id.
    pub host: String,
    pub version: String,
    pub rack: Option<String>,
    /// Whether it uses TLS between brokers.
    pub peer_tls: bool,
    /// Its disk is stalled or recovering, so it would decline to lead.
    pub disk_stalls: bool,
    /// Its disk is so full that it refuses publishes, so no leadership should move there.
    pub disk_full: bool,
    /// The evidence, while its peers judge it slow or it is on probation (G18).
    pub slow: Option<String>,
    /// How far its wall clock is ahead of (positive) or behind the cluster's time, in milliseconds,
    /// while that exceeds the tolerance.
    pub clock_skew_ms: Option<i64>,
    /// Whether clocks disagree so that no majority of the brokers shares a time.
    pub clock_disputed: bool,
    /// Whether it was started with `min-racks` 2.
    pub has_rack_floor: bool,
    /// The setting and address of each port that other machines can use without a login.
    pub open_ports: Vec<(String, String)>,
    pub stream_addresses: StreamAddresses,
    /// What it could not import from its definitions file at its start.
    pub import_problems: Vec<String>,
    /// The leaderless queues whose ISR names this broker although its replica cannot lead.
    pub unusable_replicas: UnusableReplicas,
    /// The [`FEATURE_LEVEL`] of its version, or 0 if the record states none.
    pub feature_level: u32,
    pub unknown: UnknownFields,
}

/// The host and port that a broker advertises for each kind of stream protocol port that it has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamAddresses {
    pub plaintext: Option<(String, u16)>,
    pub tls: Option<(String, u16)>,
}

impl StreamAddresses {
    #[must_use]
    pub fn get(&self, tls: bool) -> Option<&(String, u16)> {
        if tls { self.tls.as_ref() } else { self.plaintext.as_ref() }
    }
}

/// Queues, each with the version of the state for which its replica was found unusable. Shared,
/// because broker records are cloned for every metadata refresh.
pub type UnusableReplicas = Arc<BTreeMap<QueueId, Version>>;

/// Maximum entries in [`UnusableReplicas`]. They take up to 50 bytes each, so the record stays
/// within half of ZooKeeper's write limit.
pub const UNUSABLE_REPLICAS_MAX: usize = 10_000;

impl BrokerRecord {
    /// The address advertised to clients.
    #[must_use]
    pub fn address(&self) -> BrokerAddress {
        BrokerAddress { broker: self.incarnation.broker, address: self.client_address.clone() }
    }
}

/// `/brokers/drained/<id>`: an operator's request to drain a broker. Absent in normal operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainRecord {
    pub drain: Drain,
    /// The broker is retired permanently: once it is no longer live, nothing waits for its data.
    pub retired: bool,
    pub unknown: UnknownFields,
}

/// `/controller`: the broker that rebalances replicas and leaders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerRecord {
    pub incarnation: BrokerIncarnation,
    pub unknown: UnknownFields,
}

/// `/config`: cluster-wide settings, which a broker's file, environment and flags override. Absent
/// if there are none. Each broker interprets and validates the values itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsRecord {
    /// Values in configuration file syntax.
    pub settings: BTreeMap<String, String>,
    pub unknown: UnknownFields,
}

/// `/names/<vhost>/<hh>/<queue>`: the queue that currently has this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameRecord {
    pub queue: QueueId,
    pub unknown: UnknownFields,
}

/// `/queues/<hh>/<uuid>`
///
/// Redeclaring an expiring queue rewrites this document unchanged. The new version shows that the
/// queue is in use, so a leader that found it unused fails to delete it at the old version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDefinition {
    pub queue: QueueId,
    pub virtual_host: VirtualHost,
    pub name: QueueName,
    /// The requested number of replicas. The state lists fewer while brokers are missing.
    pub replicas_wanted: u8,
    /// As requested, or a majority of `replicas_wanted`.
    pub min_isr: u8,
    pub class: QueueClass,
    /// Deliver to one consumer while the others wait for it to leave.
    pub single_active_consumer: bool,
    /// Limits on unsettled messages, such as TTL, length and deliveries.
    pub limits: QueueLimits,
    /// Where dead letters are routed.
    pub dead_letters: DeadLetters,
    /// When the queue is deleted automatically.
    pub lifetime: Lifetime,
    /// A native queue's options that have no field, by key. Needs format 15.
    pub further: Vec<(String, String)>,
    /// The queue has had a consumer. Recorded only for auto-delete queues. For a delay queue, it has
    /// held the keys of an exchange.
    pub used: bool,
    /// Set if an AMQP client declared the queue.
    pub amqp: Option<AmqpDeclaration>,
    /// For an ephemeral queue, the incarnation whose connection owns it.
    pub owner: Option<BrokerIncarnation>,
    /// The delivery limit in `limits` is a default that nobody chose. As stored, this is set only
    /// for native queues; an AMQP queue's arguments tell.
    pub default_delivery_limit: bool,
    /// For an AMQP queue without `x-queue-type`, the virtual host's default type at its declaration.
    /// Without it the current default applies.
    pub inherited_type: Option<String>,
    /// An operator has paused the queue's deliveries.
    pub paused: bool,
    /// Its deduplication arguments have an effect. Releases up to 0.1.4 stored and ignored them, and
    /// an upgrade must not start to drop messages.
    pub reads_deduplication: bool,
    /// For each option that an update has changed, its original and its previous value, by policy
    /// key. A redeclare may state either. Needs format 14.
    pub earlier_values: serde_json::Map<String, serde_json::Value>,
    /// The stores that were offline when the queue was declared. Older versions omit this.
    pub absent_stores: Vec<AbsentStore>,
    /// An operator's pin or number of replicas. See [`QueueDefinition::replication`].
    pub placement: Option<Box<OperatorPlacement>>,
    /// Never stored. Each broker derives it from the declaration and the policy.
    pub behavior: QueueBehavior,
    pub unknown: UnknownFields,
}

/// The effective options of a queue that [`QueueLimits`] cannot express.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueBehavior {
    /// What names a message's group, in a grouped queue.
    pub group_by: Option<GroupBy>,
    /// The queue holds the messages of a delayed exchange, which is its dead-letter exchange.
    pub is_delay_queue: bool,
    /// That exchange is a deduplicating one, so the queue ignores `x-delay`.
    pub is_exchange_cache: bool,
    /// How the queue recognizes duplicates by key, if it does.
    pub deduplication: Option<Deduplication>,
    /// How long a stream retains a message.
    pub max_age_ms: Option<u64>,
    /// Priorities need no `max_priority`, and a single active consumer yields to one of higher
    /// priority.
    pub is_quorum: bool,
    /// This quorum queue gives new messages no priority.
    pub ignores_priorities: bool,
    /// The delivery limit is 0, although `limits` shows 1.
    pub forbids_requeue: bool,
    pub unroutable: Unroutable,
    /// AMQP publishes that the length limit refuses are dead-lettered.
    pub dead_letters_refused: bool,
    /// How long an AMQP client may hold a delivery.
    pub consumer_timeout_ms: Option<u64>,
    /// The delay after a message's first failure, or 0. Each further failure adds as much.
    pub failed_delay_ms: u64,
    /// The longest delay.
    pub delay_ms_max: u64,
    /// Makes the delays of both causes grow exponentially instead.
    pub delay_factor_percent: Option<u32>,
    pub delay_jitter_percent: u8,
    /// The delay after `basic.nack`, or 0.
    pub returned_delay_ms: u64,
    /// The byte limit also counts the messages that were enqueued before it was set.
    pub byte_limit_counts_backlog: bool,
    /// The virtual host has `max-bytes`, which needs each message's size.
    pub has_limited_host: bool,
    pub operator_cap: Option<OperatorCap>,
    pub replication: ReplicationSettings,
}

/// The length limits of an operator policy. They also bound the messages that no limit may drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperatorCap {
    pub messages: Option<u64>,
    pub bytes: Option<u64>,
    /// The policy's `overflow` refuses publishes.
    pub rejects: bool,
}

/// What an AMQP client stated when it declared a queue or an exchange, beyond its options.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AmqpDeclaration {
    /// Compared on a redeclare. It does not change how anything is stored.
    pub durable: bool,
    /// The arguments as they were sent, including unknown ones.
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    pub arguments: serde_json::Map<String, serde_json::Value>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// `/queues/<hh>/<uuid>/state`: changed by CAS only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueState {
    pub epoch: Epoch,
    pub leader: Option<BrokerIncarnation>,
    /// The in-sync replicas, in replica set order.
    pub isr: Vec<Member>,
    pub min_isr: u8,
    /// The replica set, in election order, with the preferred leader first. It is stored here
    /// rather than in the definition so that the CAS that adds an ISR member also checks that the
    /// member may join.
    pub replicas: Vec<BrokerId>,
    /// Replicas outside the replica set that gave up their logs in this epoch. Their earlier
    /// reports may still be in flight and must not bring them back into the ISR. Reports from older
    /// epochs are ignored anyway.
    pub given_up: Vec<Member>,
    /// The leadership history. Boxed because events and effects pass states by value.
    pub history: Box<LeaderHistory>,
    pub unknown: UnknownFields,
}

/// `/exchanges/<vhost>/<hh>/<name>`
///
/// Adding the first binding from this exchange to a document rewrites this one unchanged in the
/// same multi, so a versioned delete cannot orphan a concurrently added binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeRecord {
    pub options: ExchangeOptions,
    /// Set if an AMQP client declared the exchange.
    pub amqp: Option<AmqpDeclaration>,
    /// The exchange has been the source of a binding. An auto-delete exchange is not deleted before
    /// that.
    pub used: bool,
    /// The id under which the bindings into this exchange are stored, in pages like a queue's.
    pub pages: Option<QueueId>,
    /// Its bindings to itself, and those into it that were stored without their arguments.
    pub bindings: Vec<Binding>,
    /// Unknown fields inside those bindings.
    pub entry_fields: UnknownEntryFields<Binding>,
    pub unknown: UnknownFields,
}

impl From<ExchangeOptions> for ExchangeRecord {
    /// The record of a newly declared exchange.
    fn from(options: ExchangeOptions) -> ExchangeRecord {
        ExchangeRecord {
            options,
            amqp: None,
            used: false,
            pages: None,
            bindings: Vec::new(),
            entry_fields: UnknownEntryFields::default(),
            unknown: UnknownFields::new(),
        }
    }
}

/// `/bindings/<hh>/<uuid>` (page 0) and `/bindings/<hh>/<uuid>.<page>`: one page of a queue's
/// bindings. A queue that was never bound may have none. All are deleted in the same multi as the
/// queue. The same holds for an exchange with [`ExchangeRecord::pages`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BindingsRecord {
    pub bindings: Vec<Binding>,
    /// Set in page 0 of a queue that has further pages.
    pub pages: Option<PageTable>,
    /// The index of the first binding that was stored with all its arguments. Earlier ones may
    /// have lost the arguments that do not route. `None` if all are earlier.
    pub exact_from: Option<usize>,
    /// Unknown fields inside individual bindings.
    pub entry_fields: UnknownEntryFields<Binding>,
    pub unknown: UnknownFields,
}

impl BindingsRecord {
    /// The bindings before [`BindingsRecord::exact_from`].
    pub fn legacy_bindings(&self) -> impl Iterator<Item = &Binding> {
        self.bindings.iter().take(self.exact_from.unwrap_or(usize::MAX))
    }

    /// Removes the bindings for which `keep` returns `false`.
    pub fn retain(&mut self, keep: impl Fn(&Binding) -> bool) {
        if self.exact_from.is_some() {
            self.exact_from = Some(self.legacy_bindings().filter(|binding| keep(binding)).count());
        }
        self.bindings.retain(keep);
    }

    /// The size of this document without its bindings.
    #[must_use]
    pub fn envelope_bytes(&self) -> usize {
        let envelope = BindingsRecord {
            pages: self.pages.clone(),
            exact_from: self.exact_from,
            unknown: self.unknown.clone(),
            ..BindingsRecord::default()
        };
        envelope.to_bytes().len()
    }
}

/// The pages of a queue's bindings after page 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PageTable {
    /// The only page that takes new bindings. It is one of the listed pages.
    pub open: u8,
    /// For page 1 and onwards, its version when it was last closed, or 0 if it never was.
    pub versions: Vec<i32>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

impl PageTable {
    /// The number and the listed version of each page.
    pub fn pages(&self) -> impl Iterator<Item = (u8, Version)> {
        (1..=u8::MAX).zip(self.versions.iter().copied().map(Version))
    }
}

/// `/policies/<vhost>`: all policies of a virtual host, sorted by name. One document, so that they
/// change atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoliciesRecord {
    pub policies: Vec<PolicyDetails>,
    /// The policies whose byte limit also counts a queue's earlier messages. Release 0.1.5 set
    /// none.
    pub counting_backlog: std::collections::BTreeSet<bellwether_protocol::names::PolicyName>,
    /// Unknown fields inside individual policies.
    pub entry_fields: UnknownEntryFields<PolicyDetails>,
    /// Set while an import creates queues. Needs format 14.
    pub staged: Option<Box<StagedPolicies>>,
    pub unknown: UnknownFields,
}

/// What a virtual host's policies will be after an import. They already apply to `queues`, without
/// the limits that drop messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StagedPolicies {
    pub queues: std::collections::BTreeSet<String>,
    pub policies: PoliciesRecord,
    /// Only the operator policies.
    pub parameters: ParametersRecord,
    pub unknown: UnknownFields,
}

/// `/vhosts/<vhost>`: a virtual host that was added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VirtualHostRecord {
    pub options: VirtualHostOptions,
    pub unknown: UnknownFields,
}

/// A binding of a queue or an exchange to a source exchange in the same virtual host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Binding {
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub arguments: Arguments,
}

/// Maximum size of a queue's or an exchange's bindings, encoded as one document: the write limit
/// minus the write's other steps. That fits tens of thousands of bindings with short names, or 850
/// with the longest.
pub const BINDINGS_BYTES_MAX: usize = 900_000;

/// Maximum number of policies per virtual host. They share a document, which each change rewrites.
pub const POLICIES_MAX: usize = 2_000;

/// Maximum number of operator policies per virtual host. They share a document with its links.
pub const OPERATOR_POLICIES_MAX: usize = 100;

/// `/brokers/stores/<id>`: the store (data directory) with which the broker last registered. It
/// outlives the session, so the cluster knows what an offline broker may still hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRecord {
    pub broker: BrokerId,
    pub store: StoreId,
    /// Earlier stores that may still return, oldest first, at most [`FORMER_STORES_MAX`]. A new
    /// tombstone lists them too.
    pub former: Vec<StoreId>,
    /// What `store` holds in set-aside files. Older versions omit this.
    pub set_aside: SetAsideCounts,
    /// The incarnation that last registered. Older versions omit it, or keep an earlier one.
    pub registered_as: Option<Incarnation>,
    pub unknown: UnknownFields,
}

/// The number of set-aside messages of each queue, for at most [`SET_ASIDE_QUEUES_MAX`] queues.
pub type SetAsideCounts = BTreeMap<QueueId, u64>;

/// Maximum entries in [`SetAsideCounts`], which then takes about 5 KiB.
pub const SET_ASIDE_QUEUES_MAX: usize = 100;

/// Maximum number of former stores remembered per broker; the oldest is dropped first. Nobody swaps
/// more disks than this within the grace period.
pub const FORMER_STORES_MAX: usize = 16;

/// `/deleted/<hh>/<uuid>`: a tombstone. The queue is permanently deleted and its local data may be
/// removed. Each store acknowledges once its data is durably gone, and the last acknowledgement
/// deletes the document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TombstoneRecord {
    pub queue: QueueId,
    pub virtual_host: VirtualHost,
    pub name: QueueName,
    /// The stores that may still hold a replica. `None` if written by an older version, in which
    /// case any store may.
    pub stores: Option<Vec<HoldingStore>>,
    pub unknown: UnknownFields,
}

/// A store whose broker was not registered at some moment. Every registration rewrites the broker's
/// [`StoreRecord`], so while that has this version, the broker has not been back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbsentStore {
    pub broker: BrokerId,
    pub store: StoreId,
    pub version: Version,
    /// Tells the record from one that was created again, and has reached the same version.
    pub registered_as: Incarnation,
}

/// A store that may hold a replica of a deleted queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldingStore {
    pub broker: BrokerId,
    /// `None` matches any store of the broker, which has not registered since stores were first
    /// recorded.
    pub store: Option<StoreId>,
    pub unknown: UnknownFields,
}
