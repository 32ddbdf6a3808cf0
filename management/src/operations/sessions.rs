//! MQTT sessions and retained messages: their JSON, and their health issues.

use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::admin::{RetainedMessage, SessionSummary, TopicTotals};
use serde_json::{Value, json};

use super::issue::{Finding, Issue};
use super::text::{size, vhost_flag};

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The virtual hosts that get an issue of their own.
const NAMED_MAX: usize = 5;

/// The virtual hosts whose sessions and retained messages take more than half of their limit.
pub async fn issues(client: &Client) -> Vec<Issue> {
    let mut texts = match tokio::time::timeout(QUERY_TIMEOUT, client.topic_totals()).await {
        Ok(Ok(hosts)) => hosts.iter().filter_map(problem).collect(),
        Ok(Err(error)) => vec![format!("The MQTT sessions could not be counted: {error}.")],
        Err(_elapsed) => vec!["The MQTT sessions could not be counted in time.".to_owned()],
    };
    if texts.len() > NAMED_MAX {
        let more = texts.split_off(NAMED_MAX).len();
        texts.push(format!(
            "More virtual hosts near that limit: {more}. See `bellwether session totals`."
        ));
    }
    Finding::Sessions.issues(texts).collect()
}

fn problem(host: &TopicTotals) -> Option<String> {
    let limits = [
        (host.bytes, host.bytes_max, "mqtt-state-bytes-max"),
        (host.disk_bytes, host.disk_bytes_max, "mqtt-disk-bytes-max"),
    ];
    let (used, limit, setting) =
        limits.into_iter().find(|(used, limit, _)| *limit > 0 && *used > limit / 2)?;
    Some(format!(
        "MQTT sessions and retained messages in virtual host {} take {} of {} ({setting}, or what \
         other virtual hosts leave). Near that limit, messages are refused or dropped. See \
         `bellwether session list{}`.",
        host.virtual_host,
        size(used),
        size(limit),
        vhost_flag(&host.virtual_host),
    ))
}

#[must_use]
pub fn totals_json(host: &TopicTotals) -> Value {
    json!({
        "vhost": host.virtual_host.as_str(), "sessions": host.sessions,
        "connected": host.connected, "subscriptions": host.subscriptions, "pending": host.pending,
        "retained": host.retained, "bytes": host.bytes, "bytes_max": host.bytes_max,
        "disk_bytes": host.disk_bytes, "disk_bytes_max": host.disk_bytes_max,
    })
}

/// Only its own broker knows the messages of a clean session, so those figures are null.
#[must_use]
pub fn session_json(session: &SessionSummary) -> Value {
    let known = |figure: u64| session.is_persistent.then_some(figure);
    let filters =
        session.filters.iter().map(|(filter, qos)| json!({ "filter": filter, "qos": qos }));
    json!({
        "client_id": session.client_id, "user": session.user,
        "broker": session.broker.map(|broker| broker.0), "persistent": session.is_persistent,
        "expires_ms": session.expires_ms, "subscriptions": session.subscriptions,
        "filters": filters.collect::<Value>(), "pending": known(session.pending),
        "pending_bytes": known(session.pending_bytes), "dropped": known(session.dropped),
        "will": session.has_will,
    })
}

#[must_use]
pub fn retained_json(message: &RetainedMessage) -> Value {
    json!({
        "topic": message.topic, "qos": message.qos, "expires_ms": message.expires_ms,
        "bytes": message.bytes, "preview": String::from_utf8_lossy(&message.preview),
    })
}
