//! `/api/policies`. Patterns and definitions are converted, and shown as they were given.

use axum::http::StatusCode;
use bellwether_client::admin::{PolicyDetails, Put, PutOutcome};
use bellwether_client::{Client, VirtualHost};
use bellwether_definitions::policy;
use serde_json::{Value, json};

use super::input::{Fields, Segments, missing};
use super::listing::Listing;
use super::loss_log::LossLog;
use super::{Answer, Route, Status, Written, merge, put_status, scope};
use crate::operations::policy_preview::Rule;
use crate::{ApiError, Caller, Tag};

const ONE: &str = "/api/policies/{vhost}/{name}";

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

async fn list(caller: Caller, path: Segments, listing: Listing) -> Written {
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
    // Any other key is probably mistyped.
    if let Some(key) = keys.find(|key| !policy::is_known_key(key)) {
        return Err(ApiError::bad_request(format!("'{key}' is not a recognised policy setting")));
    }
    let (name, mut body) = (path.get("name"), body.json().clone());
    let all = client.policy_details().await?;
    if let Some(current) = all.iter().find(|one| one.policy.name.as_str() == name) {
        policy::keep_native(&mut body, current);
    }
    let details = policy::parse(name, &body)?.details;
    let log = LossLog::of_setting(&client, &Rule::of_policy(&details)?).await;
    let outcome = client.put(Put::Policy(details)).await?;
    log.write();
    Ok(put_status(outcome == PutOutcome::Created))
}

async fn delete(caller: Caller, path: Segments) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(&caller, &path).await?;
    let name = find(&client, &path).await?.policy.name;
    let log = LossLog::of_deleting(&client, name.as_str(), false).await;
    client.delete_policy(name).await?;
    log.write();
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
