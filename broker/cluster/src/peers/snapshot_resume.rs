//! What the sender of a snapshot remembers, so that an interrupted transfer can resume.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset, QueueId};
use bellwether_queue::OffsetSet;
use parking_lot::{Mutex, MutexGuard};

/// The transfers that can be resumed. The oldest is forgotten first.
const TRANSFERS_MAX: usize = 64;

/// How long a transfer can be resumed after its connection has ended. It exceeds the time after
/// which a receiver gives up a silent connection.
const KEPT_FOR: Duration = Duration::from_mins(1);

/// Identifies a transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct TransferId {
    pub to: BrokerIncarnation,
    pub queue: QueueId,
    pub epoch: Epoch,
    pub at: Offset,
}

/// The messages that a snapshot holds. Each connection that sends them has a reference.
type LiveRanges = Arc<OffsetSet>;

/// The recent transfers.
#[derive(Clone, Default)]
pub(super) struct Resumable(Arc<Mutex<VecDeque<(TransferId, LiveRanges)>>>);

/// A transfer that a connection is sending. It expires [`KEPT_FOR`] after the last one is dropped.
pub(super) struct Transfer {
    pub id: TransferId,
    pub live: LiveRanges,
    all: Resumable,
}

impl Resumable {
    pub fn begin(&self, id: TransferId, live: OffsetSet) -> Transfer {
        let (mut all, live) = (self.lock(), LiveRanges::from(live));
        all.retain(|(other, _)| (other.to.broker, other.queue) != (id.to.broker, id.queue));
        if all.len() == TRANSFERS_MAX {
            all.pop_front();
        }
        all.push_back((id, Arc::clone(&live)));
        Transfer { id, live, all: self.clone() }
    }

    pub fn resume(&self, id: TransferId) -> Option<Transfer> {
        let live = Arc::clone(&self.lock().iter().find(|(other, _)| *other == id)?.1);
        Some(Transfer { id, live, all: self.clone() })
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(TransferId, LiveRanges)>> {
        self.0.lock()
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let (all, id) = (self.all.clone(), self.id);
        // There is no runtime while the broker shuts down.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            tokio::time::sleep(KEPT_FOR).await;
            all.lock().retain(|(other, live)| *other != id || Arc::strong_count(live) > 1);
        });
    }
}
