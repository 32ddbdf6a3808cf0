//! One action on several queues. Each queue has its own outcome (G11), and a failure on one does
//! not stop the others.

use axum::Json;
use bellwether_client::{QueueName, VirtualHost};
use futures::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::parse;
use crate::api::input::Fields;
use crate::api::{Answer, Route};
use crate::{ApiError, Caller};

/// Together these bound the time of a request in which no leader answers.
const QUEUES_MAX: usize = 100;
const CONCURRENT_ACTIONS: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    action: Action,
    queues: Vec<Target>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Pause,
    Resume,
    Purge,
    Delete,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Target {
    vhost: String,
    name: String,
    #[serde(default)]
    if_unused: bool,
    #[serde(default)]
    if_empty: bool,
}

pub(super) fn routes() -> Vec<Route> {
    let target = json!({ "vhost": "/", "name": "orders", "if_unused": false, "if_empty": true });
    let result =
        json!({ "vhost": "/", "name": "orders", "outcome": "not-done", "reason": "not empty" });
    let summary = "Pause, resume, purge or delete several queues, each with its own outcome";
    vec![
        Route::post("/api/bellwether/queue-actions", act, summary)
            .body(json!({ "action": "delete", "queues": [target] }), &["action", "queues"])
            .returns(json!([result])),
    ]
}

async fn act(caller: Caller, body: Fields) -> Answer {
    let order: Order = parse(&body)?;
    check(&order)?;
    let mut results = Vec::new();
    for some in order.queues.chunks(CONCURRENT_ACTIONS) {
        let running: Vec<_> = some.iter().map(|one| apply(&caller, order.action, one)).collect();
        let outcomes = join_all(running).await;
        results.extend(some.iter().zip(outcomes).map(|(one, outcome)| to_json(one, outcome)));
    }
    Ok(Json(results.into()))
}

/// Refuses a malformed order before any queue is touched.
fn check(order: &Order) -> Result<(), ApiError> {
    if !(1..=QUEUES_MAX).contains(&order.queues.len()) {
        return Err(ApiError::bad_request(format!("'queues' must name 1 to {QUEUES_MAX} queues")));
    }
    for target in &order.queues {
        VirtualHost::new(&target.vhost)?;
        QueueName::new(&target.name)?;
        if order.action != Action::Delete && (target.if_unused || target.if_empty) {
            return Err(ApiError::bad_request("'if_unused' and 'if_empty' apply only to a delete"));
        }
    }
    Ok(())
}

async fn apply(caller: &Caller, action: Action, target: &Target) -> Result<(), ApiError> {
    let client = caller.client(&VirtualHost::new(&target.vhost)?).await?;
    let name = target.name.as_str();
    match action {
        Action::Pause => client.pause(name).await?,
        Action::Resume => client.resume(name).await?,
        Action::Purge => {
            client.purge(name).await?;
        }
        Action::Delete => {
            client.delete_with(name, target.if_unused, target.if_empty).await?;
        }
    }
    Ok(())
}

fn to_json(target: &Target, result: Result<(), ApiError>) -> Value {
    let (outcome, reason) = match result {
        Ok(()) => ("done", None),
        Err(error) if error.may_have_taken_effect() => ("unknown", Some(error.reason)),
        Err(error) => ("not-done", Some(error.reason)),
    };
    json!({ "vhost": target.vhost, "name": target.name, "outcome": outcome, "reason": reason })
}
