//! The memory of a connection's input: its read buffer and its channels' backlogs.
//!
//! Publishes that wait for memory count toward the memory alarm. Unless they stayed in the sockets,
//! enough of them would keep the alarm on forever.

use bellwether_telemetry::memory::{Pool, is_at_reserve};

use super::Connection;

/// The largest read while the memory pool of the read buffers is full.
const READ_BYTES_LOW_MEMORY: usize = 16 * 1024;

impl Connection {
    /// Whether frames wait in a channel, and there is no memory for more. Any wait counts, because
    /// the backlogs could raise the alarm. A body that has begun is always read: it holds memory
    /// that others wait for.
    pub(super) fn lacks_input_memory(&self) -> bool {
        let cx = &self.cx;
        cx.backlog_bytes > 0 && self.is_memory_short() && !cx.has_partial_body()
    }

    fn is_memory_short(&self) -> bool {
        let metrics = &self.cx.client.service.metrics;
        metrics.memory.is_full(Pool::Connections) || is_at_reserve(metrics)
    }

    pub(super) fn account_input(&mut self) {
        if self.lacks_input_memory() && self.socket.has_grown() {
            self.socket.shrink();
        } else if self.is_memory_short() {
            self.socket.limit_read(READ_BYTES_LOW_MEMORY);
        }
        self.input_memory.set((self.socket.input.capacity() + self.cx.backlog_bytes) as u64);
    }
}
