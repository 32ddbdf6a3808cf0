//! What the broker offers in `connection.start` and `connection.tune`, and the checks of the
//! client's answer.

use std::ops::RangeInclusive;
use std::time::Duration;

use bellwether_amqp::{Exception, Field, Method, ReplyCode, Table};
use bellwether_protocol::ids::ClusterId;
use bytes::Bytes;

use bellwether_frontends_common::client_properties::RABBITMQ_VERSION;

/// The offers are RabbitMQ's defaults, which clients are tested against.
const CHANNEL_MAX: u16 = 2047;
const FRAME_MAX: u32 = 131_072;
const HEARTBEAT_SECONDS: u16 = 60;

/// The specification's minimum. RabbitMQ 4.1 raised it to 8192, which locks out clients that
/// default to 4096.
const FRAME_MIN: u32 = 4096;

/// The capability of a client that wants `connection.close` after a failed login.
pub(super) const AUTHENTICATION_FAILURE_CLOSE: &str = "authentication_failure_close";

/// RabbitMQ's extensions of the protocol, all of which this broker supports, and its own.
const CAPABILITIES: [&str; 12] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    AUTHENTICATION_FAILURE_CLOSE,
    "per_consumer_qos",
    "direct_reply_to",
    bellwether_amqp::LINK_CAPABILITY,
    bellwether_amqp::LINK_2_CAPABILITY,
    bellwether_amqp::LINK_3_CAPABILITY,
];

/// The limits that both sides have agreed on.
pub(super) struct Tuning {
    pub channel_max: u16,
    pub frame_max: usize,
    pub heartbeat: Duration,
}

/// Frameworks check RabbitMQ's `version`. Links and `migrate` recognize the `product`.
pub(super) fn start(cluster: ClusterId, mechanisms: &'static str, is_own_version: bool) -> Method {
    let own_version = env!("CARGO_PKG_VERSION");
    let capabilities = CAPABILITIES.map(|name| (name.to_owned(), Field::Bool(true)));
    let properties = [
        ("capabilities", Field::Table(Table(capabilities.into()))),
        ("cluster_name", Field::text(&format!("bellwether-{cluster}"))),
        ("platform", Field::text("Rust")),
        ("product", Field::text("Bellwether")),
        ("version", Field::text(if is_own_version { own_version } else { RABBITMQ_VERSION })),
        ("bellwether:version", Field::text(own_version)),
    ];
    Method::ConnectionStart {
        version_major: 0,
        version_minor: 9,
        server_properties: Table(properties.map(|(name, value)| (name.to_owned(), value)).into()),
        mechanisms: Bytes::from_static(mechanisms.as_bytes()),
        locales: Bytes::from_static(b"en_US"),
    }
}

pub(super) fn has_capability(client_properties: &Table, name: &str) -> bool {
    let Some(Field::Table(capabilities)) = client_properties.get("capabilities") else {
        return false;
    };
    capabilities.get(name) == Some(&Field::Bool(true))
}

pub(super) fn tune() -> Method {
    Method::ConnectionTune {
        channel_max: CHANNEL_MAX,
        frame_max: FRAME_MAX,
        heartbeat: HEARTBEAT_SECONDS,
    }
}

/// Checks `connection.tune-ok`. A limit of zero means none, which is above the offer. The client
/// alone decides on the heartbeat.
pub(super) fn check_tuning(
    channel_max: u16,
    frame_max: u32,
    heartbeat: u16,
) -> Result<Tuning, Exception> {
    check_limit("channel_max", channel_max.into(), 1..=CHANNEL_MAX.into())?;
    check_limit("frame_max", frame_max, FRAME_MIN..=FRAME_MAX)?;
    let heartbeat = Duration::from_secs(heartbeat.into());
    Ok(Tuning { channel_max, frame_max: frame_max as usize, heartbeat })
}

fn check_limit(name: &str, value: u32, allowed: RangeInclusive<u32>) -> Result<(), Exception> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let (min, max) = allowed.into_inner();
    let problem = match value {
        0 => format!("0 (no limit) is higher than the maximum allowed value ({max})"),
        _ if value < min => format!("{value} is lower than the minimum allowed value ({min})"),
        _ => format!("{value} is higher than the maximum allowed value ({max})"),
    };
    Err(Exception::new(ReplyCode::NotAllowed, format!("negotiated {name} = {problem}")))
}
