//! The handshake: SASL, which every client must use, and the exchange of `open` frames.
//!
//! ```text
//! SASL header -> mechanisms -> init -> outcome -> AMQP header -> open
//! ```

use std::sync::Arc;
use std::time::Duration;

use bellwether_amqp::{Field, Table};
use bellwether_amqp10::condition::{
    CONNECTION_FORCED, FRAMING_ERROR, ILLEGAL_STATE, INVALID_FIELD, NOT_ALLOWED,
    RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS,
};
use bellwether_amqp10::{
    AMQP_HEADER, Close, Error, FRAME_BYTES_MIN, Frame, Map, Open, Performative, SASL_HEADER, Sasl,
    SaslChallenge, SaslCode, SaslMechanisms, SaslOutcome, Symbol, Value, decode_frame,
};
use bellwether_protocol::client::stats::{ClientProtocol, ConnectionStats};
use bellwether_protocol::names::VirtualHost;
use bytes::{Bytes, BytesMut};
use futures::future::{BoxFuture, FutureExt};

use super::connection::Connection;
use super::context::Context;
use super::{CHANNEL_MAX, FRAME_BYTES_MAX};
use bellwether_frontends_common::client_properties::{RABBITMQ_VERSION, describe_client};
use bellwether_frontends_common::login::{GUEST, parse_plain};
use bellwether_frontends_common::{
    Admitted, Arrival, Authenticated, Protocol, Refusal, RefusalKind,
};

/// How often the client is asked to send a frame. It may be silent for twice as long.
const IDLE_TIMEOUT_MS: u32 = 30_000;
/// The shortest idle timeout that a client may ask for, which bounds the rate of heartbeats.
const IDLE_TIMEOUT_MS_MIN: u32 = 100;
/// The `channel-max` that Qpid Proton announces by default.
const PROTON_CHANNEL_MAX: u16 = 32_767;
/// A `hostname` with this prefix names a virtual host.
const VHOST_PREFIX: &str = "vhost:";

/// Serves AMQP 1.0 on the connections that the AMQP ports hand over.
pub struct Server;

impl Protocol for Server {
    /// The protocol has no way to give a reason before the login.
    fn refusal(&self, _reason: &str) -> BytesMut {
        BytesMut::from(&SASL_HEADER[..])
    }

    fn handshake(
        self: Arc<Self>,
        mut arrival: Arrival,
    ) -> BoxFuture<'static, Option<BoxFuture<'static, ()>>> {
        Box::pin(async move {
            if !matches!(read_header(&mut arrival, SASL_HEADER).await, Ok(true)) {
                arrival.refuse("an AMQP 1.0 client must log in with SASL", &SASL_HEADER).await;
                return None;
            }
            let authenticated = match authenticate(&mut arrival).await {
                Ok(authenticated) => authenticated,
                Err(error) => {
                    let is_temporary = error.condition.as_str() == CONNECTION_FORCED;
                    // Proton gives up after any failed outcome, but retries a closed socket.
                    let answer =
                        if is_temporary { BytesMut::new() } else { outcome(SaslCode::Auth) };
                    arrival.refuse(&error.to_string(), &answer).await;
                    return None;
                }
            };
            let mut output = BytesMut::new();
            let mut answer = broker_open(&arrival);
            let open = read_open(&mut arrival).await;
            let ignores_reasons = open.as_deref().is_ok_and(is_proton_python)
                && !arrival.config.amqp.announces_own_name;
            let admitted = match open {
                Ok(open) => admit(&mut arrival, authenticated, &open).await.map(|it| (it, open)),
                Err(error) => Err(error),
            };
            let (admitted, open) = match admitted {
                Ok(accepted) => accepted,
                Err(error) if ignores_reasons && error.condition.as_str() != CONNECTION_FORCED => {
                    arrival.refuse(&error.to_string(), &[]).await;
                    return None;
                }
                Err(error) => {
                    let reason = error.to_string();
                    // This tells clients to wait for the reason, instead of reporting success.
                    let failed = Value::symbol("amqp:connection-establishment-failed");
                    answer.properties.0.push((failed, Value::Bool(true)));
                    answer.encode(0, &mut output);
                    Close { error: Some(error) }.encode(0, &mut output);
                    arrival.refuse(&reason, &output).await;
                    return None;
                }
            };
            let mut connection = arrival.open(admitted, |stats| describe(&open, stats));
            connection.set_silence_limit(2 * Duration::from_millis(IDLE_TIMEOUT_MS.into()));
            answer.encode(0, &mut connection.output);
            let cx = Context::new(connection, frame_bytes_max(&open));
            let idle_timeout = open.idle_time_out.filter(|ms| *ms > 0);
            let beat_after = idle_timeout.map(|ms| Duration::from_millis(ms.into()) / 2);
            Some(Box::new(Connection::new(cx, beat_after)).run().boxed())
        })
    }
}

async fn authenticate(arrival: &mut Arrival) -> Result<Authenticated, Error> {
    let offered = mechanisms(arrival);
    let mut output = BytesMut::from(&SASL_HEADER[..]);
    let mechanisms = offered.iter().copied().map(Symbol::from).collect();
    Sasl::Mechanisms(SaslMechanisms { mechanisms }).encode(&mut output);
    arrival.write(output).await.map_err(refused)?;
    let Frame::Sasl(Sasl::Init(init)) = read_frame(arrival).await? else {
        return Err(unexpected("sasl-init"));
    };
    let checked = match init.mechanism.as_str() {
        other if !offered.contains(&other) => {
            let text = format!("login mechanism {other:.40} is not one of {offered:?}");
            return Err(Error::new(UNAUTHORIZED_ACCESS, text));
        }
        "EXTERNAL" => arrival.authenticate(None).await,
        "ANONYMOUS" => arrival.authenticate(Some((GUEST, GUEST))).await,
        _plain => {
            let response = match init.initial_response {
                Some(response) if !response.is_empty() => response,
                Some(_) | None => challenge(arrival).await?,
            };
            match parse_plain(&response) {
                Some((name, password)) => arrival.authenticate(Some((&name, &password))).await,
                None => {
                    Err(arrival.authenticator().refuse(None, "the PLAIN response is malformed"))
                }
            }
        }
    };
    checked.map_err(refused)
}

/// Clients choose among the mechanisms, so only those that can succeed are offered.
fn mechanisms(arrival: &Arrival) -> Vec<&'static str> {
    let mut offered = vec!["PLAIN"];
    if arrival.authenticator().has_certificate_user() {
        offered.push("EXTERNAL");
    }
    if arrival.authenticator().admits_guest() {
        offered.push("ANONYMOUS");
    }
    offered
}

/// Asks for the credentials that `sasl-init` did not carry.
async fn challenge(arrival: &mut Arrival) -> Result<Bytes, Error> {
    let mut output = BytesMut::new();
    Sasl::Challenge(SaslChallenge::default()).encode(&mut output);
    arrival.write(output).await.map_err(refused)?;
    let Frame::Sasl(Sasl::Response(answer)) = read_frame(arrival).await? else {
        return Err(unexpected("sasl-response"));
    };
    Ok(answer.response)
}

async fn read_open(arrival: &mut Arrival) -> Result<Box<Open>, Error> {
    arrival.write(outcome(SaslCode::Ok)).await.map_err(refused)?;
    let has_header = read_header(arrival, AMQP_HEADER).await;
    arrival.write(BytesMut::from(&AMQP_HEADER[..])).await.map_err(refused)?;
    if !has_header? {
        return Err(unexpected("the protocol header"));
    }
    let Frame::Amqp { performative: Performative::Open(open), .. } = read_frame(arrival).await?
    else {
        return Err(unexpected("open"));
    };
    Ok(open)
}

/// RabbitMQ's Python client takes any `close` for a lost connection, and reconnects forever without
/// a log line. It reports only a closed socket. It does not name itself, so this recognizes the
/// defaults of the library that it is built on.
fn is_proton_python(open: &Open) -> bool {
    open.properties.is_empty()
        && open.channel_max == PROTON_CHANNEL_MAX
        && uuid::Uuid::try_parse(&open.container_id).is_ok()
}

async fn admit(
    arrival: &mut Arrival,
    authenticated: Authenticated,
    open: &Open,
) -> Result<Admitted, Error> {
    if frame_bytes_max(open) < FRAME_BYTES_MIN {
        let text = format!("max-frame-size must be at least {FRAME_BYTES_MIN}");
        return Err(Error::new(INVALID_FIELD, text));
    }
    if matches!(open.idle_time_out, Some(1..IDLE_TIMEOUT_MS_MIN)) {
        let text = format!("idle-time-out must be 0 or at least {IDLE_TIMEOUT_MS_MIN} ms");
        return Err(Error::new(NOT_ALLOWED, text));
    }
    let host = match open.hostname.as_deref().and_then(|name| name.strip_prefix(VHOST_PREFIX)) {
        Some(name) => {
            VirtualHost::new(name).map_err(|error| Error::new(INVALID_FIELD, error.to_string()))?
        }
        None => VirtualHost::default(),
    };
    arrival.admit(authenticated, host, None).await.map_err(refused)
}

/// Reads a protocol header, and returns whether it is the expected one.
async fn read_header(arrival: &mut Arrival, expected: [u8; 8]) -> Result<bool, Error> {
    while arrival.socket.input.len() < expected.len() {
        arrival.read().await.map_err(refused)?;
    }
    Ok(arrival.socket.input.split_to(expected.len())[..] == expected)
}

async fn read_frame(arrival: &mut Arrival) -> Result<Frame, Error> {
    loop {
        match decode_frame(&mut arrival.socket.input, FRAME_BYTES_MAX)? {
            Some(frame) => return Ok(frame),
            None => arrival.read().await.map_err(refused)?,
        }
    }
}

fn outcome(code: SaslCode) -> BytesMut {
    let mut output = BytesMut::new();
    Sasl::Outcome(SaslOutcome { code, additional_data: None }).encode(&mut output);
    output
}

/// It must fit into [`FRAME_BYTES_MIN`].
fn broker_open(arrival: &Arrival) -> Open {
    let catalog = &arrival.service.catalog;
    let own = ("Bellwether", env!("CARGO_PKG_VERSION"));
    let (product, version) =
        if arrival.config.amqp.announces_own_name { own } else { ("RabbitMQ", RABBITMQ_VERSION) };
    let node = format!("bellwether@{}", catalog.me().0);
    let properties = Map::of_symbols([
        ("product", Value::string(product)),
        ("version", Value::string(version)),
        ("bellwether:product", Value::string(own.0)),
        ("bellwether:version", Value::string(own.1)),
        ("platform", Value::string("Rust")),
        ("cluster_name", Value::string(format!("bellwether-{}", catalog.cluster()))),
        ("node", Value::string(&node)),
    ]);
    Open {
        container_id: node,
        max_frame_size: FRAME_BYTES_MAX as u32,
        channel_max: CHANNEL_MAX,
        idle_time_out: Some(IDLE_TIMEOUT_MS),
        offered_capabilities: vec!["LINK_PAIR_V1_0".into(), "ANONYMOUS-RELAY".into()],
        properties,
        ..Open::default()
    }
}

fn frame_bytes_max(open: &Open) -> usize {
    FRAME_BYTES_MAX.min(open.max_frame_size as usize)
}

fn describe(open: &Open, stats: &mut ConnectionStats) {
    stats.protocol = ClientProtocol::Amqp;
    stats.protocol_version = Some("1.0".to_owned());
    stats.heartbeat_ms = 2 * IDLE_TIMEOUT_MS;
    stats.frame_max = frame_bytes_max(open) as u32;
    stats.channel_max = CHANNEL_MAX.min(open.channel_max);
    let texts = open.properties.named().filter_map(|(name, value)| Some((name, value.as_str()?)));
    let mut properties =
        Table(texts.map(|(name, text)| (name.to_owned(), Field::text(text))).collect());
    if properties.get("connection_name").is_none() {
        properties.0.push(("connection_name".to_owned(), Field::text(&open.container_id)));
    }
    properties.remove("container_id");
    properties.0.insert(0, ("container_id".to_owned(), Field::text(&open.container_id)));
    describe_client(&properties, stats);
}

fn refused(refusal: Refusal) -> Error {
    let condition = match refusal.kind {
        RefusalKind::Credentials | RefusalKind::NotAuthorized => UNAUTHORIZED_ACCESS,
        RefusalKind::Unavailable | RefusalKind::Disconnected => CONNECTION_FORCED,
        RefusalKind::Limit => RESOURCE_LIMIT_EXCEEDED,
        RefusalKind::TooLarge => FRAMING_ERROR,
    };
    Error::new(condition, refusal.text)
}

fn unexpected(expected: &str) -> Error {
    Error::new(ILLEGAL_STATE, format!("the client did not send {expected} when it was due"))
}
