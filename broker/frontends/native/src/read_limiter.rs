//! Inbound backpressure and frame timeouts. A frame must complete in time once it has started, and
//! a large frame needs a memory reservation before it is read. Reading pauses while the broker
//! holds too many publishes or the client has too many unread responses.
//!
//! *Invariant:* across all connections, partial frames take at most the pool for large frames plus
//! each connection's own read buffer, for which the initial allowance is [`UNRESERVED_FRAME_BYTES`].

use std::future::pending;
use std::sync::Arc;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::frame::LENGTH_BYTES;
use bellwether_shard::telemetry::memory::{
    MemoryCharge, Pool, UPLOAD_RETRY_INTERVAL, Upload, Uploader,
};
use bellwether_shard::telemetry::metrics::Metrics;
use bytes::BytesMut;
use tokio::time::{Duration, Instant, sleep_until};

/// Frames up to this size need no reservation, even on a new connection: 10,000 partial frames of
/// this size cost little memory.
pub(super) const UNRESERVED_FRAME_BYTES: usize = 8 * 1024;

/// Minimum transfer rate for a large frame, on top of the base frame timeout. Slower than any
/// usable network, but fast enough that reservations are eventually released.
const FRAME_BYTES_PER_SECOND: u64 = 256 * 1024;

/// How long a frame may hold a reservation while others wait for the budget, plus one second per
/// [`CONTENDED_BYTES_PER_SECOND`] bytes of the frame.
const CONTENDED_TIMEOUT: Duration = Duration::from_secs(1);

/// See [`CONTENDED_TIMEOUT`].
const CONTENDED_BYTES_PER_SECOND: u64 = 8 * 1024 * 1024;

/// Approximate memory of an unanswered request, including its payload and its task.
const REQUEST_BYTES: u64 = 4 * 1024;

/// Decides when one connection may be read, and accounts for its inbound memory.
pub(super) struct ReadLimiter {
    uploader: Uploader,
    timeout: Duration,
    /// When the partial frame's first byte arrived, or when its reservation was granted.
    frame_started_at: Option<Instant>,
    /// Total size of the partial frame, or 0 if its length prefix has not arrived.
    frame_bytes: usize,
    /// The reservation of a large frame, which may be waiting.
    upload: Option<Upload>,
    /// When the reservation is next retried, or checked for whether it blocks others.
    upload_check_at: Instant,
    blocks_others: bool,
    /// While set, incoming data stays in the socket.
    paused: bool,
    /// The read buffer, excluding the part covered by a reservation.
    buffer_memory: MemoryCharge,
    request_memory: MemoryCharge,
}

/// Why a partial frame timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TimeoutCause {
    /// The client sent it too slowly.
    Slow,
    /// The client sent it too slowly while other connections were waiting for the budget.
    Contended,
    /// No reservation became available.
    NoBudget,
}

impl ReadLimiter {
    pub fn new(metrics: &Arc<Metrics>, uploader: Uploader, timeout: Duration) -> ReadLimiter {
        ReadLimiter {
            uploader,
            timeout,
            frame_started_at: None,
            frame_bytes: 0,
            upload: None,
            upload_check_at: Instant::now(),
            blocks_others: false,
            paused: false,
            buffer_memory: MemoryCharge::new(metrics, Pool::Connections, 0),
            request_memory: MemoryCharge::new(metrics, Pool::Requests, 0),
        }
    }

    /// Inspects what remains in the buffer after all complete frames were decoded. `taken` is
    /// whether there were any. Frames of up to `free` bytes need no reservation.
    pub fn track_partial_frame(&mut self, read_buffer: &BytesMut, taken: bool, free: usize) {
        if taken || read_buffer.is_empty() {
            self.frame_started_at = None;
            self.frame_bytes = 0;
            self.upload = None;
            self.blocks_others = false;
        }
        if !read_buffer.is_empty() {
            self.frame_started_at.get_or_insert_with(Instant::now);
            if let Some(length) = read_buffer.first_chunk::<LENGTH_BYTES>() {
                self.frame_bytes = LENGTH_BYTES + u32::from_be_bytes(*length) as usize;
            }
            if self.frame_bytes > free.max(UNRESERVED_FRAME_BYTES) && self.upload.is_none() {
                self.reserve_frame();
            }
        }
        self.update_memory(read_buffer);
    }

    /// Updates the memory accounting without inspecting the buffer's contents.
    pub fn update_memory(&mut self, read_buffer: &BytesMut) {
        let reserved = self.upload.as_ref().map_or(0, Upload::bytes);
        self.buffer_memory.set((read_buffer.capacity() as u64).saturating_sub(reserved));
    }

    fn reserve_frame(&mut self) {
        let now = Instant::now();
        self.upload_check_at = now + UPLOAD_RETRY_INTERVAL;
        if !self.upload.insert(self.uploader.begin()).reserve(self.frame_bytes as u64) {
            self.frame_started_at = Some(now);
        }
    }

    /// Waits until the reservation is granted or, if one is held, until it starts or stops blocking
    /// others. Cancel-safe.
    pub async fn room(&mut self) {
        let Some(upload) = &mut self.upload else { return pending().await };
        loop {
            sleep_until(self.upload_check_at).await;
            self.upload_check_at = Instant::now() + UPLOAD_RETRY_INTERVAL;
            if upload.is_waiting() {
                if upload.reserve(self.frame_bytes as u64) {
                    self.frame_started_at = Some(Instant::now());
                    return;
                }
            } else if upload.blocks_others() != self.blocks_others {
                self.blocks_others = !self.blocks_others;
                return;
            }
        }
    }

    /// Whether the socket may be read now.
    pub fn may_read(&self) -> bool {
        !self.paused && !self.is_waiting()
    }

    fn is_waiting(&self) -> bool {
        self.upload.as_ref().is_some_and(Upload::is_waiting)
    }

    /// Pauses or resumes reading. Returns `true` if this call resumed it.
    pub fn set_paused(&mut self, paused: bool) -> bool {
        let resumed = self.paused && !paused;
        if resumed && self.frame_started_at.is_some() {
            self.frame_started_at = Some(Instant::now());
        }
        self.paused = paused;
        resumed
    }

    /// The deadline of the partial frame, if there is one and reading is not paused.
    pub fn deadline(&self) -> Option<Instant> {
        let begun = self.frame_started_at.filter(|_| !self.paused)?;
        let length = self.frame_bytes as u64;
        let timeout = match self.timeout_cause() {
            TimeoutCause::NoBudget => self.timeout,
            TimeoutCause::Slow => {
                self.timeout + Duration::from_secs(length / FRAME_BYTES_PER_SECOND)
            }
            TimeoutCause::Contended => {
                CONTENDED_TIMEOUT + Duration::from_secs(length / CONTENDED_BYTES_PER_SECOND)
            }
        };
        Some(begun + timeout)
    }

    fn timeout_cause(&self) -> TimeoutCause {
        match (self.is_waiting(), self.blocks_others) {
            (true, _) => TimeoutCause::NoBudget,
            (false, true) => TimeoutCause::Contended,
            (false, false) => TimeoutCause::Slow,
        }
    }

    pub fn count_requests(&mut self, requests: usize) {
        self.request_memory.set(requests as u64 * REQUEST_BYTES);
    }

    /// The error that closes a connection whose frame timed out.
    pub fn timeout_error(&self) -> ErrorBody {
        let (bytes, timeout) = (self.frame_bytes, self.timeout.as_secs_f32());
        let text = match self.timeout_cause() {
            TimeoutCause::Slow => format!(
                "a frame of {bytes} bytes is still incomplete after {timeout} s plus 1 s per 256 \
                 KiB; send frames without pauses, and use smaller frames on a slow network \
                 (frame-timeout)"
            ),
            TimeoutCause::Contended => format!(
                "a frame of {bytes} bytes is still incomplete after {} s plus 1 s per 8 MiB, while \
                 other clients wait for the memory reserved for it; send frames without pauses, or \
                 send smaller frames",
                CONTENDED_TIMEOUT.as_secs()
            ),
            TimeoutCause::NoBudget => format!(
                "there was no memory for a frame of {bytes} bytes within {timeout} s because other \
                 clients have incomplete large frames; retry, send smaller frames, or use another \
                 broker (frame-timeout, memory-limit)"
            ),
        };
        ErrorBody::not_done(ErrorCode::FrameTimeout, text)
    }
}
