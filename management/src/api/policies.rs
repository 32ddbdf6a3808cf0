//! `/api/policies`. Patterns and definitions are converted, and shown as they were given.

use axum::http::StatusCode;
use bellwether_client::{Client, PolicyDetails, Put, PutOutcome, VirtualHost};
use bellwether_definitions::policy;
use serde_json::{Value, json};

use super::input::{Fields, Segments, missing};
use super::listing::Listing;
use super::{Answer, Route, Status, merge, put_status, scope};
use crate::{ApiError, Caller, Tag};

const ONE: &str = "/api/policies/{vhost}/{name}";

/// The keys that RabbitMQ 3.8 to 4.2 accept. Any other is probably mistyped, and is refused.
const KEYS: &str = "alternate-exchange consumer-timeout dead-letter-exchange \
    dead-letter-routing-key dead-letter-strategy delivery-limit expires federation-upstream \
    federation-upstream-pattern federation-upstream-set ha-mode ha-params ha-promote-on-failure \
    ha-promote-on-shutdown ha-sync-batch-size ha-sync-mode initial-cluster-size max-age \
    max-in-memory-bytes max-in-memory-length max-length max-length-bytes message-ttl overflow \
    queue-leader-locator queue-master-locator queue-mode queue-version stream-filter-size-bytes \
    stream-max-segment-size-bytes target-group-size";

pub(super) fn routes() -> Vec<Route> {
    let body = json!({
        "pattern": "^orders", "definition": { "max-length": 9 }, "priority": 0,
        "apply-to": "queues",
    });
    let example = merge(body.clone(), json!({ "vhost": "/", "name": "short", "remarks": [] }));
    vec![
        Route::get("/api/policies", list, "The policies of all virtual hosts")
            .lists(example.clone()),
        Route::get("/api/policies/{vhost}", list, "The policies of a virtual host")
            .lists(example.clone()),
        Route::get(ONE, show, "A policy").shows(example),
        Route::put(ONE, put, "Set a policy").body(body, &["pattern", "definition"]).creates(),
        Route::delete(ONE, delete, "Delete a policy").done(),
    ]
}

async fn list(caller: Caller, path: Segments, listing: Listing) -> Answer {
    let mut all = Vec::new();
    for host in scope::hosts(&caller, &path).await? {
        let policies = caller.client(&host).await?.policy_details().await?;
        all.extend(policies.iter().map(|one| to_json(one, &host)));
    }
    listing.all(all)
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Answer {
    let client = scope::client(&caller, &path).await?;
    listing.one(to_json(&find(&client, &path).await?, client.virtual_host()))
}

async fn put(caller: Caller, path: Segments, body: Fields) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(&caller, &path).await?;
    let definition = body.object("definition")?.ok_or_else(|| missing("definition"))?;
    let mut keys = definition.json().as_object().into_iter().flat_map(|fields| fields.keys());
    if let Some(key) = keys.find(|key| !KEYS.split(' ').any(|known| known == *key)) {
        return Err(ApiError::bad_request(format!("'{key}' is not a recognised policy setting")));
    }
    let details = policy::parse(path.get("name"), body.json())?.details;
    Ok(put_status(client.put(Put::Policy(details)).await? == PutOutcome::Created))
}

async fn delete(caller: Caller, path: Segments) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(&caller, &path).await?;
    client.delete_policy(find(&client, &path).await?.policy.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn find(client: &Client, path: &Segments) -> Result<PolicyDetails, ApiError> {
    let mut all = client.policy_details().await?.into_iter();
    all.find(|one| one.policy.name.as_str() == path.get("name")).ok_or_else(ApiError::not_found)
}

/// Adds `remarks` if keys have no effect or a different one.
fn to_json(details: &PolicyDetails, host: &VirtualHost) -> Value {
    let shown = policy::to_json(details, host);
    match policy::parse(details.policy.name.as_str(), &shown) {
        Ok(parsed) if !parsed.remarks.is_empty() => {
            merge(shown, json!({ "remarks": parsed.remarks }))
        }
        _ => shown,
    }
}
