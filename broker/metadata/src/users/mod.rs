//! The cluster's users as known to this broker: an immutable snapshot that is replaced as a whole.

mod changes;
mod deletions;
mod outside;
mod pattern_cache;
mod stored_permissions;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bellwether_coordinator::users::{Pattern, UserRecord};
use bellwether_protocol::client::{Account, Permissions, UserSummary, UserTag};
use bellwether_protocol::names::{ExchangeName, UserName, VirtualHost};
use bellwether_protocol::scram::{Credentials, Password};
use bellwether_protocol::secret::{PasswordHash, Secret};
use bellwether_shard::names::shell_quote::permit_all_command;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tracing::warn;

pub(crate) use self::changes::log_user_changes;
pub use self::deletions::{Deletions, being_deleted};
pub use self::outside::{Outside, OutsideCredentials, service_unavailable};
pub(crate) use self::pattern_cache::PatternCache;
use crate::wall_clock::now_ms;

/// One user. The `Arc` stays the same until the user changes.
#[derive(Debug)]
pub struct User {
    pub name: UserName,
    pub record: UserRecord,
    permitted: HashMap<VirtualHost, PermissionPatterns>,
    /// The patterns of routing keys, of which `configure` is unused.
    topics: HashMap<VirtualHost, HashMap<ExchangeName, PermissionPatterns>>,
    /// Whether a login has passed the password on, so that SCRAM keys are derived from it.
    password_offered: AtomicBool,
    /// Set for the user of an identity provider, whose `record` holds only its tags unless it has
    /// logged in as a stored user.
    outside: Option<Box<Outside>>,
}

/// Compiled permission patterns. An invalid pattern is `None` and permits nothing.
#[derive(Clone, Debug)]
pub struct PermissionPatterns {
    pub configure: Option<Arc<Pattern>>,
    pub write: Option<Arc<Pattern>>,
    pub read: Option<Arc<Pattern>>,
    /// Whether the patterns came from RabbitMQ, whose rule for the default exchange then applies.
    pub from_rabbitmq: bool,
}

impl User {
    #[must_use]
    pub fn new(name: UserName, record: UserRecord) -> User {
        User::with_patterns(name, record, &mut PatternCache::default())
    }

    /// Like [`User::new`], and compiles only the patterns that `cache` lacks.
    pub(crate) fn with_patterns(
        name: UserName,
        record: UserRecord,
        cache: &mut PatternCache,
    ) -> User {
        let mut compile =
            |what: &str, host: &VirtualHost, pattern: &str| match cache.compile(pattern) {
                Ok(pattern) => Some(pattern),
                Err(error) => {
                    warn!(
                        user = %name, virtual_host = %host, permission = what, %error,
                        "invalid permission pattern; it permits nothing"
                    );
                    None
                }
            };
        let permitted = record.grants.iter().map(|(host, grant)| {
            let Permissions { configure, write, read } = &grant.permissions;
            let permitted = PermissionPatterns {
                configure: compile("configure", host, configure),
                write: compile("write", host, write),
                read: compile("read", host, read),
                from_rabbitmq: grant.rabbitmq.is_some(),
            };
            (host.clone(), permitted)
        });
        let permitted = permitted.collect();
        let mut topics: HashMap<_, HashMap<_, _>> = HashMap::new();
        for ((host, exchange), topic) in &record.topics {
            let write = compile("topic write", host, &topic.write);
            let read = compile("topic read", host, &topic.read);
            let keys = PermissionPatterns { configure: None, write, read, from_rabbitmq: true };
            topics.entry(host.clone()).or_default().insert(exchange.clone(), keys);
        }
        User {
            name,
            record,
            permitted,
            topics,
            password_offered: AtomicBool::new(false),
            outside: None,
        }
    }

    pub fn with_outside(name: UserName, outside: Outside) -> User {
        if let Some(stored) = outside.stored.clone() {
            return User {
                name,
                record: stored.record.clone(),
                permitted: stored.permitted.clone(),
                topics: stored.topics.clone(),
                password_offered: AtomicBool::new(false),
                outside: Some(Box::new(outside)),
            };
        }
        let record =
            UserRecord { tags: outside.identity.grants.tags().to_vec(), ..UserRecord::default() };
        User { outside: Some(Box::new(outside)), ..User::new(name, record) }
    }

    /// Set if the user's name and rights come from an identity provider.
    pub fn outside(&self) -> Option<&Outside> {
        self.outside_login().filter(|outside| outside.stored.is_none())
    }

    /// Set if an identity provider has verified the login, even if it is that of a stored user.
    pub fn outside_login(&self) -> Option<&Outside> {
        self.outside.as_deref()
    }

    /// The user's `max-connections` or `max-channels`, if it is set.
    #[must_use]
    pub fn limit(&self, name: &str) -> Option<u64> {
        self.record.limits.get(name).copied()
    }

    pub fn has_password(&self) -> bool {
        self.record.secret != Secret::default()
    }

    /// The name under which the user owns connections, producers and sessions, and appears in the
    /// audit log. For an outside user it includes the provider.
    #[must_use]
    pub fn principal(&self) -> &UserName {
        self.outside().map_or(&self.name, |outside| &outside.principal)
    }

    /// Whether the user has permissions in a virtual host, even if they match no name.
    pub fn is_member_of(&self, host: &VirtualHost) -> bool {
        if let Some(service) = self.service() {
            return service.has_vhost(host.as_str());
        }
        match self.outside() {
            Some(outside) => outside.identity.grants.has_vhost(host.as_str()),
            None => self.permitted.contains_key(host),
        }
    }

    /// Like [`User::may_access_vhost`], for AMQP, MQTT and STOMP. As in RabbitMQ, a tag alone does
    /// not admit an outside user there.
    pub fn may_open_vhost(&self, host: &VirtualHost) -> bool {
        self.is_member_of(host) || (self.outside().is_none() && self.sees_everything())
    }

    /// Tells a user who is refused in a virtual host how to get access.
    pub fn access_hint(&self, host: &VirtualHost) -> String {
        let Some(outside) = self.outside() else {
            let command = permit_all_command(self.name.as_str(), host);
            return format!("an administrator can grant full access with `{command}`");
        };
        outside.rights_hint().to_owned()
    }

    pub fn permitted(&self, host: &VirtualHost) -> Option<&PermissionPatterns> {
        self.permitted.get(host)
    }

    /// The routing keys that the user may use with an exchange, if they are restricted.
    pub fn topics(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
    ) -> Option<&PermissionPatterns> {
        self.topics.get(host)?.get(exchange)
    }

    pub fn has_tag(&self, tag: UserTag) -> bool {
        self.record.has_tag(tag.name())
    }

    /// Whether the user has at least one of `tags`.
    #[must_use]
    pub fn has_any_tag(&self, tags: &[&str]) -> bool {
        tags.iter().any(|tag| self.record.has_tag(tag))
    }

    /// Whether the user may inspect every virtual host: it is an administrator or a monitoring user.
    #[must_use]
    pub fn sees_everything(&self) -> bool {
        self.has_tag(UserTag::Administrator) || self.has_tag(UserTag::Monitoring)
    }

    /// Whether the user may connect to a virtual host.
    #[must_use]
    pub fn may_access_vhost(&self, host: &VirtualHost) -> bool {
        self.is_member_of(host) || self.sees_everything()
    }

    /// Whether every login of `other` is also valid for this user. Salts are random, so the same
    /// password does not match once it has been set again. An outside user matches nobody.
    #[must_use]
    pub fn is_same_login(&self, other: &User) -> bool {
        self.outside.is_none()
            && other.outside.is_none()
            && self.name == other.name
            && self.record.secret.is_same_password(&other.record.secret)
            && self.record.old_password == other.record.old_password
            && self.record.loopback_only == other.record.loopback_only
    }

    /// Identifies the user's credentials, and changes when the password does. SCRAM keys that are
    /// added to an imported hash leave it as it is.
    #[must_use]
    pub fn credentials_id(&self) -> [u8; 32] {
        match self.outside_login() {
            Some(outside) => outside.fingerprint(),
            None => id_of(&self.record.secret),
        }
    }

    /// The password before `user passwd --keep-old`, while it is valid.
    #[must_use]
    pub fn old_secret(&self) -> Option<&Secret> {
        let old = self.record.old_password.as_ref()?;
        old.is_valid_at(now_ms()).then_some(&old.secret)
    }

    /// The [`User::credentials_id`] that the user had with its [old password](User::old_secret).
    #[must_use]
    pub fn old_credentials_id(&self) -> Option<[u8; 32]> {
        self.old_secret().map(id_of)
    }

    /// Whether `id` is that of a valid password. Compares hashes of the ids, so that the time taken
    /// reveals nothing about the right one.
    pub fn has_credentials(&self, id: &[u8; 32]) -> bool {
        let matches = |own: [u8; 32]| Sha256::digest(own) == Sha256::digest(id);
        // Anyone can compute the id of a user without a password.
        self.has_password()
            && (matches(self.credentials_id()) || self.old_credentials_id().is_some_and(matches))
    }

    /// The user as clients see it, with the password verifiers if `secret` is set.
    #[must_use]
    pub fn account(&self, secret: bool) -> Account {
        self.record.account(&self.name, secret)
    }

    #[must_use]
    pub fn summary(&self) -> UserSummary {
        let grants = self.record.grants.iter();
        UserSummary {
            user: self.name.clone(),
            tags: UserTag::ALL.into_iter().filter(|tag| self.has_tag(*tag)).collect(),
            permissions: grants
                .map(|(host, one)| (host.clone(), one.permissions.clone()))
                .collect(),
        }
    }

    /// Whether SCRAM keys are being derived from its password, or have been.
    pub fn has_offered_password(&self) -> bool {
        self.password_offered.load(Ordering::Acquire)
    }

    /// Lets the next login offer the password again.
    pub(crate) fn forget_offered_password(&self) {
        self.password_offered.store(false, Ordering::Release);
    }
}

fn id_of(secret: &Secret) -> [u8; 32] {
    Sha256::digest(secret.export().1).into()
}

/// A password that matched the RabbitMQ hash of a user without SCRAM keys.
#[derive(Debug)]
pub struct VerifiedPassword {
    pub user: Arc<User>,
    pub hash: PasswordHash,
    pub password: Password,
}

/// A snapshot of all users.
#[derive(Debug)]
pub struct Users {
    /// Changes with every change to a user.
    pub version: u64,
    by_name: HashMap<UserName, Arc<User>>,
    /// Sorted by the first listing, for all its pages.
    sorted_names: OnceLock<Vec<UserName>>,
    decoys: [u8; 32],
    /// The deletions of virtual hosts. They change `version` too, so that connections notice them.
    pub deletions: Deletions,
    /// Where passwords go that matched a hash without SCRAM keys.
    verified: Option<mpsc::Sender<VerifiedPassword>>,
}

impl Users {
    #[must_use]
    pub fn new(version: u64, by_name: HashMap<UserName, Arc<User>>, decoys: [u8; 32]) -> Users {
        Users {
            version,
            by_name,
            sorted_names: OnceLock::new(),
            decoys,
            deletions: Deletions::default(),
            verified: None,
        }
    }

    /// Adds the deletions, and the receiver of passwords from which to derive SCRAM keys.
    pub fn with(self, deletions: Deletions, verified: mpsc::Sender<VerifiedPassword>) -> Users {
        Users { deletions, verified: Some(verified), ..self }
    }

    /// Looks up a user that may log in from `address`. From elsewhere, a loopback-only user is
    /// indistinguishable from an unknown one.
    #[must_use]
    pub fn for_login(&self, name: &UserName, address: Option<IpAddr>) -> Option<&Arc<User>> {
        let is_local = address.is_some_and(|address| address.to_canonical().is_loopback());
        self.get(name).filter(|user| is_local || !user.record.loopback_only)
    }

    /// Whether the user exists, but may not log in from `address`. Only for the broker's log.
    #[must_use]
    pub fn is_loopback_refusal(&self, name: &UserName, address: Option<IpAddr>) -> bool {
        self.get(name).is_some() && self.for_login(name, address).is_none()
    }

    /// Passes a password on for the derivation of SCRAM keys, once per user.
    pub fn offer_password(&self, login: VerifiedPassword) {
        let user = Arc::clone(&login.user);
        if !user.password_offered.swap(true, Ordering::AcqRel)
            && self.verified.as_ref().is_none_or(|verified| verified.try_send(login).is_err())
        {
            user.forget_offered_password();
        }
    }

    /// Looks up a user by name.
    #[must_use]
    pub fn get(&self, name: &UserName) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// Whether a failed login as `name` suggests that its client counts on a default user: there
    /// is no user yet, or it asks for RabbitMQ's `guest`, which does not exist.
    #[must_use]
    pub fn expects_default_user(&self, name: Option<&UserName>) -> bool {
        let is_absent_guest =
            |name: &UserName| name.as_str() == "guest" && self.get(name).is_none();
        self.by_name.is_empty() || name.is_some_and(is_absent_guest)
    }

    /// All stored users, in no order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// The user and its SCRAM keys. A user that is unknown, has no keys or may not log in from
    /// `address` gets decoy keys that match no password, so the exchange looks the same.
    #[must_use]
    pub fn credentials(
        &self,
        name: &UserName,
        address: Option<IpAddr>,
    ) -> (Option<Arc<User>>, Credentials) {
        // Compute the decoy in both cases so that they take the same time.
        let decoy = Credentials::decoy(&self.decoys, name.as_str());
        let user = self.for_login(name, address);
        match user.and_then(|user| user.record.secret.scram.clone()) {
            Some(keys) => (user.cloned(), keys),
            None => (None, decoy),
        }
    }

    /// The SCRAM keys of all users that have some, sorted by name. Used for backups.
    #[must_use]
    pub fn all_credentials(&self) -> Vec<(UserName, Credentials)> {
        let of = |user: &Arc<User>| Some((user.name.clone(), user.record.secret.scram.clone()?));
        let mut all: Vec<_> = self.by_name.values().filter_map(of).collect();
        all.sort_by(|one, two| one.0.cmp(&two.0));
        all
    }

    /// All user names, in no particular order.
    pub fn names(&self) -> impl Iterator<Item = &UserName> {
        self.by_name.keys()
    }

    /// The sorted user names that follow `after`.
    pub fn names_after(&self, after: Option<&UserName>) -> &[UserName] {
        let names = self.sorted_names.get_or_init(|| {
            let mut names: Vec<UserName> = self.names().cloned().collect();
            names.sort_unstable();
            names
        });
        &names[names.partition_point(|name| Some(name) <= after)..]
    }

    /// The users with the administrator tag, in no particular order.
    pub fn administrators(&self) -> impl Iterator<Item = &UserName> {
        let users = self.by_name.values().filter(|user| user.has_tag(UserTag::Administrator));
        users.map(|user| &user.name)
    }

    /// All users, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<UserSummary> {
        let mut all: Vec<UserSummary> = self.by_name.values().map(|user| user.summary()).collect();
        all.sort_by(|one, two| one.user.cmp(&two.user));
        all
    }
}
