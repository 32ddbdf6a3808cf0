//! The clients that the brokers under `dev` have reported, and the risks that they have taken.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_cluster::stats::{ClientReport, Risk};
use tokio::sync::watch;

use super::observed::OBSERVER;

/// The most clients that are named for one risk.
const CLIENTS_MAX: usize = 100;

#[derive(Clone, Debug, Default)]
pub struct Clients(watch::Sender<Reported>);

#[derive(Debug, Default)]
struct Reported {
    has_connected: bool,
    at_risk: BTreeMap<Risk, BTreeSet<String>>,
}

impl Clients {
    /// Takes a line of a broker's output, if it is a report.
    pub fn add_line(&self, line: &str) {
        let report = serde_json::from_str::<ClientReport>(line).ok();
        let Some(report) = report.filter(|report| report.name != OBSERVER) else { return };
        let ClientReport { name, protocol, virtual_host, risk, queue } = report;
        self.0.send_modify(|reported| {
            reported.has_connected = true;
            let named = risk.map(|risk| reported.at_risk.entry(risk).or_default());
            if let Some(named) = named.filter(|named| named.len() < CLIENTS_MAX) {
                let queue = queue.map(|queue| format!(" on {queue}")).unwrap_or_default();
                named.insert(format!("{name} ({protocol}, vhost {virtual_host}){queue}"));
            }
        });
    }

    pub fn has_connected(&self) -> bool {
        self.0.borrow().has_connected
    }

    pub async fn first_connection(&self) {
        let mut changes = self.0.subscribe();
        changes.wait_for(|it| it.has_connected).await.expect("`self` holds the sender");
    }

    pub fn with_risk(&self, risk: Risk) -> BTreeSet<String> {
        self.0.borrow().at_risk.get(&risk).cloned().unwrap_or_default()
    }
}
