//! Scheduled messages of a queue or a delayed exchange: listing, cancelling and releasing them.

use axum::Json;
use bellwether_client::admin::{Offset, QueueId, ScheduledMessage};
use bellwether_client::{ExchangeName, QueueName, Selection};
use bellwether_protocol::delayed_exchange::delay_queue_of;
use serde::Deserialize;
use serde_json::json;

use super::{from_leader, limit, parse};
use crate::api::input::{Fields, Parameters, Segments};
use crate::api::{Answer, Route, scope};
use crate::operations::scheduled;
use crate::{ApiError, Caller};

const LIMIT_DEFAULT: u32 = 25;
const LIMIT_MAX: u32 = 100;

/// What the name in a path stands for.
#[derive(Clone, Copy)]
enum Holder {
    Queue,
    Exchange,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    message_id: Option<String>,
    offsets: Option<Vec<u64>>,
    /// The `queue_id` of the listing that `offsets` come from.
    queue_id: Option<String>,
    #[serde(default)]
    all: bool,
}

pub(super) fn routes() -> Vec<Route> {
    let of_queues = [
        "/api/bellwether/queues/{vhost}/{name}/scheduled",
        "/api/bellwether/queues/{vhost}/{name}/scheduled/cancel",
        "/api/bellwether/queues/{vhost}/{name}/scheduled/release",
    ];
    let of_exchanges = [
        "/api/bellwether/exchanges/{vhost}/{name}/scheduled",
        "/api/bellwether/exchanges/{vhost}/{name}/scheduled/cancel",
        "/api/bellwether/exchanges/{vhost}/{name}/scheduled/release",
    ];
    let all = [routes_of(Holder::Queue, of_queues), routes_of(Holder::Exchange, of_exchanges)];
    all.into_iter().flatten().collect()
}

fn routes_of(holder: Holder, [list_at, cancel_at, release_at]: [&'static str; 3]) -> [Route; 3] {
    let message = json!({
        "offset": 7, "due_ms": 1_700_000_000_000_u64, "message_id": "invoice-17", "exchange": "",
        "routing_key": "reminders", "bytes": 3, "preview": "pay",
    });
    let order = json!({ "message_id": "invoice-17" });
    let list = move |caller, path, parameters| list(holder, caller, path, parameters);
    let cancel = move |caller, path, body| cancel(holder, caller, path, body);
    let release = move |caller, path, body| release(holder, caller, path, body);
    let cancelling = "Remove scheduled messages, selected by `message_id`, `offsets` or `all`";
    let releasing = "Make scheduled messages due now, selected by `message_id`, `offsets` or `all`";
    [
        Route::get(list_at, list, "Count scheduled messages, and list them by due time")
            .query("after", json!("1700000000000-7"), "`next` of the previous page")
            .query("limit", json!(LIMIT_DEFAULT), "The number of messages, at most 100")
            .returns(json!({
                "total": 2, "items": [message], "next": "1700000000000-7",
                "queue_id": "6f0c1a52-5f0e-4c9c-9a0d-0e4d1c1b7a07",
            })),
        Route::post(cancel_at, cancel, cancelling)
            .body(order.clone(), &[])
            .returns(json!({ "cancelled": 1 })),
        Route::post(release_at, release, releasing)
            .body(order, &[])
            .returns(json!({ "released": 1 })),
    ]
}

async fn list(holder: Holder, caller: Caller, path: Segments, parameters: Parameters) -> Answer {
    let (queue, limit) = (holder.queue(&path)?, limit(&parameters, LIMIT_DEFAULT, LIMIT_MAX)?);
    let after = parameters.text("after").map(parse_cursor).transpose()?;
    let client = scope::client(&caller, &path).await?;
    let page = from_leader(queue.as_str(), scheduled::list(&client, &queue, after, limit)).await?;
    let next = page.next.map(|last| format!("{}-{}", last.due_ms, last.offset.0));
    let queue_id = page.queue.0.to_string();
    Ok(Json(
        json!({ "total": page.total, "items": page.entries, "next": next, "queue_id": queue_id }),
    ))
}

async fn cancel(holder: Holder, caller: Caller, path: Segments, body: Fields) -> Answer {
    let (queue, selection) = (holder.queue(&path)?, selection(parse(&body)?)?);
    let client = scope::client(&caller, &path).await?;
    Ok(Json(json!({ "cancelled": client.cancel_scheduled(&queue, &selection).await? })))
}

async fn release(holder: Holder, caller: Caller, path: Segments, body: Fields) -> Answer {
    let (queue, selection) = (holder.queue(&path)?, selection(parse(&body)?)?);
    let client = scope::client(&caller, &path).await?;
    Ok(Json(json!({ "released": client.release_scheduled(&queue, &selection).await? })))
}

impl Holder {
    /// The queue that holds the messages.
    fn queue(self, path: &Segments) -> Result<QueueName, ApiError> {
        match self {
            Holder::Queue => Ok(QueueName::new(path.get("name"))?),
            Holder::Exchange => delay_queue_of(&ExchangeName::new(path.get("name"))?)
                .ok_or_else(ApiError::not_found),
        }
    }
}

fn parse_cursor(text: &str) -> Result<ScheduledMessage, ApiError> {
    let parsed = text.split_once('-').and_then(|(due_ms, offset)| {
        Some(ScheduledMessage {
            due_ms: due_ms.parse().ok()?,
            offset: Offset(offset.parse().ok()?),
        })
    });
    parsed.ok_or_else(|| ApiError::bad_request("'after' must be the 'next' of the previous page"))
}

/// An empty body must not select every message.
fn selection(order: Order) -> Result<Selection, ApiError> {
    let invalid = || ApiError::bad_request("'queue_id' comes from a listing, and needs 'offsets'");
    let queue = order.queue_id.map(|id| id.parse().map(QueueId)).transpose();
    let queue = queue.map_err(|_| invalid())?;
    if queue.is_some() && order.offsets.is_none() {
        return Err(invalid());
    }
    match (order.message_id, order.offsets, order.all) {
        (Some(id), None, false) => Ok(Selection::MessageId(id)),
        (None, Some(offsets), false) => {
            let offsets = offsets.into_iter().map(Offset).collect();
            Ok(match queue {
                Some(queue) => Selection::Listed(queue, offsets),
                None => Selection::Offsets(offsets),
            })
        }
        (None, None, true) => Ok(Selection::All),
        _ => Err(ApiError::bad_request("give exactly one of 'message_id', 'offsets' and 'all'")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_selects_messages_in_exactly_one_way() {
        let read = |body| selection(serde_json::from_value(body).unwrap()).ok();
        assert_eq!(read(json!({"all": true})), Some(Selection::All));
        assert_eq!(read(json!({"offsets": [3]})), Some(Selection::Offsets(vec![Offset(3)])));
        for body in [json!({}), json!({"all": false}), json!({"all": true, "message_id": "a"})] {
            assert_eq!(read(body), None);
        }
    }
}
