//! The broker that a fault should hit, and the leaders before and after it.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, ensure};
use bellwether_client::Client;

use crate::command::Environment;

/// The leader and the epoch of each of the run's queues.
pub struct Terms(BTreeMap<String, (u32, u64)>);

pub struct Target {
    pub id: u32,
    address: String,
    rack: Option<String>,
}

impl Terms {
    /// Fails unless each queue has a leader.
    pub async fn of(client: &Client, queues: &[String]) -> Result<Terms> {
        let mut terms = BTreeMap::new();
        for name in queues {
            let queue = client.describe(name).await?.queue;
            let leader = queue.leader.with_context(|| format!("{name} has no leader"))?;
            terms.insert(name.clone(), (leader.0, queue.epoch.0));
        }
        Ok(Terms(terms))
    }

    /// The queues that `broker` led, and that have had an election or a handover since.
    pub fn ended_on(&self, broker: u32, later: &Terms) -> usize {
        let led = self.0.iter().filter(|(_, (leader, _))| *leader == broker);
        led.filter(|(name, term)| later.0.get(*name) != Some(term)).count()
    }

    /// The leader of a queue that `draw` selects.
    pub async fn target(&self, client: &Client, draw: u32) -> Result<Target> {
        ensure!(!self.0.is_empty(), "the run has no queues");
        let (leader, _) = Vec::from_iter(self.0.values())[draw as usize % self.0.len()];
        let found = Target::all(client).await?.into_iter().find(|it| it.id == *leader);
        found.with_context(|| format!("broker {leader} is not live"))
    }
}

impl Target {
    /// The live brokers.
    pub async fn all(client: &Client) -> Result<Vec<Target>> {
        let conditions = client.broker_conditions(None, 0).await?;
        let brokers = client.cluster_status().await?.brokers.into_iter().map(|it| Target {
            id: it.address.broker.0,
            rack: conditions.of(it.address.broker).and_then(|it| it.rack.clone()),
            address: it.address.address,
        });
        Ok(brokers.collect())
    }

    pub fn environment(&self) -> Environment {
        let host = self.address.rsplit_once(':').map_or(&self.address[..], |(host, _)| host);
        let values = [
            ("ID", self.id.to_string()),
            ("HOST", host.trim_matches(['[', ']']).to_owned()),
            ("RACK", self.rack.clone().unwrap_or_default()),
        ];
        values.map(|(name, value)| (format!("CHAOS_TARGET_{name}"), value)).to_vec()
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {} ({})", self.id, self.address.escape_debug())
    }
}
