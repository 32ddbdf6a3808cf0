//! Shards: the single-owner tasks across which queues are partitioned. A shard works in turns. It
//! takes all waiting input, lets each affected queue act, and then flushes the output to the
//! journal, peers and clients at once.
//!
//! A turn ([`Shard::turn`]) is one step of a state machine: the time and events go in, and effects
//! leave through the ports [`Environment`] and [`BackgroundIo`]. In production, Tokio tasks run the
//! turns and the background I/O. The simulator runs the same turns on its own schedule.
//!
//! *Invariant:* a turn never blocks, reads the clock only through [`crate::shard::ports::ClockAndIds`], and
//! never lets hash order affect its output.

mod activity;
mod background_io;
pub mod batch_slicer;
mod clock;
mod context;
pub mod dead_letter_port;
mod disk_space;
mod dispatch;
pub mod full_sessions;
mod guard;
pub mod input;
#[cfg(any(test, feature = "test-support"))]
mod inspect;
mod lease;
mod leftovers;
mod load;
mod log;
mod log_bursts;
pub mod log_check;
pub mod mailbox;
mod maintenance;
mod outdated_limits;
pub mod pacer;
mod peer_events;
mod pending_reads;
pub mod ports;
mod queue;
mod relayed;
mod removal_log;
mod replicas;
mod reply_queue;
mod request;
pub mod salvage;
mod sample;
mod service;
pub mod set_aside;
pub mod statistics;
mod status;
pub mod step;
mod stream;
mod task;
mod timers;
mod turn;
mod waves;
mod work_queue;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use background_io::IoHandles;
use background_io::TokioBackgroundIo;
pub use background_io::{BackgroundIo, IoCompletion, READ_RETRY_DELAY, ReadPurpose};
use bellwether_journal::{Logs, RecoveredLog};
use bellwether_protocol::ids::QueueId;
pub use context::Environment;
pub use guard::{Guard, Guards};
use input::ShardInput;
pub use log::RELAY_WAIT_MAX;
pub use log::browse;
#[cfg(any(test, feature = "test-support"))]
pub use replicas::placeholder_definition;
use task::ShardTask;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
pub use turn::{Shard, WakeReason};
pub use waves::WaveThreshold;
pub use work_queue::is_used_flag_update;

/// The capacity of a shard's mailbox, in batched inputs. A full mailbox makes senders wait, which
/// withholds publish credit (backpressure).
const MAILBOX_INPUTS_MAX: usize = 1024;
/// The capacity of a shard's channel for I/O completions. Senders wait when it is full.
const ANSWERS_MAX: usize = 1024;

/// A shard's mailbox.
#[derive(Clone, Debug)]
pub struct ShardHandle {
    sender: mpsc::Sender<ShardInput>,
}

impl ShardHandle {
    /// Sends an input, waiting while the mailbox is full. The input is dropped if the shard has
    /// stopped for shutdown.
    pub async fn send(&self, input: ShardInput) {
        if self.sender.send(input).await.is_err() {
            tracing::debug!("dropped an input for a stopped shard");
        }
    }

    /// Sends an input without waiting.
    ///
    /// # Errors
    /// Returns the input if the mailbox is full or closed.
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

/// The mailboxes' receivers, held until the shards start.
pub struct ShardMailboxes(Vec<mpsc::Receiver<ShardInput>>);

impl Shards {
    /// Creates mailboxes for `count` shards.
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

    /// The index of the shard that owns this queue.
    #[must_use]
    pub fn index_of(&self, queue: QueueId) -> usize {
        // Queue ids are random, so their low bits distribute evenly.
        queue.0.as_u128() as usize % self.handles.len()
    }

    /// Iterates over all shards.
    pub fn all(&self) -> impl Iterator<Item = &ShardHandle> {
        self.handles.iter()
    }

    /// The number of shards.
    #[must_use]
    pub fn count(&self) -> usize {
        self.handles.len()
    }
}

impl ShardMailboxes {
    /// The receivers, for tests that stand in for the shards.
    #[cfg(any(test, feature = "test-support"))]
    pub fn for_tests(self) -> Vec<mpsc::Receiver<ShardInput>> {
        self.0
    }

    /// Starts every shard with its logs.
    #[expect(clippy::too_many_arguments, reason = "each argument is a separate part of the broker")]
    pub fn start(
        self,
        logs: Vec<Logs>,
        recovered: Vec<RecoveredLog>,
        wakes: &[Arc<Notify>],
        shards: &Shards,
        environment: &Arc<Environment>,
        io_handles: &Arc<IoHandles>,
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
            let (answer, completions) = mpsc::channel(ANSWERS_MAX);
            let io = TokioBackgroundIo::new(io_handles.clone(), answer);
            let task = ShardTask {
                mailbox,
                completions,
                wake: wakes[index].clone(),
                shard: Shard::new(logs, environment.clone(), Box::new(io), shards.count()),
                shutdown: shutdown.clone(),
            };
            tracker.spawn(task.run(recovered));
        }
    }
}
