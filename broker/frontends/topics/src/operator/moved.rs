//! Stores a message from RabbitMQ in its session.
//!
//! *Invariant:* the answer is a success only if the session has taken the message (G1), because
//! `migrate` then removes it from RabbitMQ.

use bellwether_protocol::client::MovedMessage;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::message::{Properties, TTL_MS_MAX};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::sparkplug;
use bellwether_protocol::topic_log::session_queue;
use bellwether_topics::{Content, Machine, headers};

use crate::{TopicLog, compaction};

const NO_SESSION: &str = "no session with this client id was imported from RabbitMQ, or it has \
    expired or had a clean start since; import the definitions again, or use --exclude";
const FULL: &str = "the MQTT session has no room; wait for its device, or raise the limits that \
    `bellwether session totals` shows, mqtt-session-messages-max or mqtt-session-bytes-max";

pub(super) async fn append(log: Option<TopicLog>, message: MovedMessage) -> Result<(), ErrorBody> {
    let no_session = || ErrorBody::not_done(ErrorCode::NotAllowed, NO_SESSION);
    let log = log.ok_or_else(no_session)?;
    check_sparkplug(&log, &message.topic)?;
    let content = compaction::carried(content_of(&message)?)?;
    let drops = |machine: &Machine| machine.drops_of_moved_session(&message.client_id);
    let before = drops(&log.hub.machine()).ok_or_else(no_session)?;
    if !log.hub.machine().has_room_for(content.bytes()) {
        return Err(ErrorBody::not_done(ErrorCode::LimitReached, FULL));
    }
    log.hub.publish(&content, vec![log.id()]).await?;
    // The dropped message may be another one.
    if log.read(drops).await?.ok_or_else(no_session)? != before {
        return Err(ErrorBody::unknown(ErrorCode::LimitReached, FULL));
    }
    Ok(())
}

/// Without the setting, the applications' later messages would not reach the device.
fn check_sparkplug(log: &TopicLog, topic: &str) -> Result<(), ErrorBody> {
    if sparkplug::unescaped(topic, '/').is_none() || log.hub.service.catalog.escapes_sparkplug() {
        return Ok(());
    }
    let text = format!(
        "{topic:?} comes from RabbitMQ's mqtt.sparkplug; run `bellwether cluster config set \
         mqtt-sparkplug true`, and try again"
    );
    Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
}

fn content_of(message: &MovedMessage) -> Result<Content, ErrorBody> {
    let topic = RoutingKey::new(&message.topic).map_err(invalid)?;
    if topic.as_str().is_empty() {
        return Err(invalid(format!("{:?} is not an MQTT topic", message.topic)));
    }
    let decoded = message.headers.as_ref().map(Headers::decode).transpose();
    let mut all = decoded.map_err(invalid)?.unwrap_or_default();
    let topic = sparkplug::unescaped(&message.topic, '/').unwrap_or_else(|| message.topic.clone());
    all.0.insert(headers::TOPIC.to_owned(), HeaderValue::Text(topic));
    // An offline session keeps nothing at QoS 0, although RabbitMQ's does.
    all.0.insert(headers::QOS.to_owned(), HeaderValue::UInt(1));
    Ok(Content {
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new(session_queue(&message.client_id, 1)).map_err(invalid)?,
        headers: Some(all.encode().map_err(invalid)?),
        properties: Properties { ttl_ms: message.ttl_ms.map(|ms| ms.min(TTL_MS_MAX)), priority: 0 },
        body: message.body.clone(),
        address: None,
    })
}

fn invalid(why: impl ToString) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::InvalidOption, why.to_string())
}
