//! The state of a browsed message, as text and as JSON.

use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::admin::{BrowsedMessage, MessageState};
use bellwether_client::stats::ConsumerStats;
use serde_json::{Value, json};

use super::text::time;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Looks up who holds the `messages`. They are worth showing even if that fails, and their holders
/// then appear as unidentified.
pub async fn identify_holders(client: &Client, queue: &str, messages: &mut [BrowsedMessage]) {
    let lookup = client.identify_holders(queue, messages);
    if !matches!(tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await, Ok(Ok(()))) {
        tracing::debug!(queue, "cannot list the consumers that hold messages");
    }
}

/// The state in a few words.
pub fn text(message: &BrowsedMessage) -> String {
    match message.state() {
        None => "-".to_owned(),
        Some(MessageState::Ready) => "ready".to_owned(),
        Some(MessageState::Held(hold)) => {
            let holder = hold.consumer().map_or("an unidentified consumer".to_owned(), holder_text);
            format!("held for {} by {holder}", whole_seconds(hold.duration()))
        }
        Some(MessageState::Scheduled) => match message.due_ms() {
            Some(due_ms) => format!("due at {}", time(due_ms)),
            None => "scheduled".to_owned(),
        },
        Some(MessageState::Retry { at_ms }) => format!("retry at {}", time(*at_ms)),
        Some(MessageState::Blocked { head: Some(head) }) => {
            format!("behind offset {head} of its group")
        }
        Some(MessageState::Blocked { head: None }) => "behind its group's head".to_owned(),
    }
}

/// Adds `state` and the fields that belong to it, if the state is known.
pub fn add_to_json(value: &mut Value, message: &BrowsedMessage) {
    let Some(state) = message.state() else { return };
    let name = match state {
        MessageState::Ready => "ready",
        MessageState::Held(hold) => {
            value["held_ms"] = json!(hold.duration().as_millis());
            value["holder"] = hold.consumer().map(holder_json).into();
            "unacked"
        }
        MessageState::Scheduled => "scheduled",
        MessageState::Retry { at_ms } => {
            value["retry_at_ms"] = json!(at_ms);
            "retry"
        }
        MessageState::Blocked { head } => {
            value["group_head"] = json!(head);
            "blocked"
        }
    };
    value["state"] = name.into();
}

pub(super) fn whole_seconds(duration: Duration) -> String {
    humantime::format_duration(Duration::from_secs(duration.as_secs())).to_string()
}

/// What an operator needs to find the consumer's process. A client chooses its own name, so control
/// characters are replaced.
pub(super) fn holder_text(consumer: &ConsumerStats) -> String {
    let name = consumer.client_name.as_deref().unwrap_or(&consumer.tag);
    let name = name.replace(char::is_control, "\u{fffd}");
    let user = consumer.user.as_ref().map(|user| format!("user {user}, ")).unwrap_or_default();
    format!("{name} ({user}from {}, on broker {})", consumer.peer, consumer.broker)
}

fn holder_json(consumer: &ConsumerStats) -> Value {
    json!({
        "client_name": consumer.client_name,
        "user": consumer.user.as_ref().map(|user| user.as_str()),
        "peer": consumer.peer,
        "broker": consumer.broker.0,
        "protocol": consumer.protocol_name(),
        "connection": consumer.connection,
        "consumer_tag": consumer.tag,
    })
}
