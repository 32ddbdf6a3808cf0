//! `/api/parameters`: the definitions of shovels, upstreams and upstream sets.

use axum::http::StatusCode;
use bellwether_client::{Component, Parameter, ParameterName, PutOutcome, UserName};
use bellwether_definitions::parameter;
use serde_json::{Value, json};

use super::input::{Fields, Parameters, Segments, missing};
use super::listing::Listing;
use super::{Answer, Route, Status, merge, put_status, scope};
use crate::{ApiError, Caller, Tag};

const ONE: &str = "/api/parameters/{component}/{vhost}/{name}";

pub(super) fn routes() -> Vec<Route> {
    let value = json!({ "value": { "uri": "amqps://west.example" } });
    let names = json!({ "component": "federation-upstream", "vhost": "/", "name": "west" });
    let (body, example) = (merge(json!({ "owner": "ada" }), value.clone()), merge(names, value));
    let lists =
        ["/api/parameters", "/api/parameters/{component}", "/api/parameters/{component}/{vhost}"]
            .map(|path| {
                Route::get(path, list, "Shovels, upstreams and sets").lists(example.clone())
            });
    let writes = [
        Route::put(ONE, put, "Set a parameter").body(body, &["value"]).creates(),
        Route::delete(ONE, delete, "Delete a parameter").done(),
    ];
    let reads = lists.into_iter().chain([Route::get(ONE, show, "A parameter").shows(example)]);
    reads
        .map(|route| route.query("masked", json!(true), "Mask passwords for an administrator too"))
        .chain(writes)
        .collect()
}

async fn list(caller: Caller, path: Segments, query: Parameters, listing: Listing) -> Answer {
    listing.all(matching(&caller, &path, &query).await?)
}

async fn show(caller: Caller, path: Segments, query: Parameters, listing: Listing) -> Answer {
    listing.one(matching(&caller, &path, &query).await?.pop().ok_or_else(ApiError::not_found)?)
}

async fn put(caller: Caller, path: Segments, body: Fields) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(&caller, &path).await?;
    let unknown = "the component is not supported; use shovel, federation-upstream or \
                   federation-upstream-set";
    let component = Component::from_name(path.get("component"))
        .ok_or_else(|| ApiError::bad_request(unknown))?;
    let value = body.get("value").ok_or_else(|| missing("value"))?.to_string();
    let mut parameter = Parameter::new(component, ParameterName::new(path.get("name"))?, value);
    parameter.owner = body.nonempty("owner")?.map(UserName::new).transpose()?;
    Ok(put_status(client.put_parameter(parameter).await? == PutOutcome::Created))
}

async fn delete(caller: Caller, path: Segments) -> Status {
    let component = Component::from_name(path.get("component")).ok_or_else(ApiError::not_found)?;
    delete_of(component, &caller, &path).await
}

pub(super) async fn delete_of(component: Component, caller: &Caller, path: &Segments) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(caller, path).await?;
    found(client.delete_parameter(component, ParameterName::new(path.get("name"))?).await?)
}

pub(super) fn found(existed: bool) -> Status {
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(ApiError::not_found)
}

/// The parameters that match the parts that the path has. Other users than those who may see links
/// get none.
async fn matching(
    caller: &Caller,
    path: &Segments,
    query: &Parameters,
) -> Result<Vec<Value>, ApiError> {
    let (identity, hosts) = (caller.identity(), scope::hosts(caller, path).await?);
    let mut all = Vec::new();
    if !identity.has(Tag::Policymaker) && !identity.has(Tag::Monitoring) {
        return Ok(all);
    }
    let is = |part: &str, value: &str| path.optional(part).is_none_or(|wanted| wanted == value);
    let secrets = !query.flag("masked")? && identity.has(Tag::Administrator);
    for host in hosts {
        for one in caller.client(&host).await?.parameters(secrets).await? {
            if is("component", one.component.name()) && is("name", one.name.as_str()) {
                all.push(parameter::to_json(&one, &host));
            }
        }
    }
    Ok(all)
}
