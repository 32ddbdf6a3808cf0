//! What the brokers saw of an application under `dev`. A leader's counters end with it, so they are
//! sampled, and their sums are lower bounds.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::stats::{
    ChannelStats, ClientQuery, ConnectionStats, ConsumerStats, QueueQuery, QueueStats, Rates,
    Traffic,
};
use serde_json::{Value, json};

use crate::commands::table::{grouped, print_line, print_table, table};
use crate::outcome::Failure;

/// The name of the connections that take the samples.
pub const OBSERVER: &str = "bellwether dev";

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);
const QUEUES_MAX: usize = 10_000;
const CLIENTS_MAX: usize = 100;

/// The cluster at one moment.
pub struct Sample {
    is_complete: bool,
    queues: Vec<QueueStats>,
    connections: Vec<ConnectionStats>,
    channels: Vec<ChannelStats>,
    consumers: Vec<ConsumerStats>,
}

/// The sum of all samples.
#[derive(Default)]
pub struct Observed {
    /// By virtual host and name.
    queues: BTreeMap<(String, String), Counts>,
    without_confirms: BTreeSet<String>,
    with_automatic_acks: BTreeSet<String>,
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
        let (queues, mut connections, channels, consumers) = tokio::try_join!(
            client.queue_stats(&queues),
            client.connections(&clients),
            client.channels(&clients),
            client.consumers(&clients),
        )?;
        connections.items.retain(|it| it.client_name.as_deref() != Some(OBSERVER));
        Ok(Sample {
            is_complete: connections.unanswered.is_empty(),
            queues: queues.items,
            connections: connections.items,
            channels: channels.items,
            consumers: consumers.items,
        })
    }

    /// Whether every broker answers, and every queue has a leader and all its replicas.
    pub fn is_recovered(&self) -> bool {
        let is_replicated = |it: &QueueStats| it.summary.in_sync.len() >= it.summary.replicas.len();
        self.is_complete && self.queues.iter().all(|it| it.activity.is_some() && is_replicated(it))
    }

    pub fn busy_queues_of(&self, broker: u32) -> usize {
        let led =
            self.queues.iter().filter(|it| it.summary.leader.is_some_and(|id| id.0 == broker));
        led.filter_map(|it| it.activity).filter(|it| it.rates != Rates::default()).count()
    }

    pub fn connections_of(&self, broker: u32) -> impl Iterator<Item = &str> {
        self.connections.iter().filter(move |it| it.broker.0 == broker).map(|it| it.name.as_str())
    }

    /// Describes a connection by what stays the same when it reconnects.
    fn client_of(&self, connection: &str) -> Option<String> {
        let found = self.connections.iter().find(|it| it.name == connection)?;
        let properties: Value = serde_json::from_str(&found.client_properties).unwrap_or_default();
        let name = found.client_name.as_deref().or(properties["product"].as_str());
        let (protocol, host) = (found.protocol_name(), &found.virtual_host);
        Some(format!("{} ({protocol}, vhost {host})", name.unwrap_or("unnamed")))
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
        for channel in &sample.channels {
            // An AMQP 1.0 session has links, and no confirm mode.
            let is_unconfirmed =
                !channel.confirm && !channel.transactional && channel.links.is_none();
            let has_published = channel.published.is_some_and(|it| it.total > 0);
            if is_unconfirmed && has_published && self.without_confirms.len() < CLIENTS_MAX {
                self.without_confirms.extend(sample.client_of(&channel.connection));
            }
        }
        for consumer in &sample.consumers {
            let is_automatic = !consumer.ack_required && consumer.stream_subscription.is_none();
            if is_automatic && self.with_automatic_acks.len() < CLIENTS_MAX {
                let client = sample.client_of(&consumer.connection);
                self.with_automatic_acks
                    .extend(client.map(|it| format!("{it} on {}", consumer.queue)));
            }
        }
    }

    pub fn to_json(&self, faults: u64) -> Value {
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
            "faults": faults,
            "queues": queues.collect::<Vec<_>>(),
            "without_confirms": self.without_confirms,
            "with_automatic_acks": self.with_automatic_acks,
        }})
    }

    pub fn print(&self, faults: u64) -> Result<(), Failure> {
        print_line(&format!(
            "\nFaults: {faults}. The brokers' counts are sampled, so they are lower bounds:\n"
        ))?;
        let mut rows = table(&["vhost", "queue", "published", "acked", "redelivered", "left"]);
        for ((host, name), Counts { total, left, .. }) in &self.queues {
            let counts = [total.published, total.acked, total.redelivered, *left].map(grouped);
            rows.add_row([host.clone(), name.clone()].into_iter().chain(counts));
        }
        print_table(&rows)?;
        for (clients, what) in [
            (&self.without_confirms, "published without confirms"),
            (&self.with_automatic_acks, "consumed with automatic acks"),
        ] {
            if !clients.is_empty() {
                print_line(&format!("\nThese {what}, and can lose messages in a failover:"))?;
            }
            for client in clients {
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
