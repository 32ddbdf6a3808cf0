//! The part of a start that checks the recovered logs against their queues' states, and lets a
//! replica without peers continue past damage that its queue does not need.

use bellwether_coordinator::coordinator::Coordinator;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueState;
use bellwether_journal::{Journal, RecoveredLog};
use bellwether_protocol::ids::{Member, QueueId};
use bellwether_shard::shard::log_check::{Bridge, ReplayCheck, check_logs};
use tracing::warn;

use super::BrokerError;

/// Checks the logs. A standalone broker bridges its losses at once; any other gets them returned.
pub(super) async fn check(
    mut journal: Journal,
    mut recovered: Vec<RecoveredLog>,
    is_standalone: bool,
) -> Result<(Journal, Vec<RecoveredLog>, Vec<Bridge>), BrokerError> {
    let check = move || {
        let replays = if is_standalone { ReplayCheck::All } else { ReplayCheck::KnownLosses };
        let mut bridges = check_logs(&mut journal, &mut recovered, replays).map_err(|error| {
            let error = std::io::Error::other(error);
            BrokerError::Io { what: "the recovered logs cannot be checked", error }
        })?;
        if is_standalone {
            for bridge in bridges.drain(..) {
                bridge.apply(&mut journal, &mut recovered);
            }
        }
        Ok((journal, recovered, bridges))
    };
    let checked = tokio::task::spawn_blocking(check).await;
    checked.map_err(|error| BrokerError::Defect(error.to_string()))?
}

/// Bridges the losses of each replica that is its ISR's only member. Only that member can add another
/// or become leader, so all of its records will be committed. The other logs stay corrupt.
pub(super) async fn bridge_sole_members(
    coordinator: &dyn Coordinator,
    journal: &mut Journal,
    recovered: &mut [RecoveredLog],
    bridges: Vec<Bridge>,
) {
    let broker = journal.data_dir().broker();
    for bridge in bridges {
        let RecoveredLog { queue, store, .. } = recovered[bridge.index];
        match read_isr(coordinator, queue).await {
            Ok(isr) if isr == [Member { broker, store }] => bridge.apply(journal, recovered),
            Ok(_) => {}
            Err(error) => {
                warn!(
                    queue.id = %queue, error,
                    "a damaged log stays out of use, because its queue's state cannot be read; a \
                     restart tries again"
                );
            }
        }
    }
}

/// The queue's current ISR. Empty if the queue does not exist.
async fn read_isr(coordinator: &dyn Coordinator, queue: QueueId) -> Result<Vec<Member>, String> {
    coordinator.sync().await.map_err(|error| error.to_string())?;
    match coordinator.read(&paths::queue_state(queue)).await {
        Ok(Some(document)) => QueueState::parse(&document.bytes)
            .map(|state| state.isr)
            .map_err(|error| error.to_string()),
        Ok(None) => Ok(Vec::new()),
        Err(error) => Err(error.to_string()),
    }
}
