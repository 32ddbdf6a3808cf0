//! The handshake: `CONNECT`, the login, and `CONNECTED`.

use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_protocol::client::stats::ClientProtocol;
use bellwether_protocol::names::VirtualHost;
use bellwether_stomp::{
    Command, Decoder, FrameWriter, HeartBeats, Version, encode_error, first_frame_len,
};
use bytes::BytesMut;
use futures::future::{BoxFuture, FutureExt};

use super::session::Session;
use bellwether_frontends_common::errors::precondition;
use bellwether_frontends_common::{Admitted, Arrival, Protocol, Refusal, RefusalKind};
use bellwether_frontends_topics::Topics;

/// `CONNECT` has no body, but some clients send line ends.
const CONNECT_BODY_BYTES_MAX: usize = 1_024;
/// The heart-beat intervals for which a client may be silent.
const SILENT_INTERVALS_MAX: u32 = 3;

/// Serves STOMP on TCP and WebSocket ports.
pub struct Server {
    topics: Topics,
}

impl Server {
    pub fn new(topics: Topics) -> Arc<Server> {
        Arc::new(Server { topics })
    }
}

impl Protocol for Server {
    fn refusal(&self, reason: &str) -> BytesMut {
        error_frame(&Exception::new(ReplyCode::NotAllowed, reason))
    }

    fn handshake(
        self: Arc<Self>,
        mut arrival: Arrival,
    ) -> BoxFuture<'static, Option<BoxFuture<'static, ()>>> {
        Box::pin(async move {
            let (admitted, version, beats) = match negotiate(&mut arrival).await {
                Ok(agreed) => agreed,
                Err(error) => {
                    arrival.refuse(&error.text, &error_frame(&error)).await;
                    return None;
                }
            };
            let interval = beats.from_client.unwrap_or_default();
            let mut connection = arrival.open(admitted, |stats| {
                stats.set_protocol(ClientProtocol::Stomp);
                stats.protocol_version = Some(version.number().to_owned());
                stats.heartbeat_ms = u32::try_from(interval.as_millis()).unwrap_or(u32::MAX);
            });
            connection.set_silence_limit(interval * SILENT_INTERVALS_MAX);
            let id: u64 = rand::random();
            let mut connected =
                FrameWriter::new(&mut connection.output, Version::V1_0, "CONNECTED");
            connected.header("version", version.number());
            connected.header("heart-beat", beats);
            connected.header("session", format!("{id:016x}"));
            connected.header("server", concat!("Bellwether/", env!("CARGO_PKG_VERSION")));
            connected.finish();
            let session = Session::new(connection, self.topics.clone(), id, (version, beats));
            Some(Box::new(session).run().boxed())
        })
    }

    fn message_len(&self, output: &[u8]) -> usize {
        first_frame_len(output)
    }
}

async fn negotiate(arrival: &mut Arrival) -> Result<(Admitted, Version, HeartBeats), Exception> {
    let mut decoder = Decoder::new(Version::V1_2, CONNECT_BODY_BYTES_MAX);
    let connect = loop {
        match decoder.decode(&mut arrival.socket.input)? {
            Some(frame) => break frame,
            None => arrival.read().await.map_err(refused)?,
        }
    };
    if !matches!(connect.command, Command::Connect | Command::Stomp) {
        return Err(Exception::new(ReplyCode::CommandInvalid, "the first frame must be CONNECT"));
    }
    let (version, beats) = (Version::negotiate(&connect)?, HeartBeats::negotiate(&connect)?);
    let text = |name| connect.header(name).unwrap_or_default();
    let host = match text("host") {
        "" => arrival.config.protocols.stomp.virtual_host.clone(),
        name => VirtualHost::new(name).map_err(|error| precondition(error.to_string()))?,
    };
    // A token needs no user name.
    let credentials = Some((text("login"), text("passcode"))).filter(|given| *given != ("", ""));
    let admitted = arrival.log_in(credentials, host, None).await.map_err(refused)?;
    Ok((admitted, version, beats))
}

fn refused(refusal: Refusal) -> Exception {
    let code = match refusal.kind {
        RefusalKind::Credentials | RefusalKind::NotAuthorized => ReplyCode::AccessRefused,
        RefusalKind::Unavailable | RefusalKind::Disconnected => ReplyCode::ConnectionForced,
        RefusalKind::Limit => ReplyCode::NotAllowed,
        RefusalKind::TooLarge => ReplyCode::ContentTooLarge,
    };
    Exception::new(code, refusal.text)
}

/// A client unescapes nothing until it is connected.
fn error_frame(error: &Exception) -> BytesMut {
    let mut out = BytesMut::new();
    encode_error(&mut out, Version::V1_0, error, None);
    out
}
