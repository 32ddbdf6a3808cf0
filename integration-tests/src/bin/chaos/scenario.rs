//! The chaos scenario: the topology and the clients that load it.
//!
//! A fanout exchange feeds three of four plain queues. A topic exchange reaches the same three by
//! several routes, including another exchange, and the fourth through its alternate exchange.
//! Producers and consumers vary in behaviour and message size. A fifth queue keeps its backlog
//! until the end, and another is repeatedly deleted and redeclared. Further queues cover
//! priorities, retry delays, dead letters, TTLs, length limits, a single active consumer, requests
//! and policy changes.

mod amqp;
mod background;
mod held;
mod pipeline;
mod stream;

use std::time::Duration;

use anyhow::Result;
use bellwether_client::{
    DeadLetters, ExchangeKind, ExchangeName, ExchangeOptions, QueueLimits, QueueOptions,
    RetryDelays, RoutingKey,
};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::load::{
    ConsumerSpec, HeldBy, PARTITIONS, Pipeline, ProducerSpec, QueueSpec, Removal,
};
use bellwether_protocol::topic_log;

use crate::options::Only;

/// The index into [`Scenario::permanent_queues`] of the queue that has no consumer until the end.
const RESTING: usize = 4;
/// Indexes into [`Scenario::permanent_queues`] of the queues with priorities and retry delays, with
/// a delivery limit, for dead letters, and with a TTL and a length limit.
const URGENT: usize = 5;
const FAILING: usize = 6;
const LETTERS: usize = 7;
const FLEETING: usize = 8;
/// Indexes of the queues with a single active consumer, for requests, and with a changing policy.
/// The last has no consumers until the end.
const ORDERLY: usize = 9;
const ASKED: usize = 10;
const RULED: usize = 11;

/// The ack timeouts of a consumer that pulls, and of one that leaves some messages unsettled.
const PULLS_WITHIN: Duration = Duration::from_secs(10);
const FORGETS_WITHIN: Duration = Duration::from_millis(1_500);
/// More than one chunk of the replication stream.
const LARGE_BYTES: usize = 400_000;
/// The rate of the slowest producers. Gaps shorter than their publish interval are not visible.
const SLOW_PER_SECOND: u32 = 20;

/// The producers of the queue with large messages slow down this far ahead of its consumer.
const LAG_SECONDS_MAX: u64 = 15;

/// The names and sizes of a run's topology.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The prefix of all queue and exchange names.
    pub prefix: String,
    /// Seeds the consumers' choices.
    pub seed: u64,
    /// Replicas per queue.
    pub replicas: u8,
    /// Whether AMQP clients and their queues take part.
    pub amqp: bool,
    /// The same for AMQP 1.0.
    pub amqp10: bool,
    /// Whether MQTT clients and the topic log take part.
    pub mqtt: bool,
    /// Whether the topic log is the only queue.
    pub only_mqtt: bool,
    /// The workload that runs alone, if one does.
    pub only: Option<Only>,
    /// Whether the deduplicating queues and their AMQP clients take part.
    pub resends: bool,
    /// Whether the partitioned stream and its groups take part.
    pub partitions: bool,
    /// Whether the permanent queues are the only ones, without large messages.
    pub small: bool,
    /// The workloads of scheduled and grouped messages: see [`Scenario::add_held_messages`].
    pub held: Vec<HeldBy>,
    /// The streams with a size limit and with an age limit: see [`Scenario::add_streams`].
    pub streams: Option<[String; 2]>,
    /// See [`Scenario::add_pipeline`].
    pub pipeline: Option<Pipeline>,
}

impl Scenario {
    /// The names of the native queues that last for the whole run.
    pub fn permanent_queues(&self) -> Vec<String> {
        let plain = ["steady", "shared", "restless", "alone", "resting"];
        let others = ["urgent", "failing", "letters", "fleeting", "orderly", "asked", "ruled"];
        plain.iter().chain(&others).map(|name| format!("{}-{name}", self.prefix)).collect()
    }

    /// The name of the queue that is deleted and redeclared, and of its exchange.
    fn reborn(&self) -> String {
        format!("{}-reborn", self.prefix)
    }

    /// The queue that deduplicates by message id, the one behind a deduplicating exchange, and the
    /// one that gets dead letters.
    pub fn resent_queues(&self) -> [String; 3] {
        ["resent", "resent-routed", "resent-expired"].map(|name| format!("{}-{name}", self.prefix))
    }

    pub fn partitioned_stream(&self) -> String {
        format!("{}-parts", self.prefix)
    }

    fn partition_names(&self) -> Vec<String> {
        (0..PARTITIONS).map(|index| format!("{}-{index}", self.partitioned_stream())).collect()
    }

    fn pipeline_queues(&self) -> Vec<String> {
        self.pipeline.iter().flat_map(Pipeline::queues).collect()
    }

    /// The names of all queues.
    pub fn queue_names(&self) -> Vec<String> {
        if let Some(only) = self.only {
            return match only {
                Only::Partitions => self.partition_names(),
                Only::Pipeline => self.pipeline_queues(),
                Only::Resends => self.resent_queues().to_vec(),
            };
        }
        if self.small {
            return self.permanent_queues();
        }
        let mut amqp = if self.amqp { self.amqp_queues(false).to_vec() } else { Vec::new() };
        if self.amqp10 {
            amqp.extend(self.amqp_queues(true));
        }
        if self.partitions {
            amqp.extend(self.partition_names());
        }
        if self.resends {
            amqp.extend(self.resent_queues());
        }
        let held = self.held.iter().flat_map(HeldBy::queues).collect();
        let streams = self.streams.iter().flatten().cloned().collect();
        let mqtt = if self.mqtt { vec![topic_log::QUEUE.to_owned()] } else { Vec::new() };
        if self.only_mqtt {
            return mqtt;
        }
        let pipeline = self.pipeline_queues();
        [self.permanent_queues(), vec![self.reborn()], amqp, held, streams, pipeline, mqtt].concat()
    }

    /// The queues whose data the corruption faults may choose. They are never deleted.
    pub fn corruptible_queues(&self) -> Vec<String> {
        let (mut names, permanent) = (self.queue_names(), self.permanent_queues());
        names.retain(|name| {
            permanent.contains(name)
                || self.resent_queues().contains(name)
                || self.partition_names().contains(name)
                || self.pipeline_queues().contains(name)
                || name == topic_log::QUEUE
        });
        names
    }

    /// The exchange that copies to the first three queues.
    fn fanout(&self) -> String {
        format!("{}-fanout", self.prefix)
    }

    /// The topic exchange, the exchange bound to it, and its alternate exchange.
    fn topic(&self) -> [String; 3] {
        ["topic", "copies", "lost"].map(|name| format!("{}-{name}", self.prefix))
    }

    /// The options of the queue at this index of [`Scenario::permanent_queues`].
    fn options(&self, at: usize) -> Result<QueueOptions> {
        let retries =
            RetryDelays { first_ms: 100, factor_percent: 200, jitter_percent: 20, most_ms: 1_000 };
        let none = QueueLimits::default();
        let limits = match at {
            URGENT => QueueLimits { max_priority: Some(9), retries: Some(retries), ..none },
            FAILING => QueueLimits { delivery_limit: Some(2), ..none },
            FLEETING => QueueLimits { message_ttl_ms: Some(2_000), max_length: Some(500), ..none },
            _ => none,
        };
        let dead_letters = match at {
            FAILING | RULED => DeadLetters {
                exchange: Some(ExchangeName::default()),
                routing_key: Some(RoutingKey::new(&self.permanent_queues()[LETTERS])?),
            },
            _ => DeadLetters::default(),
        };
        let single_active_consumer = at == ORDERLY;
        Ok(QueueOptions { limits, dead_letters, single_active_consumer, ..QueueOptions::default() })
    }

    /// Declares queues, exchanges and bindings.
    pub async fn declare(&self, driver: &Driver) -> Result<()> {
        let names = self.permanent_queues();
        for (at, name) in names.iter().enumerate() {
            let options = QueueOptions { replicas: self.replicas, ..self.options(at)? };
            driver.client().declare_with(name, options).await?;
        }
        driver.declare_fanout(&self.fanout()).await?;
        for name in &names[..3] {
            driver.bind(&self.fanout(), name, "").await?;
        }
        let [topic, copies, lost] = self.topic();
        let internal = ExchangeOptions { internal: true, ..ExchangeKind::Fanout.into() };
        let alternate = Some(ExchangeName::new(&lost)?);
        let options = ExchangeOptions { alternate, ..ExchangeKind::Topic.into() };
        let client = driver.client();
        client.declare_exchange(&self.reborn(), ExchangeKind::Direct).await?;
        client.declare_exchange(&copies, internal.clone()).await?;
        client.declare_exchange(&lost, internal).await?;
        client.declare_exchange(&topic, options).await?;
        client.bind_exchange(&topic, &copies, "order.#").await?;
        // The bindings form a cycle and reach the second queue twice. It must get each message
        // once.
        client.bind_exchange(&copies, &topic, "").await?;
        for (exchange, queue, key) in [
            (&copies, &names[0], ""),
            (&copies, &names[1], ""),
            (&topic, &names[1], "#.eu"),
            (&topic, &names[2], "order.*"),
            (&lost, &names[3], ""),
        ] {
            driver.bind(exchange, queue, key).await?;
        }
        Ok(())
    }

    /// Deletes the queues and exchanges.
    pub async fn delete(&self, driver: &Driver) -> Result<()> {
        let [topic, copies, lost] = self.topic();
        for exchange in [self.fanout(), topic, copies, lost, self.reborn()] {
            driver.client().delete_exchange(exchange).await?;
        }
        for name in self.queue_names() {
            driver.client().delete(&name).await?;
        }
        Ok(())
    }

    /// The long-lived queues with their consumers.
    pub fn queues(&self) -> Vec<QueueSpec> {
        let with_seed = |add: u64| ConsumerSpec {
            seed: self.seed.wrapping_add(add),
            ..ConsumerSpec::default()
        };
        let sloppy =
            |add| ConsumerSpec { returns_per_mille: 20, rejects_per_mille: 5, ..with_seed(add) };
        let restless = |add| ConsumerSpec { leaves_after: 2_000, prefetch: 100, ..sloppy(add) };
        // This consumer pulls, with an ack timeout that outlasts most faults.
        let pulls = |add| ConsumerSpec { pulls_within: Some(PULLS_WITHIN), ..restless(add) };
        let forgets = |add| ConsumerSpec {
            prefetch: 20,
            pulls_within: Some(FORGETS_WITHIN),
            hangs_per_mille: 20,
            ..sloppy(add)
        };
        let replies =
            |add| ConsumerSpec { prefetch: 50, rejects_per_mille: 0, replies: true, ..sloppy(add) };
        let consumers = [
            vec![with_seed(1)],
            vec![sloppy(2), sloppy(3)],
            vec![restless(4), pulls(5), with_seed(6), forgets(19)],
            vec![ConsumerSpec { prefetch: 20, ..sloppy(7) }],
            vec![with_seed(8)],
            vec![ConsumerSpec { returns_per_mille: 100, prefetch: 50, ..restless(14) }, sloppy(15)],
            vec![ConsumerSpec { returns_per_mille: 200, rejects_per_mille: 50, ..with_seed(16) }],
            vec![with_seed(17)],
            vec![ConsumerSpec { prefetch: 10, ..sloppy(18) }],
            Vec::new(),
            vec![replies(20), ConsumerSpec { leaves_after: 200, ..replies(21) }],
            vec![with_seed(22)],
        ];
        let of = |(name, consumers): (&String, Vec<ConsumerSpec>)| QueueSpec::new(name, consumers);
        let mut queues: Vec<QueueSpec> =
            self.permanent_queues().iter().zip(consumers).map(of).collect();
        queues[1].raw_consumers = vec![
            ConsumerSpec { prefetch: 40, ..sloppy(9) },
            ConsumerSpec { prefetch: 60, ..restless(10) },
            ConsumerSpec { prefetch: 5, ..sloppy(11) },
            forgets(23),
        ];
        let in_turn = |add| ConsumerSpec { leaves_after: 500, prefetch: 200, ..sloppy(add) };
        queues[ORDERLY].raw_consumers = vec![in_turn(24), in_turn(25), in_turn(26)];
        queues[ORDERLY].single_active = true;
        // These queues keep a backlog, so that dead letters are available to redrive.
        for at in [RESTING, LETTERS, RULED] {
            queues[at].rests = true;
        }
        queues[FAILING].removal_policy = Removal::Letter(LETTERS);
        queues[RULED].removal_policy = Removal::Letter(LETTERS);
        queues[FLEETING].removal_policy = Removal::Removed;
        // A request expires when its requester stops waiting.
        queues[ASKED].removal_policy = Removal::Removed;
        // Requests are a background workload.
        queues[ASKED].rests = self.small;
        queues
    }

    /// The producers, each with the indexes of the queues that it reaches.
    pub fn producers(&self, per_second: u32, bytes: usize) -> Vec<(ProducerSpec, Vec<usize>)> {
        let spec = |spec: ProducerSpec| ProducerSpec { per_second, bytes, ..spec };
        let name = |of: &str| format!("chaos-{}-{of}", self.seed);
        let queues = self.permanent_queues();
        let mut producers: Vec<(ProducerSpec, Vec<usize>)> = queues
            .iter()
            .enumerate()
            .filter(|(at, _)| ![LETTERS, ASKED].contains(at))
            .map(|(at, queue)| {
                let to_queue = ProducerSpec::to_queue(&name(&at.to_string()), queue);
                (spec(ProducerSpec { urgent: at == URGENT, ..to_queue }), vec![at])
            })
            .collect();
        let mut to_all = spec(ProducerSpec::to_queue(&name("fanout"), ""));
        (to_all.exchange, to_all.varies_key) = (self.fanout(), true);
        producers.push((to_all, vec![0, 1, 2]));
        for (key, targets) in [("order.eu", vec![0, 1, 2]), ("invoice.us", vec![3])] {
            let mut by_topic = spec(ProducerSpec::to_queue(&name(key), key));
            [by_topic.exchange, ..] = self.topic();
            // Each message can become three, as with the fanout. The direct producers supply the
            // main load.
            let most = SLOW_PER_SECOND * 5;
            by_topic.per_second = if per_second == 0 { most } else { per_second.min(most) };
            producers.push((by_topic, targets));
        }
        if self.small {
            return producers;
        }
        let large = ProducerSpec {
            per_second: SLOW_PER_SECOND,
            bytes: LARGE_BYTES,
            ..ProducerSpec::to_queue(&name("large"), &queues[3])
        };
        producers.push((large, vec![3]));
        // A backlog pins segments, so a low rate is enough.
        for (spec, targets) in &mut producers {
            if matches!(targets[..], [RESTING | RULED]) {
                spec.per_second = SLOW_PER_SECOND;
            }
            // This queue's consumer has a small prefetch, and falls behind on a starved machine. No
            // deadline could hold for rebuilding a backlog that grows by 8 MB a second.
            if targets[..] == [3] && spec.per_second > 0 {
                spec.lag_max = Some(u64::from(spec.per_second) * LAG_SECONDS_MAX);
            }
        }
        producers
    }
}
