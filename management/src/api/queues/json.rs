//! A queue in RabbitMQ's form.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use bellwether_client::admin::{Epoch, QueueId};
use bellwether_client::stats::{QueueActivity, QueueState, QueueStats, ReplicaLag};
use bellwether_client::{BrokerId, PolicyName, QueueClass, QueueName, VirtualHost};
use bellwether_definitions::{Queue, policy};
use bellwether_protocol::stream::QUEUE_TYPE_ARGUMENT;
use serde_json::{Value, json};

use crate::api::figures::{History, counts, write_length_rates, write_message_stats};
use crate::api::input::Parameters;
use crate::api::nodes::{node_name, node_names};
use crate::api::writer::{self, Object};
use crate::operations::{deduplication, kept};
use crate::{ApiError, Caller};

/// Converts the queues of one response.
#[derive(Default)]
pub(super) struct Presenter {
    pub has_stats: bool,
    has_lengths: bool,
    allows_unknown: bool,
    /// The definitions of the policies that apply to these queues.
    policies: BTreeMap<(VirtualHost, PolicyName), Value>,
    now_ms: u64,
}

impl Presenter {
    pub async fn new(
        caller: &Caller,
        parameters: &Parameters,
        queues: &[QueueStats],
    ) -> Result<Presenter, ApiError> {
        let has_stats = !parameters.flag("disable_stats")?;
        let mut policies = BTreeMap::new();
        let with_policy = queues.iter().filter(|queue| queue.summary.policy.is_some());
        let hosts: BTreeSet<&VirtualHost> = with_policy.map(|queue| &queue.virtual_host).collect();
        for host in hosts {
            for details in caller.client(host).await?.policy_details().await? {
                let definition = policy::to_json(&details, host)["definition"].take();
                policies.insert((host.clone(), details.policy.name), definition);
            }
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Presenter {
            has_stats,
            has_lengths: has_stats || parameters.flag("enable_queue_totals")?,
            allows_unknown: parameters.flag("allow_unknown")?,
            policies,
            now_ms: now.as_millis() as u64,
        })
    }

    /// Refuses to show a queue whose length is unknown. Autoscalers such as KEDA read a missing
    /// count as zero, and would stop the consumers of a full queue.
    pub fn check_known(&self, queue: &QueueStats) -> Result<(), ApiError> {
        if queue.activity.is_some() || !self.has_lengths || self.allows_unknown {
            return Ok(());
        }
        Err(ApiError::unavailable(format!(
            "the length of queue '{}' in vhost '{}' is unknown because no leader answered; try \
             again, or add allow_unknown=true to get the other fields. If this persists, \
             `bellwether queue explain` says why",
            queue.summary.name, queue.virtual_host
        )))
    }

    /// Only a request for one queue has its `history`.
    pub fn queue(&self, queue: &QueueStats, history: Option<History<'_>>, out: &mut Object<'_>) {
        write_declaration(queue, out);
        write_replication(queue, out);
        self.write_settings(queue, out);
        let Some(activity) = queue.activity.as_ref().filter(|_| self.has_lengths) else { return };
        let history = history.filter(|_| self.has_stats);
        match history {
            Some(history) => out.fields(&history.lengths(activity.due(), activity.unacked)),
            None => {
                for (name, count) in counts(activity.due(), activity.unacked) {
                    out.field(name, count);
                }
            }
        }
        out.field("messages_delayed", activity.delayed);
        if self.has_stats {
            self.write_figures(activity, history, out);
        }
    }

    fn write_settings(&self, queue: &QueueStats, out: &mut Object<'_>) {
        let policy = queue.summary.policy.as_ref();
        out.field("policy", policy.map(PolicyName::as_str));
        out.field("operator_policy", queue.operator_policy.as_ref().map(|(name, _)| name.as_str()));
        out.object("effective_policy_definition", |out| {
            let key = policy.map(|name| (queue.virtual_host.clone(), name.clone()));
            let definition = key.and_then(|key| self.policies.get(&key)).unwrap_or(&Value::Null);
            match &queue.operator_policy {
                Some((_, caps)) => out.fields(&policy::capped(definition, caps)),
                None => out.fields(definition),
            }
        });
        out.object("effective_options", |out| {
            let options = queue.effective.as_deref().and_then(|text| text.parse::<Value>().ok());
            out.fields(&options.unwrap_or_default());
        });
        out.object("option_origins", |out| {
            let origins = queue.origins.as_deref().and_then(|text| text.parse::<Value>().ok());
            out.fields(&origins.unwrap_or_default());
        });
        out.array("ignored", &queue.ignored, |one, out| {
            out.field("name", &one.name);
            out.field("reason", &one.reason);
        });
    }

    fn write_figures(
        &self,
        activity: &QueueActivity,
        history: Option<History<'_>>,
        out: &mut Object<'_>,
    ) {
        let QueueActivity { traffic, rates, oldest_at_ms, .. } = *activity;
        let (ready_bytes, utilisation) = (ready_bytes(activity), utilisation(activity));
        if history.is_none() {
            write_length_rates(activity, out);
        }
        if let Some(bytes) = activity.memory_bytes {
            out.field("memory", bytes);
        }
        out.field("consumers", activity.consumers);
        out.field("consumer_utilisation", utilisation);
        out.field("consumer_capacity", utilisation);
        out.field("message_bytes", activity.bytes);
        out.field("message_bytes_ready", ready_bytes);
        out.field("message_bytes_unacknowledged", activity.bytes - ready_bytes);
        out.field("messages_dlx", activity.dead_letters_waiting);
        if activity.step_messages > 0 {
            out.field("step_messages", activity.step_messages);
        }
        if activity.dead_letters_dropped > 0 {
            out.field("dead_letters_dropped", activity.dead_letters_dropped);
        }
        if let Some(stats) = activity.kept {
            out.field("kept", kept::to_json(stats));
        }
        if let Some(stats) = activity.deduplication {
            out.field("deduplication", deduplication::to_json(stats));
        }
        out.field("head_message_timestamp", oldest_at_ms.map(|ms| ms / 1000));
        out.field("head_message_age", oldest_at_ms.map(|ms| self.now_ms.saturating_sub(ms) / 1000));
        out.object("message_stats", |out| match history {
            Some(history) => out.fields(&history.message_stats(traffic, rates)),
            None => write_message_stats(traffic, rates, out),
        });
    }
}

fn write_declaration(queue: &QueueStats, out: &mut Object<'_>) {
    let mut declared = declaration(queue);
    let kind = queue.queue_type.clone().unwrap_or_else(|| declared.kind().to_owned());
    declared.arguments.insert(QUEUE_TYPE_ARGUMENT.to_owned(), kind.as_str().into());
    out.field("name", declared.name.as_str());
    out.field("vhost", queue.virtual_host.as_str());
    out.field("type", &kind);
    out.field("native", queue.amqp.is_none() && kind != "stream");
    match queue.summary.limits.delivery_limit.filter(|limit| *limit > 0) {
        Some(limit) => out.field("delivery_limit", limit),
        None if kind == "quorum" => out.field("delivery_limit", "unlimited"),
        None => {}
    }
    out.field("durable", declared.durable);
    out.field("auto_delete", declared.options.lifetime.auto_delete);
    out.field("arguments", &declared.arguments);
    out.field("exclusive", queue.exclusive);
    if let Some(owner) = &queue.owner {
        out.object("owner_pid_details", |out| out.field("name", owner));
    }
}

fn write_replication(queue: &QueueStats, out: &mut Object<'_>) {
    let summary = &queue.summary;
    out.field("state", state(queue.state));
    out.field("paused", queue.paused);
    out.field("health", queue.state.name());
    out.field("members", node_names(&summary.replicas));
    out.field("online", node_names(&summary.in_sync));
    out.field("min_isr", summary.min_isr);
    out.field("epoch", summary.epoch.0);
    out.field("tainted", summary.tainted);
    if let Some(leader) = summary.leader.map(node_name) {
        out.field("node", &leader);
        out.field("leader", &leader);
    }
}

/// The ready messages' share of the bytes. The leader reports only the sum.
fn ready_bytes(activity: &QueueActivity) -> u64 {
    let product = u128::from(activity.bytes) * u128::from(activity.ready);
    product.checked_div(activity.messages().into()).map_or(0, |share| share as u64)
}

/// The share of the deliverable messages that consumers hold. As in RabbitMQ, it is 0 without
/// consumers and 1 while they keep up.
fn utilisation(activity: &QueueActivity) -> f64 {
    match activity.due() {
        _ if activity.consumers == 0 => 0.0,
        0 => 1.0,
        waiting => activity.unacked as f64 / activity.unacked.saturating_add(waiting) as f64,
    }
}

pub(super) fn declaration(queue: &QueueStats) -> Queue {
    Queue::existing(queue.summary.name.clone(), queue.declared.clone(), queue.amqp.as_ref())
}

pub(super) fn follower(lag: &ReplicaLag) -> Value {
    json!({ "node": node_name(lag.broker), "lag_records": lag.records, "lag_ms": lag.behind_ms })
}

/// The nearest of RabbitMQ's states, because typed tools refuse any other. A queue whose leader has
/// yet to report, as a new one, counts as running. Its `health` says that.
fn state(state: QueueState) -> &'static str {
    match state {
        QueueState::Running | QueueState::UnderReplicated | QueueState::Unknown => "running",
        QueueState::BelowMinIsr => "minority",
        _ => "down",
    }
}

/// A queue for the OpenAPI description.
pub(super) fn example() -> Value {
    let (brokers, options) = (vec![BrokerId(1)], bellwether_client::QueueOptions::default());
    let summary = bellwether_client::QueueSummary {
        name: QueueName::new("orders").expect("the name is valid"),
        id: QueueId(Default::default()),
        replicas: brokers.clone(),
        in_sync: brokers,
        min_isr: 1,
        leader: Some(BrokerId(1)),
        epoch: Epoch(1),
        class: QueueClass::Standard,
        tainted: false,
        single_active_consumer: false,
        limits: options.limits,
        dead_letters: options.dead_letters,
        lifetime: options.lifetime,
        policy: None,
        consumer_timeout_ms: None,
    };
    let mut queue = QueueStats::new(VirtualHost::default(), summary);
    queue.state = QueueState::Running;
    queue.activity.get_or_insert_default().memory_bytes = Some(0);
    let presenter = Presenter { has_stats: true, has_lengths: true, ..Presenter::default() };
    writer::example(&queue, |queue, out| presenter.queue(queue, Some(History::default()), out))
}
