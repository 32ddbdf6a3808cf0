//! Announces this broker's condition in its registration record, which all brokers watch. They hand
//! no leadership to a stalled, full or slow broker, and keep a slow one out of their ISRs. This broker
//! reads the record too, and hands over the queues it leads.

use std::time::Duration;

use bellwether_cluster::metadata::session::IncarnationSession;
use bellwether_coordinator::coordinator::{ReadError, Write, WriteError};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{BrokerRecord, UnusableReplicas};
use bellwether_protocol::ids::BrokerIncarnation;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// Delay before retrying after a transient coordinator error.
const RETRY: Duration = Duration::from_millis(200);

/// What is wrong with this broker. [`BrokerRecord`] describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub stalls: bool,
    pub full: bool,
    pub slow: Option<String>,
    pub clock_skew_ms: Option<i64>,
    pub clock_disputed: bool,
    pub unusable_replicas: UnusableReplicas,
    pub import_problems: Vec<String>,
}

/// Writes every change of the condition to the current incarnation's record, until `stop`.
pub(crate) async fn announce(
    mut condition: watch::Receiver<Condition>,
    mut incarnations: watch::Receiver<Option<IncarnationSession>>,
    stop: CancellationToken,
) {
    // The condition in the record. After a failed write it is unknown.
    let mut announced: Option<(BrokerIncarnation, Option<Condition>)> = None;
    loop {
        let now = condition.borrow_and_update().clone();
        let incarnation =
            incarnations.borrow_and_update().clone().filter(|incarnation| incarnation.connected);
        let mut again = None;
        let is_announced = |incarnation: &IncarnationSession| match &announced {
            Some((of, announced)) if *of == incarnation.id => announced.as_ref() == Some(&now),
            // A new incarnation registers as healthy.
            Some(_) | None => now == Condition::default(),
        };
        if let Some(incarnation) = incarnation.filter(|one| !is_announced(one)) {
            let written = write(&incarnation, now.clone()).await;
            announced = Some((incarnation.id, written.is_ok().then_some(now)));
            if let Err(why) = written {
                debug!(%why, "could not announce this broker's condition yet");
                again = Some(RETRY);
            }
        }
        tokio::select! {
            changed = condition.changed() => if changed.is_err() { return },
            changed = incarnations.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(again.unwrap_or_default()), if again.is_some() => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Idempotent, so it is safe to retry after a lost response. A stale read only fails the write.
async fn write(incarnation: &IncarnationSession, condition: Condition) -> Result<(), String> {
    let path = paths::live_broker(incarnation.id);
    let text = |error: ReadError| error.to_string();
    let Some(document) = incarnation.coordinator.read(&path).await.map_err(text)? else {
        return Err("this incarnation is no longer registered".to_owned());
    };
    let record = BrokerRecord::parse(&document.bytes).map_err(|error| error.to_string())?;
    let record = BrokerRecord {
        disk_stalls: condition.stalls,
        disk_full: condition.full,
        slow: condition.slow,
        clock_skew_ms: condition.clock_skew_ms,
        clock_disputed: condition.clock_disputed,
        unusable_replicas: condition.unusable_replicas,
        import_problems: condition.import_problems,
        ..record
    };
    let set = Write::Set { path, bytes: record.to_bytes(), version: document.version };
    let written = incarnation.coordinator.write(vec![set]).await;
    written.map(drop).map_err(|error: WriteError| error.to_string())
}

#[cfg(test)]
mod tests {
    use bellwether_cluster::metadata::test_support::{TestBroker, incarnation_of};

    use super::*;

    /// Waits until broker 1's condition is announced as `condition`.
    async fn wait_announced(world: &TestBroker, condition: Condition) {
        use bellwether_shard::shard::input::ShardInput;
        let is_announced = |input: ShardInput| match input {
            ShardInput::Brokers(live) => {
                let one =
                    live.brokers.iter().find(|record| record.incarnation == incarnation_of(1))?;
                let announced = Condition {
                    stalls: one.disk_stalls,
                    full: one.disk_full,
                    slow: one.slow.clone(),
                    clock_skew_ms: one.clock_skew_ms,
                    clock_disputed: one.clock_disputed,
                    unusable_replicas: one.unusable_replicas.clone(),
                    import_problems: one.import_problems.clone(),
                };
                (announced == condition).then_some(())
            }
            _ => None,
        };
        world.shard.next(is_announced).await;
    }

    #[tokio::test]
    async fn each_change_of_the_condition_is_announced_to_other_brokers() {
        let world = TestBroker::new().await;
        let (status, watched) = watch::channel(Condition::default());
        let stop = CancellationToken::new();
        let announcing =
            tokio::spawn(announce(watched, world.incarnations.subscribe(), stop.clone()));
        for condition in [
            Condition { stalls: true, ..Condition::default() },
            Condition { full: true, clock_disputed: true, ..Condition::default() },
            Condition { slow: Some("evidence".to_owned()), ..Condition::default() },
            Condition { clock_skew_ms: Some(-60_000), ..Condition::default() },
        ] {
            status.send_replace(condition.clone());
            wait_announced(&world, condition).await;
        }
        // A change made while disconnected is announced after the reconnect.
        world.set_connected(false);
        status.send_replace(Condition::default());
        world.set_connected(true);
        wait_announced(&world, Condition::default()).await;
        stop.cancel();
        announcing.await.unwrap();
    }
}
