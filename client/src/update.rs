//! Changing a queue's options in place.

use std::time::Duration;

use bellwether_protocol::client::{DeadLetters, Overflow, Request, RetryDelays};
use bellwether_protocol::names::QueueName;
use serde_json::{Map, Value, json};

use crate::client::{Client, expect_done};
use crate::error::UpdateError;

/// The options that [`Client::update_queue`] changes. The others keep their values. `None` removes
/// an option, as if the declaration had omitted it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct QueueUpdate {
    values: Map<String, Value>,
    earlier_values: Option<Map<String, Value>>,
}

impl QueueUpdate {
    /// The TTL of the messages that arrive from now on.
    pub fn message_ttl(self, ttl: Option<Duration>) -> Self {
        self.with("message-ttl", ttl.map(millis))
    }

    /// How long the queue may stay unused before it is deleted.
    pub fn expires(self, unused: Option<Duration>) -> Self {
        self.with("expires", unused.map(millis))
    }

    /// The maximum number of ready messages.
    pub fn max_length(self, messages: Option<u64>) -> Self {
        self.with("max-length", messages.map(signed))
    }

    /// The maximum size of the ready messages.
    pub fn max_bytes(self, bytes: Option<u64>) -> Self {
        self.with("max-length-bytes", bytes.map(signed))
    }

    /// What happens at a length limit.
    pub fn overflow(self, overflow: Overflow) -> Self {
        self.with("overflow", overflow.name())
    }

    /// See [`QueueLimits::delivery_limit`](crate::QueueLimits::delivery_limit). 0 means unlimited.
    pub fn delivery_limit(self, requeues: Option<u32>) -> Self {
        self.with("delivery-limit", requeues.map(|n| if n == 0 { -1 } else { i64::from(n) }))
    }

    /// The delays before a requeued message is redelivered.
    pub fn retries(self, delays: Option<RetryDelays>) -> Self {
        self.with("retries", json!(delays))
    }

    /// Replaces both the dead-letter exchange and its routing key.
    pub fn dead_letters(self, route: &DeadLetters) -> Self {
        self.with("dead-letter-exchange", route.exchange.as_ref().map(|name| name.as_str()))
            .with("dead-letter-routing-key", route.routing_key.as_ref().map(|key| key.as_str()))
    }

    /// Makes a queue keep every dead letter until a target has stored it, as a native queue does.
    pub fn dead_letters_at_least_once(self) -> Self {
        self.with("dead-letter-strategy", "at-least-once")
    }

    /// The deduplication window of a queue that was declared to deduplicate.
    pub fn cache_ttl(self, window: Option<Duration>) -> Self {
        self.with("cache-ttl", window.map(millis))
    }

    /// The most deduplication keys to keep after their messages have left.
    pub fn cache_size(self, keys: Option<u64>) -> Self {
        self.with("cache-size", keys.map(signed))
    }

    /// How long a consumer may hold a message.
    pub fn consumer_timeout(self, timeout: Option<Duration>) -> Self {
        self.with("consumer-timeout", timeout.map(millis))
    }

    /// Any option that an update can change, by its policy key.
    pub fn option(self, key: &str, value: Option<&str>) -> Self {
        self.with(key, value)
    }

    /// An update in the form of the protocol. A restore also passes the queue's earlier values.
    #[doc(hidden)]
    pub fn of_json(values: Map<String, Value>, earlier_values: Option<Map<String, Value>>) -> Self {
        QueueUpdate { values, earlier_values }
    }

    fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.values.insert(key.to_owned(), value.into());
        self
    }
}

/// # Updating queues
impl Client {
    /// Changes a queue's options in place. A later redeclare on any protocol succeeds, and changes
    /// nothing, if each option has its original, previous or current value.
    ///
    /// **A lower length limit drops messages at once**, without the question that
    /// `bellwether queue update` asks. Needs the configure permission, and for dead letters the
    /// permissions of a declaration.
    ///
    /// ```no_run
    /// use bellwether_client::QueueUpdate;
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let update = QueueUpdate::default().delivery_limit(Some(30)).message_ttl(None);
    /// client.update_queue("orders", update).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`UpdateError`]. Repeating the call is safe.
    pub async fn update_queue(
        &self,
        queue: impl AsRef<str>,
        update: QueueUpdate,
    ) -> Result<(), UpdateError> {
        let request = Request::UpdateQueue {
            queue: QueueName::new(queue)?,
            values: Value::Object(update.values).to_string(),
            earlier_values: update.earlier_values.map(|all| Value::Object(all).to_string()),
        };
        Ok(expect_done(&self.call(request).await?)?)
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// The broker reads signed numbers, and lowers a large one to the option's maximum.
fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
