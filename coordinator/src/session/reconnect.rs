//! Session reconnection. A background task (the keeper) detects a lost link, reattaches to the same
//! session and restores the watches. It gives up only when a server reports that the session
//! expired, or the tree was rolled back.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::link::{Attached, DialError, Dialer, Link};
use super::{OUTSTANDING_MAX, Session, SessionState, Shared, Subscribers};
use crate::coordinator::{ConnectError, Path, SessionEvent, SessionInfo};

/// Backoff after the first failed attempt. It doubles up to `BACKOFF_MAX`.
pub(super) const BACKOFF_INITIAL: Duration = Duration::from_millis(40);

/// Maximum backoff for any session timeout, which bounds the time to notice that the ensemble is
/// back.
const BACKOFF_MAX: Duration = Duration::from_millis(800);

/// Interval between warnings that the ensemble is unreachable.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Opens a session, retrying while the ensemble is unreachable.
pub(crate) async fn open(
    dialer: Box<dyn Dialer>,
    asked: Duration,
) -> Result<Arc<Session>, ConnectError> {
    let mut backoff = Backoff::new(asked);
    let attached = loop {
        match dialer.dial().await {
            Ok(attached) => break attached,
            Err(DialError::AuthFailed(reason)) => return Err(ConnectError::AuthFailed(reason)),
            Err(DialError::Invalid(reason)) => return Err(ConnectError::Invalid(reason)),
            Err(DialError::NoChroot(chroot)) => return Err(ConnectError::NoChroot(chroot)),
            Err(DialError::Unreachable(reason)) => {
                backoff.warn_unreachable(dialer.as_ref(), &reason)
            }
            Err(DialError::Unusable(reason)) => backoff.warn_unusable(dialer.as_ref(), &reason),
            // Opening took longer than the session timeout. The next attempt opens a new session.
            Err(DialError::Expired) => backoff
                .warn_unreachable(dialer.as_ref(), "the session expired while it was being opened"),
        }
        backoff.wait().await;
    };
    log_session(attached.info);
    let (flushes, flushed) = mpsc::channel(OUTSTANDING_MAX);
    let shared = Arc::new(Shared {
        dialer,
        flushes,
        info: Mutex::new(attached.info),
        required: Mutex::default(),
        state: watch::Sender::new(SessionState::Attached(Arc::clone(&attached.link))),
        subscribers: Subscribers::default(),
        watching: tokio::sync::Mutex::new(()),
        sending: tokio::sync::Mutex::new(()),
        outstanding: Arc::new(Semaphore::new(OUTSTANDING_MAX)),
        released: CancellationToken::new(),
    });
    tokio::spawn(keep_attached(Arc::clone(&shared), attached, flushed));
    Ok(Arc::new(Session { shared }))
}

fn log_session(info: SessionInfo) {
    let (id, timeout, asked) =
        (format!("{:#x}", info.id), info.timeout.as_millis(), info.timeout_requested.as_millis());
    debug!(session.id = id, session.timeout_ms = timeout, "coordinator session opened");
    if info.timeout != info.timeout_requested {
        warn!(
            session.timeout_ms = timeout,
            session.timeout_asked_ms = asked,
            "the coordinator granted a different session timeout than requested; all timers use the granted one"
        );
    }
}

/// Runs until the session expires, is closed or is dropped.
async fn keep_attached(shared: Arc<Shared>, first: Attached, mut flushes: Flushes) {
    let mut attached = first;
    loop {
        let Attached { link, mut changes, .. } = attached;
        let lost = tokio::select! {
            reason = relay(&shared, link.as_ref(), &mut changes, &mut flushes) => reason,
            () = shared.released.cancelled() => return,
        };
        // An in-process link closes at once, so a close can make both branches ready.
        if shared.released.is_cancelled() {
            return;
        }
        shared.state.send_replace(SessionState::Detached);
        // Requests still queued on the old link must not run after the next link is up.
        link.disconnect();
        info!(reason = lost, "coordinator connection lost");
        shared.subscribers.broadcast(&SessionEvent::Disconnected);
        let again = tokio::select! {
            again = reattach(&shared) => again,
            () = drop_all(&mut flushes) => return,
            () = shared.released.cancelled() => return,
        };
        match again {
            Some(again) => attached = again,
            None => {
                warn!(
                    session.id = format!("{:#x}", shared.info().id),
                    "coordinator session expired"
                );
                shared.state.send_replace(SessionState::Ended);
                shared.subscribers.broadcast(&SessionEvent::Expired);
                shared.subscribers.finish();
                return;
            }
        }
    }
}

type Flushes = mpsc::Receiver<oneshot::Sender<()>>;

/// Forwards changes to subscribers until the link is lost.
async fn relay(
    shared: &Shared,
    link: &dyn Link,
    changes: &mut mpsc::Receiver<Path>,
    flushes: &mut Flushes,
) -> String {
    let lost = link.lost();
    tokio::pin!(lost);
    loop {
        tokio::select! {
            Some(path) = changes.recv() => shared.subscribers.changed(&path),
            Some(flush_done) = flushes.recv() => {
                while let Ok(path) = changes.try_recv() {
                    shared.subscribers.changed(&path);
                }
                // Dropping the sender signals completion.
                drop(flush_done);
            }
            reason = &mut lost => return reason,
        }
    }
}

/// Completes flush requests at once, since there is no link. Returns when all senders are dropped.
async fn drop_all(flushes: &mut Flushes) {
    while let Some(flush_done) = flushes.recv().await {
        drop(flush_done);
    }
}

/// A new link to the same session, synced and with all watches restored. `None` if a server reports
/// that the session expired, or the tree was rolled back.
async fn reattach(shared: &Shared) -> Option<Attached> {
    let mut backoff = Backoff::new(shared.info().timeout);
    loop {
        let failure = match shared.dialer.dial().await {
            Ok(mut attached) => match restore_watches(shared, &mut attached).await {
                Ok(true) => return Some(attached),
                Ok(false) => {
                    warn!(
                        "the coordinator lacks writes of this session: abandoning the session. \
                         `bellwether cluster rebuild` restores them"
                    );
                    attached.link.disconnect();
                    return None;
                }
                Err(reason) => {
                    attached.link.disconnect();
                    match attached.link.misconfiguration() {
                        Some(cause) => DialError::Unusable(cause.to_owned()),
                        None => DialError::Unreachable(reason),
                    }
                }
            },
            Err(failure) => failure,
        };
        let dialer = shared.dialer.as_ref();
        match failure {
            DialError::Expired => return None,
            DialError::Unreachable(reason) => backoff.warn_unreachable(dialer, &reason),
            DialError::Unusable(reason)
            | DialError::AuthFailed(reason)
            | DialError::Invalid(reason) => backoff.warn_unusable(dialer, &reason),
            // Not expected: the chroot is checked only when the session opens.
            DialError::NoChroot(chroot) => {
                backoff.warn_unusable(dialer, &format!("there is no chroot {chroot}"));
            }
        }
        backoff.wait().await;
    }
}

/// Puts the link to use, unless its tree was rolled back.
async fn restore_watches(shared: &Shared, attached: &mut Attached) -> Result<bool, String> {
    let _watching = shared.watching.lock().await;
    let ready = async {
        // All at once. A broker has 15, and on a slow ensemble one round trip for each would outlast
        // the timeout at every attempt, while the attempts keep the session alive (G10).
        let watches = shared.subscribers.prefixes().into_iter().map(|one| attached.link.watch(one));
        try_join_all(watches).await.map_err(|error| error.to_string())?;
        // The new server may lag behind the old one, or be a deposed leader. Sync so that reads
        // never go backwards.
        attached.link.sync().await.map_err(|error| error.to_string())
    };
    tokio::time::timeout(attached.info.timeout, ready)
        .await
        .map_err(|_| "no answer".to_owned())??;
    if is_rolled_back(shared, attached).await? {
        return Ok(false);
    }
    let before = std::mem::replace(&mut *shared.info.lock(), attached.info);
    if before.timeout != attached.info.timeout {
        log_session(attached.info);
    }
    shared.state.send_replace(SessionState::Attached(Arc::clone(&attached.link)));
    debug!("coordinator connection restored with the same session");
    shared.subscribers.broadcast(&SessionEvent::Connected);
    Ok(true)
}

/// Whether the synced link lacks the version that the session requires.
async fn is_rolled_back(shared: &Shared, attached: &Attached) -> Result<bool, String> {
    let required = shared.required.lock().clone();
    let Some((path, version)) = required else { return Ok(false) };
    let read = tokio::time::timeout(attached.info.timeout, attached.link.read_many(vec![path]));
    let read = read.await.map_err(|_| "no answer".to_owned())?;
    let found = read.map_err(|error| error.to_string())?.pop().flatten();
    Ok(found.is_none_or(|document| document.version < version))
}

/// Exponential backoff with jitter, capped at a quarter of the session timeout so that the client
/// reattaches before a recovered ensemble expires the session.
struct Backoff {
    next: Duration,
    longest: Duration,
    last_warned: Option<Instant>,
    last_warned_unusable: Option<Instant>,
    since: Instant,
}

impl Backoff {
    fn new(timeout: Duration) -> Self {
        let longest = (timeout / 4).min(BACKOFF_MAX);
        Self {
            next: BACKOFF_INITIAL.min(longest),
            longest,
            last_warned: None,
            last_warned_unusable: None,
            since: Instant::now(),
        }
    }

    async fn wait(&mut self) {
        let pause = self.next.mul_f64(rand::rng().random_range(0.5..1.0));
        self.next = (self.next * 2).min(self.longest);
        tokio::time::sleep(pause).await;
    }

    fn warn_unreachable(&mut self, dialer: &dyn Dialer, reason: &str) {
        // Do not warn about a brief gap while another server takes over.
        let due = match self.last_warned {
            None => self.since.elapsed() >= self.longest,
            Some(last) => last.elapsed() >= WARN_INTERVAL,
        };
        if due {
            self.last_warned = Some(Instant::now());
            let servers = dialer.servers();
            warn!(servers, reason, "the coordinator cannot be reached; still trying");
        }
    }

    /// Warns at once, because such a fault does not pass by itself.
    fn warn_unusable(&mut self, dialer: &dyn Dialer, reason: &str) {
        if self.last_warned_unusable.is_none_or(|last| last.elapsed() >= WARN_INTERVAL) {
            self.last_warned_unusable = Some(Instant::now());
            let servers = dialer.servers();
            warn!(servers, reason, "the coordinator answers, but cannot be used; still trying");
        }
    }
}
