//! A running broker process: either a plain broker, which is a fast stub around the state machines,
//! or a full broker with the production shard.

use std::time::Instant;

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use bellwether_queue as queue;
use bellwether_queue::Queue;
use bellwether_replication as replication;
use bellwether_replication::Replica;

use crate::disk::{Disk, FreeSpace, Image};
use crate::full_broker::FullBroker;
use crate::ports::{Input, Output};
use crate::process::Process;

/// A running process.
pub enum Running {
    Plain(Box<Process>),
    FullBroker(Box<FullBroker>),
}

impl Running {
    /// Handles one input.
    pub(crate) fn handle_input(
        &mut self,
        now: Instant,
        disk: &mut Disk,
        input: Input,
    ) -> Vec<Output> {
        match self {
            Running::Plain(process) => process.handle_input(now, disk, input),
            Running::FullBroker(process) => process.handle_input(now, disk, input),
        }
    }

    #[must_use]
    pub fn incarnation(&self) -> Option<BrokerIncarnation> {
        match self {
            Running::Plain(process) => process.incarnation,
            Running::FullBroker(process) => process.incarnation(),
        }
    }

    /// The replication state machine. A plain broker has one even if it hosts no replica.
    #[must_use]
    pub fn replica(&self) -> Option<&Replica> {
        match self {
            Running::Plain(process) => Some(&process.replica),
            Running::FullBroker(process) => process.replica(),
        }
    }

    /// The queue state machine.
    #[must_use]
    pub fn machine(&self) -> Option<&Queue> {
        match self {
            Running::Plain(process) => Some(&process.machine),
            Running::FullBroker(process) => process.machine(),
        }
    }

    /// The offset up to which the queue state machine has applied the log.
    #[must_use]
    pub fn applied(&self) -> Offset {
        self.machine().map_or(Offset(0), Queue::applied)
    }

    /// Takes the guard counters of both state machines.
    pub(crate) fn take_guards(&mut self) -> Option<(replication::Guards, queue::Guards)> {
        match self {
            Running::Plain(process) => {
                Some((process.replica.take_guards(), process.machine.take_guards()))
            }
            Running::FullBroker(process) => process.take_guards(),
        }
    }

    /// Whether the disk is stalled or full. Other brokers do not hand leadership to such a broker.
    pub(crate) fn has_disk_trouble(&self) -> bool {
        match self {
            Running::Plain(process) => process.replica.disk_trouble().is_some(),
            Running::FullBroker(process) => {
                let trouble = process.replica().and_then(Replica::disk_trouble);
                trouble.is_some() || process.is_full()
            }
        }
    }

    /// Sets the brokers whose records report a stalled or full disk.
    pub(crate) fn unready(&mut self, unready: &[BrokerIncarnation]) {
        match self {
            Running::Plain(process) => {
                let brokers: Vec<_> =
                    unready.iter().map(|incarnation| incarnation.broker).collect();
                process.replica.set_unready_brokers(&brokers);
            }
            Running::FullBroker(process) => process.unready(unready),
        }
    }

    /// Sets the brokers whose records call them slow.
    pub(crate) fn set_slow_brokers(&mut self, slow: &[BrokerIncarnation]) {
        match self {
            Running::Plain(process) => {
                let brokers: Vec<_> = slow.iter().map(|incarnation| incarnation.broker).collect();
                process.replica.set_slow_brokers(&brokers);
            }
            Running::FullBroker(process) => process.set_slow_brokers(slow),
        }
    }

    /// Sets the free space of a full broker's store. A plain broker reads it from its `Disk`.
    pub(crate) fn set_free_space(&self, free_space: FreeSpace) {
        match self {
            Running::Plain(_) => {}
            Running::FullBroker(process) => process.set_free_space(free_space),
        }
    }

    /// The epoch that this broker serves as leader.
    #[must_use]
    pub fn serves(&self) -> Option<Epoch> {
        match self {
            Running::Plain(process) => process.replica.serving_epoch(),
            Running::FullBroker(process) => process.serves(),
        }
    }

    /// Whether this broker hosts a replica of the queue.
    #[must_use]
    pub fn hosts(&self) -> bool {
        match self {
            Running::Plain(process) => process.hosts(),
            Running::FullBroker(process) => process.replica().is_some(),
        }
    }

    /// Whether a snapshot is being installed.
    #[must_use]
    pub fn is_installing(&self) -> bool {
        match self {
            Running::Plain(process) => process.installing,
            Running::FullBroker(process) => process.installs(),
        }
    }

    /// The log as the process sees it, including unsynced writes.
    #[must_use]
    pub fn log(&self) -> Image {
        match self {
            Running::Plain(process) => process.log.clone(),
            Running::FullBroker(process) => process.log(),
        }
    }
}
