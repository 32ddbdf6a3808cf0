//! RabbitMQ's management HTTP API, and the list of all routes.
//!
//! Handlers translate between RabbitMQ's JSON and the caller's clients. The broker checks the
//! permissions; a handler checks a tag only where RabbitMQ demands more than the broker does.

mod absent;
mod bellwether;
mod bindings;
mod clients;
mod definitions;
mod exchanges;
mod feature_flags;
mod figures;
mod guest;
mod health;
mod input;
mod limits;
mod links;
mod listing;
mod loss_log;
mod messages;
mod nodes;
mod openapi;
mod operator_policies;
mod overview;
mod parameters;
mod policies;
mod queues;
mod route;
mod scope;
mod topics;
mod topology;
mod users;
mod vhosts;
mod writer;

use axum::http::StatusCode;
use axum::{Json, Router};
use serde_json::Value;

pub(crate) use route::Route;

use crate::ApiError;

type Answer = Result<Json<Value>, ApiError>;
type Written = Result<writer::JsonText, ApiError>;
type Status = Result<StatusCode, ApiError>;

/// Every route under `/api`, except the web UI's login, which `front` handles.
fn all_routes() -> Vec<Route> {
    let groups = [
        openapi::routes(),
        overview::routes(),
        nodes::routes(),
        health::routes(),
        vhosts::routes(),
        queues::routes(),
        exchanges::routes(),
        bindings::routes(),
        messages::routes(),
        policies::routes(),
        operator_policies::routes(),
        limits::routes(),
        parameters::routes(),
        links::routes(),
        users::routes(),
        topics::routes(),
        clients::routes(),
        clients::streams::routes(),
        bellwether::routes(),
        definitions::routes(),
        absent::routes(),
        feature_flags::routes(),
    ];
    groups.into_iter().flatten().collect()
}

pub(crate) fn router() -> Router {
    let add = |router: Router, route: Route| router.route(route.doc.path, route.handler);
    all_routes().into_iter().fold(Router::new(), add)
}

fn put_status(created: bool) -> StatusCode {
    if created { StatusCode::CREATED } else { StatusCode::NO_CONTENT }
}

/// `object` with the fields of `more`, which may be null.
fn merge(mut object: Value, more: Value) -> Value {
    if let (Some(fields), Value::Object(more)) = (object.as_object_mut(), more) {
        fields.extend(more);
    }
    object
}
