//! Inspection of a shard between turns, for the simulator's invariant checks. Nothing here affects
//! behaviour.

use bellwether_journal::Logs;
use bellwether_protocol::ids::{Epoch, QueueId};
use bellwether_queue as queue;
use bellwether_queue::Queue;
use bellwether_replication as replication;
use bellwether_replication::Replica;

use super::guard::Guards;
use super::turn::Shard;

impl Shard {
    /// The shard's logs.
    #[must_use]
    pub fn logs(&self) -> &Logs {
        &self.context.logs
    }

    /// The queue's replication state machine, if it has a replica here.
    #[must_use]
    pub fn replica(&self, queue: QueueId) -> Option<&Replica> {
        self.queues.get(&queue).map(|queue| queue.log().replica())
    }

    /// The queue's state machine, as of the applied records.
    #[must_use]
    pub fn machine(&self, queue: QueueId) -> Option<&Queue> {
        self.queues.get(&queue).map(|queue| queue.log().machine())
    }

    /// The epoch in which this shard leads the queue.
    #[must_use]
    pub fn leads(&self, queue: QueueId) -> Option<Epoch> {
        self.queues.get(&queue)?.log().current_term().map(|term| term.epoch())
    }

    /// The epoch in which this shard leads the queue, once it serves clients.
    #[must_use]
    pub fn serves(&self, queue: QueueId) -> Option<Epoch> {
        self.leads(queue).filter(|_| self.queues[&queue].log().is_serving())
    }

    /// Takes the guard counts of the queue's two state machines since the last call.
    pub fn take_guards(&mut self, queue: QueueId) -> Option<(replication::Guards, queue::Guards)> {
        Some(self.queues.get_mut(&queue)?.log_mut().take_guards())
    }

    /// Takes the shard's own guard counts since the last call.
    pub fn take_shell_guards(&mut self) -> Guards {
        self.context.guards.take()
    }

    /// Whether a snapshot is being installed in place of the queue's log.
    #[must_use]
    pub fn installs(&self, queue: QueueId) -> bool {
        self.queues.get(&queue).is_some_and(|queue| queue.log().is_installing())
    }
}
