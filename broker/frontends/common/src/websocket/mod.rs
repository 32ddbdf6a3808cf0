//! The WebSocket port: upgrades an HTTP request, and hands the stream to MQTT or STOMP,
//! depending on the subprotocol.

mod metered;
mod stream;
#[cfg(test)]
mod tests;
mod upgrade;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::config::PortProtocol;
use bellwether_cluster::listener::Duplex;
use bellwether_cluster::listener::drain::drain;
use bytes::BytesMut;
use futures::future::BoxFuture;
use metered::Metered;
use stream::WebSocket;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{timeout, timeout_at};
use upgrade::{BAD_REQUEST, Rejection, Upgrade};

use super::arrival::Entrance;
use super::port::{Accepted, Handler, Session, timeout_text};

/// Room for a typical request.
const REQUEST_BYTES: usize = 1024;
/// How long the socket may take to accept the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The protocols that a WebSocket can carry.
pub struct WebSockets {
    pub mqtt: Arc<Entrance>,
    pub stomp: Arc<Entrance>,
}

impl Handler for WebSockets {
    fn refusal(&self, reason: &Exception) -> BytesMut {
        let is_temporary = reason.code == ReplyCode::ConnectionForced;
        let status = if is_temporary { "503 Service Unavailable" } else { BAD_REQUEST };
        Rejection(status, reason.text.clone()).response().as_str().into()
    }

    fn open(&self, mut accepted: Accepted) -> BoxFuture<'_, Option<Session>> {
        Box::pin(async move {
            let port = Arc::clone(&accepted.port);
            let from = accepted.origin.address;
            let upgrade =
                match port.shutdown.run_until_cancelled(read_request(&mut accepted)).await? {
                    Ok(upgrade) => upgrade,
                    Err(rejection) => {
                        port.record_failure(from, &rejection.1);
                        if respond(&mut accepted.stream, &rejection.response()).await.is_ok() {
                            drain(&mut accepted.stream).await;
                        }
                        return None;
                    }
                };
            if respond(&mut accepted.stream, &upgrade.response).await.is_err() {
                port.record_departure(from);
                return None;
            }
            let is_stomp = upgrade.protocol == PortProtocol::Stomp;
            let entrance = if is_stomp { &self.stomp } else { &self.mqtt };
            let uploader = accepted.uploader.clone();
            let socket =
                Metered::new(accepted.stream, &port.gate.metrics, uploader, &accepted.config);
            let max = usize::try_from(accepted.config.limits.frame_bytes_max).unwrap_or(usize::MAX);
            accepted.stream =
                Box::new(WebSocket::new(socket, entrance.server.clone(), is_stomp, max));
            entrance.enter(accepted, upgrade.is_unknown_page).await
        })
    }
}

async fn read_request(accepted: &mut Accepted) -> Result<Upgrade, Rejection> {
    let Accepted { stream, config, deadline, .. } = accepted;
    let mut input = Vec::with_capacity(REQUEST_BYTES);
    loop {
        match timeout_at(*deadline, stream.read_buf(&mut input)).await {
            Ok(Ok(1..)) => {}
            Ok(_) => return Err(Rejection(BAD_REQUEST, "the request is incomplete".to_owned())),
            Err(_) => return Err(Rejection("408 Request Timeout", timeout_text(config))),
        }
        if let Some(upgrade) = upgrade::answer(&input, config.protocols.allowed_origins.as_ref())? {
            return Ok(upgrade);
        }
    }
}

async fn respond(stream: &mut Box<dyn Duplex>, response: &str) -> io::Result<()> {
    let writing = async {
        stream.write_all(response.as_bytes()).await?;
        stream.flush().await
    };
    timeout(RESPONSE_TIMEOUT, writing).await?
}
