//! The status of links: RabbitMQ's `/api/shovels` and `/api/federation-links`, and one list of both.

use bellwether_client::admin::{Component, ParameterName};
use bellwether_client::stats::{LinkActivity, LinkKind, LinkState, LinkStats};
use bellwether_client::{BrokerId, VirtualHost};
use serde_json::{Value, json};

use super::input::Segments;
use super::listing::Listing;
use super::nodes::node_name;
use super::parameters::{delete_of, found};
use super::{Answer, Route, Status, Written, merge, scope};
use crate::operations::links::{since_ms, to_json};
use crate::operations::text::time;
use crate::{ApiError, Caller, Tag};

const SHOVEL: &str = "/api/shovels/vhost/{vhost}/{name}";
const RESTART_SHOVEL: &str = "/api/shovels/vhost/{vhost}/{name}/restart";
const RESTART_UPSTREAM: &str = "/api/federation-links/vhost/{vhost}/{id}/{node}/restart";

pub(super) fn routes() -> Vec<Route> {
    let mut link = LinkStats::new(VirtualHost::default(), LinkKind::Queue, "west".to_owned());
    (link.broker, link.activity) = (Some(BrokerId(1)), Some(LinkActivity::default()));
    let lists = [
        ["/api/bellwether/links", "/api/bellwether/links/{vhost}"]
            .map(|path| Route::get(path, list, "The status of all links").lists(to_json(&link))),
        ["/api/shovels", "/api/shovels/{vhost}"].map(|path| {
            Route::get(path, shovels, "The status of shovels").lists(shovel_json(&link))
        }),
        ["/api/federation-links", "/api/federation-links/{vhost}"].map(|path| {
            Route::get(path, federation, "The status of federation links")
                .lists(federation_json(&link))
        }),
    ];
    let others = [
        Route::get(SHOVEL, show_shovel, "The status of a shovel").shows(shovel_json(&link)),
        Route::delete(SHOVEL, delete_shovel, "Delete a shovel").done(),
        Route::delete(RESTART_SHOVEL, restart_shovel, "Restart a shovel").done(),
        Route::delete(
            RESTART_UPSTREAM,
            restart_upstream,
            "Restart the links of this link's upstream",
        )
        .done(),
    ];
    lists.into_iter().flatten().chain(others).collect()
}

async fn list(caller: Caller, path: Segments, listing: Listing) -> Written {
    listing.all(links(&caller, &path).await?.iter().map(to_json))
}

async fn shovels(caller: Caller, path: Segments, listing: Listing) -> Written {
    listing.all(links(&caller, &path).await?.iter().filter(|it| is_shovel(it)).map(shovel_json))
}

async fn federation(caller: Caller, path: Segments, listing: Listing) -> Written {
    listing
        .all(links(&caller, &path).await?.iter().filter(|it| !is_shovel(it)).map(federation_json))
}

async fn show_shovel(caller: Caller, path: Segments, listing: Listing) -> Answer {
    let all = links(&caller, &path).await?;
    let link = all.iter().find(|link| is_shovel(link) && link.name == path.get("name"));
    listing.one(shovel_json(link.ok_or_else(ApiError::not_found)?))
}

async fn delete_shovel(caller: Caller, path: Segments) -> Status {
    delete_of(Component::Shovel, &caller, &path).await
}

async fn restart_shovel(caller: Caller, path: Segments) -> Status {
    restart(&caller, &path, Component::Shovel, path.get("name")).await
}

async fn restart_upstream(caller: Caller, path: Segments) -> Status {
    let all = links(&caller, &path).await?;
    let link = all.iter().find(|link| !is_shovel(link) && link.id == path.get("id"));
    restart(&caller, &path, Component::Upstream, &link.ok_or_else(ApiError::not_found)?.name).await
}

async fn restart(caller: &Caller, path: &Segments, component: Component, name: &str) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(caller, path).await?;
    found(client.restart_links(component, ParameterName::new(name)?).await?)
}

async fn links(caller: &Caller, path: &Segments) -> Result<Vec<LinkStats>, ApiError> {
    let host = scope::optional_host(caller, path).await?;
    match scope::listing_client(caller).await? {
        Some(client) => Ok(client.links(host.as_ref()).await?),
        None => Ok(Vec::new()),
    }
}

fn is_shovel(link: &LinkStats) -> bool {
    link.kind == LinkKind::Shovel
}

fn shovel_json(link: &LinkStats) -> Value {
    let mut fields = json!({
        "name": link.name, "type": "dynamic", "state": state(link, "terminated"),
        "reason": link.reason,
    });
    for (prefix, end) in [("src", &link.source), ("dest", &link.target)] {
        fields[format!("{prefix}_protocol")] = json!("amqp091");
        fields[format!("{prefix}_uri")] = json!(end.uri);
        fields[format!("{prefix}_queue")] = json!(end.queue);
        fields[format!("{prefix}_exchange")] = json!(end.exchange);
        fields[format!("{prefix}_exchange_key")] = json!(end.key);
    }
    with_common_fields(link, fields)
}

fn federation_json(link: &LinkStats) -> Value {
    let fields = json!({
        "id": link.id, "upstream": link.name, "type": link.kind.name(), "uri": link.source.uri,
        "exchange": link.target.exchange, "upstream_exchange": link.source.exchange,
        "queue": link.target.queue, "upstream_queue": link.source.queue,
        "status": state(link, "error"), "reason": link.reason,
        "error": link.reason.as_ref().filter(|_| link.state == LinkState::Down),
    });
    with_common_fields(link, fields)
}

/// In RabbitMQ a blocked link counts as running.
fn state(link: &LinkStats, down: &'static str) -> &'static str {
    match link.state {
        LinkState::Running | LinkState::Blocked => "running",
        LinkState::Down => down,
        _ => "starting",
    }
}

/// RabbitMQ leaves out the fields that do not apply.
fn with_common_fields(link: &LinkStats, fields: Value) -> Value {
    let activity = link.activity.as_ref();
    let common = json!({
        "vhost": link.virtual_host.as_str(), "node": link.broker.map(node_name),
        "timestamp": since_ms(link).map(time),
        "blocked_status": if link.state == LinkState::Blocked { "blocked" } else { "running" },
        "forwarded": activity.map(|it| it.forwarded), "pending": activity.map(|it| it.pending),
    });
    let mut all = merge(common, fields);
    if let Some(fields) = all.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    all
}
