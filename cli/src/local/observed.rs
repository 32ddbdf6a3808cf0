//! What the brokers saw of an application under `dev`. A leader's counters end with it, so they are
//! sampled. Their sums are too low after a failover, and appear only in the JSON.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::stats::{
    ClientQuery, ConnectionStats, QueueQuery, QueueStats, Rates, Traffic,
};
use bellwether_cluster::stats::Risk;
use serde_json::{Value, json};

use super::chaos::FaultCount;
use super::clients::Clients;
use crate::commands::table::{grouped, print_line, print_table, table};
use crate::outcome::Failure;

/// The name of the connections that take the samples.
pub const OBSERVER: &str = "bellwether dev";

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);
const QUEUES_MAX: usize = 10_000;

/// The cluster at one moment.
pub struct Sample {
    is_complete: bool,
    queues: Vec<QueueStats>,
    connections: Vec<ConnectionStats>,
}

/// The sum of all samples.
#[derive(Default)]
pub struct Observed {
    /// By virtual host and name.
    queues: BTreeMap<(String, String), Counts>,
    /// The samples that have begun, and the newest that was added.
    begun: u64,
    added: u64,
}

#[derive(Default)]
struct Counts {
    total: Traffic,
    last: Traffic,
    left: u64,
}

impl Sample {
    async fn take(client: &Client) -> Result<Sample, Failure> {
        let (queues, clients) = (QueueQuery::default(), ClientQuery::default());
        let (queues, mut connections) =
            tokio::try_join!(client.queue_stats(&queues), client.connections(&clients),)?;
        connections.items.retain(|it| it.client_name.as_deref() != Some(OBSERVER));
        Ok(Sample {
            is_complete: connections.unanswered.is_empty(),
            queues: queues.items,
            connections: connections.items,
        })
    }

    /// Whether every broker answers, and every queue has a leader and all its replicas.
    pub fn is_recovered(&self) -> bool {
        let is_replicated = |it: &QueueStats| it.summary.in_sync.len() >= it.summary.replicas.len();
        self.is_complete && self.queues.iter().all(|it| it.activity.is_some() && is_replicated(it))
    }

    pub fn queues_of(&self, broker: u32) -> impl Iterator<Item = &QueueStats> {
        self.queues.iter().filter(move |it| it.summary.leader.is_some_and(|id| id.0 == broker))
    }

    pub fn busy_queues_of(&self, broker: u32) -> usize {
        let activities = self.queues_of(broker).filter_map(|it| it.activity);
        activities.filter(|it| it.rates != Rates::default()).count()
    }

    pub fn connections_of(&self, broker: u32) -> impl Iterator<Item = &str> {
        self.connections.iter().filter(move |it| it.broker.0 == broker).map(|it| it.name.as_str())
    }
}

impl Observed {
    /// Takes a sample and adds it.
    pub async fn sample(observed: &RefCell<Observed>, client: &Client) -> Result<Sample, Failure> {
        observed.borrow_mut().begun += 1;
        let number = observed.borrow().begun;
        let taken = tokio::time::timeout(SAMPLE_TIMEOUT, Sample::take(client)).await;
        let sample = taken.map_err(|_| Failure::not_done("the brokers did not answer"))??;
        // An overtaken sample would look like a new leader's.
        let mut observed = observed.borrow_mut();
        if number > observed.added {
            observed.added = number;
            observed.add(&sample);
        }
        Ok(sample)
    }

    fn add(&mut self, sample: &Sample) {
        let key = |it: &QueueStats| (it.virtual_host.to_string(), it.summary.name.to_string());
        let existing: BTreeSet<_> = sample.queues.iter().map(key).collect();
        for (_, deleted) in self.queues.iter_mut().filter(|(key, _)| !existing.contains(*key)) {
            deleted.left = 0;
        }
        for queue in &sample.queues {
            let has_room = self.queues.len() < QUEUES_MAX || self.queues.contains_key(&key(queue));
            if let Some(activity) = queue.activity.filter(|_| has_room) {
                let counts = self.queues.entry(key(queue)).or_default();
                counts.add(activity.traffic);
                counts.left = activity.ready + activity.unacked;
            }
        }
    }

    pub fn to_json(&self, faults: FaultCount, clients: &Clients) -> Value {
        let queues = self.queues.iter().map(|((host, name), Counts { total, left, .. })| {
            json!({
                "vhost": host,
                "name": name,
                "published": total.published,
                "acked": total.acked,
                "redelivered": total.redelivered,
                "left": left,
            })
        });
        json!({ "summary": {
            "faults": faults.all,
            "noticed_faults": faults.noticed,
            "exact": false,
            "queues": queues.collect::<Vec<_>>(),
            "without_confirms": clients.with_risk(Risk::Unconfirmed),
            "with_automatic_acks": clients.with_risk(Risk::AutomaticAcks),
            "with_clean_sessions": clients.with_risk(Risk::CleanSession),
        }})
    }

    pub fn print(&self, faults: FaultCount, clients: &Clients) -> Result<(), Failure> {
        let FaultCount { all, noticed, .. } = faults;
        print_line(&format!("\nFaults: {all}, of which {noticed} met a connection or a queue."))?;
        if !self.queues.is_empty() {
            let mut rows = table(&["vhost", "queue", "messages left"]);
            for ((host, name), counts) in &self.queues {
                rows.add_row([host.clone(), name.clone(), grouped(counts.left)]);
            }
            print_line("")?;
            print_table(&rows)?;
        }
        for (risk, what) in [
            (Risk::Unconfirmed, "published without confirms or receipts, or with QoS 0"),
            (Risk::AutomaticAcks, "consumed with automatic acks, or with QoS 0"),
            (Risk::CleanSession, "subscribed without a persistent session"),
        ] {
            let named = clients.with_risk(risk);
            if !named.is_empty() {
                print_line(&format!("\nThese {what}, and can lose messages in a failover:"))?;
            }
            for client in named {
                print_line(&format!("  {}", client.replace('\n', " ")))?;
            }
        }
        Ok(())
    }
}

impl Counts {
    fn add(&mut self, now: Traffic) {
        let has_new_leader = self.last.since(now) != Traffic::default();
        self.total += if has_new_leader { now } else { now.since(self.last) };
        self.last = now;
    }
}
