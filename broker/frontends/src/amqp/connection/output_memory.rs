//! The memory of a connection's output: charges it to the outbox pool, reports the client's progress
//! and frees it when the broker evicts a stalled client.

use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::relay::InboxBudget;
use bellwether_shard::telemetry::memory::{ClientOutput, MemoryCharge, Pool};
use bellwether_shard::telemetry::metrics::Gauge;
use bytes::BytesMut;

use super::Connection;
use super::close::Ending;
use super::context::{Context, Inbox};

pub(super) struct OutputMemory {
    charge: MemoryCharge,
    progress: Arc<Progress>,
}

/// What the memory monitor sees of the connection.
struct Progress {
    unwritten: Gauge,
    written: Gauge,
    budget: Arc<InboxBudget>,
    inbox: Arc<Inbox>,
}

impl OutputMemory {
    pub fn new(cx: &Context) -> OutputMemory {
        let metrics = &cx.client.service.metrics;
        let progress = Arc::new(Progress {
            unwritten: Gauge::default(),
            written: Gauge::default(),
            budget: Arc::clone(&cx.client.inbox_budget),
            inbox: Arc::clone(&cx.inbox),
        });
        metrics.memory.clients.track(&progress);
        OutputMemory { charge: MemoryCharge::new(metrics, Pool::Outboxes, 0), progress }
    }
}

impl Connection {
    /// Charges the buffer's peak capacity, because its written part stays allocated.
    pub(super) fn account_output(&mut self) {
        let OutputMemory { charge, progress } = &mut self.output_memory;
        charge.set(charge.bytes().max(self.cx.output.capacity() as u64));
        progress.unwritten.set(self.cx.output.len() as u64);
        progress.written.set(self.socket.written);
    }

    /// Keeps a drained buffer for reuse, unless memory is short.
    pub(super) fn shrink_output(&mut self) {
        if self.cx.output.is_empty()
            && self.cx.client.service.metrics.memory.is_full(Pool::Outboxes)
        {
            self.free_output();
        }
    }

    pub(super) fn free_output(&mut self) {
        (self.cx.output, self.cx.delivery_bytes) = (BytesMut::new(), 0);
        self.output_memory.charge.set(0);
        self.output_memory.progress.unwritten.set(0);
    }

    /// An evicted client gets no `connection.close`, which would wait behind what it does not read.
    pub(super) fn check_evicted(&self) -> Result<(), Ending> {
        let client = &self.cx.client;
        if !client.inbox_budget.is_revoked() {
            return Ok(());
        }
        let text = "the client does not read its deliveries, and others wait for the memory; lower its prefetch or raise memory-limit";
        client
            .service
            .connection_failed(&Exception::new(ReplyCode::ConnectionForced, text), client);
        Err(Ending::Disconnected)
    }
}

impl ClientOutput for Progress {
    fn unread_bytes(&self) -> u64 {
        self.unwritten.get() + self.budget.bytes()
    }

    fn written_bytes(&self) -> u64 {
        self.written.get()
    }

    fn evict(&self) {
        self.budget.revoke();
        self.inbox.arrived.notify_one();
    }
}
