//! What depends on a queue or a user, so that a caller can warn before it deletes one.

use axum::Json;
use bellwether_client::QueueName;
use serde::Deserialize;
use serde_json::{Value, json};

use super::parse;
use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::dead_letter_queues;
use crate::{ApiError, Caller, Tag};

/// The most queues that one request may ask about.
const QUEUES_MAX: usize = 100;

/// The most sources that are named for one queue. The rest are only counted.
const NAMED_MAX: usize = 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Question {
    queues: Vec<String>,
}

pub(super) fn routes() -> Vec<Route> {
    let finding = "For each of `queues`, find the queues whose dead letters may reach it";
    let listing = "List the shovels and upstreams that a user owns";
    vec![
        Route::post("/api/bellwether/dead-letter-sources/{vhost}", dead_letter_sources, finding)
            .body(json!({ "queues": ["failed"] }), &["queues"])
            .returns(json!([{ "name": "failed", "count": 1, "sources": ["orders"] }])),
        Route::get("/api/bellwether/users/{name}/links", owned_links, listing)
            .returns(json!([{ "vhost": "/", "component": "shovel", "name": "to-west" }])),
    ]
}

async fn dead_letter_sources(caller: Caller, path: Segments, body: Fields) -> Answer {
    let Question { queues } = parse(&body)?;
    if queues.len() > QUEUES_MAX {
        return Err(ApiError::bad_request(format!("'queues' names at most {QUEUES_MAX} queues")));
    }
    let targets: Vec<QueueName> = queues.iter().map(QueueName::new).collect::<Result<_, _>>()?;
    let client = scope::client(&caller, &path).await?;
    let sources = dead_letter_queues::sources(&client, &targets).await?;
    let rows = targets.iter().zip(sources).map(|(target, sources)| {
        let named: Vec<&str> = sources.iter().take(NAMED_MAX).map(QueueName::as_str).collect();
        json!({ "name": target.as_str(), "count": sources.len(), "sources": named })
    });
    Ok(Json(rows.collect()))
}

async fn owned_links(caller: Caller, path: Segments) -> Answer {
    caller.require(Tag::Administrator)?;
    let mut rows: Vec<Value> = Vec::new();
    for host in scope::hosts(&caller, &path).await? {
        for link in caller.client(&host).await?.parameters(false).await? {
            if link.owner.as_ref().is_some_and(|owner| owner.as_str() == path.get("name")) {
                let (component, name) = (link.component.name(), link.name.as_str());
                rows.push(json!({ "vhost": host.as_str(), "component": component, "name": name }));
            }
        }
    }
    Ok(Json(rows.into()))
}
