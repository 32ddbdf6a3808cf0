//! `/api/parameters`: the definitions of shovels, upstreams and upstream sets, and the stored form
//! of limits and operator policies.

use axum::http::StatusCode;
use bellwether_client::admin::{Component, Parameter, ParameterName, PutOutcome, UserName};
use bellwether_definitions::parameter;
use serde_json::{Value, json};

use super::input::{Fields, Parameters, Segments, missing};
use super::listing::Listing;
use super::loss_log::LossLog;
use super::{Answer, Route, Status, Written, merge, put_status, scope};
use crate::{ApiError, Caller, Tag};

const LIST_PATHS: [&str; 3] =
    ["/api/parameters", "/api/parameters/{component}", "/api/parameters/{component}/{vhost}"];
const PARAMETER_PATH: &str = "/api/parameters/{component}/{vhost}/{name}";

const UNSUPPORTED_COMPONENT: &str = "the component is not supported; use shovel, federation-upstream, \
     federation-upstream-set, vhost-limits or operator_policy";

pub(super) fn routes() -> Vec<Route> {
    let value = json!({ "value": { "uri": "amqps://west.example" } });
    let names = json!({ "component": "federation-upstream", "vhost": "/", "name": "west" });
    let body = merge(json!({ "owner": "ada" }), value.clone());
    let example = merge(names, value);

    let mut routes = Vec::new();
    for path in LIST_PATHS {
        let route =
            Route::get(path, list, "Links, limits and operator policies").lists(example.clone());
        routes.push(with_masked_flag(route));
    }
    routes.extend([
        with_masked_flag(Route::get(PARAMETER_PATH, show, "A parameter").shows(example)),
        Route::put(PARAMETER_PATH, put, "Set a parameter").body(body, &["value"]).creates(),
        Route::delete(PARAMETER_PATH, delete, "Delete a parameter").done(),
    ]);
    routes
}

fn with_masked_flag(route: Route) -> Route {
    route.query("masked", json!(true), "Mask passwords for an administrator too")
}

async fn list(caller: Caller, path: Segments, query: Parameters, listing: Listing) -> Written {
    let parameters = matching(&caller, &path, &query).await?;
    listing.all(parameters)
}

async fn show(caller: Caller, path: Segments, query: Parameters, listing: Listing) -> Answer {
    let mut parameters = matching(&caller, &path, &query).await?;
    let parameter = parameters.pop().ok_or_else(ApiError::not_found)?;
    listing.one(parameter)
}

async fn put(caller: Caller, path: Segments, body: Fields) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(&caller, &path).await?;
    let Some(component) = Component::from_name(path.get("component")) else {
        return Err(ApiError::bad_request(UNSUPPORTED_COMPONENT));
    };
    let value = body.get("value").ok_or_else(|| missing("value"))?.to_string();
    let name = ParameterName::new(path.get("name"))?;
    let mut parameter = Parameter::new(component, name, value);
    parameter.owner = body.nonempty("owner")?.map(UserName::new).transpose()?;
    let log = LossLog::of_parameter(&client, &parameter).await;
    let outcome = client.put_parameter(parameter).await?;
    log.write();
    Ok(put_status(outcome == PutOutcome::Created))
}

async fn delete(caller: Caller, path: Segments) -> Status {
    let component = Component::from_name(path.get("component")).ok_or_else(ApiError::not_found)?;
    delete_of(component, &caller, &path).await
}

pub(super) async fn delete_of(component: Component, caller: &Caller, path: &Segments) -> Status {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(caller, path).await?;
    let name = ParameterName::new(path.get("name"))?;
    let log = match component == Component::OperatorPolicy {
        true => LossLog::of_deleting(&client, name.as_str(), true).await,
        false => LossLog::default(),
    };
    let existed = client.delete_parameter(component, name).await?;
    log.write();
    found(existed)
}

/// The status of a request that acts on an existing object: 204, or 404 if there was none.
pub(super) fn found(existed: bool) -> Status {
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(ApiError::not_found()) }
}

/// The parameters that match the component, virtual host and name in the path, where it has them.
/// A user who may not see links gets an empty list.
async fn matching(
    caller: &Caller,
    path: &Segments,
    query: &Parameters,
) -> Result<Vec<Value>, ApiError> {
    let identity = caller.identity();
    let hosts = scope::hosts(caller, path).await?;
    let may_see_links = identity.has(Tag::Policymaker) || identity.has(Tag::Monitoring);
    if !may_see_links {
        return Ok(Vec::new());
    }
    let wants_masked = query.flag("masked")?;
    let with_passwords = !wants_masked && identity.has(Tag::Administrator);

    let named = path.optional("component").and_then(Component::from_name);
    let mut matches = Vec::new();
    for host in hosts {
        let client = caller.client(&host).await?;
        let mut all = Vec::new();
        if named.is_none_or(Component::is_link) {
            all.extend(client.parameters(with_passwords).await?);
        }
        if !named.is_some_and(Component::is_link) {
            all.extend(client.limit_parameters().await?);
        }
        for stored in all {
            let is_selected = segment_allows(path, "component", stored.component.name())
                && segment_allows(path, "name", stored.name.as_str());
            if is_selected {
                matches.push(parameter::to_json(&stored, &host));
            }
        }
    }
    Ok(matches)
}

/// Whether the path lacks `segment`, or has `value` there.
fn segment_allows(path: &Segments, segment: &str, value: &str) -> bool {
    path.optional(segment).is_none_or(|wanted| wanted == value)
}
