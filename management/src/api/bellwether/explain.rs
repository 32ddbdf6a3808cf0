//! A queue's diagnosis, as `bellwether queue explain` gives it, and its replicas with their lag.

use axum::Json;
use bellwether_client::admin::ReplicaRole;
use serde_json::{Value, json};

use crate::Caller;
use crate::api::input::Segments;
use crate::api::{Answer, Route, scope};
use crate::operations::diagnosis::explain;
use crate::operations::facts::{Facts, ReplicaHost, ReplicaReport, gather};
use crate::operations::leader_findings;
use crate::operations::text::vhost_flag;

pub(super) fn routes() -> Vec<Route> {
    let example = json!({
        "verdict": "copy missing",
        "summary": "Queue orders is led by broker 1 and confirms messages, but ...",
        "problems": ["Broker 3 (not in sync) is not live."],
        "advice": ["Nothing is at risk yet: publishes are still confirmed."],
        "leader": 1, "epoch": 4, "min_isr": 2,
        "replicas": [{
            "broker": 1, "role": "leader", "in_sync": true, "lag": 0, "log_end": 120,
            "durable": 120, "committed": 120, "rack": "zone-a",
            "degraded": [{ "kind": "slow", "evidence": "The broker is slow: its syncs take ..." }],
        }],
    });
    let summary = "Explain a queue's health, and list its replicas";
    vec![
        Route::get("/api/bellwether/queues/{vhost}/{name}/explain", show, summary).returns(example),
    ]
}

async fn show(caller: Caller, path: Segments) -> Answer {
    let client = scope::client(&caller, &path).await?;
    let facts = gather(&client, path.get("name"), false).await?;
    let mut explanation = explain(&facts);
    leader_findings::add_to(&mut explanation, &client, &facts).await;
    // Without the flag, a pasted command would recover a namesake in the default virtual host.
    let recover = format!("`bellwether recover{} ", vhost_flag(client.virtual_host()));
    let advice =
        explanation.advice.iter().map(|line| line.replacen("`bellwether recover ", &recover, 1));
    Ok(Json(json!({
        "verdict": explanation.verdict.as_str(),
        "summary": explanation.sentence,
        "problems": explanation.missing,
        "advice": advice.collect::<Value>(),
        "leader": facts.leader().map(|leader| leader.0),
        "epoch": facts.condition.queue.epoch.0,
        "min_isr": facts.condition.queue.min_isr,
        "replicas": facts.hosts.iter().map(|host| replica(&facts, host)).collect::<Value>(),
    })))
}

fn replica(facts: &Facts, host: &ReplicaHost) -> Value {
    let status = host.replica();
    let member = facts.condition.isr.iter().find(|member| member.broker == host.broker);
    let shown = json!({
        "broker": host.broker.0,
        "role": role(&host.report),
        "in_sync": member.is_some_and(|member| status.is_none_or(|it| it.member == *member)),
        "lag": lag(facts, host),
        "log_end": status.map(|status| status.log_end.0),
        "durable": status.map(|status| status.durable.0),
        "committed": status.map(|status| status.high_watermark.0),
    });
    facts.brokers.annotate(host.broker, shown)
}

/// The records that a replica lacks. The leader's view of its follower is preferred, because two
/// brokers' reports are from different moments.
fn lag(facts: &Facts, host: &ReplicaHost) -> Option<u64> {
    let leader = facts.host(facts.leader()?)?.replica()?;
    let seen = leader.others.iter().find(|other| other.member.broker == host.broker);
    let end = seen.and_then(|seen| seen.durable).or(host.replica().map(|own| own.log_end))?;
    Some(leader.log_end.0.saturating_sub(end.0))
}

fn role(report: &ReplicaReport) -> &'static str {
    match report {
        ReplicaReport::Down => "down",
        ReplicaReport::NoResponse(_) => "not responding",
        ReplicaReport::NoReplica => "no replica",
        ReplicaReport::Replica(status) => match status.role {
            ReplicaRole::Waits => "waiting",
            ReplicaRole::Follows => "follower",
            ReplicaRole::Stands => "candidate",
            ReplicaRole::Leads => "elected",
            ReplicaRole::Serves => "leader",
            ReplicaRole::Fetches => "rebuilding",
            ReplicaRole::Stopped => "stopped",
        },
    }
}
