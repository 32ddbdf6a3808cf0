//! `/api/connections`, `/api/channels` and `/api/consumers`. A user without the monitoring tag sees
//! only its own.

mod json;
pub(super) mod streams;

use axum::http::{HeaderMap, StatusCode};
use bellwether_client::admin::UserName;
use bellwether_client::stats::{
    ChannelStats, ClientQuery, ClientSort, ConnectionStats, ConsumerStats, Page, QueueStats,
};
use bellwether_client::{BrokerId, Client, QueueName};

pub(super) use self::json::consumer;
use self::json::{channel, connection, session};
use super::input::Segments;
use super::listing::{Listing, Window};
use super::nodes::node_names;
use super::writer::example;
use super::{Route, Status, Written, scope};
use crate::{ApiError, Caller, Tag};

const CONNECTION: &str = "/api/connections/{name}";
const PUBLISHERS: &str = "/api/bellwether/queues/{vhost}/{name}/publishers";
const OF_USER: &str = "/api/connections/username/{user}";

pub(super) fn routes() -> Vec<Route> {
    let (broker, name) = (BrokerId(1), || "10.0.0.7:41234 -> 10.0.0.1:5672".to_owned());
    let queue = QueueName::new("orders").expect("the name is valid");
    let mut stats = ConnectionStats::new(broker, name());
    (stats.received_bytes, stats.sent_bytes) = (Some(0), Some(0));
    stats.byte_rates = Some(Default::default());
    let a_connection = example(&stats, connection);
    let a_channel = example(&ChannelStats::new(broker, name(), 1), channel);
    let a_consumer = example(&ConsumerStats::new(broker, name(), queue), consumer);
    let connections = |path, what| Route::get(path, connections, what).lists(a_connection.clone());
    let channels = |path, what| Route::get(path, channels, what).lists(a_channel.clone());
    let consumers = |path, what| Route::get(path, consumers, what).lists(a_consumer.clone());
    vec![
        connections("/api/connections", "The connections of both protocols"),
        connections("/api/vhosts/{vhost}/connections", "The connections to a virtual host"),
        connections(OF_USER, "The connections of a user"),
        Route::get(PUBLISHERS, publishers, "The open connections that have published to a queue")
            .lists(a_connection.clone()),
        Route::get(CONNECTION, show_connection, "A connection").shows(a_connection.clone()),
        Route::delete(CONNECTION, close, "Close a connection; X-Reason tells its client why")
            .done(),
        Route::delete(OF_USER, close_all, "Close the connections of a user").done(),
        channels("/api/channels", "The AMQP channels"),
        channels("/api/vhosts/{vhost}/channels", "The channels in a virtual host"),
        channels("/api/connections/{name}/channels", "The channels of a connection"),
        Route::get(
            "/api/connections/{name}/sessions",
            sessions,
            "A connection's AMQP 1.0 sessions",
        )
        .lists(session(&ChannelStats::new(broker, name(), 0))),
        Route::get("/api/channels/{name}", show_channel, "A channel, with its consumers")
            .shows(a_channel.clone()),
        consumers("/api/consumers", "The consumers of both protocols"),
        consumers("/api/consumers/{vhost}", "The consumers in a virtual host"),
        consumers("/api/connections/{name}/consumers", "The consumers of a connection"),
    ]
}

/// The `consumer_details` of a queue.
pub(super) async fn consumers_of(
    client: &Client,
    queue: &QueueStats,
    limit: Option<u64>,
) -> Result<Vec<ConsumerStats>, ApiError> {
    let mut query = ClientQuery::default();
    query.limit = limit.and_then(|limit| u32::try_from(limit).ok());
    query.virtual_host = Some(queue.virtual_host.clone());
    query.queue = Some(queue.summary.name.clone());
    Ok(client.consumers(&query).await?.items)
}

/// Defines the handler of a listing. `$sort` gives the broker's column for a field.
macro_rules! listing {
    ($list:ident, $write:ident, $sort:expr) => {
        async fn $list(caller: Caller, path: Segments, listing: Listing) -> Written {
            let window = listing.window($sort);
            let query = query(&caller, &path, &listing, &window).await?;
            let page = match scope::listing_client(&caller).await? {
                Some(client) => client.$list(&query).await?,
                None => Page::default(),
            };
            listing.gathered(&window, page, $write)
        }
    };
}

listing!(connections, connection, |field| match field {
    "connected_at" => Some(ClientSort::ConnectedAt),
    "channels" => Some(ClientSort::Channels),
    "consumers" => Some(ClientSort::Consumers),
    other => shared_sort(other),
});
listing!(channels, channel, |field| match field {
    "consumer_count" => Some(ClientSort::Consumers),
    "messages_unacknowledged" => Some(ClientSort::Unacked),
    other => shared_sort(other),
});
listing!(consumers, consumer, |field| match field {
    "queue.name" => Some(ClientSort::Queue),
    "messages_unacknowledged" => Some(ClientSort::Unacked),
    _ => None,
});

async fn publishers(caller: Caller, path: Segments, listing: Listing) -> Written {
    let client = scope::client(&caller, &path).await?;
    let window = listing.window(shared_sort);
    let mut query = query(&caller, &path, &listing, &window).await?;
    query.connection = None;
    query.publishes_to = Some(client.queue_condition(path.get("name")).await?.queue.id);
    let page = client.connections(&query).await?;
    listing.gathered(&window, page, connection)
}

fn shared_sort(field: &str) -> Option<ClientSort> {
    match field {
        "name" => Some(ClientSort::Name),
        "user" => Some(ClientSort::User),
        "vhost" => Some(ClientSort::VirtualHost),
        "node" => Some(ClientSort::Broker),
        "message_stats.publish_details.rate" => Some(ClientSort::PublishRate),
        "message_stats.deliver_get_details.rate" => Some(ClientSort::DeliverRate),
        _ => None,
    }
}

async fn query(
    caller: &Caller,
    path: &Segments,
    listing: &Listing,
    window: &Window<ClientSort>,
) -> Result<ClientQuery, ApiError> {
    let mut query = ClientQuery::default();
    query.virtual_host = scope::optional_host(caller, path).await?;
    query.user = path.optional("user").map(UserName::new).transpose()?;
    query.connection = path.optional("name").map(str::to_owned);
    query.name = listing.name.clone();
    (query.sort, query.descending) = (window.sort, window.descending);
    (query.offset, query.limit) = (window.offset, window.limit);
    Ok(query)
}

fn of_connection(name: &str) -> ClientQuery {
    let mut query = ClientQuery::default();
    query.connection = Some(name.to_owned());
    query
}

/// The first row that is `wanted`. Without one, a silent broker may have it.
fn find<T>(page: Page<T>, wanted: impl Fn(&T) -> bool) -> Result<T, ApiError> {
    page.items.into_iter().find(wanted).ok_or_else(|| match &page.unanswered[..] {
        [] => ApiError::not_found(),
        silent => ApiError::unavailable(format!(
            "not found, but no answer came from {}",
            node_names(silent).join(", ")
        )),
    })
}

async fn show_connection(caller: Caller, path: Segments, listing: Listing) -> Written {
    let page = caller.any_client().await?.connections(&of_connection(path.get("name"))).await?;
    let found = find(page, |_| true)?;
    listing.write_one(|out| connection(&found, out))
}

async fn sessions(caller: Caller, path: Segments, listing: Listing) -> Written {
    let client = caller.any_client().await?;
    let query = of_connection(path.get("name"));
    let channels = client.channels(&query).await?.items;
    if channels.is_empty() {
        find(client.connections(&query).await?, |_| true)?;
    }
    listing.all(channels.iter().filter(|one| one.links.is_some()).map(session))
}

async fn show_channel(caller: Caller, path: Segments, listing: Listing) -> Written {
    let (client, name) = (caller.any_client().await?, path.get("name"));
    let query = of_connection(name.rsplit_once(" (").ok_or_else(ApiError::not_found)?.0);
    let found = find(client.channels(&query).await?, |one| one.name() == name)?;
    let mut consumers = client.consumers(&query).await?.items;
    consumers.retain(|one| one.channel == Some(found.number));
    listing.write_one(|out| {
        channel(&found, out);
        out.array("consumer_details", &consumers, consumer);
    })
}

async fn close(caller: Caller, path: Segments, headers: HeaderMap) -> Status {
    let client = caller.any_client().await?;
    let existed = client.close_connection(path.get("name"), &reason(&headers)).await?;
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(ApiError::not_found)
}

async fn close_all(caller: Caller, path: Segments, headers: HeaderMap) -> Status {
    let (client, mut query) = (caller.any_client().await?, ClientQuery::default());
    query.user = Some(UserName::new(path.get("user"))?);
    if query.user.as_ref() != Some(caller.identity().principal()) {
        caller.require(Tag::Administrator)?;
    }
    let (page, reason) = (client.connections(&query).await?, reason(&headers));
    let partly = |why| ApiError::outcome_unknown(format!("some connections may be open: {why}"));
    for one in &page.items {
        let closed = client.close_connection(&one.name, &reason).await;
        closed.map_err(|error| partly(error.to_string()))?;
    }
    match &page.unanswered[..] {
        [] => Ok(StatusCode::NO_CONTENT),
        silent => Err(partly(format!("no answer came from {}", node_names(silent).join(", ")))),
    }
}

fn reason(headers: &HeaderMap) -> String {
    let given = headers.get("x-reason").map(|text| String::from_utf8_lossy(text.as_bytes()));
    given.map_or("Closed via management API".to_owned(), String::from)
}
