//! Ownership: only the connection that declared an exclusive queue may read, bind, purge or delete
//! it. Anyone with the permission may publish to it, and see its counts.

use std::collections::HashMap;

use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::QueueName;
use bellwether_shard::names::{QueueKind, ephemeral};
use parking_lot::MutexGuard;

use crate::audit_event::AuditEvent;
use crate::{Admission, Refusal, Rule, WayIn};

pub(crate) type OwnedQueues = HashMap<QueueId, OwnedQueue>;

/// An exclusive queue of a connection.
pub struct OwnedQueue {
    /// The incarnation whose session holds its znodes.
    pub incarnation: Option<BrokerIncarnation>,
    /// The options as they were requested.
    pub options: Box<QueueOptions>,
}

impl Admission {
    /// The connection's exclusive queues. Some may have expired or deleted themselves.
    pub fn owned_queues(&self) -> MutexGuard<'_, HashMap<QueueId, OwnedQueue>> {
        self.connection.owned.lock()
    }

    /// Admits one more exclusive queue.
    pub fn one_more_exclusive_queue(&self) -> Result<(), Refusal> {
        let mut owned = self.owned_queues();
        if owned.len() >= self.connection.consumers_max {
            owned.retain(|queue, _| {
                self.declarations().is_create_deferred(*queue)
                    || self.catalog().effective_queue(*queue).is_some()
            });
        }
        self.one_more("exclusive queues", owned.len())
    }

    /// Whether the queue is exclusive to another connection.
    #[must_use]
    pub fn is_foreign(&self, queue: QueueId) -> bool {
        QueueKind::of(queue).is_ephemeral() && !self.owned_queues().contains_key(&queue)
    }

    /// Admits the use of a queue once its name is resolved.
    pub fn use_queue(&self, queue: QueueId, name: &QueueName) -> Result<(), Refusal> {
        let checked = self.check_owner(queue, name);
        checked.map_err(|refusal| self.refuse(&AuditEvent::new("use queue", name), refusal))
    }

    /// The refusal for an exclusive queue of another connection, in RabbitMQ's words. Its Java
    /// client recovers the queue only if it finds both the first and the last clause.
    #[must_use]
    pub fn locked(&self, name: &QueueName) -> Refusal {
        let text = format!(
            "cannot obtain exclusive access to locked queue '{name}' in vhost '{}'. It was \
             declared on another connection, or the exclusive property value does not match that \
             of the original declaration",
            self.host()
        );
        Rule::Ownership.refusal(ErrorCode::NotAllowed, text)
    }

    pub(crate) fn check_owner_by_name(&self, name: &QueueName) -> Result<(), Refusal> {
        let unwritten = || {
            let queue = ephemeral::named(name.as_str())?;
            self.declarations().is_create_deferred(queue).then_some(queue)
        };
        match self.catalog().queue_named(self.host(), name).or_else(unwritten) {
            Some(queue) => self.check_owner(queue, name),
            None => Ok(()),
        }
    }

    fn check_owner(&self, queue: QueueId, name: &QueueName) -> Result<(), Refusal> {
        if !self.is_foreign(queue) {
            return Ok(());
        }
        // A native client may own the queue through its connection to that broker.
        let is_elsewhere = ephemeral::broker(queue) != self.catalog().me();
        if is_elsewhere && self.connection.way_in == WayIn::Native {
            let error = self.catalog().not_leader(queue, name);
            return Err(Refusal { rule: Rule::Ownership, error });
        }
        Err(self.locked(name))
    }
}
