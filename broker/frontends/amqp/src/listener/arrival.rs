//! Runs the handshake of an accepted socket under its deadline, and reports a failure.

use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::config::PortProtocol;
use bytes::BytesMut;
use futures::future::BoxFuture;
use tracing::debug;

use super::Port;
use super::handshake::Handshake;
use super::wire::{Failure, Wire, close_frame};
use bellwether_frontends_common::port::{Accepted, Handler, Session, timeout_text};

impl Handler for Port {
    fn refusal(&self, reason: &Exception) -> BytesMut {
        close_frame(reason)
    }

    fn open(&self, accepted: Accepted) -> BoxFuture<'_, Option<Session>> {
        Box::pin(async move {
            let Accepted { stream, origin, config, deadline, port, uploader } = accepted;
            let from = origin.address;
            let mut wire = Wire::new(stream, config.limits.handshake_bytes_max);
            let handshake = Handshake {
                wire: &mut wire,
                port: self,
                origin: origin.clone(),
                config: config.clone(),
            };
            let ended = self.shutdown.run_until_cancelled(handshake.run(deadline)).await;
            let forced = |text: String| Failure::close(ReplyCode::ConnectionForced, text);
            let failure = match ended {
                Some(Ok(Ok(opened))) => {
                    debug!(?from, user = opened.login, virtual_host = %opened.host, "AMQP client connected");
                    let session = Arc::clone(&self.sessions).serve(wire.into_socket(), opened);
                    return Some((PortProtocol::Amqp, session));
                }
                Some(Ok(Err(failure))) => failure,
                Some(Err(_)) => forced(timeout_text(&config)),
                None => forced("this broker is stopping; connect to another broker".to_owned()),
            };
            if let (Failure::WrongProtocol, Some(amqp10)) = (&failure, &self.amqp10)
                && wire.has_amqp10_header()
            {
                let input = wire.unread();
                let accepted = Accepted {
                    stream: wire.into_socket(),
                    origin,
                    config,
                    deadline,
                    port,
                    uploader,
                };
                return amqp10.take_over(accepted, input).await;
            }
            match &failure {
                Failure::Disconnected | Failure::ClientClosed => port.record_departure(from),
                Failure::WrongProtocol => {
                    port.record_failure(from, "the protocol is not AMQP 0-9-1 or 1.0")
                }
                Failure::Close(exception) | Failure::Silent(exception) => {
                    self.gate.metrics.amqp_connection_errors.increment();
                    port.record_failure(from, &exception.reply_text());
                }
            }
            wire.close(failure).await;
            None
        })
    }
}
