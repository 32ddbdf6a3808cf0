//! Authorization of one connection. Permissions are checked before any lookup, so that a refusal
//! does not reveal what exists. Publish permission is cached per address until the user's record
//! changes.

mod delivery_gate;
mod dry_run;
mod events;
mod outside;
mod rabbitmq;
mod requests;
mod service;
mod sessions;
mod slashes;
mod statistics;
mod subscribe;
mod tags;
mod topics;
mod wills;

use std::collections::HashSet;
use std::sync::Arc;

use bellwether_coordinator::users::Pattern;
use bellwether_protocol::client::{DeadLetters, UserTag, tag};
use bellwether_protocol::delayed_exchange::exchange_of_delay_queue;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, UserName, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log;
use bellwether_shard::names::reply;
use bellwether_shard::names::shell_quote::{flag_for_shell, quote_for_shell, vhost_flag};

pub use self::delivery_gate::{DeliveryGate, GateOwner, ReadCheck};
use self::rabbitmq::DEFAULT_EXCHANGE;
pub use self::topics::names_sparkplug_namespace;
use super::User;
use bellwether_telemetry::memory::free_if_large;

use super::users::PermissionPatterns;

/// Permitted addresses cached per connection. The cache is cleared when it is full.
const PERMITTED_CACHE_MAX: usize = 4_096;

/// An operation on a queue or exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Configure,
    Write,
    /// Writing a message now. Only this may go on under a login service's expired answer.
    Publish,
    /// Like `Publish`, where a denial refuses nothing yet, so that a cached one may be older.
    PublishTentatively,
    Read,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Configure => "configure",
            Operation::Write | Operation::Publish | Operation::PublishTentatively => "write",
            Operation::Read => "read",
        }
    }

    fn of(self, permitted: &PermissionPatterns) -> Option<&Pattern> {
        match self {
            Operation::Configure => permitted.configure.as_deref(),
            Operation::Write | Operation::Publish | Operation::PublishTentatively => {
                permitted.write.as_deref()
            }
            Operation::Read => permitted.read.as_deref(),
        }
    }
}

/// The kind of object that a permission applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    Queue,
    Exchange,
}

impl ResourceKind {
    fn named(self, name: &str) -> Resource<'_> {
        match self {
            ResourceKind::Queue => Resource::Queue(name),
            ResourceKind::Exchange => Resource::Exchange(name),
        }
    }
}

/// The target of an operation.
#[derive(Clone, Copy, Debug)]
enum Resource<'a> {
    Queue(&'a str),
    Exchange(&'a str),
}

impl<'a> Resource<'a> {
    fn name(self) -> &'a str {
        match self {
            Resource::Queue(name) | Resource::Exchange(name) => name,
        }
    }

    fn kind(self) -> &'static str {
        match self {
            Resource::Queue(_) => "queue",
            Resource::Exchange(_) => "exchange",
        }
    }
}

/// A user's permissions in one virtual host.
#[derive(Clone, Debug)]
pub struct Rights {
    /// `None` for an anonymous client where login is optional. It has full access.
    user: Option<Arc<User>>,
    host: VirtualHost,
    /// What `{client_id}` stands for in topic permissions. Only MQTT clients have one.
    client_id: Option<Arc<str>>,
    catalog: Option<service::CatalogHandle>,
    /// Set in the copy that [`Rights::fetch_answers`] uses.
    questions: Option<Arc<bellwether_identity::Questions>>,
}

impl Rights {
    /// The logged-in user's [principal](User::principal).
    #[must_use]
    pub fn user_name(&self) -> Option<&UserName> {
        self.user.as_deref().map(User::principal)
    }

    /// The virtual host of the connection.
    #[must_use]
    pub fn host_name(&self) -> &str {
        self.host.as_str()
    }

    #[must_use]
    pub fn host(&self) -> &VirtualHost {
        &self.host
    }

    /// Checks that the user may consume from a queue, or manage a delayed exchange's messages.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], naming the missing permission.
    pub fn may_read(&self, queue: &QueueName) -> Result<(), ErrorBody> {
        let own = self.check_permission(Operation::Read, Resource::Queue(queue.as_str()));
        let Some(exchange) = exchange_of_delay_queue(queue.as_str()) else { return own };
        // Topic permissions cover only some of a delayed exchange's messages.
        if own.is_ok() || self.depends_on_key(&exchange) {
            return own;
        }
        // Every subscriber may read the exchange, so cancelling its messages takes more than that.
        self.may_read_named(ResourceKind::Exchange, exchange.as_str())?;
        self.may_write(ResourceKind::Exchange, exchange.as_str())
    }

    /// Checks that the user may declare a queue with this dead-letter routing.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], naming the missing permission.
    pub fn may_declare_queue(
        &self,
        queue: &QueueName,
        dead_letters: &DeadLetters,
    ) -> Result<(), ErrorBody> {
        self.may_configure(ResourceKind::Queue, queue.as_str())?;
        // Dead-lettering needs the same permissions as consuming from the queue and publishing to
        // the target.
        let DeadLetters { exchange, routing_key } = dead_letters;
        let Some(exchange) = exchange else { return Ok(()) };
        self.may_read(queue)?;
        match routing_key {
            _ if !exchange.is_default() => {
                self.may_write(ResourceKind::Exchange, exchange.as_str())
            }
            Some(key) => self.may_publish_to_queue(Operation::Write, key.as_str()),
            // A scope that limits the routing key does not cover every queue.
            None if self.outside().is_some() => self.may_publish_to_queue(Operation::Write, "*"),
            // Each message's own routing key then names the target, which can be any queue. As in
            // RabbitMQ, this needs write permission on the name `amq.default`.
            None => self.may_write(ResourceKind::Exchange, DEFAULT_EXCHANGE),
        }
    }

    /// Checks the configure permission on a queue or exchange.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], naming the missing permission.
    pub fn may_configure(&self, kind: ResourceKind, name: &str) -> Result<(), ErrorBody> {
        self.check_permission(Operation::Configure, kind.named(name))
    }

    /// Checks the write permission on a queue or exchange.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], naming the missing permission.
    pub fn may_write(&self, kind: ResourceKind, name: &str) -> Result<(), ErrorBody> {
        self.check_permission(Operation::Write, kind.named(name))
    }

    /// Checks the read permission on a queue or exchange.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], naming the missing permission.
    pub fn may_read_named(&self, kind: ResourceKind, name: &str) -> Result<(), ErrorBody> {
        self.check_permission(Operation::Read, kind.named(name))
    }

    /// Whether the queue or exchange `name` is visible: the user has some permission on it, or is
    /// an administrator or a monitoring user. As in RabbitMQ, any tag for the HTTP API shows all of
    /// a virtual host in which the user has permissions, even if they match no name.
    #[must_use]
    pub fn can_see(&self, name: &str) -> bool {
        if is_topic_log(name) {
            return false;
        }
        let Some(user) = &self.user else { return true };
        if user.sees_everything() || self.has_tag_here(&tag::HTTP) {
            return true;
        }
        if let Some(outside) = user.outside() {
            return outside::has_any_permission(outside, self.host_name(), name);
        }
        let Some(permitted) = user.permitted(&self.host) else { return false };
        let patterns = [&permitted.configure, &permitted.write, &permitted.read];
        patterns.into_iter().flatten().any(|pattern| pattern.permits(name))
    }

    /// Whether the user has permissions in this virtual host. A monitoring user may have none.
    fn is_member(&self) -> bool {
        self.user().is_none_or(|user| user.is_member_of(&self.host))
    }

    /// Judges a key by its printable form, under which the message is stored.
    pub fn may_publish(&self, exchange: &ExchangeName, key: &RoutingKey) -> Result<(), ErrorBody> {
        let key = &key.printable();
        if exchange.is_default() {
            return self.may_publish_to_queue(Operation::Publish, key.as_str());
        }
        self.may_publish_as(Operation::Publish, exchange, key)
    }

    /// Like [`Rights::may_publish`]. The decision lasts, so it waits for a login service's answer.
    pub fn may_leave_will(
        &self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        self.may_publish_as(Operation::Write, exchange, key)
    }

    fn may_publish_as(
        &self,
        operation: Operation,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        self.check_permission(operation, Resource::Exchange(exchange.as_str()))?;
        self.check_topic(operation, exchange, key)
    }

    fn check_permission(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ErrorBody> {
        sessions::refuse_topic_log(resource.name())?;
        let Some(user) = &self.user else { return Ok(()) };
        // Anyone who knows a reply queue's name was given it to reply to. The connection
        // separately checks that only the owner consumes from it.
        let answers = matches!(resource, Resource::Queue(name) if reply::is_reserved(name));
        if answers && user.may_access_vhost(&self.host) {
            return Ok(());
        }
        if let Some(outside) = user.outside() {
            return self.check_outside(outside, operation, resource);
        }
        let pattern = user.permitted(&self.host).and_then(|permitted| operation.of(permitted));
        if pattern.is_some_and(|pattern| pattern.permits(resource.name())) {
            return Ok(());
        }
        let why = match pattern {
            Some(pattern) => format!("its {} pattern is {:?}", operation.name(), pattern.as_str()),
            None => "it has no permission there".to_owned(),
        };
        // `user permit` would also switch to Bellwether's rule for the default exchange.
        let how = match self.has_rabbitmq_rules() {
            true => "in the web UI or the HTTP API".to_owned(),
            false => {
                format!("with `{}`", permit_command(user, &self.host, operation, resource.name()))
            }
        };
        let text = format!(
            "user {} may not {} {} {} in virtual host {}: {why}; an administrator can change this \
             {how}",
            user.name,
            operation.name(),
            resource.kind(),
            resource.name(),
            self.host,
        );
        Err(ErrorBody::not_done(ErrorCode::AccessRefused, text))
    }

    fn require_tag(&self, tags: &[UserTag], to: &str) -> Result<(), ErrorBody> {
        let Some(user) = &self.user else { return Ok(()) };
        if tags.iter().any(|tag| user.has_tag(*tag)) {
            return Ok(());
        }
        let name = &user.name;
        let tags: Vec<&str> = tags.iter().map(|tag| tag.name()).collect();
        if let Some(outside) = user.outside() {
            return Err(outside::refusal(
                outside,
                &format!("{to} without the tag {}", tags.join(" or ")),
            ));
        }
        let text = format!(
            "user {name} may not {to}: this requires the tag {}; an administrator can grant it \
             with `bellwether user tags {} {}`",
            tags.join(" or "),
            quote_for_shell(name.as_str()),
            tags.last().copied().unwrap_or_default(),
        );
        Err(ErrorBody::not_done(ErrorCode::AccessRefused, text))
    }
}

/// The command that also permits `wanted` on `name`. It repeats the user's present patterns, because
/// `user permit` replaces all three.
fn permit_command(user: &User, host: &VirtualHost, wanted: Operation, name: &str) -> String {
    let mut words = vec![format!("bellwether user permit{}", vhost_flag(host))];
    for operation in [Operation::Configure, Operation::Write, Operation::Read] {
        // The name comes first, so that flags such as `(?i)` in the pattern do not apply to it.
        let added = (operation.name() == wanted.name()).then(|| Pattern::escape(name));
        let present = user.permitted(host).and_then(|permitted| operation.of(permitted));
        let present = present.map(Pattern::as_str).filter(|text| !text.is_empty());
        let choices: Vec<&str> = added.as_deref().into_iter().chain(present).collect();
        if !choices.is_empty() {
            words.push(flag_for_shell(operation.name(), &choices.join("|")));
        }
    }
    words.push(quote_for_shell(user.name.as_str()));
    words.join(" ")
}

/// The permissions of one connection, with a cache of its publish checks.
#[derive(Debug)]
pub struct Access {
    rights: Arc<Rights>,
    /// Addresses that the user may publish to. Refusals are not cached: thousands of them with
    /// their messages would take a megabyte per connection.
    permitted: HashSet<(ExchangeName, RoutingKey)>,
    /// The cache key that stands for all routing keys of an exchange. Stored to avoid creating one
    /// per frame.
    any_key: RoutingKey,
}

impl From<Arc<Rights>> for Access {
    fn from(rights: Arc<Rights>) -> Access {
        let any_key = RoutingKey::new("").expect("a routing key may be empty");
        Access { rights, permitted: HashSet::new(), any_key }
    }
}

/// A clone starts with an empty cache, so that a request's task can take one cheaply.
impl Clone for Access {
    fn clone(&self) -> Access {
        let rights = Arc::clone(&self.rights);
        Access { rights, permitted: HashSet::new(), any_key: self.any_key.clone() }
    }
}

impl Access {
    #[must_use]
    pub fn new(user: Option<Arc<User>>, host: VirtualHost) -> Access {
        Access::with_client_id(user, host, None)
    }

    pub fn with_client_id(
        user: Option<Arc<User>>,
        host: VirtualHost,
        client_id: Option<Arc<str>>,
    ) -> Access {
        Access::from(Arc::new(Rights { user, host, client_id, catalog: None, questions: None }))
    }

    #[must_use]
    pub fn rights(&self) -> &Arc<Rights> {
        &self.rights
    }

    #[must_use]
    pub fn user(&self) -> Option<&Arc<User>> {
        self.rights.user.as_ref()
    }

    /// Replaces the user after its record has changed, and clears the cache.
    pub fn replace(&mut self, user: Arc<User>) {
        *self = Access::from(Arc::new(Rights { user: Some(user), ..Rights::clone(&self.rights) }));
    }

    /// Checks that the user may publish to an address.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], naming the missing permission.
    pub fn may_publish(
        &mut self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<(), ErrorBody> {
        if self.rights.user.is_none() {
            return Ok(());
        }
        let key = if self.rights.depends_on_key(exchange) { key } else { &self.any_key };
        let address = (exchange.clone(), key.clone());
        if self.permitted.contains(&address) {
            return Ok(());
        }
        self.rights.may_publish(exchange, &address.1)?;
        if self.permitted.len() >= PERMITTED_CACHE_MAX {
            self.permitted.clear();
        }
        self.permitted.insert(address);
        Ok(())
    }

    /// Frees the cache if it has grown large.
    pub fn shrink(&mut self) {
        free_if_large(&mut self.permitted, HashSet::capacity);
    }
}

#[cfg(test)]
mod tests;
