//! MQTT sessions as targets. An import has created them, and the source has their messages in a
//! queue per client.

use bellwether_amqp::ReplyCode;
use bellwether_client::admin::MovedMessage;
use bellwether_client::{Client, QueueName};
use bellwether_protocol::topic_log::session_queue;

use crate::convert::Converted;
use crate::plan::{Plan, QueuePlan};
use crate::source::{Connection, SourceCounts, SourceError};

/// The name of a client's queue at the source, unless the client id is too long for one.
pub(crate) fn queue_of(client_id: &str, qos: u8) -> Option<QueueName> {
    QueueName::new(session_queue(client_id, qos)).ok()
}

/// Adds a session to the plan if the source has it too.
pub(crate) async fn add_to_plan(
    connection: &mut Connection,
    client_id: &str,
    plan: &mut Plan,
) -> Result<(), SourceError> {
    if let Some((name, counts)) = find(connection, client_id, 1).await? {
        let queue = QueuePlan::new(name.clone(), name, counts);
        plan.queues.push(QueuePlan { session: Some(client_id.to_owned()), ..queue });
    }
    if let Some((name, SourceCounts { messages: messages @ 1.., .. })) =
        find(connection, client_id, 0).await?
    {
        let why = format!(
            "its {messages} messages are for MQTT subscriptions at QoS 0, which keep none here"
        );
        plan.skipped.push((name, why));
    }
    Ok(())
}

async fn find(
    connection: &mut Connection,
    client_id: &str,
    qos: u8,
) -> Result<Option<(QueueName, SourceCounts)>, SourceError> {
    let Some(name) = queue_of(client_id, qos) else { return Ok(None) };
    match connection.counts(name.as_str()).await {
        Ok(counts) => Ok(Some((name, counts))),
        // The queue of a session that is not persistent is exclusive.
        Err(error) if error.is_missing_queue() || error.is_refusal(ReplyCode::ResourceLocked) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Returns once the session has the message, which keeps the messages in order.
pub(crate) async fn append(
    client: &Client,
    client_id: &str,
    message: Converted,
) -> Result<(), String> {
    // MQTT has no empty topic. Only the filter `#` matches the empty key, and it matches `/` too.
    let topic = match message.routing_key.as_str() {
        "" => "/".to_owned(),
        key => key.replace('.', "/"),
    };
    let moved = MovedMessage {
        client_id: client_id.to_owned(),
        topic,
        headers: message.headers,
        ttl_ms: message.properties.ttl_ms,
        body: message.body,
    };
    client.append_to_session(moved).await.map_err(|error| error.to_string())
}
