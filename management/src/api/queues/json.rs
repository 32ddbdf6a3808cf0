//! A queue in RabbitMQ's form.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use bellwether_client::stats::{QueueActivity, QueueState, QueueStats, ReplicaLag};
use bellwether_client::{BrokerId, Epoch, PolicyName, QueueClass, QueueId, QueueName, VirtualHost};
use bellwether_definitions::{Queue, policy};
use serde_json::{Value, json};

use crate::api::figures::{History, counts};
use crate::api::input::Parameters;
use crate::api::merge;
use crate::api::nodes::{node_name, node_names};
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
    pub fn queue(&self, queue: &QueueStats, history: Option<History<'_>>) -> Value {
        let (summary, host) = (&queue.summary, &queue.virtual_host);
        let definition = |name: &PolicyName| self.policies.get(&(host.clone(), name.clone()));
        let definition = summary.policy.as_ref().and_then(definition).cloned();
        let mut shown = json!({
            "exclusive": queue.exclusive,
            "state": state(queue.state),
            "health": queue.state.name(),
            "members": node_names(&summary.replicas),
            "online": node_names(&summary.in_sync),
            "min_isr": summary.min_isr,
            "epoch": summary.epoch.0,
            "tainted": summary.tainted,
            "policy": summary.policy.as_ref().map(PolicyName::as_str),
            "effective_policy_definition": definition.unwrap_or_else(|| json!({})),
        });
        let effective = queue.effective.as_deref().and_then(|text| text.parse::<Value>().ok());
        shown["effective_options"] = effective.unwrap_or_else(|| json!({}));
        let ignored = queue.ignored.iter();
        shown["ignored"] =
            ignored.map(|one| json!({ "name": one.name, "reason": one.reason })).collect();
        if let Some(leader) = summary.leader {
            shown["node"] = node_name(leader).into();
            shown["leader"] = node_name(leader).into();
        }
        if let Some(owner) = &queue.owner {
            shown["owner_pid_details"] = json!({ "name": owner });
        }
        let figures = match queue.activity {
            Some(activity) if self.has_stats => self.figures(&activity, history),
            Some(activity) if self.has_lengths => merge(
                counts(activity.due(), activity.unacked),
                json!({ "messages_delayed": activity.delayed }),
            ),
            _ => Value::Null,
        };
        merge(merge(shown, declaration(queue).to_json(host)), figures)
    }

    fn figures(&self, activity: &QueueActivity, history: Option<History<'_>>) -> Value {
        let QueueActivity { unacked, traffic, rates, oldest_at_ms, .. } = *activity;
        let ready = activity.due();
        let lengths = history.map_or(counts(ready, unacked), |one| one.lengths(ready, unacked));
        let (ready_bytes, utilisation) = (ready_bytes(activity), utilisation(activity));
        let mut figures = json!({
            "consumers": activity.consumers,
            "consumer_utilisation": utilisation,
            "consumer_capacity": utilisation,
            "message_bytes": activity.bytes,
            "message_bytes_ready": ready_bytes,
            "message_bytes_unacknowledged": activity.bytes - ready_bytes,
            "messages_delayed": activity.delayed,
            "messages_dlx": activity.dead_letters_waiting,
            "head_message_timestamp": oldest_at_ms.map(|ms| ms / 1000),
            "head_message_age": oldest_at_ms.map(|ms| self.now_ms.saturating_sub(ms) / 1000),
        });
        figures["message_stats"] = history.unwrap_or_default().message_stats(traffic, rates);
        merge(figures, lengths)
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

/// The nearest of RabbitMQ's states.
fn state(state: QueueState) -> &'static str {
    match state {
        QueueState::Running | QueueState::UnderReplicated => "running",
        QueueState::BelowMinIsr => "minority",
        QueueState::NoLeader => "down",
        _ => "unknown",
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
    };
    let mut queue = QueueStats::new(VirtualHost::default(), summary);
    (queue.state, queue.activity) = (QueueState::Running, Some(QueueActivity::default()));
    Presenter { has_stats: true, ..Presenter::default() }.queue(&queue, Some(History::default()))
}
