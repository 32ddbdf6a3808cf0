//! Accounts, grants, virtual hosts and policies, with everything that RabbitMQ's management API
//! stores about them.

use bytes::Bytes;

use super::{Permissions, Policy};
use crate::names::{ExchangeName, UserName, VirtualHost};
use crate::secret::{OldPassword, Secret};
use crate::wire::{wire_enum, wire_struct};

/// The tags that have a meaning. Any other tag is stored and grants nothing.
pub mod tag {
    /// May do everything that a tag can allow, except set another user's `user_id`.
    pub const ADMINISTRATOR: &str = "administrator";
    /// May inspect the cluster and all virtual hosts.
    pub const MONITORING: &str = "monitoring";
    /// May change the policies of the virtual hosts in which it has permissions.
    pub const POLICYMAKER: &str = "policymaker";
    /// May use the HTTP API and the web UI. The three tags above include this one.
    pub const MANAGEMENT: &str = "management";
    /// May publish over AMQP with any `user_id` property.
    pub const IMPERSONATOR: &str = "impersonator";

    /// The tags that allow a login on the HTTP port.
    pub const HTTP: [&str; 4] = [ADMINISTRATOR, MONITORING, POLICYMAKER, MANAGEMENT];
    /// Every tag that has a meaning.
    pub const ALL: [&str; 5] = [ADMINISTRATOR, MONITORING, POLICYMAKER, MANAGEMENT, IMPERSONATOR];
}

/// The limits of a virtual host or a user, under RabbitMQ's names.
pub mod limit {
    /// The open connections of a virtual host or a user, on all brokers.
    pub const CONNECTIONS: &str = "max-connections";
    /// A user's open AMQP 0-9-1 channels and AMQP 1.0 sessions, on all brokers.
    pub const CHANNELS: &str = "max-channels";
    /// The queues and streams of a virtual host, including the broker's own.
    pub const QUEUES: &str = "max-queues";
    /// The bytes of the messages that a virtual host stores, counted once and not per replica.
    pub const BYTES: &str = "max-bytes";

    /// The limits that a user can have.
    pub const OF_USER: &[&str] = &[CHANNELS, CONNECTIONS];
    /// The limits that a virtual host can have.
    pub const OF_VIRTUAL_HOST: &[&str] = &[CONNECTIONS, QUEUES, BYTES];

    /// The name of the one parameter that holds a virtual host's limits.
    pub const PARAMETER: &str = "limits";

    /// A limit's name and its new value. `None` removes the limit.
    pub type Change = (String, Option<u64>);
}

/// A user with all its tags and permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Account {
    /// The name.
    pub user: UserName,
    /// The tags, in the order in which they were given. See [`tag`].
    pub tags: Vec<String>,
    /// Whether the user may log in only from the broker's own machine.
    pub loopback_only: bool,
    /// The permissions, sorted by virtual host.
    pub grants: Vec<Grant>,
    /// Whether the user has a password.
    pub has_password: bool,
    /// The stored password verifiers, if they were requested.
    pub secret: Option<Secret>,
    /// The topic permissions, sorted by virtual host and exchange.
    pub topics: Vec<TopicPermission>,
    /// The limits, sorted by name. See [`limit`].
    pub limits: Vec<(String, u64)>,
    /// The previous password, if it is still valid and the verifiers were requested.
    pub old_password: Option<OldPassword>,
    /// The SCRAM salt, which every login challenge discloses. Only the answer about one named
    /// account has it.
    pub salt: Option<Bytes>,
    /// When the previous password stops being valid, in milliseconds since the Unix epoch. Unlike
    /// `old_password`, it is also reported without the verifiers.
    pub old_password_until_ms: Option<u64>,
}

impl Account {
    /// An account without tags, permissions or password.
    #[must_use]
    pub fn new(user: UserName) -> Account {
        let (tags, grants, topics) = Default::default();
        Account {
            user,
            tags,
            loopback_only: false,
            grants,
            has_password: false,
            secret: None,
            topics,
            limits: Vec::new(),
            old_password: None,
            salt: None,
            old_password_until_ms: None,
        }
    }

    /// Whether the user has at least one of `tags`.
    #[must_use]
    pub fn has_any_tag(&self, tags: &[&str]) -> bool {
        self.tags.iter().any(|tag| tags.contains(&tag.as_str()))
    }

    /// The user's permissions in a virtual host.
    #[must_use]
    pub fn grant(&self, host: &VirtualHost) -> Option<&Grant> {
        self.grants.iter().find(|grant| grant.virtual_host == *host)
    }
}

/// Creates or updates a user. A field that is `None` keeps its value, or for a new user has its
/// default: no password, no tags, and logins from anywhere. Its grants are never changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccountUpdate {
    /// The name.
    pub user: UserName,
    /// The password. A change closes the user's connections.
    pub secret: Option<Secret>,
    /// Replaces all tags.
    pub tags: Option<Vec<String>>,
    /// Whether the user may log in only from the broker's own machine.
    pub loopback_only: Option<bool>,
    /// Allows leaving the cluster without an administrator.
    pub force: bool,
    /// Fails with `NoSuchUser` instead of creating the user.
    pub must_exist: bool,
    /// Adds these topic permissions, or replaces those for the same exchanges.
    pub set_topics: Vec<TopicPermission>,
    /// Removes the topic permissions for these exchanges.
    pub clear_topics: Vec<(VirtualHost, ExchangeName)>,
    /// Sets or removes these limits. The others stay as they are.
    pub limits: Vec<limit::Change>,
    /// Keeps the password that `secret` replaces valid for this many milliseconds. `secret` must be
    /// SCRAM keys with the account's [salt](Account::salt), and nothing else may change.
    pub keep_old_ms: Option<u64>,
    /// From a backup: the password that is valid beside `secret`. Ignored unless `secret` changes.
    pub old_password: Option<OldPassword>,
}

impl AccountUpdate {
    /// An update that changes nothing in an existing user.
    #[must_use]
    pub fn new(user: UserName) -> AccountUpdate {
        let (secret, tags, loopback_only, set_topics, clear_topics) = Default::default();
        AccountUpdate {
            user,
            secret,
            tags,
            loopback_only,
            force: false,
            must_exist: false,
            set_topics,
            clear_topics,
            limits: Vec::new(),
            keep_old_ms: None,
            old_password: None,
        }
    }
}

/// A user's permissions in one virtual host.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The virtual host.
    pub virtual_host: VirtualHost,
    /// The patterns in effect. They match whole names.
    pub permissions: Permissions,
    /// The patterns in RabbitMQ's syntax from which `permissions` were converted. If they are set,
    /// RabbitMQ's rule for the default exchange applies: publishing to it needs write permission on
    /// `amq.default`, not on the queue.
    pub rabbitmq: Option<Permissions>,
}

impl Grant {
    /// Permissions with Bellwether's own rules.
    #[must_use]
    pub fn new(virtual_host: VirtualHost, permissions: Permissions) -> Grant {
        Grant { virtual_host, permissions, rabbitmq: None }
    }

    /// Permissions that were converted from RabbitMQ's `original` patterns.
    #[must_use]
    pub fn converted(host: VirtualHost, permissions: Permissions, original: Permissions) -> Grant {
        Grant { virtual_host: host, permissions, rabbitmq: Some(original) }
    }
}

/// Limits the routing keys that a user may use with one exchange. It adds to the checks of the
/// user's [`Grant`], and permits nothing by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPermission {
    /// The exchange's virtual host.
    pub virtual_host: VirtualHost,
    /// The exchange.
    pub exchange: ExchangeName,
    /// The keys with which the user may publish. The pattern matches whole keys.
    pub write: String,
    /// The keys with which the user may bind and unbind.
    pub read: String,
    /// The write and read patterns in RabbitMQ's syntax, from which the others were converted.
    pub rabbitmq: (String, String),
}

impl TopicPermission {
    /// What identifies it among a user's topic permissions.
    #[must_use]
    pub fn key(&self) -> (VirtualHost, ExchangeName) {
        (self.virtual_host.clone(), self.exchange.clone())
    }
}

/// What is stored about a virtual host besides its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VirtualHostOptions {
    /// Free text.
    pub description: String,
    /// Free labels.
    pub tags: Vec<String>,
    /// `classic`, `quorum` or `stream`: the type of queues that declare none. It only decides which
    /// policies apply to them. `None` means `classic`.
    pub default_queue_type: Option<String>,
}

/// A virtual host that was added, or that a queue, an exchange, a policy or a permission names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VirtualHostSummary {
    /// The name.
    pub name: VirtualHost,
    /// The description, tags and default queue type.
    pub options: VirtualHostOptions,
    /// The number of queues that the user may see.
    pub queues: u64,
    /// Whether its deletion has begun and not finished.
    pub deleting: bool,
}

impl VirtualHostSummary {
    /// An empty virtual host.
    #[must_use]
    pub fn new(name: VirtualHost, options: VirtualHostOptions) -> VirtualHostSummary {
        VirtualHostSummary { name, options, queues: 0, deleting: false }
    }
}

/// The objects that a policy applies to. A queue's type is its `x-queue-type` argument, or else the
/// default queue type of its virtual host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ApplyTo {
    /// Queues and exchanges.
    All,
    /// Queues of any type.
    Queues,
    /// Exchanges.
    Exchanges,
    /// Queues of type `classic`.
    ClassicQueues,
    /// Queues of type `quorum`.
    QuorumQueues,
    /// Queues of type `stream`.
    Streams,
}

impl ApplyTo {
    /// RabbitMQ's value of `apply-to`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ApplyTo::All => "all",
            ApplyTo::Queues => "queues",
            ApplyTo::Exchanges => "exchanges",
            ApplyTo::ClassicQueues => "classic_queues",
            ApplyTo::QuorumQueues => "quorum_queues",
            ApplyTo::Streams => "streams",
        }
    }

    /// The inverse of [`ApplyTo::name`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<ApplyTo> {
        use ApplyTo::{All, ClassicQueues, Exchanges, Queues, QuorumQueues, Streams};
        let all = [All, Queues, Exchanges, ClassicQueues, QuorumQueues, Streams];
        all.into_iter().find(|one| one.name() == name)
    }
}

/// A policy with what RabbitMQ stores beyond [`Policy`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PolicyDetails {
    /// The policy in effect.
    pub policy: Policy,
    /// `None` applies the policy to the kinds of object for which it has options. Otherwise it may
    /// have no options, and still takes precedence over policies of lower priority.
    pub apply_to: Option<ApplyTo>,
    /// The JSON object from which the policy was converted. A native policy may instead have an
    /// array of one object, with the keys that its options lack.
    pub source: Option<String>,
}

impl From<Policy> for PolicyDetails {
    fn from(policy: Policy) -> PolicyDetails {
        PolicyDetails { policy, apply_to: None, source: None }
    }
}

/// What a put did, or in a dry run would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PutOutcome {
    /// The object did not exist.
    Created,
    /// The object existed and was different.
    Updated,
    /// The object already was as requested. A retry after a lost response also reports this.
    Unchanged,
}

wire_struct!(Account {
    user, tags, loopback_only, grants, has_password, secret;
    topics, limits, old_password, salt, old_password_until_ms
});
wire_struct!(AccountUpdate {
    user, secret, tags, loopback_only, force, must_exist;
    set_topics, clear_topics, limits, keep_old_ms, old_password
});
wire_struct!(TopicPermission { virtual_host, exchange, write, read, rabbitmq });
wire_struct!(Grant { virtual_host, permissions, rabbitmq });
wire_struct!(VirtualHostOptions { description, tags, default_queue_type });
wire_struct!(VirtualHostSummary { name, options, queues, deleting });
wire_struct!(PolicyDetails { policy, apply_to, source });
wire_enum!(PutOutcome "outcome of a put" { Created = 1, Updated = 2, Unchanged = 3 });
wire_enum!(ApplyTo "target of a policy" {
    All = 1, Queues = 2, Exchanges = 3, ClassicQueues = 4, QuorumQueues = 5, Streams = 6,
});
