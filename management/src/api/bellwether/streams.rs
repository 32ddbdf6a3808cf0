//! Streams: their retained offsets, and their cursors.

use axum::Json;
use bellwether_client::StreamPosition;
use serde::Deserialize;
use serde_json::json;

use super::{from_leader, parse};
use crate::Caller;
use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, scope};
use crate::error::ApiError;
use crate::operations::streams::to_json;

const CURSOR: &str = "/api/bellwether/queues/{vhost}/{name}/cursors/{cursor}";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reset {
    position: String,
}

pub(super) fn routes() -> Vec<Route> {
    let example = json!({
        "first_offset": 0, "next_offset": 7, "messages": 7, "bytes": 700, "readers": 1,
        "cursors": [{ "name": "billing", "offset": 5, "lag": 2, "readers": 1 }],
    });
    let resetting = "Create or move a cursor: to `first`, `last`, `next`, an offset or an interval such as `1h`";
    vec![
        Route::get(
            "/api/bellwether/queues/{vhost}/{name}/cursors",
            show,
            "Describe a stream and its cursors",
        )
        .returns(example),
        Route::put(CURSOR, reset, resetting)
            .body(json!({ "position": "first" }), &["position"])
            .returns(json!({ "offset": 0 })),
        Route::delete(CURSOR, delete, "Delete a cursor that has no reader")
            .returns(json!({ "deleted": true })),
    ]
}

async fn show(caller: Caller, path: Segments) -> Answer {
    let (name, client) = (path.get("name"), scope::client(&caller, &path).await?);
    Ok(Json(to_json(&from_leader(name, client.describe_stream(name)).await?)))
}

async fn reset(caller: Caller, path: Segments, body: Fields) -> Answer {
    let position = parse::<Reset>(&body)?.position.parse::<StreamPosition>();
    let position =
        position.map_err(|error| ApiError::bad_request(format!("'position': {error}")))?;
    let client = scope::client(&caller, &path).await?;
    let offset = client.reset_cursor(path.get("name"), path.get("cursor"), position).await?;
    Ok(Json(json!({ "offset": offset })))
}

async fn delete(caller: Caller, path: Segments) -> Answer {
    let client = scope::client(&caller, &path).await?;
    match client.delete_cursor(path.get("name"), path.get("cursor")).await? {
        true => Ok(Json(json!({ "deleted": true }))),
        false => Err(ApiError::not_found()),
    }
}
