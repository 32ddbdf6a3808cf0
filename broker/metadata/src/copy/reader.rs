//! Reads the tree's changes into the metadata copy. A round takes a revision and then reads what
//! has changed, so the copy holds every write before that revision. An idle tree costs nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::{Coordinator, Path, SessionEvent};
use bellwether_coordinator::paths;
use bellwether_coordinator::rebuild::copy::{Change, Edits};
use bellwether_coordinator::rebuild::{RebuildError, listing};
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use tokio::sync::{mpsc, watch};
use tracing::info;

use super::{MetadataCopy, counted, is_copied};
use crate::session::IncarnationSession;

/// How long changes gather for a round, so that an election finishes first.
const ROUND_DELAY: Duration = Duration::from_millis(400);
/// The least time between two rounds for changed users, so that a burst of changes shares them.
const USER_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Documents per pipelined read: few enough that an election on the same session hardly waits.
const READS_MAX: usize = 128;
/// With more changed paths than this, a round reads everything.
const CHANGED_MAX: usize = 256 * 1024;

type Events = mpsc::Receiver<SessionEvent>;

/// Follows each session in turn.
pub async fn run(
    copy: Arc<MetadataCopy>,
    mut incarnations: watch::Receiver<Option<IncarnationSession>>,
) {
    let mut failures = LogRateLimiter::default();
    loop {
        let connected = incarnations.wait_for(|it| it.as_ref().is_some_and(|it| it.connected));
        let current = connected.await.map(|it| it.clone());
        let Ok(Some(IncarnationSession { coordinator, .. })) = current else { return };
        if let Err(error) = follow(&copy, &coordinator).await
            && let Some(times) = failures.record(Instant::now())
        {
            info!(%error, times, "the metadata copy cannot follow the coordinator; retrying");
        }
        tokio::time::sleep(ROUND_DELAY).await;
    }
}

/// Returns when the session ends or a request fails.
pub(super) async fn follow(
    copy: &MetadataCopy,
    session: &Arc<dyn Coordinator>,
) -> Result<(), RebuildError> {
    // The broker has joined the tree before it registered.
    let Some(generation) = copy.generation().map(|it| it.number) else { return Ok(()) };
    let roots = listing::copied().into_iter().map(|(root, _)| root);
    let watched = Vec::from_iter(roots.chain([paths::outdated()]));
    let mut events = session.watch(&watched).await?;
    let mut due = Due { is_full: true, ..Due::default() };
    loop {
        // A write of only the counting steps yields the revision for this round.
        let (revision, _) =
            counted::write(copy, session, generation, Vec::new(), Vec::new()).await?;
        // This delivers the events of all writes before the revision.
        session.sync_without_quorum().await?;
        while let Ok(event) = events.try_recv() {
            due.add(event);
        }
        let Due { is_full, changed, is_mark_changed, .. } = std::mem::take(&mut due);
        // The mark may be newer than the revision, and only a write finds out.
        due.is_urgent = is_mark_changed;
        let changed = match is_full {
            true => listing::list(&**session, listing::copied()).await?,
            false => Vec::from_iter(changed),
        };
        let edits = read(copy, &**session, changed).await?;
        copy.state().unsaved.push(Change::Read { revision, is_full, edits });
        copy.follow_history(&**session).await?;
        if copy.save().await.is_err() {
            // The saver tries again, and reports the failure.
            copy.changed.notify_one();
        }
        if due.wait(&mut events).await.is_none() {
            return Ok(());
        }
    }
}

async fn read(
    copy: &MetadataCopy,
    session: &dyn Coordinator,
    mut changed: Vec<Path>,
) -> Result<Edits, RebuildError> {
    changed.retain(is_copied);
    let mut edits = Edits::with_capacity(changed.len());
    for paths in changed.chunks(READS_MAX) {
        for (path, document) in paths.iter().zip(session.read_many(paths).await?) {
            edits.push((path.0.clone(), document.map(|it| copy.secrets.encrypt(path, &it.bytes))));
        }
    }
    Ok(edits)
}

/// What the next round must do.
#[derive(Default)]
struct Due {
    is_full: bool,
    changed: BTreeSet<Path>,
    is_mark_changed: bool,
    has_changed_user: bool,
    is_urgent: bool,
}

impl Due {
    fn add(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Changed(path) if path == paths::outdated() => {
                (self.is_mark_changed, self.is_urgent) = (true, true);
            }
            SessionEvent::Changed(path) if !is_copied(&path) => {}
            SessionEvent::Changed(path) if self.changed.len() < CHANGED_MAX => {
                // `user --zookeeper` writes past the brokers, so no broker has that change yet.
                self.has_changed_user |= path.is_within(&paths::users());
                self.changed.insert(path);
            }
            SessionEvent::Changed(_)
            | SessionEvent::Connected
            | SessionEvent::Disconnected
            | SessionEvent::Expired
            | SessionEvent::Overrun => self.is_full = true,
        }
    }

    /// Waits until the next round is due. `None` if the session has ended.
    async fn wait(&mut self, events: &mut Events) -> Option<()> {
        let users_due_at = tokio::time::Instant::now() + USER_ROUND_INTERVAL;
        while !self.is_urgent && !self.is_full && self.changed.is_empty() {
            self.add(events.recv().await?);
        }
        let mut delay = std::pin::pin!(tokio::time::sleep(ROUND_DELAY));
        while !self.is_urgent {
            tokio::select! {
                event = events.recv() => self.add(event?),
                () = tokio::time::sleep_until(users_due_at), if self.has_changed_user => break,
                () = &mut delay => break,
            }
        }
        Some(())
    }
}
