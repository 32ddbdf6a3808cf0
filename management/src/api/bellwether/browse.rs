//! Browsing: a page of a queue's messages, for display. Nothing is consumed or redelivered.

use axum::Json;
use bellwether_client::admin::BrowsedMessage;
use bellwether_client::{CORRELATION_ID, HeaderValue, REPLY_TO};
use serde_json::{Map, Value, json};

use super::{BASIS_EXAMPLE, from_leader, limit};
use crate::api::input::{Parameters, Segments};
use crate::api::messages::properties_json;
use crate::api::{Answer, Route, scope};
use crate::operations::message_state;
use crate::operations::moving::Death;
use crate::operations::text::{header_json, hex};
use crate::{ApiError, Caller};

pub(super) const LIMIT_DEFAULT: u32 = 25;
pub(super) const LIMIT_MAX: u32 = 100;
/// Longer bodies are truncated.
const SHOWN_BYTES_MAX: usize = 32 * 1024;

pub(super) fn example() -> Value {
    json!({
        "offset": 7, "time_ms": 1_700_000_000_000_u64, "exchange": "", "routing_key": "orders",
        "state": "ready", "redelivered": false, "requeues": 0, "bytes": 2, "truncated": false,
        "due_ms": 1_700_000_060_000_u64,
        "retry_at_ms": 1_700_000_090_000_u64, "group_head": 5, "held_ms": 93_000,
        "holder": {
            "client_name": "billing-2", "user": "billing", "peer": "10.0.0.7:51234", "broker": 2,
            "protocol": "AMQP 0-9-1", "connection": "10.0.0.7:51234 -> 10.0.0.2:5672",
            "consumer_tag": "ctag-1",
        },
        "properties": { "content_type": "application/msgpack" }, "headers": { "attempt": "2" },
        "death": { "queue": "jobs", "reason": "rejected" },
        "failure_reason": "the carrier is down",
        "body_text": "for UTF-8", "body_hex": "9107", "body_decoded": "[7]",
    })
}

pub(super) fn routes() -> Vec<Route> {
    let summary = "Read messages without consuming them";
    vec![
        Route::get("/api/bellwether/queues/{vhost}/{name}/messages", list, summary)
            .query("from", json!(0), "The first offset; `next` of the previous page")
            .query("limit", json!(LIMIT_DEFAULT), "The number of messages, at most 100")
            .returns(json!({ "items": [example()], "next": 8, "basis": BASIS_EXAMPLE })),
    ]
}

async fn list(caller: Caller, path: Segments, parameters: Parameters) -> Answer {
    let (name, limit) = (path.get("name"), limit(&parameters, LIMIT_DEFAULT, LIMIT_MAX)?);
    let from = parameters.number("from")?.unwrap_or(0);
    let client = scope::client(&caller, &path).await?;
    // One more than the limit tells whether there is a next page.
    let mut browser = client.browse(name)?.starting_at(from).page_messages(limit + 1);
    let mut items = Vec::new();
    let mut next = None;
    'pages: while let Some(mut page) = from_leader(name, browser.next_page()).await? {
        message_state::identify_holders(&client, name, &mut page).await;
        for message in page {
            if items.len() == limit as usize {
                next = Some(message.offset());
                break 'pages;
            }
            items.push(as_json(&message)?);
        }
    }
    let basis = browser.basis().map(|basis| basis.to_string());
    Ok(Json(json!({ "items": items, "next": next, "basis": basis })))
}

pub(super) fn as_json(message: &BrowsedMessage) -> Result<Value, ApiError> {
    let invalid = |error| ApiError::internal(format!("message {}: {error}", message.offset()));
    let headers = message.headers().map_err(invalid)?;
    let mut properties =
        properties_json(message.encoded_headers(), message.ttl(), message.priority(), 0);
    properties.as_object_mut().and_then(|all| all.remove("headers"));
    let death = Death::of(&headers, false)
        .map(|death| json!({ "queue": death.queue.as_str(), "reason": death.reason }));
    // Values are text, because a browser would round large integers.
    let own =
        headers.0.iter().filter(|(name, _)| ![REPLY_TO, CORRELATION_ID].contains(&name.as_str()));
    let texts = own.map(|(name, value)| match value {
        HeaderValue::Text(text) => (name.clone(), json!(text)),
        other => (name.clone(), json!(header_json(other).to_string())),
    });
    let mut value = json!({
        "offset": message.offset(),
        "time_ms": message.time_ms(),
        "due_ms": message.due_ms(),
        "exchange": message.exchange(),
        "routing_key": message.routing_key(),
        "redelivered": message.redelivered(),
        "requeues": message.requeue_count(),
        "properties": properties,
        "headers": texts.collect::<Map<_, _>>(),
        "death": death,
        "failure_reason": message.failure_reason(),
    });
    message_state::add_to_json(&mut value, message);
    add_body(&mut value, message.body());
    // JSON is shown from its text, which keeps its numbers and the order of its keys.
    let is_json = properties["content_type"].as_str().is_some_and(|name| name.contains("json"));
    if !is_json && message.body().len() <= SHOWN_BYTES_MAX {
        // A body of another type, or one that JSON cannot represent, is shown as it is.
        value["body_decoded"] = message.decode::<Value>().ok().map(|body| body.to_string()).into();
    }
    Ok(value)
}

fn add_body(message: &mut Value, body: &[u8]) {
    let shown = &body[..body.len().min(SHOWN_BYTES_MAX)];
    message["bytes"] = json!(body.len());
    message["truncated"] = json!(shown.len() < body.len());
    match std::str::from_utf8(body) {
        Ok(_) => {
            // The truncation may have split the last character.
            let text = shown.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            message["body_text"] = json!(text);
        }
        Err(_) => message["body_hex"] = json!(hex(shown)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(body: &[u8]) -> Value {
        let mut message = json!({});
        add_body(&mut message, body);
        message
    }

    #[test]
    fn a_body_that_is_not_utf8_is_shown_as_hex() {
        assert_eq!(
            shown(b"\x91\x07"),
            json!({ "bytes": 2, "truncated": false, "body_hex": "9107" })
        );
        assert_eq!(shown(b""), json!({ "bytes": 0, "truncated": false, "body_text": "" }));
    }

    #[test]
    fn a_long_text_is_truncated_between_characters() {
        let message = shown("€".repeat(SHOWN_BYTES_MAX).as_bytes());
        assert_eq!(message["body_text"], "€".repeat(SHOWN_BYTES_MAX / 3));
        assert_eq!(message["truncated"], true);
        assert_eq!(message["bytes"], 3 * SHOWN_BYTES_MAX);
    }
}
