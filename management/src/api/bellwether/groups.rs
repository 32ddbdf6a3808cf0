//! Message groups: how many a queue has, the longest ones, and those that wait for a retry.

use axum::Json;
use serde_json::json;

use super::{from_leader, limit};
use crate::Caller;
use crate::api::input::{Parameters, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::groups::to_json;

const LIMIT_DEFAULT: u32 = 10;
const LIMIT_MAX: u32 = 100;

pub(super) fn routes() -> Vec<Route> {
    let group = json!({
        "key": "for UTF-8", "key_hex": "9107", "messages": 3, "head_offset": 7,
        "retry_at_ms": 1_700_000_000_000_u64,
    });
    let example = json!({
        "group_by": "header:customer", "groups": 1, "retrying_groups": 1,
        "longest": [group], "retrying": [group],
    });
    let summary = "Describe the groups of a queue with x-group-by";
    vec![
        Route::get("/api/bellwether/queues/{vhost}/{name}/groups", show, summary)
            .query("limit", json!(LIMIT_DEFAULT), "The number of groups in each list, at most 100")
            .returns(example),
    ]
}

async fn show(caller: Caller, path: Segments, parameters: Parameters) -> Answer {
    let (name, limit) = (path.get("name"), limit(&parameters, LIMIT_DEFAULT, LIMIT_MAX)?);
    let client = scope::client(&caller, &path).await?;
    Ok(Json(to_json(&from_leader(name, client.groups(name, limit)).await?)))
}
