//! What a policy or an operator policy would displace and drop, before it is set or deleted.

use axum::Json;
use bellwether_definitions::policy;
use serde_json::json;

use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::policy_preview::{Preview, PreviewError, Rule, preview, preview_deletion};
use crate::{ApiError, Caller, Tag};

pub(super) fn routes() -> Vec<Route> {
    let body = json!({
        "pattern": "^orders", "definition": { "max-length": 9 }, "priority": 0,
        "apply-to": "queues", "operator": false,
    });
    let summary = "Say what setting this policy would displace and drop, and change nothing";
    let of_deletion = "Say what deleting this policy would uncover and drop, and change nothing";
    let answer = json!({
        "applies_to": 1, "destructive": false, "dropped_messages": 0, "destroyed_messages": 0,
        "deleted_queues": 0, "warnings": ["text"],
    });
    vec![
        Route::post("/api/bellwether/policy-preview/{vhost}/{name}", show, summary)
            .body(body, &["pattern", "definition"])
            .returns(answer.clone()),
        Route::post(
            "/api/bellwether/policy-preview/{vhost}/{name}/deletion",
            deletion,
            of_deletion,
        )
        .body(json!({ "operator": false }), &[])
        .returns(answer),
    ]
}

async fn show(caller: Caller, path: Segments, body: Fields) -> Answer {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(&caller, &path).await?;
    let (name, body) = (path.get("name"), body.json());
    let rule = match body["operator"] == true {
        true => Rule::of_operator_policy(name, body)?,
        false => Rule::of_policy(&policy::parse(name, body)?.details)?,
    };
    answer(preview(&client, &rule).await)
}

async fn deletion(caller: Caller, path: Segments, body: Fields) -> Answer {
    caller.require(Tag::Policymaker)?;
    let client = scope::client(&caller, &path).await?;
    answer(preview_deletion(&client, path.get("name"), body.json()["operator"] == true).await)
}

fn answer(preview: Result<Preview, PreviewError>) -> Answer {
    let preview = preview.map_err(|error| match error {
        PreviewError::Invalid(error) => ApiError::from(error),
        PreviewError::Query(error) => error.into(),
        PreviewError::Manage(error) => error.into(),
    })?;
    Ok(Json(preview.to_json()))
}
