//! Health checks. Each answers 200 with the status `ok`, or 503 with `failed` and a reason.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::http::StatusCode;
use bellwether_client::admin::BrokerAddress;
use bellwether_client::stats::{BrokerStats, QueueQuery, QueueState, QueueStats};
use bellwether_client::{Client, QueryError};
use serde_json::{Value, json};

use super::input::Segments;
use super::nodes::{self, brokers, node_name};
use super::{Route, merge, scope};
use crate::operations::stop_impact;
use crate::{ApiError, Caller};

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The most queues that a failed check names.
const QUEUES_NAMED_MAX: usize = 100;

/// How many queues the aliveness test looks at before it lists them all.
const ALIVENESS_SAMPLE: u32 = 16;

const DAY_SECONDS: u64 = 24 * 3600;

type Check = Result<(StatusCode, Json<Value>), ApiError>;

pub(super) fn routes() -> Vec<Route> {
    let expiry = "/api/health/checks/certificate-expiration/{within}/{unit}";
    let port = "/api/health/checks/port-listener/{port}";
    let protocol = "/api/health/checks/protocol-listener/{protocols}";
    let critical = "/api/health/checks/node-is-quorum-critical";
    let store = "/api/health/checks/metadata-store/initialized";
    let limit = "/api/health/checks/below-node-connection-limit";
    let serving = "This broker is registered and not drained, and its storage works";
    let routes = [
        Route::get(
            "/api/aliveness-test/{vhost}",
            aliveness,
            "The virtual host can confirm messages",
        ),
        Route::get("/api/healthchecks/node", in_service, serving),
        Route::get("/api/healthchecks/node/{name}", answers, "The broker answers"),
        Route::get("/api/health/checks/alarms", alarms, "No broker is short of memory or disk"),
        Route::get("/api/health/checks/local-alarms", local_alarms, "This broker has no alarm"),
        Route::get("/api/health/checks/virtual-hosts", metadata, "The metadata is loaded"),
        Route::get(store, coordinator, "This broker reaches the coordinator"),
        Route::get("/api/health/checks/is-in-service", in_service, serving),
        Route::get("/api/health/checks/ready-to-serve-clients", in_service, serving),
        Route::get(critical, quorum_critical, "Every queue keeps `min_isr` without this broker"),
        Route::get(limit, connection_limit, "This broker is below `connections-max`"),
        Route::get(port, port_listener, "This broker listens on the port"),
        Route::get(protocol, protocol_listener, "This broker serves the protocols"),
        Route::get(expiry, certificates, "No certificate expires within days, weeks or months"),
    ];
    let document = |route: Route| {
        route.returns(json!({ "status": "ok" })).status(503, "The check failed; see the reason")
    };
    routes.into_iter().map(document).collect()
}

/// Passes if `failure`, the reason for failing, is `None`.
fn verdict(failure: Option<&str>, details: Value) -> Check {
    Ok(match failure {
        None => (StatusCode::OK, Json(json!({ "status": "ok" }))),
        Some(reason) => {
            let body = merge(json!({ "status": "failed", "reason": reason }), details);
            (StatusCode::SERVICE_UNAVAILABLE, Json(body))
        }
    })
}

async fn aliveness(caller: Caller, path: Segments) -> Check {
    let client = scope::client(&caller, &path).await?;
    // Fails until the broker has loaded the catalog.
    client.exchange_details(Some(&Default::default())).await?;
    let reason = "no queue of this virtual host can confirm a message";
    verdict(is_stalled(&client).await?.then_some(reason), Value::Null)
}

/// Whether the client's virtual host has queues, and none has a leader and `min_isr` replicas.
/// Exclusive queues have one replica, so they say nothing about the others.
async fn is_stalled(client: &Client) -> Result<bool, ApiError> {
    let can_confirm = |queue: &QueueStats| {
        matches!(queue.state, QueueState::Running | QueueState::UnderReplicated)
    };
    let (mut query, mut queues) = (QueueQuery::default(), Vec::new());
    query.virtual_host = Some(client.virtual_host().clone());
    for limit in [Some(ALIVENESS_SAMPLE), None] {
        query.limit = limit;
        queues = client.queue_stats(&query).await?.items;
        queues.retain(|queue| !queue.exclusive);
        if queues.iter().any(can_confirm) {
            return Ok(false);
        }
    }
    // The listing is up to a second old, so a queue that was just declared is unknown in it.
    let Some(first) = queues.first() else { return Ok(false) };
    match client.queue_detail(&first.summary.name).await {
        Ok(detail) => Ok(!can_confirm(&detail.stats)),
        Err(QueryError::NoSuchQueue { .. }) => Ok(queues.len() > 1),
        Err(error) => Err(error.into()),
    }
}

async fn answers(caller: Caller, path: Segments) -> Check {
    let is_silent = nodes::find(&caller, &path).await?.facts.is_none();
    verdict(is_silent.then_some("the broker does not answer"), Value::Null)
}

async fn metadata(caller: Caller) -> Check {
    caller.any_client().await?.virtual_hosts().await?;
    verdict(None, Value::Null)
}

async fn coordinator(caller: Caller) -> Check {
    let connected = caller.any_client().await?.cluster_status().await?.coordinator_connected;
    verdict((!connected).then_some("the broker is not connected to the coordinator"), Value::Null)
}

async fn alarms(caller: Caller) -> Check {
    check_alarms(&brokers(&caller).await?)
}

async fn local_alarms(caller: Caller) -> Check {
    check_alarms(&[own_broker(&caller).await?])
}

fn check_alarms(brokers: &[BrokerStats]) -> Check {
    let mut alarms = Vec::new();
    for (id, facts) in brokers.iter().filter_map(|one| Some((one.id, one.facts.as_ref()?))) {
        let raised = [("memory", facts.memory_alarm), ("disk", facts.disk_alarm)].into_iter();
        let alarm = |(resource, _)| json!({ "node": node_name(id), "resource": resource });
        alarms.extend(raised.filter(|(_, is_raised)| *is_raised).map(alarm));
    }
    let silent = brokers.iter().find(|broker| broker.live && broker.facts.is_none());
    let silent = silent.map(|one| format!("{} did not report its alarms", node_name(one.id)));
    let failure = (!alarms.is_empty()).then_some("There are alarms in effect");
    verdict(failure.or(silent.as_deref()), json!({ "alarms": alarms }))
}

async fn in_service(caller: Caller) -> Check {
    let broker = own_broker(&caller).await?;
    let failure = if broker.drain.is_some() {
        Some("the broker is being drained")
    } else if !broker.live {
        Some("the broker is not registered with the coordinator")
    } else {
        let address = BrokerAddress { broker: broker.id, address: broker.address };
        let report = caller.any_client().await?.health_report(&address, 0, REPORT_TIMEOUT).await?;
        report.store_failed.then_some("the broker's storage has failed")
    };
    verdict(failure, Value::Null)
}

async fn quorum_critical(caller: Caller) -> Check {
    if brokers(&caller).await?.len() <= 1 {
        return verdict(None, Value::Null);
    }
    let own = caller.node().broker;
    let client = caller.any_client().await?;
    let describe = |QueueStats { virtual_host, summary, .. }: &QueueStats| {
        json!({
            "name": summary.name.as_str(),
            "readable_name": format!("queue '{}' in vhost '{virtual_host}'", summary.name),
            "virtual_host": virtual_host.as_str(),
            "type": "quorum",
        })
    };
    let needing = stop_impact::queues_needing(&client, own).await?;
    let named = needing.iter().take(QUEUES_NAMED_MAX);
    let queues: Vec<Value> = named.map(describe).collect();
    let reason = "There are queues that would stop confirming if this broker is shut down";
    verdict((!queues.is_empty()).then_some(reason), json!({ "queues": queues }))
}

async fn connection_limit(caller: Caller) -> Check {
    verdict(caller.node().is_full.then_some("node connection limit is reached"), Value::Null)
}

async fn port_listener(caller: Caller, path: Segments) -> Check {
    let invalid = |_| ApiError::bad_request("the port must be 0 to 65535");
    let port: u16 = path.get("port").parse().map_err(invalid)?;
    let ports: Vec<u16> = caller.node().listeners.iter().map(|one| one.address.port()).collect();
    let failure = (!ports.contains(&port)).then_some("No active listener");
    verdict(failure, json!({ "ports": ports, "missing": port }))
}

async fn protocol_listener(caller: Caller, path: Segments) -> Check {
    let served: Vec<&str> = caller.node().listeners.iter().map(|one| one.protocol).collect();
    let is_served = |protocol: &str| match protocol.to_ascii_lowercase().as_str() {
        "amqp091" | "amqp0-9-1" => served.contains(&"amqp"),
        "amqps" | "amqp/tls" => served.contains(&"amqp/ssl"),
        other => served.contains(&other),
    };
    let missing: Vec<&str> = path.get("protocols").split(',').filter(|p| !is_served(p)).collect();
    let failure = (!missing.is_empty()).then_some("No active listener");
    verdict(failure, json!({ "protocols": served, "missing": missing }))
}

async fn certificates(caller: Caller, path: Segments) -> Check {
    let unit = [("days", 1), ("weeks", 7), ("months", 30), ("years", 365)].into_iter();
    let unit = unit.filter(|(name, _)| *name == path.get("unit")).map(|(_, days)| days).next();
    let days = unit.zip(path.get("within").parse::<u32>().ok()).map(|(a, b)| a * u64::from(b));
    let invalid = || ApiError::bad_request("give a number of days, weeks, months or years");
    let days = days.ok_or_else(invalid)?;
    let ends = caller.node().certificate_expiry;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let expires = ends.is_some_and(|ends| ends <= now + days * DAY_SECONDS);
    verdict(expires.then_some("Certificates are expiring"), json!({ "expires_at": ends }))
}

async fn own_broker(caller: &Caller) -> Result<BrokerStats, ApiError> {
    let own = caller.node().broker;
    let found = brokers(caller).await?.into_iter().find(|broker| broker.id == own);
    found.ok_or_else(|| ApiError::unavailable("this broker is not registered with the coordinator"))
}
