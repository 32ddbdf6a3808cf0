//! The peer listener: accepts replication streams from followers, snapshot fetches and relays.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::peer::Purpose;
use bellwether_shard::inline_task::InlineTask;
use bellwether_shard::shard::input::Side;
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use tokio::net::{TcpListener, TcpStream};

use super::connection::{ConnectionEnd, PeerConnection};
use super::dial::Suspect;
use super::handshake::{Framed, HELLO_TIMEOUT, HelloError, accept_handshake, hello};
use super::transport;
use super::transport::{PeerTlsError, Stream};
use super::{LocalBroker, Shared, relay, snapshot_serve};

/// One deadline for the whole handshake: TLS, waiting for an incarnation, and the hellos. A client
/// that is slow at every step holds a slot no longer than one that is slow at one.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay after a failed accept, for example for lack of file descriptors, so that the loop does not
/// spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Accepts peer connections until the broker stops.
pub(super) async fn accept(shared: Arc<Shared>, listener: TcpListener) {
    let mut accept_error_log = LogRateLimiter::default();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shared.shutdown.cancelled() => return,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(times) = accept_error_log.record(Instant::now()) {
                    tracing::warn!(%error, times, "could not accept a peer connection");
                }
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let mut slot = shared.pending_handshakes.register(from.ip().to_canonical());
        let shared_by = shared.clone();
        let connection = async move {
            let welcomed = tokio::select! {
                welcomed = handshake_with_timeout(&shared_by, stream, from) => welcomed,
                _ = &mut slot => {
                    tracing::debug!(%from, "too many pending peer handshakes; closed the oldest");
                    return;
                }
                () = shared_by.shutdown.cancelled() => return,
            };
            drop(slot);
            if let Some((me, framed, theirs)) = welcomed {
                shared_by.pending_handshakes.add_known_address(from.ip().to_canonical());
                serve(&shared_by, me, framed, theirs).await;
            }
        };
        shared.tracker.spawn(InlineTask::new(connection));
    }
}

type AcceptedPeer = (LocalBroker, Framed<Stream>, bellwether_protocol::peer::PeerHello);

async fn handshake_with_timeout(
    shared: &Shared,
    stream: TcpStream,
    from: SocketAddr,
) -> Option<AcceptedPeer> {
    let taken = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(shared, stream, from)).await;
    taken.unwrap_or_else(|_| {
        tracing::debug!(%from, "peer handshake timed out");
        None
    })
}

/// Performs the TLS handshake, if any, and exchanges hellos.
async fn handshake(shared: &Shared, stream: TcpStream, from: SocketAddr) -> Option<AcceptedPeer> {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "peer connection closed before the handshake");
        return None;
    }
    let (stream, named) = match transport::secure_inbound(&shared.config, stream).await {
        Ok(secured) => secured,
        // Port probes connect and leave, which is not worth a warning.
        Err(error @ (PeerTlsError::Ended | PeerTlsError::TimedOut)) => {
            tracing::debug!(%from, %error, "peer connection closed before TLS was established");
            return None;
        }
        Err(error) => {
            if let Some(times) = shared.rejection_log.record() {
                tracing::warn!(%from, %error, times, "could not establish TLS on an inbound peer connection");
            }
            return None;
        }
    };
    let me = current_incarnation(shared).await?;
    let mut framed = Framed::new(stream);
    match accept_handshake(&mut framed, &hello(&me, &shared.config, Purpose::Stream), named).await {
        Ok(theirs) => Some((me, framed, theirs)),
        Err(HelloError::Refused(error)) if error.code == ErrorCode::WrongCertificate => {
            if let Some(times) = shared.rejection_log.record() {
                tracing::warn!(%from, reason = error.message, times, "rejected a peer connection");
            }
            None
        }
        Err(error) => {
            tracing::debug!(%error, "peer handshake failed");
            None
        }
    }
}

/// Waits for this broker's incarnation. Between two incarnations there is no identity to put in a
/// hello, but the next one starts soon.
async fn current_incarnation(shared: &Shared) -> Option<LocalBroker> {
    let mut incarnations = shared.me.clone();
    let living = tokio::time::timeout(HELLO_TIMEOUT, incarnations.wait_for(Option::is_some)).await;
    *living.ok()?.ok()?
}

async fn serve(
    shared: &Arc<Shared>,
    me: LocalBroker,
    framed: Framed<Stream>,
    theirs: bellwether_protocol::peer::PeerHello,
) {
    // Until a broker has checked its leftover replicas it answers only the hello. Otherwise it
    // might take part in an epoch that it has already ended.
    if !me.ready || !theirs.ready {
        return;
    }
    match theirs.purpose {
        Purpose::Stream => {
            let connection = PeerConnection::new(
                me.incarnation,
                &theirs,
                Side::Accepted,
                shared.config.outbox_bytes_max,
                &shared.metrics,
            );
            let end = Arc::new(connection).run_logged(shared, framed).await;
            if matches!(end, ConnectionEnd::Reset) {
                shared.suspect(
                    theirs.life.broker,
                    Suspect { incarnation: theirs.life, store: theirs.store },
                );
            }
        }
        Purpose::Snapshot => snapshot_serve::serve(shared, framed, theirs.life).await,
        Purpose::Relay => relay::serve(shared, framed, theirs.life),
    }
}
