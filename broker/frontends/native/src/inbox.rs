//! The reader's inbox: events from other tasks, such as publish outcomes, drained outboxes and the
//! writer's exit. Its size is bounded by publish credit and by the number of consumers and their
//! deliveries.

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::SeqRange;
use bellwether_shard::shard::input::{PublishOrigin, ShardInput};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// Events received since the reader last emptied the inbox.
#[derive(Default)]
pub(super) struct InboxEvents {
    pub outcomes: Vec<(u64, Result<(), ErrorBody>)>,
    /// The messages of attempts that were dropped by their keys. These precede the outcomes.
    pub duplicates: Vec<(u64, Vec<SeqRange>)>,
    /// `Drained` notifications to forward to shards.
    pub for_shards: Vec<(usize, ShardInput)>,
    /// The catalog refresh that parked publishes were waiting for has finished.
    pub catalog_refreshed: bool,
    /// The writer has stopped, so the connection must close.
    pub writer_stopped: bool,
}

/// Collects events for the reader. Adding an event never blocks.
#[derive(Default)]
pub(super) struct Inbox {
    news: Mutex<InboxEvents>,
    arrived: Notify,
}

impl Inbox {
    fn news(&self) -> MutexGuard<'_, InboxEvents> {
        self.news.lock()
    }

    pub fn add(&self, add: impl FnOnce(&mut InboxEvents)) {
        add(&mut self.news());
        self.arrived.notify_one();
    }

    /// Wakes the reader without adding an event.
    pub fn wake(&self) {
        self.arrived.notify_one();
    }

    /// Waits for an event or a wake-up. Only the reader calls this.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }

    pub fn take(&self) -> InboxEvents {
        std::mem::take(&mut *self.news())
    }
}

impl PublishOrigin for Inbox {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.add(|news| {
            if news.outcomes.is_empty() {
                news.outcomes = outcomes
            } else {
                news.outcomes.extend(outcomes)
            }
        });
    }

    fn duplicates(&self, token: u64, ranges: Vec<SeqRange>) {
        self.add(|news| news.duplicates.push((token, ranges)));
    }
}
