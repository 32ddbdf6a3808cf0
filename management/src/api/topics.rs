//! `/api/topic-permissions`. All of it requires an administrator.

use axum::http::StatusCode;
use bellwether_client::VirtualHost;
use bellwether_client::admin::{AccountUpdate, ManageError, Put, TopicPermission, UserName};
use bellwether_definitions::topic;
use serde_json::json;

use super::input::{Fields, Segments};
use super::listing::Listing;
use super::users::{administrator, named_accounts};
use super::{Route, Status, Written, merge, put_status};
use crate::{ApiError, Caller};

const OF_USER: &str = "/api/topic-permissions/{vhost}/{name}";
const OF_EXCHANGE: &str = "/api/topic-permissions/{vhost}/{name}/{exchange}";

pub(super) fn routes() -> Vec<Route> {
    let body = json!({ "exchange": "amq.topic", "write": "^orders", "read": ".*" });
    let row = merge(body.clone(), json!({ "user": "ada", "vhost": "/" }));
    let all = |path, summary| Route::get(path, list, summary).lists(row.clone());
    vec![
        all("/api/topic-permissions", "All topic permissions"),
        all("/api/users/{name}/topic-permissions", "The topic permissions of a user"),
        all("/api/vhosts/{vhost}/topic-permissions", "The topic permissions in a virtual host"),
        Route::get(OF_USER, show, "A user's topic permissions in a virtual host")
            .lists(row.clone()),
        Route::put(OF_USER, put, "Restrict a user's routing keys on an exchange")
            .body(body, &["exchange", "write", "read"])
            .creates(),
        Route::delete(OF_USER, delete, "Remove a user's topic permissions").done(),
        Route::delete(OF_EXCHANGE, delete, "Remove a user's topic permission on one exchange")
            .done(),
    ]
}

/// The topic permissions of the user, virtual host and exchange that the path names, if it does.
async fn find(
    caller: &Caller,
    path: &Segments,
) -> Result<Vec<(UserName, TopicPermission)>, ApiError> {
    let ((accounts, host), mut all) = (named_accounts(caller, path).await?, Vec::new());
    let is_named = |one: &TopicPermission| {
        host.iter().all(|host| one.virtual_host == *host)
            && path.optional("exchange").is_none_or(|name| one.exchange.as_str() == name)
    };
    for account in accounts {
        let named = account.topics.into_iter().filter(is_named);
        all.extend(named.map(|one| (account.user.clone(), one)));
    }
    Ok(all)
}

async fn list(caller: Caller, path: Segments, listing: Listing) -> Written {
    listing.all(find(&caller, &path).await?.iter().map(|(user, one)| topic::to_json(user, one)))
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Written {
    match find(&caller, &path).await?.as_slice() {
        [] => Err(ApiError::not_found()),
        found => listing.all(found.iter().map(|(user, one)| topic::to_json(user, one))),
    }
}

async fn put(caller: Caller, path: Segments, body: Fields) -> Status {
    let client = administrator(&caller).await?;
    let (name, host) = (UserName::new(path.get("name"))?, VirtualHost::new(path.get("vhost"))?);
    let unknown = || ApiError::bad_request("vhost_or_user_not_found");
    client.find_virtual_host(&host).await?.ok_or_else(unknown)?;
    let wanted = topic::parse(&name, host, body.json())?;
    super::guest::store_if_built_in(&caller, &client, &name).await?;
    let present = client.account(&name, false).await?.ok_or_else(unknown)?.topics;
    let is_new = present.iter().all(|one| one.key() != wanted.key());
    let mut update = AccountUpdate::new(name);
    (update.must_exist, update.set_topics) = (true, vec![wanted]);
    match client.put(Put::Account(update)).await {
        Err(ManageError::NoSuchUser { .. }) => Err(unknown()),
        outcome => Ok(outcome.map(|_| put_status(is_new))?),
    }
}

async fn delete(caller: Caller, path: Segments) -> Status {
    let found = find(&caller, &path).await?;
    let mut update = AccountUpdate::new(found.first().ok_or_else(ApiError::not_found)?.0.clone());
    update.must_exist = true;
    update.clear_topics = found.iter().map(|(_, one)| one.key()).collect();
    caller.any_client().await?.put(Put::Account(update)).await?;
    Ok(StatusCode::NO_CONTENT)
}
