//! Outbound peer connections and fast failure detection. Keeps a connection to one broker open. The
//! broker's process is declared dead if a connection reset is followed by a refused connection, or
//! by a hello from a new incarnation with the same store. A timeout is never evidence, because a
//! frozen or partitioned broker may still be leading.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, StoreId};
use bellwether_protocol::peer::{PeerHello, Purpose};
use bellwether_shard::shard::input::{PeerEvent, Side};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::connection::{ConnectionEnd, PeerConnection};
use super::handshake::{Framed, HelloError, hello, initiate_handshake, is_other_incarnation};
use super::transport;
use super::transport::{PeerTlsError, Stream};
use super::unreachable::Unreachable;
use super::{LocalBroker, Shared};

/// Timeout for the TCP connect to one address. Its expiry is not evidence of a failure.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before the second attempt. It is short because a dying process closes its sockets one by
/// one, so the first attempt may still reach its listener.
const BACKOFF_MIN: Duration = Duration::from_millis(3);
/// The longest backoff, which bounds how soon a returning broker is reconnected.
const BACKOFF_MAX: Duration = Duration::from_millis(300);

/// A broker's address and incarnation, as registered with the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub incarnation: BrokerIncarnation,
    pub address: String,
    /// Whether the broker advertises peer TLS.
    pub tls: bool,
}

/// A broker whose connection was reset, and which may be dead.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspect {
    pub incarnation: BrokerIncarnation,
    pub store: StoreId,
}

/// Why a broker could not be reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    /// Nothing is listening. After a reset, this proves that the process is dead.
    #[error("the connection was refused")]
    Refused,
    #[error(transparent)]
    Io(std::io::Error),
    /// Never evidence of a death, because the other end is unauthenticated.
    #[error(transparent)]
    Tls(#[from] PeerTlsError),
    #[error(transparent)]
    Hello(#[from] HelloError),
}

/// Keeps dialing `broker`, one connection at a time, for as long as it is live.
pub(super) async fn keep_dialing(
    shared: Arc<Shared>,
    broker: BrokerId,
    mut targets: watch::Receiver<Option<Target>>,
) {
    let mut backoff = BACKOFF_MIN;
    let mut unreachable = Unreachable::default();
    while let Some((me, target)) = next_target(&shared, &mut targets).await {
        let dialed = tokio::select! {
            dialed = dial(&shared, &me, &target, Purpose::Stream) => dialed,
            // The first look-up of a name can take longer than a shutdown may.
            () = shared.shutdown.cancelled() => return,
        };
        unreachable.record(&target, dialed.as_ref().err(), Instant::now());
        if let Err(error) = &dialed {
            shared.outages.record_failed_dial(target.incarnation, error);
        }
        match dialed {
            Ok((framed, theirs)) => {
                resolve_suspicion(&shared, broker, &theirs).await;
                if theirs.ready {
                    let connection = PeerConnection::new(
                        me.incarnation,
                        &theirs,
                        Side::Dialed,
                        shared.config.outbox_bytes_max,
                        &shared.metrics,
                    );
                    let end = Arc::new(connection).run_logged(&shared, framed).await;
                    backoff = BACKOFF_MIN;
                    if matches!(end, ConnectionEnd::Silent) {
                        shared.outages.record_silent_connection(theirs.life);
                    }
                    if matches!(end, ConnectionEnd::Reset) {
                        shared.outages.record_reset(theirs.life);
                        shared.suspect(
                            broker,
                            Suspect { incarnation: theirs.life, store: theirs.store },
                        );
                        continue;
                    }
                } else {
                    shared.broadcast(|| PeerEvent::NotReady { broker }).await;
                }
            }
            Err(DialError::Refused) => {
                shared.metrics.peer_dials_refused.increment();
                if let Some(suspect) = shared.take_suspect(broker) {
                    report_dead(&shared, suspect.incarnation, "its address refuses connections")
                        .await;
                }
            }
            Err(DialError::Tls(error)) if !matches!(error, PeerTlsError::Ended) => {
                tracing::warn!(
                    peer.broker = %broker, peer.address = target.address, %error,
                    "could not establish TLS with a peer"
                );
                backoff = BACKOFF_MAX;
            }
            Err(DialError::Hello(error @ (HelloError::Refused(_) | HelloError::Goodbye(_)))) => {
                tracing::warn!(
                    peer.broker = %broker, peer.address = target.address, %error,
                    "peer handshake was rejected"
                );
                backoff = BACKOFF_MAX;
            }
            Err(error) => {
                tracing::debug!(peer.broker = %broker, peer.address = target.address, %error, "peer is unreachable");
            }
        }
        back_off(&shared, &mut targets, &mut backoff).await;
    }
}

/// Waits until there is a target and this broker is ready. Returns `None` when the broker is
/// stopping.
async fn next_target(
    shared: &Shared,
    targets: &mut watch::Receiver<Option<Target>>,
) -> Option<(LocalBroker, Target)> {
    let mut me = shared.me.clone();
    loop {
        if shared.shutdown.is_cancelled() {
            return None;
        }
        let mine = *me.borrow_and_update();
        let target = targets.borrow_and_update().clone();
        if let (Some(mine @ LocalBroker { ready: true, .. }), Some(target)) = (mine, target) {
            return Some((mine, target));
        }
        tokio::select! {
            changed = me.changed() => changed.ok()?,
            changed = targets.changed() => changed.ok()?,
            () = shared.shutdown.cancelled() => return None,
        }
    }
}

/// Waits before the next attempt, with exponential backoff and jitter. A change of target ends the
/// wait.
async fn back_off(
    shared: &Shared,
    targets: &mut watch::Receiver<Option<Target>>,
    backoff: &mut Duration,
) {
    let jittered = backoff.mul_f64(rand::random_range(0.5..1.5));
    tokio::select! {
        () = tokio::time::sleep(jittered) => *backoff = (*backoff * 2).min(BACKOFF_MAX),
        // If the sender was dropped, the broker is stopping and the dial loop ends by itself.
        Ok(()) = targets.changed() => *backoff = BACKOFF_MIN,
        () = shared.shutdown.cancelled() => {}
    }
}

/// Connects to a broker and completes the handshake.
pub(super) async fn dial(
    shared: &Shared,
    me: &LocalBroker,
    target: &Target,
    purpose: Purpose,
) -> Result<(Framed<Stream>, PeerHello), DialError> {
    let connected = shared.resolver.connect(&target.address, CONNECT_TIMEOUT).await;
    let stream = connected.map_err(|error| match error.kind() {
        ErrorKind::ConnectionRefused => DialError::Refused,
        _ => DialError::Io(error),
    })?;
    let there = stream.peer_addr().map_err(DialError::Io)?;
    // The coordinator lists a broker at this address, so expect inbound connections from it too.
    shared.pending_handshakes.add_known_address(there.ip().to_canonical());
    let greeted = greet(shared, me, target, purpose, stream).await;
    greeted.inspect_err(|_| shared.resolver.demote(&target.address, there))
}

/// Completes the TLS and peer handshakes.
async fn greet(
    shared: &Shared,
    me: &LocalBroker,
    target: &Target,
    purpose: Purpose,
    stream: TcpStream,
) -> Result<(Framed<Stream>, PeerHello), DialError> {
    let (stream, named) = transport::secure_outbound(&shared.config, target, stream).await?;
    let mut framed = Framed::new(stream);
    let theirs = initiate_handshake(&mut framed, &hello(me, &shared.config, purpose), named).await;
    let theirs = theirs.map_err(|error| match transport::certificate_rejection(&error) {
        Some(error) => DialError::Tls(error),
        None => DialError::Hello(error),
    })?;
    Ok((framed, theirs))
}

/// Reports the suspected incarnation of `broker` as dead if the hello comes from a new incarnation
/// with the same store.
async fn resolve_suspicion(shared: &Shared, broker: BrokerId, theirs: &PeerHello) {
    if let Some(suspect) = shared.take_suspect(broker)
        && is_other_incarnation(suspect.incarnation, theirs.life)
        && suspect.store == theirs.store
    {
        report_dead(shared, suspect.incarnation, "a new incarnation with the same store answered")
            .await;
    }
}

async fn report_dead(shared: &Shared, incarnation: BrokerIncarnation, why: &'static str) {
    tracing::warn!(peer = %incarnation, evidence = why, "a broker's process is dead");
    shared.broadcast(|| PeerEvent::Dead { peer: incarnation }).await;
}
