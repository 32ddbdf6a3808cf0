//! The memory of a connection's input: its read buffer and its channels' backlogs.
//!
//! Publishes that wait for memory count toward the memory alarm. Unless they stayed in the sockets,
//! enough of them would keep the alarm on forever. While memory is short, an incomplete body frame
//! is an upload too, so that a burst on many connections is read a few frames at a time.

use std::sync::Arc;

use bellwether_amqp::body_channel;
use bellwether_telemetry::memory::{MemoryCharge, Pool, SMALL_MESSAGE_BYTES_MAX, is_near_reserve};
use bellwether_telemetry::metrics::Metrics;
use bytes::BytesMut;

use super::Connection;

/// The largest read while the memory pool of the read buffers is full.
const READ_BYTES_LOW_MEMORY: usize = 16 * 1024;

pub(super) struct InputMemory {
    charge: MemoryCharge,
    /// A buffer's capacity leaves out the frames that were taken from it, which stay allocated.
    peak_capacity: usize,
    /// Whether the incomplete frame has its memory, if it is an upload.
    has_frame_memory: Option<bool>,
}

impl InputMemory {
    pub fn new(metrics: &Arc<Metrics>) -> InputMemory {
        let charge = MemoryCharge::new(metrics, Pool::Connections, 0);
        InputMemory { charge, peak_capacity: 0, has_frame_memory: None }
    }

    /// Whether the rest of a frame must stay in the socket for now.
    pub fn is_waiting(&self) -> bool {
        self.has_frame_memory == Some(false)
    }
}

impl Connection {
    /// Whether frames wait in a channel, and there is no memory for more. Any wait counts, because
    /// the backlogs could raise the alarm. A body that has begun is always read: it holds memory
    /// that others wait for.
    pub(super) fn lacks_input_memory(&self) -> bool {
        let cx = &self.cx;
        cx.backlog_bytes > 0 && self.is_memory_short() && !cx.has_partial_body()
    }

    /// A consumer is read for longer, because its acks may be what the waiting publishes need.
    fn is_memory_short(&self) -> bool {
        let metrics = &self.cx.client.service.metrics;
        metrics.memory.is_full(Pool::Connections) || is_near_reserve(metrics) && !self.cx.consumes()
    }

    pub(super) fn account_input(&mut self) {
        let is_short = self.is_memory_short();
        let is_small = self.socket.input.len() as u64 <= SMALL_MESSAGE_BYTES_MAX;
        if self.lacks_input_memory() && self.socket.has_grown() {
            self.socket.shrink();
        } else if is_short {
            self.socket.limit_read(READ_BYTES_LOW_MEMORY);
            if is_small && self.input.peak_capacity > 4 * READ_BYTES_LOW_MEMORY {
                self.socket.input = BytesMut::from(&self.socket.input[..]);
                self.input.peak_capacity = 0;
            }
        }
        let is_upload = !is_small && (is_short || self.input.has_frame_memory.is_some());
        self.input.has_frame_memory = is_upload.then(|| self.reserve_body_frame()).flatten();
        let capacity = self.socket.input.capacity();
        self.input.peak_capacity = self.input.peak_capacity.max(capacity);
        let buffer = if self.input.has_frame_memory == Some(true) { 0 } else { capacity };
        self.input.charge.set((buffer + self.cx.backlog_bytes) as u64);
    }

    fn reserve_body_frame(&mut self) -> Option<bool> {
        let number = body_channel(&self.socket.input).filter(|_| self.waiting_publish.is_none())?;
        let channel = self.channels.get_mut(&number)?;
        // The body's timeout begins or pauses.
        self.touched.insert(number);
        channel.reserve_body_frame(self.socket.input.len(), &self.cx)
    }
}
