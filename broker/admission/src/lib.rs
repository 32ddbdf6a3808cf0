//! The admission layer: the rules for what a client may do, whichever way it came in. A frontend
//! parses a request, asks its connection's [`Admission`], and translates a [`Refusal`] into its own
//! error. The layer counts and audits every refusal.
//!
//! *Invariants:*
//! - A client's request reaches the shards or the metadata only with a proof that this crate made:
//!   an [`AdmittedRequest`], or an [`AddressPermit`] and a [`MessagePermit`].
//! - A request is admitted once. Retries, transfers, settles and acknowledgements do not come here,
//!   so no refusal concerns a stored message (G4) or blocks a drain.
//! - Permissions are checked first, so that a refusal does not reveal what exists.
//! - The layer only decides. It reads the metadata, and changes none of it.
//! - A check may block while a login service answers, so its caller holds no shared lock.

mod audit;
mod audit_event;
mod connect;
mod consume;
mod names;
mod ownership;
mod publish;
mod request;
mod user_id;

use std::net::IpAddr;
use std::sync::Arc;

use audit_event::AuditLimiter;
use bellwether_cluster::auth::{Access, Rights, User, Users};
use bellwether_cluster::config::Limits;
use bellwether_cluster::metadata::{Catalog, Declarations};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use bellwether_telemetry::metrics::Metrics;
pub use consume::Reads;
pub use names::{built_in_exchange, is_reserved, is_retyped, retyped_built_ins};
pub use ownership::OwnedQueue;
use parking_lot::Mutex;
pub use publish::{AddressPermit, MessageOutline, MessagePermit, record_publish_spans};
pub use request::{AdmittedRequest, RequestPermit};

/// How a client has come in. The few rules that differ match on this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WayIn {
    Native,
    /// A native session that the HTTP API has opened for its caller.
    Http,
    /// AMQP 0-9-1, AMQP 1.0, MQTT, STOMP or the stream protocol.
    ClientPort,
    /// A shovel or federation link of this broker, which acts as its owner.
    Link,
    /// A link that an administrator has imported.
    ImportedLink,
}

/// A refused request. Nothing of it was done.
#[derive(Clone, Debug)]
pub struct Refusal {
    pub rule: Rule,
    pub error: ErrorBody,
}

/// The kind of rule that refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Permission,
    ReservedName,
    Ownership,
    UserId,
    Limit,
}

impl Rule {
    fn refusal(self, code: ErrorCode, text: impl Into<String>) -> Refusal {
        Refusal { rule: self, error: ErrorBody::not_done(code, text) }
    }
}

impl From<Refusal> for ErrorBody {
    fn from(refusal: Refusal) -> ErrorBody {
        refusal.error
    }
}

/// What the admissions of many connections share.
pub struct AdmissionLayer {
    declarations: Declarations,
    metrics: Arc<Metrics>,
    refusal_lines: Mutex<audit::RefusalLines>,
}

impl AdmissionLayer {
    #[must_use]
    pub fn new(declarations: Declarations, metrics: Arc<Metrics>) -> Arc<AdmissionLayer> {
        Arc::new(AdmissionLayer { declarations, metrics, refusal_lines: Mutex::default() })
    }

    /// The admission of a connection that has logged in. It keeps these `limits`.
    #[must_use]
    pub fn open(
        self: &Arc<Self>,
        way_in: WayIn,
        access: Access,
        from: Option<IpAddr>,
        limits: &Limits,
    ) -> Admission {
        let connection = Connection {
            layer: Arc::clone(self),
            way_in,
            from,
            message_bytes_max: limits.message_bytes_max,
            transaction_bytes_max: limits.publish_bytes_in_flight_max,
            consumers_max: limits.consumers_per_connection_max,
            producers_max: limits.producers_per_connection_max,
            prefetch_max: limits.prefetch_max,
            owned: Mutex::default(),
            audit_limiter: AuditLimiter::default(),
        };
        let access = access.with_catalog(self.declarations.catalog());
        Admission { access, connection: Arc::new(connection) }
    }
}

/// Decides the requests of one connection. A clone keeps the rights that held when it was made.
#[derive(Clone)]
pub struct Admission {
    access: Access,
    connection: Arc<Connection>,
}

struct Connection {
    layer: Arc<AdmissionLayer>,
    way_in: WayIn,
    from: Option<IpAddr>,
    message_bytes_max: u64,
    transaction_bytes_max: u64,
    consumers_max: usize,
    producers_max: usize,
    prefetch_max: u32,
    owned: Mutex<ownership::OwnedQueues>,
    audit_limiter: AuditLimiter,
}

impl Admission {
    /// The client's IP address, if it has one.
    #[must_use]
    pub fn client_address(&self) -> Option<IpAddr> {
        self.connection.from
    }

    /// The user's rights, for naming the user and filtering what it sees.
    #[inline]
    #[must_use]
    pub fn rights(&self) -> &Arc<Rights> {
        self.access.rights()
    }

    #[must_use]
    pub fn user(&self) -> Option<&Arc<User>> {
        self.access.user()
    }

    /// Applies a change of the user. The caller drops its cached routes, and passes each of its
    /// consumers through [`Admission::consume`] again.
    pub fn replace_user(&mut self, user: Arc<User>) {
        self.access.replace(user);
    }

    /// Frees the cache of permitted addresses if it has grown large.
    pub fn shrink(&mut self) {
        self.access.shrink();
    }

    /// The admission for a will after the login has ended for `reason`, if any rights remain.
    #[must_use]
    pub fn after_logout(&self, users: &Users, reason: &str) -> Option<Admission> {
        let rights = Arc::new(self.rights().after_logout(users, reason)?);
        Some(Admission { access: Access::from(rights), connection: Arc::clone(&self.connection) })
    }

    fn host(&self) -> &VirtualHost {
        self.rights().host()
    }

    /// Only to ask whether the creation of a queue is still deferred.
    fn declarations(&self) -> &Declarations {
        &self.connection.layer.declarations
    }

    fn catalog(&self) -> &Catalog {
        self.declarations().catalog()
    }

    #[inline]
    fn metrics(&self) -> &Metrics {
        &self.connection.layer.metrics
    }
}

fn no_permission(error: ErrorBody) -> Refusal {
    Refusal { rule: Rule::Permission, error }
}
