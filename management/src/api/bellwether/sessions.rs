//! MQTT sessions and retained messages: counting, listing and deleting them.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use bellwether_client::admin::{TopicPage, TopicQuery};
use bellwether_protocol::topic_log;
use serde_json::{Value, json};

use super::{from_leader, limit};
use crate::api::input::{Parameters, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::sessions::{retained_json, session_json, totals_json};
use crate::{ApiError, Caller};

const LIMIT_DEFAULT: u32 = 100;
const LIMIT_MAX: u32 = 500;

pub(super) fn routes() -> Vec<Route> {
    let host = json!({
        "vhost": "/", "sessions": 2, "connected": 1, "subscriptions": 3, "pending": 5,
        "retained": 1, "bytes": 2048, "bytes_max": 268_435_456,
    });
    let session = json!({
        "client_id": "pump-7", "user": "devices", "broker": 1, "persistent": true,
        "expires_ms": null, "subscriptions": 1, "filters": [{ "filter": "pumps/7/#", "qos": 1 }],
        "pending": 5, "pending_bytes": 640, "dropped": 0, "will": false,
    });
    let message = json!({
        "topic": "pumps/7/state", "qos": 1, "expires_ms": null, "bytes": 2, "preview": "on",
    });
    let paged = |route: Route| {
        route.query("after", json!("a"), "`next` of the previous page").query(
            "limit",
            json!(LIMIT_DEFAULT),
            "The number of rows, at most 500",
        )
    };
    vec![
        Route::get("/api/bellwether/sessions", totals, "Count MQTT sessions and retained messages")
            .returns(json!([host])),
        paged(Route::get("/api/bellwether/sessions/{vhost}", sessions, "List MQTT sessions"))
            .query("filter", json!("pump"), "A part of the client id or of the user's name")
            .returns(json!({ "items": [session], "next": "pump-7" })),
        Route::delete(
            "/api/bellwether/sessions/{vhost}/{client_id}",
            delete_session,
            "Delete an MQTT session, and close its connection",
        )
        .done(),
        Route::delete("/api/bellwether/sessions/{vhost}", prune, "Delete offline MQTT sessions")
            .query("offline_ms", json!(86_400_000), "Required: the least time without a connection")
            .query("filter", json!("pump"), "A part of the client id or of the user's name")
            .query("dry_run", json!(true), "Only count the sessions")
            .returns(json!({ "deleted": 1, "dry_run": true })),
        paged(Route::get("/api/bellwether/retained/{vhost}", retained, "List retained messages"))
            .query("filter", json!("pumps/+/state"), "An MQTT topic filter")
            .returns(json!({ "items": [message], "next": "pumps/7/state" })),
        Route::delete(
            "/api/bellwether/retained/{vhost}/{filter}",
            delete_retained,
            "Delete the retained messages that match an MQTT topic filter",
        )
        .returns(json!({ "deleted": 1 })),
    ]
}

async fn totals(caller: Caller) -> Answer {
    Ok(Json(caller.any_client().await?.topic_totals().await?.iter().map(totals_json).collect()))
}

async fn sessions(caller: Caller, path: Segments, parameters: Parameters) -> Answer {
    let query = query(&parameters, "")?;
    let client = scope::client(&caller, &path).await?;
    Ok(page_json(&from_leader(topic_log::QUEUE, client.sessions(query)).await?, session_json))
}

async fn retained(caller: Caller, path: Segments, parameters: Parameters) -> Answer {
    let query = query(&parameters, "#")?;
    let client = scope::client(&caller, &path).await?;
    let page = from_leader(topic_log::QUEUE, client.retained_messages(query)).await?;
    Ok(page_json(&page, retained_json))
}

async fn delete_session(caller: Caller, path: Segments) -> Result<StatusCode, ApiError> {
    let existed =
        scope::client(&caller, &path).await?.delete_session(path.get("client_id")).await?;
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(ApiError::not_found)
}

/// The age is required, so that a URL that lacks its client id deletes nothing.
async fn prune(caller: Caller, path: Segments, parameters: Parameters) -> Answer {
    let client = scope::client(&caller, &path).await?;
    let Some(offline_ms) = parameters.number("offline_ms")? else {
        return Err(ApiError::bad_request("'offline_ms' is required; 0 selects any age"));
    };
    let filter = parameters.text("filter").unwrap_or_default();
    let dry_run = parameters.flag("dry_run")?;
    let offline_for = Duration::from_millis(offline_ms);
    let deleted = client.delete_offline_sessions(filter, offline_for, dry_run).await?;
    Ok(Json(json!({ "deleted": deleted, "dry_run": dry_run })))
}

async fn delete_retained(caller: Caller, path: Segments) -> Answer {
    let deleted = scope::client(&caller, &path).await?.delete_retained(path.get("filter")).await?;
    Ok(Json(json!({ "deleted": deleted })))
}

fn query(parameters: &Parameters, default_filter: &str) -> Result<TopicQuery, ApiError> {
    Ok(TopicQuery {
        filter: parameters.text("filter").unwrap_or(default_filter).to_owned(),
        after: parameters.text("after").unwrap_or_default().to_owned(),
        limit: limit(parameters, LIMIT_DEFAULT, LIMIT_MAX)?,
    })
}

fn page_json<T>(page: &TopicPage<T>, row: fn(&T) -> Value) -> Json<Value> {
    Json(json!({ "items": page.items.iter().map(row).collect::<Value>(), "next": page.next }))
}
