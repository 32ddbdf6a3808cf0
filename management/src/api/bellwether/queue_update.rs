//! Reading and updating the options of a queue that can change in place.

use axum::Json;
use serde_json::json;

use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::queue_update::{UpdatePreview, current_values};
use crate::{ApiError, Caller};

const PATH: &str = "/api/bellwether/queues/{vhost}/{name}/options";

pub(super) fn routes() -> Vec<Route> {
    let options = json!({ "max-length": 9 });
    let answer = json!({
        "changes": [{ "option": "max-length", "from": 5, "to": 9 }], "dry_run": false,
        "destructive": false, "dropped_messages": 0, "destroyed_messages": 0, "deleted_queues": 0,
        "warnings": ["text"],
    });
    vec![
        Route::get(PATH, show, "Show the options of a queue that an update can change")
            .returns(json!({ "options": options })),
        Route::post(PATH, update, "Change a queue's options in place, or preview that")
            .body(json!({ "options": options, "dry_run": false, "force": false }), &["options"])
            .returns(answer),
    ]
}

async fn show(caller: Caller, path: Segments) -> Answer {
    let client = scope::client(&caller, &path).await?;
    let queue = client.queue_detail(path.get("name")).await?.stats;
    Ok(Json(json!({ "options": current_values(&queue) })))
}

async fn update(caller: Caller, path: Segments, body: Fields) -> Answer {
    let client = scope::client(&caller, &path).await?;
    let (name, body) = (path.get("name"), body.json());
    let Some(values) = body["options"].as_object().cloned() else {
        return Err(ApiError::bad_request("\"options\" must be an object"));
    };
    let flag = |name: &str| match &body[name] {
        given if given.is_null() || given.is_boolean() => Ok(*given == true),
        _ => Err(ApiError::bad_request(format!("{name:?} must be true or false"))),
    };
    let (dry_run, force) = (flag("dry_run")?, flag("force")?);
    let queue = client.queue_detail(name).await?.stats;
    let preview = UpdatePreview::new(&client, &queue, values).await?;
    if !dry_run {
        if preview.loss.is_destructive() && !force {
            let warnings = preview.loss.warnings.join("; ");
            let reason = format!("{warnings}. Send \"force\": true to update the queue anyway");
            return Err(ApiError::bad_request(reason));
        }
        client.update_queue(name, preview.update()).await?;
    }
    Ok(Json(preview.to_json(dry_run)))
}
