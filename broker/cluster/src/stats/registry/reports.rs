//! What a broker under `bellwether dev` tells its parent about each client: one line of JSON on
//! standard output. Unlike a statistic, it misses no brief connection and outlives a killed broker.

use std::io::Write as _;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use super::events::ConnectionConsumers;
use super::{Entry, Registration, Registry};

/// A way in which a client can lose messages in a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Risk {
    /// It publishes without a confirm or receipt, or with QoS 0.
    Unconfirmed,
    /// It consumes with automatic acks, or with QoS 0.
    AutomaticAcks,
    /// Its subscriptions end with its connection.
    CleanSession,
}

/// A client has connected or, with `risk`, has taken a risk.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientReport {
    /// What stays the same when the client reconnects: its name, protocol and virtual host.
    pub name: String,
    pub protocol: String,
    pub virtual_host: String,
    pub risk: Option<Risk>,
    pub queue: Option<String>,
}

impl Registry {
    #[must_use]
    pub fn with_reports(self, reports_clients: bool) -> Registry {
        Registry { reports_clients, ..self }
    }

    pub(super) fn report(&self, entry: &Entry, risk: Option<Risk>, queue: Option<&str>) {
        if !self.reports_clients {
            return;
        }
        let stats = &entry.stats;
        let properties: serde_json::Value =
            serde_json::from_str(&stats.client_properties).unwrap_or_default();
        let name = stats.client_name.as_deref().or(properties["product"].as_str());
        let line = serde_json::json!(ClientReport {
            name: name.unwrap_or("unnamed").to_owned(),
            protocol: stats.protocol_name().to_owned(),
            virtual_host: stats.virtual_host.to_string(),
            risk,
            queue: queue.map(str::to_owned),
        });
        if let Err(error) = writeln!(std::io::stdout().lock(), "{line}") {
            tracing::debug!(%error, "the parent process does not take reports of clients");
        }
    }

    /// Reports a risk, the first time that the connection takes it.
    fn report_once(&self, entry: &Entry, risk: Risk) {
        let bit = 1 << risk as u8;
        if self.reports_clients && entry.reported_risks.fetch_or(bit, Ordering::Relaxed) & bit == 0
        {
            self.report(entry, Some(risk), None);
        }
    }
}

impl Registration {
    pub fn note_risk(&self, risk: Risk) {
        self.registry.report_once(&self.entry, risk);
    }
}

impl ConnectionConsumers {
    pub fn note_risk(&self, risk: Risk) {
        self.registry.report_once(&self.entry, risk);
    }
}
