//! Announces a stalled or full disk in this broker's registration record, which all brokers watch,
//! so that they do not hand it leaderships. A stalled broker would decline them, leaving each queue
//! briefly without a leader, and a full one would refuse publishes that others accept. This broker
//! reads the record too, and hands over the queues it leads.

use std::time::Duration;

use bellwether_coordinator::coordinator::{ReadError, Write, WriteError};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::BrokerRecord;
use bellwether_protocol::ids::BrokerLife;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::metadata::session::IncarnationSession;

/// Delay before retrying after a transient coordinator error.
const RETRY: Duration = Duration::from_millis(200);

/// The disk conditions announced to other brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskStatus {
    pub stalls: bool,
    pub full: bool,
}

/// Writes every change of the disk status to the current incarnation's record, until `stop`.
pub(crate) async fn announce(
    mut disk_status: watch::Receiver<DiskStatus>,
    mut incarnations: watch::Receiver<Option<IncarnationSession>>,
    stop: CancellationToken,
) {
    let mut announced: Option<(BrokerLife, DiskStatus)> = None;
    loop {
        let now = *disk_status.borrow_and_update();
        let incarnation =
            incarnations.borrow_and_update().clone().filter(|incarnation| incarnation.connected);
        let mut again = None;
        // A new incarnation registers with a healthy disk status.
        let announced_for = |incarnation: BrokerLife| match announced {
            Some((of, announced)) if of == incarnation => announced,
            Some(_) | None => DiskStatus::default(),
        };
        if let Some(incarnation) =
            incarnation.filter(|incarnation| announced_for(incarnation.id) != now)
        {
            match write(&incarnation, now).await {
                Ok(()) => announced = Some((incarnation.id, now)),
                Err(why) => {
                    debug!(%why, "could not announce the disk status yet");
                    again = Some(RETRY);
                }
            }
        }
        tokio::select! {
            changed = disk_status.changed() => if changed.is_err() { return },
            changed = incarnations.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(again.unwrap_or_default()), if again.is_some() => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Idempotent, so it is safe to retry after a lost response.
async fn write(incarnation: &IncarnationSession, disk_status: DiskStatus) -> Result<(), String> {
    let DiskStatus { stalls: disk_stalls, full: disk_full } = disk_status;
    let path = paths::live_broker(incarnation.id);
    let text = |error: ReadError| error.to_string();
    incarnation.coordinator.sync().await.map_err(text)?;
    let Some(document) = incarnation.coordinator.read(&path).await.map_err(text)? else {
        return Err("this incarnation is no longer registered".to_owned());
    };
    let record = BrokerRecord::parse(&document.bytes).map_err(|error| error.to_string())?;
    if (record.disk_stalls, record.disk_full) == (disk_stalls, disk_full) {
        return Ok(());
    }
    let bytes = BrokerRecord { disk_stalls, disk_full, ..record }.to_bytes();
    let set = Write::Set { path, bytes, version: document.version };
    let written = incarnation.coordinator.write(vec![set]).await;
    written.map(drop).map_err(|error: WriteError| error.to_string())
}

#[cfg(test)]
mod tests {
    use crate::metadata::test_support::{TestBroker, incarnation_of};

    use super::*;

    /// Waits until broker 1's disk status is announced as `disk_status`.
    async fn wait_announced(world: &TestBroker, disk_status: DiskStatus) {
        use crate::shard::input::ShardInput;
        let is_announced = |input: ShardInput| match input {
            ShardInput::Brokers(live) => {
                let one =
                    live.brokers.iter().find(|record| record.incarnation == incarnation_of(1))?;
                let announced = DiskStatus { stalls: one.disk_stalls, full: one.disk_full };
                (announced == disk_status).then_some(())
            }
            _ => None,
        };
        world.shard.next(is_announced).await;
    }

    #[tokio::test]
    async fn stalled_full_and_recovered_disk_is_announced_to_other_brokers() {
        let world = TestBroker::new().await;
        let (status, watched) = watch::channel(DiskStatus::default());
        let stop = CancellationToken::new();
        let announcing =
            tokio::spawn(announce(watched, world.incarnations.subscribe(), stop.clone()));
        let (stalling, full) =
            (DiskStatus { stalls: true, full: false }, DiskStatus { stalls: false, full: true });
        status.send_replace(stalling);
        wait_announced(&world, stalling).await;
        status.send_replace(full);
        wait_announced(&world, full).await;
        // A change made while disconnected is announced after the reconnect.
        world.set_connected(false);
        status.send_replace(DiskStatus::default());
        world.set_connected(true);
        wait_announced(&world, DiskStatus::default()).await;
        stop.cancel();
        announcing.await.unwrap();
    }
}
