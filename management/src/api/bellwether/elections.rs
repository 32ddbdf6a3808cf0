//! Recent leader elections, with their causes and durations.

use std::cmp::Reverse;

use axum::Json;
use bellwether_client::admin::ElectionReport;
use serde_json::{Value, json};

use super::limit;
use crate::Caller;
use crate::api::input::{Parameters, Segments};
use crate::api::{Answer, Route, scope};

const LIMIT_DEFAULT: u32 = 100;
/// The most elections that a broker returns.
const LIMIT_MAX: u32 = 1000;

pub(super) fn routes() -> Vec<Route> {
    let routes = [
        Route::get("/api/bellwether/elections", list, "List recent leader elections"),
        Route::get("/api/bellwether/elections/{vhost}", list, "List a virtual host's elections"),
        Route::get("/api/bellwether/elections/{vhost}/{name}", list, "List a queue's elections"),
    ];
    let example = json!([{
        "vhost": "/", "queue": "orders", "epoch": 2, "at_ms": 1_700_000_000_000_u64, "from": 1,
        "to": 2, "cause": "resigned", "reason": "its disk stalled", "took_ms": 12,
    }]);
    let document = |route: Route| {
        route
            .query("limit", json!(LIMIT_DEFAULT), "The number of elections, at most 1,000")
            .query("declared", json!(false), "Include the first election of each queue")
            .returns(example.clone())
    };
    routes.map(document).into()
}

async fn list(caller: Caller, path: Segments, parameters: Parameters) -> Answer {
    let limit = limit(&parameters, LIMIT_DEFAULT, LIMIT_MAX)?;
    let declared = parameters.flag("declared")?;
    let mut newest = Vec::new();
    for host in scope::hosts(&caller, &path).await? {
        let elections =
            caller.client(&host).await?.elections(path.optional("name"), LIMIT_MAX).await?;
        newest.extend(elections.into_iter().filter(|one| declared || one.trigger != "declared"));
        newest.sort_by_key(|one| Reverse(one.at_ms));
        newest.truncate(limit as usize);
    }
    Ok(Json(newest.iter().map(as_json).collect()))
}

fn as_json(election: &ElectionReport) -> Value {
    json!({
        "vhost": election.virtual_host.as_str(),
        "queue": election.queue.as_str(),
        "epoch": election.epoch.0,
        "at_ms": election.at_ms,
        "from": election.from.map(|leader| leader.broker.0),
        "to": election.to.broker.0,
        "cause": election.trigger,
        "reason": election.why,
        "took_ms": election.took_ms,
    })
}
