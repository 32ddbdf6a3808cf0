//! `/api/nodes`: the brokers, under names like RabbitMQ's.

use bellwether_client::BrokerId;
use bellwether_client::admin::Drain;
use bellwether_client::stats::{BrokerFacts, BrokerStats, Churn, Meter};
use serde_json::{Value, json};

use super::input::Segments;
use super::listing::Listing;
use super::{Answer, Route, Written, merge};
use crate::operations::conditions::with_condition;
use crate::{ApiError, Caller, Tag};

/// The categories of memory that rabbitmqadmin 2 requires.
const ERLANG_MEMORY: &str = "connection_readers connection_writers connection_channels \
    connection_other queue_procs quorum_queue_procs stream_queue_procs \
    stream_queue_replica_reader_procs stream_queue_coordinator_procs plugins metadata_store \
    other_proc metrics mgmt_db mnesia quorum_ets metadata_store_ets other_ets binary msg_index \
    code atom allocated_unused reserved_unallocated";

/// Stands for "no limit" on a count. Some tools decode counts as 32-bit integers.
const COUNT_MAX: u64 = i32::MAX as u64;

pub(super) fn routes() -> Vec<Route> {
    let mut example = BrokerStats::new(BrokerId(1));
    (example.live, example.facts) = (true, Some(BrokerFacts::default()));
    vec![
        Route::get("/api/nodes", list, "The brokers").lists(to_json(&example)),
        Route::get("/api/nodes/{name}", show, "A broker").shows(to_json(&example)),
        Route::get("/api/nodes/{name}/memory", memory, "A broker's memory, without a breakdown")
            .returns(memory_json(Some(52_428_800))),
    ]
}

pub(super) fn node_name(broker: BrokerId) -> String {
    format!("bellwether@{broker}")
}

pub(super) fn node_names(brokers: &[BrokerId]) -> Vec<String> {
    brokers.iter().copied().map(node_name).collect()
}

/// The live and the expected brokers. Only a monitoring user may see them.
pub(super) async fn brokers(caller: &Caller) -> Result<Vec<BrokerStats>, ApiError> {
    caller.require(Tag::Monitoring)?;
    Ok(caller.any_client().await?.overview(None).await?.brokers)
}

async fn list(caller: Caller, listing: Listing) -> Written {
    listing.all(brokers(&caller).await?.iter().map(to_json))
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Answer {
    listing.one(to_json(&find(&caller, &path).await?))
}

async fn memory(caller: Caller, path: Segments) -> Answer {
    let facts = find(&caller, &path).await?.facts;
    Ok(memory_json(facts.and_then(|facts| facts.memory_used)).into())
}

/// RabbitMQ's categories are those of the Erlang runtime, so all memory is `other_system`.
fn memory_json(resident: Option<u64>) -> Value {
    let Some(bytes) = resident else { return json!({}) };
    let mut memory: Value = ERLANG_MEMORY.split(' ').map(|name| (name, 0)).collect();
    memory["other_system"] = bytes.into();
    memory["strategy"] = "rss".into();
    memory["total"] = json!({ "rss": bytes, "allocated": bytes, "erlang": 0 });
    json!({ "memory": memory })
}

pub(super) async fn find(caller: &Caller, path: &Segments) -> Result<BrokerStats, ApiError> {
    let mut all = brokers(caller).await?.into_iter();
    // The Nagios checks put `rabbit@` before the name that they are given.
    let names = |id: BrokerId| [node_name(id), format!("rabbit@{id}")];
    let found = all.find(|broker| names(broker.id).iter().any(|name| name == path.get("name")));
    found.ok_or_else(ApiError::not_found)
}

fn to_json(broker: &BrokerStats) -> Value {
    let drain = broker.drain.map(|drain| match drain {
        Drain::Leaderships => "leaderships",
        Drain::Copies => "replicas",
    });
    let shown = json!({
        "name": node_name(broker.id),
        "broker_id": broker.id.0,
        "type": "disc",
        "running": broker.facts.is_some(),
        "registered": broker.live,
        "being_drained": drain.is_some(),
        "drain": drain,
        "host": broker.host,
        "address": broker.last_address.as_ref().unwrap_or(&broker.address),
        "product_version": broker.version,
        "leaderships": broker.leaderships,
        "replicas": broker.replicas,
    });
    let free = broker.facts.as_ref().map(|facts| facts.disk_free);
    let shown = with_condition(shown, &broker.condition, free);
    merge(shown, broker.facts.as_ref().map(facts_json).unwrap_or_default())
}

fn facts_json(facts: &BrokerFacts) -> Value {
    let mut shown = json!({
        "uptime": facts.uptime_ms,
        "os_pid": facts.pid.to_string(),
        "processors": facts.processors,
        "mem_limit": signed(facts.memory_limit),
        "mem_alarm": facts.memory_alarm,
        "disk_free": signed(facts.disk_free),
        "disk_free_limit": facts.disk_free_limit,
        "disk_free_alarm": facts.disk_alarm,
        "connections": facts.connections,
        "sockets_used": facts.connections,
        "channels": facts.channels,
        "issues": facts.issues,
        "rates_mode": "basic",
        "enabled_plugins": [],
        "partitions": [],
    });
    let fds_limit = facts.fds_limit.map(|limit| limit.min(COUNT_MAX));
    let optional = [
        ("mem_used", facts.memory_used),
        ("fd_used", facts.fds_used),
        ("fd_total", fds_limit),
        ("sockets_total", fds_limit),
        ("proc_used", facts.tasks),
        ("proc_total", Some(COUNT_MAX)),
        ("run_queue", facts.queued_tasks),
    ];
    for (name, value) in optional.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        shown[name] = signed(value).into();
    }
    merge(shown, churn_json(&facts.churn))
}

/// Tools decode figures as signed 64-bit integers, which "no limit" would overflow.
fn signed(figure: u64) -> i64 {
    i64::try_from(figure).unwrap_or(i64::MAX)
}

/// Redeclarations are not counted, so `queue_declared` equals `queue_created`.
pub(super) fn churn_json(churn: &Churn) -> Value {
    let mut shown = json!({});
    for (name, Meter { total, rate, .. }) in [
        ("connection_created", churn.connections_opened),
        ("connection_closed", churn.connections_closed),
        ("channel_created", churn.channels_opened),
        ("channel_closed", churn.channels_closed),
        ("queue_declared", churn.queues_created),
        ("queue_created", churn.queues_created),
        ("queue_deleted", churn.queues_deleted),
    ] {
        shown[name] = total.into();
        shown[format!("{name}_details")] = json!({ "rate": rate.per_second() });
    }
    shown
}
