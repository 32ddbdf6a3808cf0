//! Applies a reloaded configuration to the running components, and watches the cluster-wide
//! settings on behalf of the owner of the configuration layers, which validates and merges them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::config::reload::ClusterSettings;
use bellwether_cluster::metadata::session::IncarnationSession;
use bellwether_cluster::peers::Peers;
use bellwether_coordinator::coordinator::Coordinator;
use bellwether_coordinator::coordinator::SessionEvent;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::SettingsRecord;
use bellwether_journal::JournalTuner;
use bellwether_shard::shard::Shards;
use bellwether_shard::shard::input::ShardInput;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::debug;
use tracing::warn;

/// The components that must be notified of a reload.
pub(crate) struct ReloadTargets {
    pub journal: JournalTuner,
    pub shards: Shards,
    pub peers: Arc<Peers>,
}

/// Applies every configuration change to the components, until `stop`. The listener and the
/// controller read the configuration themselves.
pub(crate) async fn apply_reloads(
    mut config: watch::Receiver<Arc<BrokerConfig>>,
    targets: ReloadTargets,
    stop: CancellationToken,
) {
    loop {
        let now = config.borrow_and_update().clone();
        targets.journal.set_disk_limits(now.storage.disk_free_min, now.storage.dead_bytes_max);
        targets
            .journal
            .set_scrub_pace(now.storage.scrub_bytes_per_second, now.storage.scrub_period);
        targets.peers.set_snapshot_rate(now.storage.snapshot_bytes_per_second);
        let (lag_limit, settle) = (now.timing.lag_limit, now.timing.leader_settle);
        targets.peers.set_lag_limit(lag_limit);
        let replace_after = now.timing.replace_after;
        for shard in targets.shards.all() {
            shard.send(ShardInput::UpdateTiming { lag_limit, settle, replace_after }).await;
            shard.send(ShardInput::RecallHeaderKeys(now.recall_header_keys)).await;
        }
        tokio::select! {
            changed = config.changed() => if changed.is_err() { return },
            () = stop.cancelled() => return,
        }
    }
}

/// Delay before reading the settings again when the coordinator did not answer.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Watches the cluster-wide settings across incarnations, until `stop`.
pub(crate) async fn watch_cluster_settings(
    mut incarnations: watch::Receiver<Option<IncarnationSession>>,
    settings: Arc<dyn ClusterSettings>,
    stop: CancellationToken,
) {
    let mut last = None;
    loop {
        let incarnation = incarnations.borrow_and_update().clone();
        let session = incarnation.map(|incarnation| incarnation.coordinator);
        let another = async {
            // The channel also fires on disconnects and reconnects. Only a new session matters
            // here.
            let id = session.as_ref().map(|session| session.session().id);
            while incarnations.changed().await.is_ok() {
                let now = incarnations
                    .borrow_and_update()
                    .as_ref()
                    .map(|incarnation| incarnation.coordinator.session().id);
                if now != id {
                    return true;
                }
            }
            false
        };
        let watching = async {
            match &session {
                Some(session) => watch_settings(session, &*settings, &mut last).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            more = another => if !more { return },
            () = watching => {}
            () = stop.cancelled() => return,
        }
        if stop.is_cancelled() {
            return;
        }
    }
}

/// Watches the settings document on one session. Returns, after a delay, when the session ends.
async fn watch_settings(
    session: &Arc<dyn Coordinator>,
    settings: &dyn ClusterSettings,
    last: &mut Option<BTreeMap<String, String>>,
) {
    let Ok(mut events) = session.watch(&[paths::settings()]).await else {
        return tokio::time::sleep(RETRY_DELAY).await;
    };
    // A watch reports only changes, so read the initial value too.
    let mut stale = true;
    loop {
        if stale {
            stale = !read(session, settings, last).await;
        }
        let again = async {
            match stale {
                true => tokio::time::sleep(RETRY_DELAY).await,
                false => std::future::pending().await,
            }
        };
        tokio::select! {
            event = events.recv() => match event {
                Some(SessionEvent::Connected | SessionEvent::Changed(_) | SessionEvent::Overrun) => stale = true,
                Some(SessionEvent::Disconnected) => {}
                Some(SessionEvent::Expired) | None => return tokio::time::sleep(RETRY_DELAY).await,
            },
            () = again => {}
        }
    }
}

/// Reads the document and applies it if it changed. Returns `false` if the read must be retried.
async fn read(
    session: &Arc<dyn Coordinator>,
    settings: &dyn ClusterSettings,
    last: &mut Option<BTreeMap<String, String>>,
) -> bool {
    let document = match session.read(&paths::settings()).await {
        Ok(document) => document,
        Err(error) => {
            debug!(%error, "failed to read the cluster-wide settings; retrying");
            return false;
        }
    };
    let found = match document.as_ref().map(|document| SettingsRecord::parse(&document.bytes)) {
        None => BTreeMap::new(),
        Some(Ok(record)) => record.settings,
        Some(Err(error)) => {
            warn!(
                %error, path = %paths::settings(),
                "the cluster-wide settings cannot be read; keeping the previous values"
            );
            return true;
        }
    };
    if last.as_ref() != Some(&found) {
        *last = Some(found.clone());
        settings.apply(found);
    }
    true
}

#[cfg(test)]
mod tests {
    use bellwether_cluster::metadata::test_support::{TEST_TIMEOUT, TestBroker};
    use tokio::sync::mpsc;

    use super::*;

    /// Records the settings that it receives.
    struct Recorder(mpsc::Sender<BTreeMap<String, String>>);

    impl ClusterSettings for Recorder {
        fn validate(&self, _key: &str, _value: Option<&str>) -> Result<(), String> {
            Ok(())
        }

        fn apply(&self, settings: BTreeMap<String, String>) {
            self.0.try_send(settings).expect("the test drains the channel");
        }
    }

    #[tokio::test]
    async fn every_change_of_the_cluster_settings_is_applied() {
        let world = TestBroker::new().await;
        let (sender, mut applied) = mpsc::channel(100);
        let stop = CancellationToken::new();
        let watching = tokio::spawn(watch_cluster_settings(
            world.incarnations.subscribe(),
            Arc::new(Recorder(sender)),
            stop.clone(),
        ));
        let mut next = async || {
            let settings =
                tokio::time::timeout(TEST_TIMEOUT, applied.recv()).await.unwrap().unwrap();
            settings.into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>()
        };
        assert!(next().await.is_empty(), "no settings are expected initially");
        let set = |key: &str, value: Option<&str>| {
            world.declarations.change_setting(key.to_owned(), value.map(str::to_owned))
        };
        set("heartbeat", Some("20s")).await.unwrap();
        assert_eq!(next().await, ["heartbeat=20s"]);
        set("heartbeat", None).await.unwrap();
        assert!(next().await.is_empty());
        stop.cancel();
        watching.await.unwrap();
    }
}
