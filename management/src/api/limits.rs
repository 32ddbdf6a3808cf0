//! `/api/vhost-limits` and `/api/user-limits`. Only an administrator changes them.

use axum::http::StatusCode;
use bellwether_client::admin::{UserName, limit};
use bellwether_definitions::limits;
use serde_json::{Value, json};

use super::input::{Fields, Segments, missing};
use super::listing::Listing;
use super::users::{administrator, named_accounts};
use super::{Route, Status, Written, guest, scope};
use crate::{Caller, Tag};

const OF_HOST: &str = "/api/vhost-limits/{vhost}/{name}";
const OF_USER: &str = "/api/user-limits/{name}/{limit}";

pub(super) fn routes() -> Vec<Route> {
    let body = json!({ "value": 100 });
    let host = json!({ "vhost": "/", "value": { "max-connections": 100, "max-queues": 500 } });
    let user = json!({ "user": "ada", "value": { "max-connections": 10, "max-channels": 100 } });
    vec![
        Route::get("/api/vhost-limits", list_hosts, "The limits of all virtual hosts")
            .lists(host.clone()),
        Route::get("/api/vhost-limits/{vhost}", list_hosts, "The limits of a virtual host")
            .lists(host),
        Route::put(OF_HOST, put, "Set max-connections, max-queues or max-bytes")
            .body(body.clone(), &["value"])
            .done(),
        Route::delete(OF_HOST, delete, "Remove a limit of a virtual host").done(),
        Route::get("/api/user-limits", list_users, "The limits of all users").lists(user.clone()),
        Route::get("/api/user-limits/{name}", list_users, "The limits of a user").lists(user),
        Route::put(OF_USER, put, "Set max-connections or max-channels")
            .body(body, &["value"])
            .done(),
        Route::delete(OF_USER, delete, "Remove a limit of a user").done(),
        Route::get("/api/bellwether/limits", list_use, "All limits with their current use").lists(
            json!({ "kind": "vhost", "name": "/", "limit": "max-queues", "value": 500, "used": 12 }),
        ),
    ]
}

async fn list_hosts(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut all = Vec::new();
    for host in scope::hosts(&caller, &path).await? {
        let value = limits::of_virtual_host(&caller.client(&host).await?).await?;
        if !value.is_empty() {
            all.push(json!({ "vhost": host.as_str(), "value": value }));
        }
    }
    listing.all(all)
}

/// Anyone but an administrator sees only its own.
async fn list_users(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut accounts = Vec::new();
    if caller.identity().has(Tag::Administrator) {
        accounts = named_accounts(&caller, &path).await?.0;
    } else if let Some(client) = scope::listing_client(&caller).await? {
        accounts.extend(client.whoami().await?);
        accounts.retain(|own| path.optional("name").is_none_or(|name| name == own.user.as_str()));
    }
    let limited = accounts.iter().filter(|account| !account.limits.is_empty());
    listing
        .all(limited.map(|one| json!({ "user": one.user.as_str(), "value": limits::of_user(one) })))
}

async fn list_use(caller: Caller, listing: Listing) -> Written {
    let mut all = Vec::new();
    if let Some(client) = scope::listing_client(&caller).await? {
        all = client.limit_use(None).await?;
        all.retain(|row| row.queue.is_none());
    }
    listing.all(all.iter().map(|one| {
        json!({
            "kind": one.kind(), "name": one.name, "limit": one.limit, "value": one.max,
            "used": one.used,
        })
    }))
}

async fn put(caller: Caller, path: Segments, body: Fields) -> Status {
    change(&caller, &path, body.get("value").ok_or_else(|| missing("value"))?).await
}

async fn delete(caller: Caller, path: Segments) -> Status {
    change(&caller, &path, &json!(-1)).await
}

async fn change(caller: &Caller, path: &Segments, value: &Value) -> Status {
    let client = administrator(caller).await?;
    let name = path.get("name");
    if let Some(key) = path.optional("limit") {
        let changes = limits::parse(&json!({ key: value }), limit::OF_USER)?;
        let user = UserName::new(name)?;
        guest::store_if_built_in(caller, &client, &user).await?;
        limits::change_user(&client, user, changes).await?;
    } else {
        let changes = limits::parse(&json!({ name: value }), limit::OF_VIRTUAL_HOST)?;
        limits::change_virtual_host(&scope::client(caller, path).await?, changes).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
