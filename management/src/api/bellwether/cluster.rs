//! The brokers with their leaderships, and draining a broker.

use axum::Json;
use axum::http::StatusCode;
use bellwether_client::BrokerId;
use bellwether_client::admin::Drain;
use bellwether_client::stats::{BrokerStats, CoordinatorSession};
use serde::Deserialize;
use serde_json::{Value, json};

use super::parse;
use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, Status};
use crate::operations::conditions::{Conditions, with_condition};
use crate::operations::stop_impact;
use crate::{ApiError, Caller};

const DRAIN: &str = "/api/bellwether/brokers/{id}/drain";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DrainRequest {
    #[serde(default)]
    replicas: bool,
}

pub(super) fn routes() -> Vec<Route> {
    let broker = json!({
        "id": 1, "live": true, "responds": true, "address": "10.0.0.1:7400", "version": "0.1.0",
        "leaderships": 4, "replicas": 12, "drain": "leaderships", "uptime_ms": 60_000,
        "connections": 3, "memory_used": 50_000_000, "memory_limit": 1_000_000_000,
        "disk_free": 2_000_000_000, "rack": "zone-a", "fd_used": 40, "fd_total": 65_536,
        "zookeeper": {
            "ensemble": "zk1:2181/bellwether", "connected": true, "session_timeout_ms": 6_000,
            "disconnects": 0,
        },
        "degraded": [{ "kind": "slow", "evidence": "The broker is slow: its syncs take ..." }],
    });
    let ensemble = json!({
        "summary": "ZooKeeper: 2 of 3 servers serving; not serving: zk3:2181",
        "warning": "ZooKeeper servers that do not serve or answer: zk3:2181. ...",
    });
    vec![
        Route::get("/api/bellwether/cluster", show, "Show the brokers and their leaderships")
            .returns(json!({
                "coordinator_connected": true, "serving": 1, "brokers": [broker],
                "zookeeper": ensemble,
            })),
        Route::get(DRAIN, preview, "Name the queues that a stop of the broker would halt")
            .returns(json!({ "queues": 1, "warning": "stopping broker 1 now would take ..." })),
        Route::put(DRAIN, drain, "Move leaderships, or replicas too, off a broker")
            .body(json!({ "replicas": false }), &[])
            .status(204, "The drain is recorded, and the moves follow"),
        Route::delete(DRAIN, undrain, "Let a drained broker take leaderships and replicas again")
            .status(204, "The broker is not drained"),
    ]
}

async fn show(caller: Caller) -> Answer {
    let client = caller.any_client().await?;
    // The broker asks ZooKeeper's servers only for a query that may name a queue.
    let conditions = Conditions::query(&client, None, 1);
    let (status, overview, conditions) =
        tokio::try_join!(client.cluster_status(), client.overview(None), conditions)?;
    let ensemble = conditions
        .zookeeper_line()
        .map(|summary| json!({ "summary": summary, "warning": conditions.zookeeper_warning() }));
    Ok(Json(json!({
        "coordinator_connected": status.coordinator_connected,
        "zookeeper": ensemble,
        "serving": caller.node().broker.0,
        "brokers": overview.brokers.iter().map(as_json).collect::<Value>(),
    })))
}

fn as_json(broker: &BrokerStats) -> Value {
    let facts = broker.facts.as_ref();
    let drain = broker.drain.map(|drain| match drain {
        Drain::Leaderships => "leaderships",
        Drain::Copies => "replicas",
    });
    let shown = json!({
        "id": broker.id.0,
        "live": broker.live,
        "responds": facts.is_some(),
        "address": broker.live.then_some(&broker.address).or(broker.last_address.as_ref()),
        "version": broker.live.then_some(&broker.version),
        "leaderships": broker.leaderships,
        "replicas": broker.replicas,
        "drain": drain,
        "uptime_ms": facts.map(|facts| facts.uptime_ms),
        "connections": facts.map(|facts| facts.connections),
        "memory_used": facts.and_then(|facts| facts.memory_used),
        "memory_limit": facts.map(|facts| facts.memory_limit),
        "disk_free": facts.map(|facts| facts.disk_free),
        "fd_used": facts.and_then(|facts| facts.fds_used),
        "fd_total": facts.and_then(|facts| facts.fds_limit),
        "zookeeper": facts.and_then(|facts| facts.zookeeper.as_ref()).map(session_json),
    });
    with_condition(shown, &broker.condition, facts.map(|facts| facts.disk_free))
}

fn session_json(session: &CoordinatorSession) -> Value {
    json!({
        "ensemble": session.ensemble,
        "connected": session.connected,
        "session_timeout_ms": session.timeout_ms,
        "disconnects": session.disconnects,
    })
}

async fn preview(caller: Caller, path: Segments) -> Answer {
    let (broker, client) = (broker_id(&path)?, caller.any_client().await?);
    let queues = stop_impact::queues_needing(&client, broker).await?;
    Ok(Json(json!({ "queues": queues.len(), "warning": stop_impact::warning(broker, &queues) })))
}

async fn drain(caller: Caller, path: Segments, body: Fields) -> Status {
    let DrainRequest { replicas } = parse(&body)?;
    set_drain(&caller, &path, Some(if replicas { Drain::Copies } else { Drain::Leaderships })).await
}

async fn undrain(caller: Caller, path: Segments) -> Status {
    set_drain(&caller, &path, None).await
}

async fn set_drain(caller: &Caller, path: &Segments, drain: Option<Drain>) -> Status {
    let broker = broker_id(path)?;
    caller.any_client().await?.drain(broker, drain).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn broker_id(path: &Segments) -> Result<BrokerId, ApiError> {
    let id = path.get("id").parse();
    id.map(BrokerId).map_err(|_| ApiError::bad_request("a broker id is a number, such as 2"))
}
