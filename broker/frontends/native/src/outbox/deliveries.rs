//! Backpressure on deliveries. The limits hold for the whole connection, however many consumers it
//! has: `outbox-bytes-max` of unwritten deliveries, and twice that in disk reads. One message per
//! shard may cross each limit. Each read also needs one of the broker's delivery permits.

use std::sync::Arc;

use bellwether_telemetry::memory::ClientOutput;

use super::{ClientConsumer, Delivery, Item, Outbox, OutboxState, Pool};

/// A disk read that counts against its connection and the broker until this is dropped.
pub(crate) struct PendingRead {
    outbox: Arc<Outbox>,
    bytes: usize,
}

impl Outbox {
    /// Whether a shard may prepare a delivery. If not, the consumer is resumed once it may.
    pub fn has_capacity_for(&self, consumer: Arc<ClientConsumer>) -> bool {
        let mut waiting = self.waiting();
        let has_capacity = waiting.delivery_bytes < self.delivery_bytes_max;
        if !has_capacity {
            waiting.paused_consumers.push(consumer);
        }
        has_capacity
    }

    /// Admits a disk read, in the order of the requests. Otherwise the consumer is resumed later.
    pub fn reserve_read(
        self: &Arc<Self>,
        consumer: Arc<ClientConsumer>,
        bytes: usize,
    ) -> Option<PendingRead> {
        let mut waiting = self.waiting();
        if waiting.abandoned {
            return None;
        }
        if waiting.reading_bytes / 2 >= self.delivery_bytes_max || !waiting.paused_reads.is_empty()
        {
            waiting.paused_reads.push(consumer);
            return None;
        }
        drop(waiting);
        if !consumer.take_permit(bytes as u64) {
            return None;
        }
        self.waiting().reading_bytes += bytes;
        self.metrics.memory.permits.reading.add(bytes as u64);
        Some(PendingRead { outbox: Arc::clone(self), bytes })
    }

    /// Resumes a consumer that waited for a permit, as soon as this outbox has capacity.
    pub fn resume(&self, consumer: Arc<ClientConsumer>) {
        let mut waiting = self.waiting();
        if !waiting.abandoned {
            waiting.paused_consumers.push(consumer);
        }
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Counts bytes that the socket has accepted.
    pub fn record_written(&self, bytes: usize) {
        self.written.add(bytes as u64);
        self.sent_bytes_meter().add(std::time::Instant::now(), bytes as u64);
    }

    /// Waits until the connection must close to free memory. Only the writer calls this.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }

    /// Queues a delivery. Returns `false` if the shard must pause until the outbox drains.
    pub fn deliver(&self, delivery: Delivery) -> bool {
        let mut waiting = self.waiting();
        if waiting.abandoned || waiting.overflowed {
            return false;
        }
        let bytes = delivery.bytes();
        waiting.delivery_bytes += bytes;
        self.charge_deliveries(bytes);
        let has_room = waiting.delivery_bytes < self.delivery_bytes_max();
        if !has_room {
            waiting.paused_consumers.push(Arc::clone(&delivery.outlet));
        }
        waiting.items.push_back(Item::Delivery(delivery));
        drop(waiting);
        self.arrived.notify_one();
        has_room
    }

    /// Releases `bytes` of deliveries that were written or dropped. Returns the consumers whose
    /// shards may resume.
    pub fn release_delivery_bytes(&self, bytes: usize) -> Vec<Arc<ClientConsumer>> {
        let mut waiting = self.waiting();
        let gone = bytes.min(waiting.delivery_bytes);
        waiting.delivery_bytes -= gone;
        self.discharge_deliveries(gone);
        self.take_resumed(&mut waiting)
    }

    /// Stops counting `bytes` of deliveries that wait for their lease, so that they do not block
    /// other queues. Returns the consumers whose shards may resume. Deferred bytes are still
    /// bounded, at one full outbox per queue, because a shard delivers nothing under an invalid
    /// lease.
    pub fn defer_delivery_bytes(&self, bytes: usize) -> Vec<Arc<ClientConsumer>> {
        self.release_delivery_bytes(bytes)
    }

    /// Counts `bytes` of deferred deliveries again once they can be written.
    pub fn restore_delivery_bytes(&self, bytes: usize) {
        let mut waiting = self.waiting();
        if !waiting.abandoned {
            waiting.delivery_bytes += bytes;
            self.charge_deliveries(bytes);
        }
    }

    /// Takes the paused consumers, if the outbox has drained to half of its limit.
    pub(super) fn take_resumed(&self, waiting: &mut OutboxState) -> Vec<Arc<ClientConsumer>> {
        if waiting.delivery_bytes > self.delivery_bytes_max() / 2 {
            return Vec::new();
        }
        self.resume_allowed(waiting);
        let mut resumed = std::mem::take(&mut waiting.paused_consumers);
        // The first one filled the outbox, and would do so again ahead of the others.
        let first = resumed.len().min(1);
        resumed.rotate_left(first);
        resumed
    }

    fn charge_deliveries(&self, bytes: usize) {
        self.metrics.memory.held(Pool::Outboxes).add(bytes as u64);
        if self.is_relay {
            self.metrics.memory.permits.relayed.add(bytes as u64);
        }
    }

    pub(super) fn discharge_deliveries(&self, bytes: usize) {
        self.metrics.memory.held(Pool::Outboxes).subtract(bytes as u64);
        if self.is_relay {
            self.metrics.memory.permits.relayed.subtract(bytes as u64);
        }
    }

    /// Delivery bytes at which shards pause. Zero while the shared pool is full, so every consumer
    /// still makes progress, one run at a time.
    fn delivery_bytes_max(&self) -> usize {
        if self.metrics.memory.is_full(Pool::Outboxes) { 0 } else { self.delivery_bytes_max }
    }
}

impl ClientOutput for Outbox {
    fn unread_bytes(&self) -> u64 {
        self.waiting().delivery_bytes as u64
    }

    fn written_bytes(&self) -> u64 {
        self.written.get()
    }

    fn evict(&self) {
        self.evicted.notify_one();
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        self.outbox.metrics.memory.permits.reading.subtract(self.bytes as u64);
        let mut waiting = self.outbox.waiting();
        waiting.reading_bytes = waiting.reading_bytes.saturating_sub(self.bytes);
        if waiting.reading_bytes <= self.outbox.delivery_bytes_max
            && !waiting.paused_reads.is_empty()
        {
            let mut resumable = std::mem::take(&mut waiting.paused_reads);
            waiting.paused_consumers.append(&mut resumable);
        } else if !waiting.allowance.has_waiting_consumers() {
            return;
        }
        drop(waiting);
        self.outbox.arrived.notify_one();
    }
}
