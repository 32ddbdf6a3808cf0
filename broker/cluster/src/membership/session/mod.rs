//! Coordinator sessions and broker incarnations, one session per incarnation. Registers the broker
//! once its previous registration is gone, and starts a new incarnation when the ensemble expires
//! the session.

mod contact;
mod copy_check;
mod loss_guard;
mod registration;
mod timed;
mod upgrade_guard;

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{ConnectError, Connector, Coordinator, SessionEvent};
use bellwether_coordinator::records::BrokerRecord;
use bellwether_protocol::ids::{BrokerIncarnation, ClusterId, Incarnation};
pub use contact::Contact;
pub use copy_check::{CopyCheck, Starting};
pub use loss_guard::LossGuard;
pub use registration::RegisterError;
use registration::join_cluster;
pub use timed::Timed;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::metadata::session::IncarnationSession;

/// Why a broker cannot establish a session and register.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Register(#[from] RegisterError),
}

/// The registration data that all incarnations share.
#[derive(Clone, Debug)]
pub struct Registration {
    /// Addresses, store and so on. The incarnation number is replaced for each registration.
    pub record: BrokerRecord,
    pub cluster: ClusterId,
}

/// Delay before retrying after a transient coordinator error.
const RETRY: Duration = Duration::from_millis(200);

/// A broker counts as isolated once it has been disconnected for a third of the session timeout.
/// Detecting the disconnect takes the other two thirds, so by then the ensemble may have expired
/// the session and other brokers may lead its queues.
const ISOLATION_TIMEOUT_DIVISOR: u32 = 3;

/// Opens the first session and joins the cluster, opening another session if that one expires.
/// `expected` is the data directory's cluster, and `wanted` is the configured one. Waits while
/// the coordinator lacks the state of `expected`. Cancel by dropping the future.
///
/// # Errors
/// [`SessionError`] if the credentials are refused or the broker belongs to another cluster.
pub async fn connect_and_join(
    connector: &Arc<dyn Connector>,
    guard: &LossGuard,
    expected: Option<ClusterId>,
    wanted: Option<ClusterId>,
) -> Result<(Arc<dyn Coordinator>, ClusterId), SessionError> {
    // Joining refuses a data directory of another cluster than `wanted` at once.
    let guarded = expected.filter(|dir| wanted.is_none_or(|wanted| wanted == *dir));
    loop {
        let coordinator = connector.connect().await?;
        let joined = async {
            match guarded {
                Some(cluster) => guard.wait(&*coordinator, cluster).await?,
                None => guard.await_recent_peers(&*coordinator).await?,
            }
            join_cluster(&coordinator, expected, wanted).await
        };
        match joined.await {
            Err(RegisterError::SessionOver) => {
                warn!(
                    "the coordinator session expired before the cluster record was read; opening a new one"
                );
            }
            joined => return Ok((coordinator, joined?)),
        }
    }
}

/// Runs one incarnation after another until `shutdown`. `incarnations` publishes the current one,
/// or `None` between two. `coming` publishes each incarnation before it registers.
///
/// # Errors
/// [`SessionError`] if no new incarnation can register: the credentials are refused, or another
/// store holds the broker id.
pub async fn run_incarnations(
    connector: Arc<dyn Connector>,
    registration: Registration,
    guard: LossGuard,
    first: Arc<dyn Coordinator>,
    incarnations: watch::Sender<Option<IncarnationSession>>,
    coming: watch::Sender<Option<BrokerIncarnation>>,
    shutdown: CancellationToken,
) -> Result<(), SessionError> {
    let mut coordinator = first;
    loop {
        let id = BrokerIncarnation {
            broker: registration.record.incarnation.broker,
            incarnation: Incarnation(rand::random()),
        };
        // Peers learn at once that this store's previous incarnation has ended, long before its
        // registration expires.
        coming.send_replace(Some(id));
        let registering = async {
            guard.wait(&*coordinator, registration.cluster).await?;
            registration::register(&coordinator, &registration, id).await
        };
        let registered = tokio::select! {
            registered = registering => registered,
            () = shutdown.cancelled() => return Ok(()),
        };
        match registered {
            Ok(()) => {
                info!(
                    life = %id,
                    session.timeout_ms = coordinator.session().timeout.as_millis() as u64,
                    "broker registered"
                );
                incarnations.send_replace(Some(IncarnationSession {
                    id,
                    coordinator: coordinator.clone(),
                    connected: true,
                    recently_connected: true,
                }));
                watch_session(&coordinator, &incarnations, &shutdown).await;
                incarnations.send_replace(None);
                if shutdown.is_cancelled() {
                    return Ok(());
                }
                warn!(
                    life = %id,
                    "the coordinator session expired: resigning all leaderships and starting a new \
                     incarnation"
                );
            }
            Err(RegisterError::SessionOver) => {
                warn!("the coordinator session expired while the broker was registering");
            }
            Err(error) => return Err(error.into()),
        }
        coordinator = tokio::select! {
            connected = connector.connect() => connected?,
            () = shutdown.cancelled() => return Ok(()),
        };
    }
}

/// Tracks the connection state. Returns when the session expires, or on shutdown.
async fn watch_session(
    coordinator: &Arc<dyn Coordinator>,
    incarnations: &watch::Sender<Option<IncarnationSession>>,
    shutdown: &CancellationToken,
) {
    loop {
        let mut events = match coordinator.watch(&[]).await {
            Ok(events) => events,
            Err(bellwether_coordinator::coordinator::ReadError::SessionOver) => return,
            Err(error) => {
                warn!(%error, "the coordinator session cannot be watched yet");
                tokio::select! {
                    () = tokio::time::sleep(RETRY) => continue,
                    () = shutdown.cancelled() => return,
                }
            }
        };
        let mut isolated_at = None;
        loop {
            let event = tokio::select! {
                event = events.recv() => event,
                () = sleep_until(isolated_at) => {
                    isolated_at = None;
                    incarnations.send_if_modified(mark_isolated);
                    warn!(
                        "the coordinator has been unreachable for so long that other brokers may \
                         lead this broker's queues: redirecting clients of queues with too few \
                         followers"
                    );
                    continue;
                }
                () = shutdown.cancelled() => return,
            };
            let connected = match event {
                Some(SessionEvent::Connected) => true,
                Some(SessionEvent::Disconnected) => false,
                Some(SessionEvent::Expired) => return,
                Some(SessionEvent::Changed(_) | SessionEvent::Overrun) => continue,
                None => break,
            };
            incarnations.send_if_modified(|incarnation| match incarnation {
                Some(incarnation) if incarnation.connected != connected => {
                    incarnation.connected = connected;
                    incarnation.recently_connected |= connected;
                    true
                }
                _ => false,
            });
            let timeout = coordinator.session().timeout / ISOLATION_TIMEOUT_DIVISOR;
            isolated_at = (!connected).then(|| Instant::now() + timeout);
            if connected {
                info!("the coordinator session is connected again");
            } else {
                warn!(
                    "the coordinator is unreachable: serving continues, elections and declarations wait"
                );
            }
        }
    }
}

fn mark_isolated(incarnation: &mut Option<IncarnationSession>) -> bool {
    incarnation
        .as_mut()
        .is_some_and(|incarnation| std::mem::take(&mut incarnation.recently_connected))
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;

    use async_trait::async_trait;
    use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig, Faults, InProcessConnector};

    use super::*;

    const SESSION: Duration = Duration::from_secs(6);

    fn guard() -> LossGuard {
        LossGuard::new(bellwether_protocol::ids::BrokerId(1), Arc::default(), Vec::new)
    }

    /// A connector whose first sessions expire before they are used.
    #[derive(Debug)]
    struct Unlucky {
        inner: InProcessConnector,
        faults: Faults,
        left: AtomicU32,
    }

    #[async_trait]
    impl Connector for Unlucky {
        async fn connect(&self) -> Result<Arc<dyn Coordinator>, ConnectError> {
            let coordinator = self.inner.connect().await?;
            if self.left.load(Relaxed) > 0 {
                self.left.fetch_sub(1, Relaxed);
                assert!(self.faults.expire(coordinator.session().id));
            }
            Ok(coordinator)
        }
    }

    /// Exiting instead would keep the broker down until someone restarted it (guarantee G10).
    #[tokio::test(start_paused = true)]
    async fn broker_opens_a_new_session_if_its_session_ends_during_startup() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let connector: Arc<dyn Connector> = Arc::new(Unlucky {
            inner: embedded.connector(SESSION),
            faults: embedded.faults(),
            left: AtomicU32::new(2),
        });
        let (coordinator, cluster) =
            connect_and_join(&connector, &guard(), None, None).await.unwrap();
        assert_eq!(join_cluster(&coordinator, None, None).await.unwrap(), cluster);
    }

    /// Waits for a condition on the current incarnation, and returns the time that took.
    async fn until(
        incarnations: &mut watch::Receiver<Option<IncarnationSession>>,
        holds: impl Fn(&IncarnationSession) -> bool,
    ) -> Duration {
        let begun = Instant::now();
        let held = incarnations.wait_for(|incarnation| incarnation.as_ref().is_some_and(&holds));
        held.await.expect("the session task is running");
        begun.elapsed()
    }

    /// An isolated broker may learn of its session's expiry long after the fact.
    #[tokio::test(start_paused = true)]
    async fn broker_counts_as_isolated_from_some_time_after_a_disconnect_until_it_reconnects() {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let connector = Arc::new(embedded.connector(SESSION));
        let first = connector.connect().await.unwrap();
        let cluster = join_cluster(&first, None, None).await.unwrap();
        let incarnation = crate::metadata::test_support::incarnation_of(1);
        let registration =
            Registration { record: crate::metadata::test_support::record(incarnation), cluster };
        let (sender, mut incarnations) = watch::channel(None);
        let (coming, _) = watch::channel(None);
        let stop = CancellationToken::new();
        let living =
            run_incarnations(connector, registration, guard(), first, sender, coming, stop.clone());
        let living = tokio::spawn(living);
        until(&mut incarnations, |incarnation| {
            incarnation.connected && incarnation.recently_connected
        })
        .await;

        embedded.faults().go_offline();
        until(&mut incarnations, |incarnation| {
            !incarnation.connected && incarnation.recently_connected
        })
        .await;
        let took = until(&mut incarnations, |incarnation| !incarnation.recently_connected).await;
        assert_eq!(took.as_secs(), (SESSION / ISOLATION_TIMEOUT_DIVISOR).as_secs());
        embedded.faults().go_online();
        until(&mut incarnations, |incarnation| {
            incarnation.connected && incarnation.recently_connected
        })
        .await;

        // One server restarts, and another takes over immediately.
        embedded.faults().disconnect_all();
        tokio::time::sleep(SESSION).await;
        let incarnation = incarnations.borrow().clone().expect("the incarnation must survive");
        assert!(incarnation.connected && incarnation.recently_connected);
        stop.cancel();
        living.await.unwrap().unwrap();
    }
}
