//! Publishing and getting messages.

mod json;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bellwether_client::{Client, Confirmation, ErrorCode, Message, PublishError, SettleError};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

pub(crate) use self::json::{payload_json, properties_json};
use super::exchanges::exchange_name;
use super::input::{Fields, Segments, missing};
use super::{Answer, Route, merge, scope};
use crate::{ApiError, Caller};

/// The most messages that one `get` returns.
const GET_MESSAGES_MAX: u32 = 1000;

/// A `get` returns no further message once it has this many bytes.
const GET_BYTES_MAX: usize = 16 * 1024 * 1024;

/// How many `get` requests may collect messages at once. The others wait.
const GETS_MAX: usize = 4;

pub(super) fn routes() -> Vec<Route> {
    let gets = Arc::new(Semaphore::new(GETS_MAX));
    let get = move |caller, path, body| get(caller, path, body, Arc::clone(&gets));
    let message = json!({
        "routing_key": "orders", "payload": "42 apples", "payload_encoding": "string",
        "properties": { "content_type": "text/plain", "delivery_mode": 2, "headers": {} },
    });
    let received =
        json!({ "exchange": "", "payload_bytes": 9, "redelivered": false, "message_count": 0 });
    let request = json!({
        "count": 5, "ackmode": "ack_requeue_true", "encoding": "auto", "truncate": 50_000,
    });
    let publishing = "Publish a message, and wait for its confirm. Either `delay_ms` or `due_ms` \
                      (Unix time) schedules it";
    vec![
        Route::post("/api/exchanges/{vhost}/{name}/publish", publish, publishing)
            .body(merge(message.clone(), json!({ "delay_ms": 0 })), &["routing_key", "payload"])
            .returns(json!({ "routed": true, "duplicate": true })),
        Route::post("/api/queues/{vhost}/{name}/get", get, "Read or consume messages")
            .body(request, &["count", "ackmode"])
            .returns(json!([merge(message, received)])),
    ]
}

async fn publish(caller: Caller, path: Segments, body: Fields) -> Answer {
    let (client, name) = (scope::client(&caller, &path).await?, exchange_name(path.get("name"))?);
    let message = Message::new(payload(&body)?).to_exchange(&name)?;
    let mut message = message.with_key(body.required_text("routing_key")?)?;
    if let Some(properties) = body.object("properties")? {
        message = json::with_properties(message, &properties)?;
    }
    let message = with_schedule(message, &body)?;
    let routed = match send(&caller, &client, message).await? {
        Ok(confirmation) if confirmation.is_duplicate => {
            return Ok(Json(json!({ "routed": true, "duplicate": true })));
        }
        Ok(_) => true,
        Err(PublishError::Unroutable { .. } | PublishError::NoSuchQueue { .. }) => false,
        // The queue rejects publishes at its limit, which RabbitMQ reports like this.
        Err(PublishError::Refused { code: ErrorCode::QueueFull, message }) => {
            return Err(ApiError::bad_request(message));
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Json(json!({ "routed": routed })))
}

fn payload(body: &Fields) -> Result<Bytes, ApiError> {
    let payload = body.required_text("payload")?;
    match body.nonempty("payload_encoding")? {
        None | Some("string") => Ok(Bytes::copy_from_slice(payload.as_bytes())),
        Some("base64") => {
            let compact: Vec<u8> = payload.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
            let invalid = |_| ApiError::bad_request("the payload is not valid base64");
            STANDARD.decode(compact).map(Bytes::from).map_err(invalid)
        }
        Some(_) => Err(ApiError::bad_request("'payload_encoding' must be string or base64")),
    }
}

fn with_schedule(message: Message, body: &Fields) -> Result<Message, ApiError> {
    match (body.number("delay_ms")?, body.number("due_ms")?) {
        (None, None) => Ok(message),
        (Some(delay_ms), None) => Ok(message.with_delay(Duration::from_millis(delay_ms))?),
        (None, Some(due_ms)) => {
            let due = UNIX_EPOCH.checked_add(Duration::from_millis(due_ms));
            let due = due.ok_or_else(|| ApiError::bad_request("'due_ms' is out of range"))?;
            Ok(message.with_due_time(due)?)
        }
        (Some(_), Some(_)) => Err(ApiError::bad_request("give 'delay_ms' or 'due_ms', not both")),
    }
}

/// Producers are reused, because a queue remembers the name of each one for deduplication.
async fn send(
    caller: &Caller,
    client: &Client,
    message: Message,
) -> Result<Result<Confirmation, PublishError>, ApiError> {
    let idle = caller.idle_producers(client.virtual_host());
    loop {
        let (producer, is_reused) = match idle.take() {
            Some(producer) => (producer, true),
            None => (client.producer().mandatory().fail_fast().start().await?, false),
        };
        let confirmed = async { producer.send(message.clone()).await?.confirmation().await }.await;
        match confirmed {
            // The broker closed it while it was idle, and the message was not sent.
            Err(PublishError::Closed { .. }) if is_reused => {}
            Err(error) => return Ok(Err(error)),
            Ok(confirmation) => {
                idle.put(producer);
                return Ok(Ok(confirmation));
            }
        }
    }
}

/// How the messages of a `get` are shown.
struct Format {
    always_base64: bool,
    truncate: Option<usize>,
}

impl Format {
    fn parse(body: &Fields) -> Result<Format, ApiError> {
        let always_base64 = match body.nonempty("encoding")? {
            None | Some("auto") => false,
            Some("base64") => true,
            Some(_) => return Err(ApiError::bad_request("'encoding' must be auto or base64")),
        };
        let truncate =
            body.number("truncate")?.map(|max| usize::try_from(max).unwrap_or(usize::MAX));
        Ok(Format { always_base64, truncate })
    }
}

/// The JSON of a browsed or a delivered message, which have the same methods.
macro_rules! message_json {
    ($message:expr, $format:expr) => {{
        let (message, Format { always_base64, truncate }) = ($message, $format);
        let (headers, ttl) = (message.encoded_headers(), message.ttl());
        let properties = properties_json(headers, ttl, message.priority(), message.requeue_count());
        let shown = json!({
            "exchange": message.exchange(),
            "routing_key": message.routing_key(),
            "redelivered": message.redelivered(),
            "properties": properties,
        });
        merge(shown, payload_json(message.body(), *always_base64, *truncate))
    }};
}

async fn get(
    caller: Caller,
    path: Segments,
    body: Fields,
    gets: Arc<Semaphore>,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    let count = body.number("count")?.ok_or_else(|| missing("count"))?;
    let count = count.min(GET_MESSAGES_MAX.into()) as u32;
    let format = Format::parse(&body)?;
    let (client, queue) = (scope::client(&caller, &path).await?, path.get("name"));
    let mode = body.required_text("ackmode")?;
    let counts = client.describe(queue).await?.counts;
    let _turn = gets.acquire().await.map_err(|error| ApiError::internal(error.to_string()))?;
    let ((mut messages, unsettled), available) = match mode {
        "ack_requeue_true" | "reject_requeue_true" => {
            ((browse(&client, queue, count, &format).await?, None), counts.ready + counts.delivered)
        }
        "ack_requeue_false" | "reject_requeue_false" => {
            let rejects = mode.starts_with("reject");
            (
                consume((&caller, &client), queue, count, rejects, &format).await?,
                counts.ready.saturating_sub(counts.delayed),
            )
        }
        _ => {
            let reason = "'ackmode' must be ack_requeue_true, reject_requeue_true, \
                          ack_requeue_false or reject_requeue_false";
            return Err(ApiError::bad_request(reason));
        }
    };
    for (message, read) in messages.iter_mut().zip(1..) {
        message["message_count"] = available.saturating_sub(read).into();
    }
    Ok(get_response(messages, unsettled))
}

/// Some of the settles may have been applied, so a failure is never "not done" (G11), and its
/// response may hold the only copy of the messages.
fn get_response(messages: Vec<Value>, unsettled: Option<SettleError>) -> (StatusCode, Json<Value>) {
    let Some(error) = unsettled else { return (StatusCode::OK, Json(messages.into())) };
    let ApiError { status, error, reason, .. } = ApiError::outcome_unknown(error.to_string());
    (status, Json(json!({ "error": error, "reason": reason, "messages": messages })))
}

/// Reads without delivering. A requeue would count towards the delivery limit, and could
/// dead-letter the very messages that the caller wants to look at.
async fn browse(
    client: &Client,
    queue: &str,
    count: u32,
    format: &Format,
) -> Result<Vec<Value>, ApiError> {
    let mut browser = client.browse(queue)?.page_messages(count);
    let (mut shown, mut bytes) = (Vec::new(), 0);
    while shown.len() < count as usize && bytes < GET_BYTES_MAX {
        let Some(page) = browser.next_page().await? else { break };
        for message in page.iter().take(count as usize - shown.len()) {
            bytes += message.body().len() + message.encoded_headers().map_or(0, Bytes::len);
            shown.push(message_json!(message, format));
        }
    }
    Ok(shown)
}

/// Returns the messages once their settles are confirmed, or with the reason why they are not.
async fn consume(
    (caller, client): (&Caller, &Client),
    queue: &str,
    count: u32,
    rejects: bool,
    format: &Format,
) -> Result<(Vec<Value>, Option<SettleError>), ApiError> {
    let mut puller = client.consumer(queue).puller().await?;
    let (mut deliveries, mut bytes) = (Vec::new(), 0);
    // One at a time, because a pull has no limit in bytes.
    while deliveries.len() < count as usize && bytes < GET_BYTES_MAX && !caller.has_left() {
        let Some(delivery) = puller.get(1, Duration::ZERO).await?.pop() else { break };
        bytes += delivery.body().len() + delivery.encoded_headers().map_or(0, Bytes::len);
        deliveries.push(delivery);
    }
    // A request outlives its client. Dropping the deliveries requeues them.
    if caller.has_left() {
        return Err(ApiError::unavailable("the client has disconnected"));
    }
    let shown = deliveries.iter().map(|delivery| message_json!(delivery, format)).collect();
    let settled = if rejects { puller.reject_all(deliveries) } else { puller.ack_all(deliveries) };
    let unsettled = settled.await.err();
    if unsettled.is_none() {
        puller.close().await;
    }
    Ok((shown, unsettled))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn get_with_an_unknown_outcome_still_returns_the_messages() {
        let error = SettleError::Unsettled { message: "the leader was lost".to_owned() };
        let (status, Json(body)) = get_response(vec![json!({ "payload": "a" })], Some(error));
        assert_eq!(status, StatusCode::GATEWAY_TIMEOUT);
        assert_eq!(body["error"], "outcome_unknown");
        assert_eq!(body["messages"][0]["payload"], "a");
    }
}
