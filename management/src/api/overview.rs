//! `/api/overview`, and the small routes that say who is talking to whom.

use std::net::SocketAddr;

use axum::http::StatusCode;
use bellwether_client::admin::ClusterId;
use bellwether_client::stats::{ExchangeStats, Overview, Totals};
use bellwether_client::{BrokerId, ExchangeKind};
use bellwether_definitions::CLUSTER_NAME_SETTING;
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::DELAYED_TYPE;
use bellwether_protocol::hash_exchange::HashExchange;
use serde_json::{Value, json};

use super::figures::{self, History};
use super::input::{Fields, Parameters, missing};
use super::listing::Listing;
use super::nodes::{churn_json, node_name, node_names};
use super::{Answer, Route, Status, merge, scope};
use crate::{Caller, Node, Tag};

/// The release of RabbitMQ whose API this one follows. Tools compare it to choose their requests.
const RABBITMQ_VERSION: &str = "4.2.0";

pub(super) fn routes() -> Vec<Route> {
    let example = Overview::new(ClusterId(Default::default()), BrokerId(1));
    let example = merge(to_json(&example, History::default()), for_monitoring(&example, None));
    let example = merge(example, json!({ "cluster_name": "bellwether-6f1c" }));
    let version = async || axum::Json(RABBITMQ_VERSION);
    vec![
        Route::get("/api/overview", show, "Versions, totals and rates")
            .shows(example)
            .with_samples(),
        Route::get("/api/cluster-name", cluster_name, "The cluster's name")
            .returns(json!({ "name": "bellwether-6f1c" })),
        Route::put("/api/cluster-name", rename, "Name the cluster")
            .body(json!({ "name": "shop" }), &["name"])
            .done(),
        Route::get("/api/version", version, "The RabbitMQ release whose API is followed")
            .returns(json!(RABBITMQ_VERSION)),
        Route::get("/api/whoami", whoami, "The user who is logged in")
            .returns(json!({ "name": "ada", "tags": ["management"], "is_internal_user": true })),
    ]
}

async fn show(caller: Caller, parameters: Parameters, listing: Listing) -> Answer {
    let overview = match scope::listing_client(&caller).await? {
        Some(client) => {
            let mut overview = client.overview(None).await?;
            overview.history =
                figures::points(&parameters, &overview.history, client.day_history(None)).await?;
            overview
        }
        None => empty_overview(&caller.node()),
    };
    let shown = to_json(&overview, History::new(&overview.history, &parameters)?);
    let shown = merge(shown, json!({ "cluster_name": name_of(&caller.node()) }));
    let is_monitoring = caller.identity().has(Tag::Monitoring);
    let more = is_monitoring.then(|| for_monitoring(&overview, Some(&caller)));
    listing.one(merge(shown, more.unwrap_or_default()))
}

/// The overview of a user who has no virtual host, and so cannot have a client.
fn empty_overview(node: &Node) -> Overview {
    let mut overview = Overview::new(node.cluster, node.broker);
    env!("CARGO_PKG_VERSION").clone_into(&mut overview.version);
    overview
}

async fn cluster_name(caller: Caller) -> Answer {
    Ok(json!({ "name": name_of(&caller.node()) }).into())
}

async fn rename(caller: Caller, body: Fields) -> Status {
    caller.require(Tag::Administrator)?;
    let name = body.json()["name"].as_str().ok_or_else(|| missing("name"))?;
    caller.any_client().await?.change_setting(CLUSTER_NAME_SETTING, Some(name)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn whoami(caller: Caller) -> Answer {
    let identity = caller.identity();
    let tags: Vec<&str> = identity.tags.iter().map(|tag| tag.name()).collect();
    let name = identity.name.as_str();
    let is_stored = identity.outside.is_none();
    Ok(json!({ "name": name, "tags": tags, "is_internal_user": is_stored }).into())
}

fn name_of(node: &Node) -> String {
    node.cluster_name.clone().unwrap_or_else(|| format!("bellwether-{}", node.cluster))
}

fn to_json(overview: &Overview, history: History<'_>) -> Value {
    let exchange_type = |kind: &str| {
        let description = format!("AMQP {kind} exchange");
        json!({ "name": kind, "description": description, "enabled": true })
    };
    let hashes = HashExchange::TYPES.map(|hash| hash.name());
    let types = ExchangeKind::EVERY
        .map(ExchangeKind::name)
        .into_iter()
        .chain(hashes)
        .chain([DELAYED_TYPE, DEDUPLICATING_TYPE]);
    json!({
        "product_name": "Bellwether",
        "product_version": overview.version,
        "rabbitmq_version": RABBITMQ_VERSION,
        "management_version": RABBITMQ_VERSION,
        // Strict clients require these three, which have no meaning here.
        "erlang_version": "none",
        "erlang_full_version": "none",
        "statistics_db_event_queue": 0,
        "cluster_tags": {},
        "node_tags": {},
        "node": node_name(overview.broker),
        "rates_mode": "basic",
        "disable_stats": false,
        "default_queue_type": "classic",
        "exchange_types": types.map(exchange_type).collect::<Value>(),
        "queue_totals": history.totals(&overview.totals),
        "message_stats": history.total_message_stats(&overview.totals),
        "dropping_exchanges": dropping_exchanges(overview),
        "object_totals": object_totals(&overview.totals),
        "unanswered_nodes": node_names(&overview.unanswered),
    })
}

pub(super) fn dropping_exchanges(overview: &Overview) -> Value {
    let row = |exchange: &ExchangeStats| {
        json!({
            "vhost": exchange.virtual_host.as_str(),
            "name": exchange.name.as_str(),
            "rate": exchange.dropped.rate.per_second(),
        })
    };
    overview.dropping.iter().map(row).collect()
}

pub(super) fn object_totals(totals: &Totals) -> Value {
    json!({
        "queues": totals.queues,
        "exchanges": totals.exchanges,
        "connections": totals.connections,
        "channels": totals.channels,
        "consumers": totals.consumers,
    })
}

fn for_monitoring(overview: &Overview, caller: Option<&Caller>) -> Value {
    let mut listeners = Vec::new();
    for broker in &overview.brokers {
        for (protocol, address) in broker.facts.iter().flat_map(|facts| &facts.listeners) {
            let address = address.parse().ok();
            listeners.extend(address.map(|at| listener(broker.id, protocol_name(protocol), at)));
        }
    }
    if let Some(node) = caller.map(Caller::node) {
        let own = node.listeners.iter().map(|one| listener(node.broker, one.protocol, one.address));
        let place = |one: &Value| (one["node"].clone(), one["port"].clone());
        let known: Vec<_> = listeners.iter().map(place).collect();
        listeners.extend(own.filter(|one| !known.contains(&place(one))));
    }
    json!({ "listeners": listeners, "churn_rates": churn_json(&overview.churn) })
}

/// RabbitMQ's name for a broker's protocol, if it has one.
fn protocol_name(protocol: &str) -> &str {
    match protocol {
        "amqp/tls" => "amqp/ssl",
        "mqtts" => "mqtt/ssl",
        "stomp+ssl" => "stomp/ssl",
        "stream/tls" => "stream/ssl",
        "native" => "bellwether",
        "native/tls" => "bellwether/ssl",
        "peer" => "clustering",
        "metrics" => "http/prometheus",
        other => other,
    }
}

fn listener(broker: BrokerId, protocol: &str, address: SocketAddr) -> Value {
    json!({
        "node": node_name(broker),
        "protocol": protocol,
        "ip_address": address.ip().to_string(),
        "port": address.port(),
    })
}
