//! How a data restore publishes to a queue: which producer it needs, and what each message keeps.

use std::time::{Duration, UNIX_EPOCH};

use bellwether_client::{Client, GroupBy, Message, ProducerBuilder, QueueName};
use bellwether_protocol::deduplication::widen_marks;
use bellwether_protocol::delayed_exchange::exchange_of_delay_queue;
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_protocol::saved::SavedPage;
use bytes::Bytes;
use serde_json::Value;

use super::format::BackupMessage;
use crate::Failure;

/// How messages reach a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Through the default exchange, so the queue's name becomes their routing key.
    Publish,
    /// Through an importer, which keeps their exchange and routing key but needs an administrator.
    Import,
}

impl Route {
    /// Delay queues and wait queues route by the original routing key, and others may group by it.
    /// With `has_ttls`, some messages have a TTL of their own.
    pub async fn of(client: &Client, queue: &QueueName, has_ttls: bool) -> Result<Route, Failure> {
        let needs_keys = exchange_of_delay_queue(queue.as_str()).is_some()
            || uses_routing_keys(client, queue, has_ttls).await?;
        Ok(if needs_keys { Route::Import } else { Route::Publish })
    }

    pub fn producer(self, client: &Client, queue: &str) -> ProducerBuilder {
        match self {
            Route::Publish => client.producer().to_queue(queue),
            Route::Import => client.producer().import_into(queue),
        }
    }

    /// The message to send for `kept`, or why it is invalid.
    pub fn message(self, kept: &BackupMessage) -> Result<Message, Box<dyn std::error::Error>> {
        let mut message = Message::new(kept.body.clone());
        if let Some(headers) = &kept.headers {
            let headers = widen_marks(headers).unwrap_or_else(|| headers.clone());
            message = message.with_encoded_headers(headers)?;
        }
        if let Some(due_ms) = kept.due_ms {
            let due = UNIX_EPOCH.checked_add(Duration::from_millis(due_ms));
            message = message.with_due_time(due.ok_or("the due time is out of range")?)?;
        }
        if let Some(ttl_ms) = kept.ttl_ms {
            // AMQP allows a TTL of 0.
            message = message.with_ttl(Duration::from_millis(ttl_ms.clamp(1, TTL_MS_MAX)))?;
        }
        if self == Route::Import {
            message = message.to_exchange(std::str::from_utf8(&kept.exchange)?)?;
            message = message.with_key(std::str::from_utf8(&kept.routing_key)?)?;
        }
        Ok(message)
    }
}

/// The messages of a page of `queue`, with only what a publish can keep.
pub fn without_state(page: &SavedPage, queue: &str) -> Vec<BackupMessage> {
    let mut all = Vec::new();
    let is_delay_queue = exchange_of_delay_queue(queue).is_some();
    for run in &page.0 {
        // In a delay queue every message needs a due time, or its `x-delay` would start again.
        let due_ms = run.state.due_ms.or(is_delay_queue.then_some(run.time_ms));
        let exchange = Bytes::from(run.exchange.to_string());
        let mut keys = run.messages.keys();
        let messages = (run.first.0..).zip(run.messages.iter().zip(run.messages.properties()));
        all.extend(messages.map(|(offset, (message, properties))| BackupMessage {
            offset,
            time_ms: run.time_ms,
            returns: run.state.returns,
            redelivered: run.state.is_marked_redelivered(),
            exchange: exchange.clone(),
            routing_key: keys.next().as_ref().unwrap_or(&run.routing_key).to_string().into(),
            headers: message.headers,
            body: message.body,
            due_ms,
            // Without it, a message would never leave its wait queue.
            ttl_ms: properties.ttl_ms,
        }));
    }
    all
}

async fn uses_routing_keys(
    client: &Client,
    queue: &QueueName,
    has_ttls: bool,
) -> Result<bool, Failure> {
    let stats = client.queue_detail(queue).await?.stats;
    let parse = |json: Option<String>| match json {
        Some(json) => json.parse().map_err(Failure::not_done),
        None => Ok(Value::Null),
    };
    let options = parse(stats.effective)?;
    let has = |key: &str| !options[key].is_null();
    let expires = has_ttls || has("message-ttl");
    if expires && has("dead-letter-exchange") && !has("dead-letter-routing-key") {
        return Ok(true);
    }
    let arguments = parse(stats.amqp.map(|declaration| declaration.arguments))?;
    let group_by = arguments[GROUP_BY_ARGUMENT].as_str().map(str::parse::<GroupBy>).transpose();
    Ok(group_by.map_err(Failure::not_done)? == Some(GroupBy::RoutingKey))
}
