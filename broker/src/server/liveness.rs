//! Liveness monitor for watchdogs and `/healthz`: checks that every shard responds, not just that
//! the process exists. A process with hung shards keeps its coordinator session, and so its
//! leaderships, while serving no client.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bellwether_shard::shard::Shards;
use bellwether_shard::shard::input::ShardInput;
use bellwether_telemetry::beat;
use bellwether_telemetry::health::{Health, HealthIssue};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

/// Interval between pings.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// A round of pings that takes longer than this means a hung shard. Equals `WatchdogSec` in the
/// systemd unit.
const HUNG_AFTER: Duration = Duration::from_secs(20);

/// Pings all shards repeatedly and increments `beats` after each complete round. A hung shard stops
/// the counter; a busy one only delays it.
pub(crate) async fn monitor(
    shards: Shards,
    beats: watch::Sender<u64>,
    health: Arc<Health>,
    stop: CancellationToken,
) {
    let asking = async {
        loop {
            if ping_or_report(&shards, &health).await {
                beats.send_modify(|beats| *beats += 1);
            }
            beat::sleep(PING_INTERVAL).await;
        }
    };
    tokio::select! {
        () = asking => {}
        () = stop.cancelled() => {}
    }
}

/// Pings all shards, and raises [`HealthIssue::ShardHung`] for as long as the round is overdue.
async fn ping_or_report(shards: &Shards, health: &Health) -> bool {
    let mut round = pin!(ping_all_shards(shards));
    if let Ok(answered) = tokio::time::timeout(HUNG_AFTER, &mut round).await {
        return answered;
    }
    // Before the log line, because the shard may be waiting for the log's disk.
    health.raise(HealthIssue::ShardHung);
    error!(
        waited_s = HUNG_AFTER.as_secs(),
        "a shard is not responding; /healthz fails until it does"
    );
    let answered = round.await;
    if answered {
        info!("all shards are responding again");
        health.clear(&HealthIssue::ShardHung);
    }
    answered
}

async fn ping_all_shards(shards: &Shards) -> bool {
    for shard in shards.all() {
        let (reply, answer) = oneshot::channel();
        shard.send(ShardInput::Ping { reply }).await;
        if answer.await.is_err() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One of two shards hangs and does not read its mailbox.
    #[tokio::test(start_paused = true)]
    async fn one_unresponsive_shard_stops_the_heartbeat_and_fails_the_health_check() {
        let (shards, mailboxes) = Shards::new(2);
        let mut mailboxes = mailboxes.for_tests().into_iter();
        let (mut lively, mut hung) = (mailboxes.next().unwrap(), mailboxes.next().unwrap());
        let (beats, mut pulse) = watch::channel(0);
        let stop = CancellationToken::new();
        let health = Arc::new(Health::default());
        let beating = tokio::spawn(monitor(shards, beats, health.clone(), stop.clone()));
        let answering = tokio::spawn(async move {
            while let Some(input) = lively.recv().await {
                if let ShardInput::Ping { reply } = input {
                    reply.send(()).expect("the caller awaits the reply");
                }
            }
        });
        let Some(ShardInput::Ping { reply }) = hung.recv().await else { panic!("expected a ping") };
        reply.send(()).unwrap();
        pulse.changed().await.unwrap();
        assert_eq!(*pulse.borrow_and_update(), 1);
        assert_eq!(health.permanent_issues(), []);
        // From here on the second shard hangs. The clock is paused, so an hour passes instantly.
        let beaten = tokio::time::timeout(Duration::from_hours(1), pulse.changed()).await;
        assert!(beaten.is_err(), "the heartbeat continued although a shard hangs");
        assert_eq!(health.permanent_issues(), [HealthIssue::ShardHung]);
        let Some(ShardInput::Ping { reply }) = hung.recv().await else { panic!("expected a ping") };
        reply.send(()).unwrap();
        pulse.changed().await.unwrap();
        assert_eq!(health.permanent_issues(), []);
        stop.cancel();
        beating.await.unwrap();
        answering.await.unwrap();
    }
}
