//! `/api/stream`: the connections, publishers and consumers of the stream protocol, and the offsets
//! that a stream stores for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_client::admin::UserName;
use bellwether_client::stats::{
    ClientProtocol, ConnectionStats, ConsumerStats, StreamPublisherStats, StreamSubscriptionStats,
};
use bellwether_client::{BrokerId, QueueName, VirtualHost};
use futures::StreamExt;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};

use super::json::{activity_status, connection, split, user};
use super::{close, find, of_connection};
use crate::api::input::Segments;
use crate::api::listing::Listing;
use crate::api::nodes::node_name;
use crate::api::writer::example;
use crate::api::{Answer, Route, Written, scope};
use crate::{ApiError, Caller};

const CONNECTION: &str = "/api/stream/connections/{vhost}/{name}";

/// How long a listing waits for the ends of streams, and how many it asks for at once.
const ENDS_TIMEOUT: Duration = Duration::from_secs(2);
const ENDS_AT_ONCE: usize = 32;

pub(in crate::api) fn routes() -> Vec<Route> {
    let (broker, name) = (BrokerId(1), || "10.0.0.7:41234 -> 10.0.0.1:5552".to_owned());
    let stream = QueueName::new("events").expect("the name is valid");
    let owner = ConnectionStats::new(broker, name());
    let a_connection = example(&owner, connection);
    let a_publisher = publisher(&owner, &StreamPublisherStats::new(0, stream.clone()));
    let reader = ConsumerStats::new(broker, name(), stream);
    let a_consumer = consumer(&reader, &StreamSubscriptionStats::new(0), Some(0));
    let connections = |path, what| Route::get(path, connections, what).lists(a_connection.clone());
    let publishers = |path, what| Route::get(path, publishers, what).lists(a_publisher.clone());
    let consumers = |path, what| Route::get(path, consumers, what).lists(a_consumer.clone());
    vec![
        connections("/api/stream/connections", "The connections of the stream protocol"),
        connections("/api/stream/connections/{vhost}", "The stream connections to a virtual host"),
        Route::get(CONNECTION, show_connection, "A stream connection").shows(a_connection.clone()),
        Route::delete(CONNECTION, close, "Close a stream connection").done(),
        publishers("/api/stream/publishers", "The publishers of the stream protocol"),
        publishers("/api/stream/publishers/{vhost}", "The stream publishers in a virtual host"),
        publishers("/api/stream/publishers/{vhost}/{stream}", "The publishers of a stream"),
        publishers(
            "/api/stream/connections/{vhost}/{name}/publishers",
            "A connection's publishers",
        ),
        consumers("/api/stream/consumers", "The consumers of the stream protocol"),
        consumers("/api/stream/consumers/{vhost}", "The stream consumers in a virtual host"),
        consumers("/api/stream/connections/{vhost}/{name}/consumers", "A connection's consumers"),
        Route::get("/api/stream/{vhost}/{name}/tracking", tracking, "A stream's stored offsets")
            .returns(json!({ "offsets": { "billing": 41 } })),
    ]
}

async fn selected(caller: &Caller, path: &Segments) -> Result<Vec<ConnectionStats>, ApiError> {
    let mut query = path.optional("name").map(of_connection).unwrap_or_default();
    query.virtual_host = scope::optional_host(caller, path).await?;
    let Some(client) = scope::listing_client(caller).await? else { return Ok(Vec::new()) };
    let mut page = client.connections(&query).await?;
    page.items.retain(|one| one.protocol() == ClientProtocol::Stream);
    match query.connection {
        Some(_) => Ok(vec![find(page, |_| true)?]),
        None => Ok(page.items),
    }
}

async fn connections(caller: Caller, path: Segments, listing: Listing) -> Written {
    listing.all(selected(&caller, &path).await?.iter().map(|one| example(one, connection)))
}

async fn show_connection(caller: Caller, path: Segments, listing: Listing) -> Written {
    let found = selected(&caller, &path).await?.pop().ok_or_else(ApiError::not_found)?;
    listing.write_one(|out| connection(&found, out))
}

async fn publishers(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut rows = Vec::new();
    for owner in selected(&caller, &path).await? {
        for one in &owner.stream_publishers {
            if path.optional("stream").is_none_or(|stream| stream == one.stream.as_str()) {
                rows.push(publisher(&owner, one));
            }
        }
    }
    listing.all(rows)
}

async fn consumers(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut query = path.optional("name").map(of_connection).unwrap_or_default();
    query.virtual_host = scope::optional_host(&caller, &path).await?;
    let Some(client) = scope::listing_client(&caller).await? else { return listing.all([]) };
    let mut rows = client.consumers(&query).await?.items;
    rows.retain(|one| one.stream_subscription.is_some());
    if rows.is_empty() && query.connection.is_some() {
        selected(&caller, &path).await?;
    }
    let stream_of = |one: &ConsumerStats| (one.virtual_host.clone(), one.queue.clone());
    let ends = ends_of(&caller, rows.iter().map(stream_of).collect()).await;
    listing.all(rows.iter().filter_map(|one| {
        Some(consumer(one, one.stream_subscription.as_ref()?, ends.get(&stream_of(one)).copied()))
    }))
}

/// The next offsets of those streams that are available and that the caller may read.
async fn ends_of(
    caller: &Caller,
    streams: BTreeSet<(VirtualHost, QueueName)>,
) -> BTreeMap<(VirtualHost, QueueName), u64> {
    let deadline = Instant::now() + ENDS_TIMEOUT;
    let end_of = |(host, name): (VirtualHost, QueueName)| async move {
        let client = caller.client(&host).await.ok()?;
        let report =
            timeout_at(deadline, client.describe_stream(name.as_str())).await.ok()?.ok()?;
        Some(((host, name), report.end))
    };
    let ends = futures::stream::iter(streams).map(end_of).buffer_unordered(ENDS_AT_ONCE);
    ends.collect::<Vec<_>>().await.into_iter().flatten().collect()
}

async fn tracking(caller: Caller, path: Segments) -> Answer {
    let report = scope::client(&caller, &path).await?.describe_stream(path.get("name")).await?;
    let mut offsets = Map::new();
    for cursor in report.cursors.iter().filter(|cursor| cursor.offset > 0) {
        offsets.insert(cursor.name.as_str().to_owned(), (cursor.offset - 1).into());
    }
    Ok(axum::Json(json!({ "offsets": offsets })))
}

fn publisher(owner: &ConnectionStats, one: &StreamPublisherStats) -> Value {
    json!({
        "publisher_id": one.id,
        "reference": one.name,
        "queue": { "name": one.stream.as_str(), "vhost": owner.virtual_host.as_str() },
        "node": node_name(owner.broker),
        "connection_details": details(&owner.name, owner.broker, &owner.peer, owner.user.as_ref()),
        "published": one.published,
        "confirmed": one.confirmed,
        "errored": one.refused,
    })
}

/// `end` is the offset of the stream's next message.
fn consumer(
    one: &ConsumerStats,
    subscription: &StreamSubscriptionStats,
    end: Option<u64>,
) -> Value {
    let lag = |end: u64| subscription.offset.map_or(0, |last| end.saturating_sub(last + 1));
    json!({
        "subscription_id": subscription.id,
        "queue": { "name": one.queue.as_str(), "vhost": one.virtual_host.as_str() },
        "connection_details": details(&one.connection, one.broker, &one.peer, one.user.as_ref()),
        "credits": subscription.credit,
        "consumed": subscription.consumed,
        "offset": subscription.offset.unwrap_or(0),
        "offset_lag": end.map(lag),
        "active": one.active,
        "activity_status": activity_status(one),
        "properties": BTreeMap::from_iter(subscription.properties.iter().cloned()),
    })
}

fn details(name: &str, broker: BrokerId, peer: &str, login: Option<&UserName>) -> Value {
    let (peer_host, peer_port) = split(peer);
    json!({
        "name": name,
        "node": node_name(broker),
        "peer_host": peer_host,
        "peer_port": peer_port,
        "user": user(login),
    })
}
