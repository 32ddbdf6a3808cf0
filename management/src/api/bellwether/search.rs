//! Searching a queue or a stream. One request works for a bounded time and says where to continue,
//! so a caller can show progress and stop, and any broker can serve its next request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use bellwether_client::MessageFilter;
use bellwether_client::admin::{Basis, Search};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::browse::{LIMIT_DEFAULT, LIMIT_MAX, as_json, example};
use super::{BASIS_EXAMPLE, from_leader, parse};
use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::failure_reasons::Groups;
use crate::operations::message_state;
use crate::{ApiError, Caller};

/// A request reads no further page after this time.
const WORK_TIME: Duration = Duration::from_millis(500);

/// How many requests may search at once, each with one page in memory. The others wait in turn.
const SEARCHES_MAX: usize = 2;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    message_id: Option<String>,
    routing_key: Option<String>,
    headers: Option<BTreeMap<String, String>>,
    body: Option<String>,
    failure_reason: Option<String>,
    failure_contains: Option<String>,
    limit: Option<u32>,
    cursor: Option<String>,
}

pub(super) fn routes() -> Vec<Route> {
    let turns = Arc::new(Semaphore::new(SEARCHES_MAX));
    let shared = Arc::clone(&turns);
    let failures = move |caller, path, body| failures(caller, path, body, Arc::clone(&shared));
    let search = move |caller, path, body| search(caller, path, body, Arc::clone(&turns));
    let cursor = format!("{BASIS_EXAMPLE}:8:5000");
    let order = json!({
        "message_id": "order-17", "routing_key": "eu", "headers": { "attempt": "2" },
        "body": "apples", "failure_reason": "the carrier is down", "failure_contains": "carrier",
        "cursor": cursor,
    });
    let mut limited = order.clone();
    limited["limit"] = LIMIT_DEFAULT.into();
    let group = json!({
        "failure_reason": "the carrier is down", "messages": 7, "dead_lettered": { "rejected": 7 },
    });
    let groups = json!({ "items": [group], "ungrouped": 0, "scanned": 7, "next": cursor });
    let counts = "Count messages by failure reason; repeat like a search, and add up the answers";
    let found =
        json!({ "items": [example()], "scanned": 7, "next": cursor, "basis": BASIS_EXAMPLE });
    let summary = "Find messages without consuming them; repeat with `cursor` = `next` until null";
    vec![
        Route::post("/api/bellwether/queues/{vhost}/{name}/search", search, summary)
            .body(limited, &[])
            .returns(found),
        Route::post("/api/bellwether/queues/{vhost}/{name}/failures", failures, counts)
            .body(order, &[])
            .returns(groups),
    ]
}

async fn search(caller: Caller, path: Segments, body: Fields, turns: Arc<Semaphore>) -> Answer {
    let name = path.get("name");
    let order: Order = parse(&body)?;
    let limit = order.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(ApiError::bad_request(format!("'limit' must be 1 to {LIMIT_MAX}")));
    }
    let client = scope::client(&caller, &path).await?;
    let mut search = order.start(&caller, &path).await?;
    let _turn = turns.acquire().await.expect("the semaphore is never closed");
    let stop_at = Instant::now() + WORK_TIME;
    let mut items = Vec::new();
    let mut scanned = 0;
    let mut left = u64::from(limit);
    while let Some(mut page) = from_leader(name, search.next_page(left)).await? {
        message_state::identify_holders(&client, name, &mut page.matches).await;
        scanned += page.scanned;
        left -= page.matches.len() as u64;
        for message in &page.matches {
            items.push(as_json(message)?);
        }
        if Instant::now() >= stop_at {
            break;
        }
    }
    let basis = search.basis().map(|basis| basis.to_string());
    Ok(Json(json!({ "items": items, "scanned": scanned, "next": cursor(&search), "basis": basis })))
}

async fn failures(caller: Caller, path: Segments, body: Fields, turns: Arc<Semaphore>) -> Answer {
    let order: Order = parse(&body)?;
    if order.limit.is_some() {
        return Err(ApiError::bad_request("counting by failure reason takes no 'limit'"));
    }
    let mut search = order.start(&caller, &path).await?;
    let _turn = turns.acquire().await.expect("the semaphore is never closed");
    let stop_at = Instant::now() + WORK_TIME;
    let mut groups = Groups::default();
    let mut scanned = 0;
    while let Some(page) = from_leader(path.get("name"), search.next_page(u64::MAX)).await? {
        scanned += page.scanned;
        page.matches.iter().for_each(|message| groups.add(message));
        if Instant::now() >= stop_at {
            break;
        }
    }
    let (ungrouped, items, next) = (groups.ungrouped, groups.into_sorted(), cursor(&search));
    Ok(Json(json!({ "items": items, "ungrouped": ungrouped, "scanned": scanned, "next": next })))
}

impl Order {
    async fn start(&self, caller: &Caller, path: &Segments) -> Result<Search, ApiError> {
        let search = scope::client(caller, path).await?.search(path.get("name"), self.filter())?;
        let Some(cursor) = &self.cursor else { return Ok(search) };
        let invalid =
            || ApiError::bad_request("'cursor' must be the 'next' of the previous answer");
        let (basis, from, until) = parse_cursor(cursor).ok_or_else(invalid)?;
        Ok(search.based_on(basis).between(from, until))
    }

    fn filter(&self) -> MessageFilter {
        let mut filter = MessageFilter::default();
        filter.message_id.clone_from(&self.message_id);
        filter.routing_key.clone_from(&self.routing_key);
        filter.headers = self.headers.clone().into_iter().flatten().collect();
        filter.body = self.body.clone().map(Into::into);
        filter.failure_reason.clone_from(&self.failure_reason);
        filter.failure_contains.clone_from(&self.failure_contains);
        filter
    }
}

fn cursor(search: &Search) -> Option<String> {
    let remaining = search.remaining()?;
    Some(format!("{}:{}:{}", search.basis()?, remaining.start, remaining.end))
}

fn parse_cursor(text: &str) -> Option<(Basis, u64, u64)> {
    let (basis, offsets) = text.split_once(':')?;
    let (from, until) = offsets.split_once(':')?;
    Some((basis.parse().ok()?, from.parse().ok()?, until.parse().ok()?))
}
