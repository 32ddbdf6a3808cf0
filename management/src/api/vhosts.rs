//! `/api/vhosts`: listing, adding and deleting virtual hosts.

use axum::http::StatusCode;
use bellwether_client::VirtualHost;
use bellwether_client::admin::{Put, PutOutcome, VirtualHostOptions, VirtualHostSummary};
use bellwether_client::stats::Totals;
use bellwether_definitions::{grant, vhost};
use serde_json::{Value, json};

use super::figures::{self, History};
use super::input::{Fields, Parameters, Segments};
use super::listing::Listing;
use super::nodes::node_names;
use super::overview::{dropping_exchanges, object_totals};
use super::{Answer, Route, Status, Written, merge, put_status, scope};
use crate::{ApiError, Caller, Tag};

const ONE: &str = "/api/vhosts/{vhost}";

/// RabbitMQ's fields of a virtual host that Bellwether cannot store.
const UNSUPPORTED: [&str; 3] = ["tracing", "protected_from_deletion", "limits"];

pub(super) fn routes() -> Vec<Route> {
    let example = VirtualHostSummary::new(VirtualHost::default(), VirtualHostOptions::default());
    let example = to_json(&example, &Totals::default(), History::default());
    let body = json!({ "description": "Orders", "tags": ["eu"], "default_queue_type": "quorum" });
    vec![
        Route::get("/api/vhosts", list, "The virtual hosts").lists(example.clone()),
        Route::get(ONE, show, "A virtual host").shows(example).with_samples(),
        Route::put(ONE, put, "Add or update a virtual host").body(body, &[]).creates(),
        Route::delete(ONE, delete, "Delete a virtual host with everything in it").done(),
    ]
}

async fn list(caller: Caller, listing: Listing) -> Written {
    let Some(client) = scope::listing_client(&caller).await? else { return listing.all([]) };
    let (hosts, overview) = (client.virtual_hosts().await?, client.overview(None).await?);
    listing.all(hosts.iter().map(|host| {
        // The overview leaves out the virtual hosts that have never held anything.
        let all = &overview.virtual_hosts;
        let found = all.binary_search_by(|one| one.name.cmp(&host.name));
        to_json(host, &found.map(|at| all[at].totals).unwrap_or_default(), History::default())
    }))
}

async fn show(caller: Caller, path: Segments, parameters: Parameters, listing: Listing) -> Answer {
    let (name, client) = (scope::host(&caller, &path).await?, caller.any_client().await?);
    let host = client.find_virtual_host(&name).await?.ok_or_else(ApiError::not_found)?;
    let overview = client.overview(Some(&name)).await?;
    let points =
        figures::points(&parameters, &overview.history, client.day_history(Some(&name))).await?;
    let mut shown = to_json(&host, &overview.totals, History::new(&points, &parameters)?);
    shown["unanswered_nodes"] = node_names(&overview.unanswered).into();
    shown["dropping_exchanges"] = dropping_exchanges(&overview);
    listing.one(shown)
}

async fn put(caller: Caller, path: Segments, body: Fields) -> Status {
    caller.require(Tag::Administrator)?;
    for fields in body.object("metadata")?.iter().chain([&body]) {
        UNSUPPORTED.iter().try_for_each(|name| fields.refuse_if_set(name))?;
    }
    let (host, options) = (VirtualHost::new(path.get("vhost"))?, vhost::parse(body.json())?);
    let (client, identity) = (caller.any_client().await?, caller.identity());
    let created = client.put(Put::VirtualHost(host.clone(), options)).await? == PutOutcome::Created;
    // As in RabbitMQ, the user who adds a virtual host gets all permissions in it.
    let is_stored = identity.outside.as_ref().is_none_or(|login| login.is_stored);
    if created && !identity.unrestricted && is_stored {
        let all = grant::parse(host, &json!({ "configure": ".*", "write": ".*", "read": ".*" }))?;
        client.put(Put::Grant(identity.name.clone(), all)).await.map_err(|error| {
            ApiError::outcome_unknown(format!(
                "the virtual host was added, but you may have no permissions in it: {error}"
            ))
        })?;
    }
    Ok(put_status(created))
}

async fn delete(caller: Caller, path: Segments) -> Status {
    caller.require(Tag::Administrator)?;
    let host = VirtualHost::new(path.get("vhost"))?;
    let existed = caller.any_client().await?.delete_virtual_host(&host).await?;
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(ApiError::not_found)
}

fn to_json(host: &VirtualHostSummary, totals: &Totals, history: History<'_>) -> Value {
    let figures = json!({
        "tracing": false,
        "deleting": host.deleting,
        "message_stats": history.total_message_stats(totals),
        "object_totals": object_totals(totals),
    });
    merge(merge(vhost::to_json(&host.name, &host.options), figures), history.totals(totals))
}
