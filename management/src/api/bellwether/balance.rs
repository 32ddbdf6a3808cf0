//! The brokers' loads, and the replica moves under way.

use axum::Json;
use bellwether_client::admin::BrokerUsage;
use serde_json::{Value, json};

use crate::api::{Answer, Route};
use crate::operations::balance::{QUERY_TIMEOUT, move_json, no_answer, usage_json};
use crate::{ApiError, Caller};

pub(super) fn routes() -> Vec<Route> {
    let example = json!({
        "brokers": [{ "id": 1, "usage": {
            "stored_bytes": 500_000_000, "capacity_bytes": 2_000_000_000,
            "free_bytes": 1_800_000_000, "written_bytes_per_second": 1_000_000,
            "sent_bytes_per_second": 3_000_000, "connections": 3,
        } }],
        "running": [{
            "virtual_host": "/", "queue": "orders", "what": "copy", "from": 1, "to": 4,
            "reason": "load", "bytes": 80_000_000, "transferred_bytes": 20_000_000,
        }],
        "obstacles": ["No broker has room for ..."],
        "repairs_only": false,
    });
    let summary = "Show each broker's load, and the replica moves under way";
    vec![Route::get("/api/bellwether/balance", show, summary).returns(example)]
}

async fn show(caller: Caller) -> Answer {
    let client = caller.any_client().await?;
    let answer = tokio::time::timeout(QUERY_TIMEOUT, client.balance_report(false)).await;
    let report = answer.map_err(|_| ApiError::unavailable(no_answer()))??;
    let broker = |usage: &BrokerUsage| json!({ "id": usage.broker.0, "usage": usage_json(usage) });
    Ok(Json(json!({
        "brokers": report.brokers.iter().map(broker).collect::<Value>(),
        "running": report.running.iter().map(move_json).collect::<Value>(),
        "obstacles": report.obstacles,
        "repairs_only": report.repairs_only,
    })))
}
