//! The way of an accepted socket to an open connection: the PROXY header, TLS and the handshake
//! under one deadline, and the report of a failure in any of them.

use std::net::{IpAddr, SocketAddr};

use bellwether_amqp::{Exception, ReplyCode};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, info};

use super::handshake::Handshake;
use super::wire::{Failure, Wire, close_frame};
use super::{Opened, Port};
use crate::auth::Origin;
use crate::listener::admission::ConnectionPermit;
use crate::listener::drain::drain;
use crate::listener::transport::{Established, Transport, TransportError};
use crate::listener::{Duplex, proxy};

/// Returns the open connection, or `None` after reporting why it was not opened.
pub(super) async fn open(
    socket: TcpStream,
    peer: SocketAddr,
    permit: &mut ConnectionPermit,
    port: &Port,
) -> Option<(Box<dyn Duplex>, Opened)> {
    let config = port.gate.config.borrow().clone();
    let timeout = config.timing.handshake_timeout;
    let deadline = Instant::now() + timeout;
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    let local = socket.local_addr().ok();
    let establishing = async {
        let (socket, client) = match config.amqp.proxy_protocol {
            true => read_proxy_header(socket, peer, permit, deadline, port).await?,
            false => (socket, peer),
        };
        let (socket, mut origin) = establish(socket, client.ip(), deadline, port).await?;
        origin.sockets = local.map(|local| (client, local));
        Some((socket, origin, client.ip()))
    };
    let (socket, origin, client) = port.shutdown.run_until_cancelled(establishing).await??;
    let mut wire = Wire::new(socket, config.limits.handshake_bytes_max);
    let handshake = Handshake { wire: &mut wire, port, origin, config }.run();
    let forced = |text: String| Failure::close(ReplyCode::ConnectionForced, text);
    let failure = match port.shutdown.run_until_cancelled(timeout_at(deadline, handshake)).await {
        Some(Ok(Ok(opened))) => return Some((wire.into_socket(), opened)),
        Some(Ok(Err(failure))) => failure,
        Some(Err(_)) => forced(format!("the handshake did not complete within {timeout:?}")),
        None => forced("this broker is stopping; connect to another broker".to_owned()),
    };
    match &failure {
        // Load balancers probe a port by connecting and closing, so this is not worth a log line.
        Failure::Disconnected | Failure::ClientClosed => {
            port.gate.metrics.handshakes_failed.increment();
            debug!(from = %client, "AMQP client left during the handshake");
        }
        Failure::WrongProtocol => record_failure(port, client, "the protocol is not AMQP 0-9-1"),
        Failure::Close(exception) | Failure::Silent(exception) => {
            port.gate.metrics.amqp_connection_errors.increment();
            record_failure(port, client, &exception.reply_text());
        }
    }
    wire.close(failure).await;
    None
}

/// Returns the client's address, after applying the per-address limits to it.
async fn read_proxy_header(
    mut socket: TcpStream,
    peer: SocketAddr,
    permit: &mut ConnectionPermit,
    deadline: Instant,
    port: &Port,
) -> Option<(TcpStream, SocketAddr)> {
    let header = timeout_at(deadline, proxy::read_header(&mut socket)).await;
    let client = match header.unwrap_or_else(|elapsed| Err(std::io::Error::from(elapsed).into())) {
        Ok(source) => proxied_address(source, peer),
        Err(error) => {
            record_failure(port, peer.ip(), &error.to_string());
            return None;
        }
    };
    if let Err(reason) = permit.assign_address(client.ip()) {
        log_failure(port, client.ip(), &reason.message);
        let close = Exception::new(ReplyCode::ConnectionForced, reason.message);
        port.transport.clone().reject(socket, close_frame(&close)).await;
        return None;
    }
    Some((socket, client))
}

/// The client's address according to a PROXY header from `peer`. A header from another machine
/// cannot make a connection local, or a loopback-only user could log in from there.
pub(super) fn proxied_address(source: Option<SocketAddr>, peer: SocketAddr) -> SocketAddr {
    let source = source.map(|source| SocketAddr::new(source.ip().to_canonical(), source.port()));
    source.filter(|source| peer.ip().is_loopback() || !source.ip().is_loopback()).unwrap_or(peer)
}

async fn establish(
    socket: TcpStream,
    client: IpAddr,
    deadline: Instant,
    port: &Port,
) -> Option<(Box<dyn Duplex>, Origin)> {
    match port.transport.establish(socket, deadline, &port.gate.metrics).await {
        Ok(Established::Plain(socket)) => return Some((Box::new(socket), Origin::plain(client))),
        Ok(Established::Tls(stream, certificate)) => {
            return Some((stream, Origin::tls(client, certificate)));
        }
        Err(TransportError::TlsExpected(socket)) => {
            let text = "this port speaks TLS, but the client sent plaintext: connect with amqps://";
            record_failure(port, client, text);
            let close = Exception::new(ReplyCode::NotAllowed, text);
            Transport::Plain.reject(socket, close_frame(&close)).await;
        }
        Err(TransportError::Failed { reason, socket }) => {
            record_failure(port, client, &reason);
            if let Some(mut socket) = socket {
                drain(&mut socket).await;
            }
        }
    }
    None
}

fn record_failure(port: &Port, from: IpAddr, reason: &str) {
    port.gate.metrics.handshakes_failed.increment();
    log_failure(port, from, reason);
}

fn log_failure(port: &Port, from: IpAddr, reason: &str) {
    if let Some(times) = port.gate.login.handshake_failure_log.record() {
        info!(reason, %from, times, "AMQP handshake failed");
    }
}
