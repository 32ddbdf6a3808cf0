//! Shards: single-owner tasks over which the queues are partitioned. A shard's queues share its turn: it takes
//! what waits, lets each queue act, and then hands everything on in one go — to the journal, the peers, the clients.
//!
//! A turn is a machine ([`Shard::turn`]): the time and what has come go in, and what it does goes out through the ports of
//! [`Environment`] and [`Errands`]. Here it is run by a task and its errands by others; the simulator runs the same turns by its own
//! schedule. *Invariant:* nothing within a turn waits, reads a clock but through [`crate::seams::Nature`], or lets the order of a
//! hash have a say in what goes out.

mod apply;
mod attach;
mod attention;
pub mod browse;
mod bursts;
mod clients;
mod clock;
mod composition;
mod cut_off;
pub(crate) mod cutting;
mod damage;
mod delete;
mod deliver;
mod effects;
mod errands;
mod exclusive;
mod expiry;
mod follow;
mod gate;
mod guard;
pub mod input;
mod joining;
mod leader;
mod lease;
mod length;
mod letters;
mod moving;
mod news;
mod queue;
mod reads;
mod sample;
mod sight;
mod snapshot;
mod status;
mod stream;
mod taken_back;
mod taking;
mod task;
mod tools;
mod trace;
mod unused;
mod upkeep;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bellwether_journal::{Logs, RecoveredLog};
use bellwether_protocol::ids::QueueId;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

pub use composition::{Shard, Woken};
pub use errands::{Answer, Errands, READ_AGAIN, ReadPurpose};
pub(crate) use errands::{Means, TaskErrands};
pub use guard::{Guard, Guards};
use input::ShardInput;
#[cfg(test)]
pub(crate) use news::nameless;
use task::ShardTask;
pub use tools::Environment;
pub(crate) use unused::is_note;

/// Inputs that wait for a shard. Each is a batch; a full mailbox makes its senders wait, which withholds publish credit.
const MAILBOX_INPUTS_MAX: usize = 1024;
/// Answers of reads and compare-and-sets that wait for a shard; those who send them wait when it is full.
const ANSWERS_MAX: usize = 1024;

/// A shard's mailbox.
#[derive(Clone, Debug)]
pub struct ShardHandle {
    sender: mpsc::Sender<ShardInput>,
}

impl ShardHandle {
    /// Waits while the mailbox is full. After the shard has stopped it does nothing: the broker is stopping.
    pub async fn send(&self, input: ShardInput) {
        if self.sender.send(input).await.is_err() {
            tracing::debug!("a shard has stopped: its input is dropped");
        }
    }

    /// Gives the input back when the mailbox is full.
    ///
    /// # Errors
    /// The input, when there is no room now.
    pub fn try_send(&self, input: ShardInput) -> Result<(), ShardInput> {
        self.sender.try_send(input).map_err(|error| match error {
            mpsc::error::TrySendError::Full(input) | mpsc::error::TrySendError::Closed(input) => {
                input
            }
        })
    }
}

/// All shards of a broker.
#[derive(Clone, Debug)]
pub struct Shards {
    handles: Arc<[ShardHandle]>,
}

/// The receiving ends, until the shards are started.
pub struct ShardMailboxes(Vec<mpsc::Receiver<ShardInput>>);

impl Shards {
    /// Mailboxes for `count` shards.
    #[must_use]
    pub fn new(count: usize) -> (Shards, ShardMailboxes) {
        let (handles, mailboxes): (Vec<_>, Vec<_>) = (0..count.max(1))
            .map(|_| {
                let (sender, receiver) = mpsc::channel(MAILBOX_INPUTS_MAX);
                (ShardHandle { sender }, receiver)
            })
            .unzip();
        (Shards { handles: handles.into() }, ShardMailboxes(mailboxes))
    }

    /// The shard that owns this queue.
    #[must_use]
    pub fn of(&self, queue: QueueId) -> &ShardHandle {
        &self.handles[self.index_of(queue)]
    }

    /// The place of the shard that owns this queue.
    #[must_use]
    pub fn index_of(&self, queue: QueueId) -> usize {
        // Queue ids are random: their low bits spread them evenly.
        queue.0.as_u128() as usize % self.handles.len()
    }

    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = &ShardHandle> {
        self.handles.iter()
    }

    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.handles.len()
    }
}

impl ShardMailboxes {
    /// The receiving ends, for whoever plays the shards.
    #[cfg(test)]
    pub(crate) fn for_tests(self) -> Vec<mpsc::Receiver<ShardInput>> {
        self.0
    }

    /// Starts every shard with its logs.
    #[expect(
        clippy::too_many_arguments,
        reason = "the front door: each is another part of the broker"
    )]
    pub(crate) fn start(
        self,
        logs: Vec<Logs>,
        recovered: Vec<RecoveredLog>,
        wakes: &[Arc<Notify>],
        shards: &Shards,
        environment: &Arc<Environment>,
        means: &Arc<Means>,
        tracker: &tokio_util::task::TaskTracker,
        shutdown: &CancellationToken,
    ) {
        let mut by_shard: Vec<Vec<RecoveredLog>> = (0..self.0.len()).map(|_| Vec::new()).collect();
        for log in recovered {
            by_shard[shards.index_of(log.queue)].push(log);
        }
        for (index, ((mailbox, logs), recovered)) in
            self.0.into_iter().zip(logs).zip(by_shard).enumerate()
        {
            let (answer, answers) = mpsc::channel(ANSWERS_MAX);
            let errands = TaskErrands::new(means.clone(), answer);
            let task = ShardTask {
                mailbox,
                answers,
                wake: wakes[index].clone(),
                shard: Shard::new(logs, environment.clone(), Box::new(errands), shards.count()),
                shutdown: shutdown.clone(),
            };
            tracker.spawn(task.run(recovered));
        }
    }
}
