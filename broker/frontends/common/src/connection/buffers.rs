//! The memory of a connection's input and output, and when reading and deliveries pause.

use std::sync::Arc;
use std::time::Instant;

use bellwether_cluster::config::BrokerConfig;
use bellwether_telemetry::memory::{MemoryCharge, Pool, Uploader};
use bellwether_telemetry::metrics::Metrics;
use bytes::BytesMut;

use super::{Connection, Ending};
use crate::partial_frame::PartialFrame;

/// The largest read, and the largest while memory is short.
const READ_BYTES_MAX: usize = 64 * 1024;
const READ_BYTES_LOW_MEMORY: usize = 4 * 1024;
/// Bytes of answers that may follow a full output before reading pauses. Reading cannot pause at
/// once, because a blocking client reads nothing until its own write has finished.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// The same limit while the outbox memory pool is full.
const ANSWER_BYTES_LOW_MEMORY: usize = 16 * 1024;

pub(super) struct Buffers {
    pub large: PartialFrame,
    input: MemoryCharge,
    /// The length of the output when it became full.
    full_at: Option<usize>,
}

impl Buffers {
    pub fn new(metrics: &Arc<Metrics>, uploader: Uploader, config: &BrokerConfig) -> Buffers {
        Buffers {
            large: PartialFrame::new(metrics, uploader, config),
            input: MemoryCharge::new(metrics, Pool::Connections, 0),
            full_at: None,
        }
    }
}

impl Connection {
    /// Whether deliveries must wait for the socket.
    pub fn is_output_full(&self) -> bool {
        self.output_memory.is_full(&self.output)
    }

    pub fn uploader(&self) -> Uploader {
        self.buffers.large.uploader().clone()
    }

    /// The largest frame that the client may send.
    pub fn frame_bytes_max(&self) -> usize {
        usize::try_from(self.config.limits.frame_bytes_max).unwrap_or(usize::MAX)
    }

    /// Charges the input. Returns whether there is memory to read more.
    pub(super) fn account_input(&mut self) -> Result<bool, Ending> {
        let is_low = self.buffers.large.is_memory_short();
        self.socket.limit_read(if is_low { READ_BYTES_LOW_MEMORY } else { READ_BYTES_MAX });
        let Buffers { large, input, .. } = &mut self.buffers;
        let socket = &mut self.socket;
        let bytes = socket.input.len() as u64;
        if bytes < large.bytes() / 2 {
            // The rest of the input would keep the large frame's allocation alive.
            socket.input = BytesMut::from(&socket.input[..]);
        }
        if !self.is_reading || self.publishing.is_blocked {
            large.restart();
        }
        // A WebSocket message on a slow link can take longer than the client may be silent.
        if let tunneled @ 1.. = large.uploader().take_tunneled() {
            socket.received += tunneled;
            socket.read_at = Instant::now();
        }
        let has_memory = large.update(bytes).map_err(|text| Ending::Limit(text.to_owned()))?;
        large.check_pace(socket.received).map_err(|text| Ending::Limit(text.to_owned()))?;
        let is_charged_as_large_frame = large.bytes() > 0;
        input.set(if is_charged_as_large_frame { 0 } else { socket.input.capacity() as u64 });
        Ok(has_memory && bytes < 2 * self.config.limits.frame_bytes_max)
    }

    /// Frees a large read buffer, and its charge, before the connection sleeps.
    pub(super) fn free_empty_input(&mut self) {
        self.socket.free_empty_input();
        if self.socket.input.is_empty() {
            self.buffers.input.set(self.socket.input.capacity() as u64);
        }
    }

    /// Charges the output. Returns whether it has room for the answers to more input.
    pub(super) fn account_output(&mut self) -> bool {
        self.output_memory.shrink(&mut self.output);
        if self.output.is_empty() && self.output_memory.is_oversized() {
            self.output_memory.free(&mut self.output);
        }
        self.output_memory.account(&mut self.output, self.socket.written);
        if !self.is_output_full() {
            self.buffers.full_at = None;
            self.client.inbox_budget.caught_up();
            return true;
        }
        let full_at = *self.buffers.full_at.get_or_insert(self.output.len());
        let answer_bytes = self.output.len().saturating_sub(full_at);
        let answer_bytes_max =
            if self.output_memory.is_low() { ANSWER_BYTES_LOW_MEMORY } else { ANSWER_BYTES_MAX };
        answer_bytes < answer_bytes_max
    }

    /// Fails if the client was evicted. Nothing more is then written to it.
    pub(super) fn check_evicted(&mut self) -> Result<(), Ending> {
        if !self.output_memory.is_evicted() {
            return Ok(());
        }
        self.socket.is_broken = true;
        self.output_memory.free(&mut self.output);
        let text = "the client does not read, and others wait for the memory (memory-limit)";
        Err(Ending::Limit(text.to_owned()))
    }

    /// Notes that the socket has taken output, after which deliveries may fill it again.
    pub(super) fn note_write(&mut self) {
        if !self.is_output_full() {
            self.buffers.full_at = None;
        }
    }

    /// Frees both buffers of a connection whose socket is closed.
    pub(super) fn free_buffers(&mut self) {
        self.output_memory.free(&mut self.output);
        self.socket.input = BytesMut::new();
        self.buffers = Buffers::new(&self.client.service.metrics, self.uploader(), &self.config);
    }
}
