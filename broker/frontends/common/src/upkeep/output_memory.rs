//! The memory of a connection's output: charges it to the outbox pool, decides when deliveries must
//! wait, and reports the client's progress to the memory monitor, which evicts stalled clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bellwether_cluster::relay::InboxBudget;
use bellwether_telemetry::memory::{ClientOutput, MemoryCharge, Pool};
use bellwether_telemetry::metrics::{Gauge, Metrics};
use bytes::BytesMut;

use crate::topology::Client;

/// Unwritten bytes at which deliveries pause. One run may cross the limit.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// An output buffer only grows beyond this size for unusually large messages.
const OVERSIZED_BYTES: u64 = 8 * OUTPUT_BYTES_MAX as u64;

/// The connection keeps the output buffer itself, so that its encoders write to it directly.
pub struct OutputMemory {
    metrics: Arc<Metrics>,
    charge: MemoryCharge,
    progress: Arc<Progress>,
}

/// What the memory monitor sees of the connection.
struct Progress {
    unwritten: Gauge,
    written: Gauge,
    budget: Arc<InboxBudget>,
    must_shed: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl OutputMemory {
    /// `wake` must make the connection's task call [`OutputMemory::is_evicted`] and
    /// [`OutputMemory::account`], and not block.
    pub fn new(client: &Client, wake: impl Fn() + Send + Sync + 'static) -> OutputMemory {
        let metrics = &client.service.metrics;
        let progress = Arc::new(Progress {
            unwritten: Gauge::default(),
            written: Gauge::default(),
            budget: Arc::clone(&client.inbox_budget),
            must_shed: AtomicBool::new(false),
            wake: Box::new(wake),
        });
        metrics.memory.clients.track(&progress);
        client.inbox_budget.follow_output();
        OutputMemory {
            metrics: Arc::clone(metrics),
            charge: MemoryCharge::new(metrics, Pool::Outboxes, 0),
            progress,
        }
    }

    /// Whether the pool that the outputs of all connections share is full.
    pub fn is_low(&self) -> bool {
        self.metrics.memory.is_full(Pool::Outboxes)
    }

    /// Whether deliveries must wait for the socket. When memory is low they go one run at a time.
    pub fn is_full(&self, output: &BytesMut) -> bool {
        output.len() >= OUTPUT_BYTES_MAX || (!output.is_empty() && self.is_low())
    }

    /// Whether the buffer is much larger than ordinary deliveries need.
    pub fn is_oversized(&self) -> bool {
        self.charge.bytes() > OVERSIZED_BYTES
    }

    /// Whether the memory monitor has evicted the client. The connection must then close without
    /// sending a reason, which would wait behind the output that the client does not read.
    pub fn is_evicted(&self) -> bool {
        self.progress.budget.is_revoked()
    }

    /// Charges the buffer's peak capacity, because its written part stays allocated. `written` is
    /// the number of bytes that the socket has accepted so far.
    pub fn account(&mut self, output: &mut BytesMut, written: u64) {
        let must_shed = &self.progress.must_shed;
        if must_shed.load(Ordering::Relaxed) && must_shed.swap(false, Ordering::Relaxed) {
            self.shed(output);
        }
        let peak_capacity = self.charge.bytes().max(output.capacity() as u64);
        self.charge.set(peak_capacity);
        self.progress.unwritten.set(output.len() as u64);
        self.progress.written.set(written);
    }

    /// Keeps only the unwritten output of a client that does not read.
    fn shed(&mut self, output: &mut BytesMut) {
        if !self.is_full(output) {
            return;
        }
        self.progress.budget.shed();
        if self.charge.bytes() > (output.len() + output.len() / 8) as u64 {
            *output = BytesMut::from(&output[..]);
            self.charge.set(0);
        }
    }

    /// Frees a drained buffer if memory is low. Otherwise the buffer is kept for reuse.
    pub fn shrink(&mut self, output: &mut BytesMut) {
        if output.is_empty() && self.is_low() {
            self.free(output);
        }
    }

    /// Discards the output and releases its memory.
    pub fn free(&mut self, output: &mut BytesMut) {
        *output = BytesMut::new();
        self.charge.set(0);
        self.progress.unwritten.set(0);
    }
}

impl ClientOutput for Progress {
    fn unread_bytes(&self) -> u64 {
        self.unwritten.get() + self.budget.bytes()
    }

    fn written_bytes(&self) -> u64 {
        self.written.get()
    }

    fn shed(&self) {
        self.must_shed.store(true, Ordering::Relaxed);
        (self.wake)();
    }

    fn evict(&self) {
        self.budget.revoke();
        (self.wake)();
    }
}
