//! The rules for opening connections and channels: the limits of a virtual host and of a user.

use bellwether_cluster::stats::{ClientCounts, CountedConnection, LimitReached, Tenant};
use bellwether_protocol::client::{UserTag, limit};
use bellwether_protocol::error::ErrorCode;

use crate::audit_event::AuditEvent;
use crate::{Admission, Refusal, Rule, WayIn};

impl Admission {
    /// Admits the connection itself, as the last step of its login.
    pub async fn connect(&self, counts: &ClientCounts) -> Result<CountedConnection, Refusal> {
        if !self.is_counted() {
            return Ok(CountedConnection::default());
        }
        // Boxed, so that an open connection does not carry the memory of this wait.
        let added = Box::pin(counts.add(self.host(), self.rights().user())).await;
        added.map_err(|LimitReached { tenant, max }| {
            let whose = match tenant {
                Tenant::VirtualHost(host) => format!("vhost '{host}'"),
                Tenant::User(user) => format!("user '{user}'"),
            };
            self.refuse_at_limit("connection", max, &whose, limit::CONNECTIONS)
        })
    }

    /// Admits and counts an AMQP 0-9-1 channel or an AMQP 1.0 session.
    pub fn open_channel(&self, connection: &mut CountedConnection) -> Result<(), Refusal> {
        let max = self.user().and_then(|user| user.limit(limit::CHANNELS)).unwrap_or(u64::MAX);
        if connection.try_add_channel(max) {
            return Ok(());
        }
        let user = self.user().map_or("", |user| user.name.as_str());
        Err(self.refuse_at_limit("channel", max, &format!("user '{user}'"), limit::CHANNELS))
    }

    fn is_counted(&self) -> bool {
        match self.connection.way_in {
            WayIn::ClientPort => true,
            // A user who may lift a limit must still be able to do so with the CLI.
            WayIn::Native => self.user().is_some_and(|user| !user.has_tag(UserTag::Administrator)),
            // The broker opens these itself, within limits of their own.
            WayIn::Http | WayIn::Link | WayIn::ImportedLink => false,
        }
    }

    fn refuse_at_limit(&self, what: &str, max: u64, whose: &str, name: &str) -> Refusal {
        let text = format!(
            "{what} limit ({max}) is reached for {whose}; close unused {what}s, or have an \
             administrator raise {name}"
        );
        let refusal = Rule::Limit.refusal(ErrorCode::ConnectionLimit, text);
        self.refuse(&AuditEvent::new("open another", &what), refusal)
    }
}
