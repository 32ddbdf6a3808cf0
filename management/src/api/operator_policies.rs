//! `/api/operator-policies`. They are parameters, which the broker validates.

use bellwether_client::admin::{Component, Parameter, ParameterName, PutOutcome};
use bellwether_definitions::parameter;
use serde_json::{Value, json};

use super::input::{Fields, Segments};
use super::listing::Listing;
use super::loss_log::LossLog;
use super::parameters::delete_of;
use super::{Answer, Route, Status, Written, merge, put_status, scope};
use crate::{ApiError, Caller};

const ONE: &str = "/api/operator-policies/{vhost}/{name}";

pub(super) fn routes() -> Vec<Route> {
    let body = json!({
        "pattern": "^orders", "definition": { "max-length": 9 }, "priority": 0,
        "apply-to": "queues",
    });
    let example = merge(body.clone(), json!({ "vhost": "/", "name": "cap" }));
    vec![
        Route::get("/api/operator-policies", list, "The operator policies of all virtual hosts")
            .lists(example.clone()),
        Route::get("/api/operator-policies/{vhost}", list, "A virtual host's operator policies")
            .lists(example.clone()),
        Route::get(ONE, show, "An operator policy").shows(example),
        Route::put(ONE, put, "Set an operator policy")
            .body(body, &["pattern", "definition"])
            .creates(),
        Route::delete(ONE, delete, "Delete an operator policy").done(),
    ]
}

async fn list(caller: Caller, path: Segments, listing: Listing) -> Written {
    listing.all(read(&caller, &path).await?)
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Answer {
    let found = read(&caller, &path).await?.into_iter().find(|one| one["name"] == path.get("name"));
    listing.one(found.ok_or_else(ApiError::not_found)?)
}

async fn put(caller: Caller, path: Segments, body: Fields) -> Status {
    let client = scope::client(&caller, &path).await?;
    let name = ParameterName::new(path.get("name"))?;
    let policy = Parameter::new(Component::OperatorPolicy, name, body.json().to_string());
    let log = LossLog::of_parameter(&client, &policy).await;
    let outcome = client.put_parameter(policy).await?;
    log.write();
    Ok(put_status(outcome == PutOutcome::Created))
}

async fn delete(caller: Caller, path: Segments) -> Status {
    delete_of(Component::OperatorPolicy, &caller, &path).await
}

async fn read(caller: &Caller, path: &Segments) -> Result<Vec<Value>, ApiError> {
    let mut all = Vec::new();
    for host in scope::hosts(caller, path).await? {
        all.extend(parameter::operator_policies(&caller.client(&host).await?).await?);
    }
    Ok(all)
}
