//! Pausing and resuming a queue's deliveries.

use axum::Json;
use serde_json::json;

use crate::Caller;
use crate::api::input::Segments;
use crate::api::{Answer, Route, scope};

pub(super) fn routes() -> Vec<Route> {
    let pausing = "Stop a queue's deliveries, while publishes go on";
    vec![
        Route::post("/api/bellwether/queues/{vhost}/{name}/pause", pause, pausing)
            .returns(json!({ "paused": true })),
        Route::post("/api/bellwether/queues/{vhost}/{name}/resume", resume, "End a queue's pause")
            .returns(json!({ "paused": false })),
    ]
}

async fn pause(caller: Caller, path: Segments) -> Answer {
    scope::client(&caller, &path).await?.pause(path.get("name")).await?;
    Ok(Json(json!({ "paused": true })))
}

async fn resume(caller: Caller, path: Segments) -> Answer {
    scope::client(&caller, &path).await?.resume(path.get("name")).await?;
    Ok(Json(json!({ "paused": false })))
}
