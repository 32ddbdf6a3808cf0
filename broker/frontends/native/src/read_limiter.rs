//! Inbound backpressure and frame timeouts. A frame must keep arriving once it has started, and the
//! buffer of a large frame needs a memory reservation before more is read. Reading pauses while the
//! broker holds too many publishes or the client has too many unread responses.

use std::future::pending;
use std::sync::Arc;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::frame::LENGTH_BYTES;
use bellwether_protocol::pace::Pace;
use bellwether_telemetry::memory::{MemoryCharge, MemoryRetry, Pool, Upload, Uploader};
use bellwether_telemetry::metrics::Metrics;
use bytes::BytesMut;
use tokio::time::{Duration, Instant, sleep_until};

/// Frames up to this size need no reservation, even on a new connection: 10,000 partial frames of
/// this size cost little memory.
pub(super) const UNRESERVED_FRAME_BYTES: usize = 8 * 1024;

/// A reservation covers what has arrived, and as much again for the next read, up to this size.
const RESERVED_AHEAD_BYTES_MAX: usize = 256 * 1024;

/// Approximate memory of an unanswered request, including its payload and its task.
const REQUEST_BYTES: u64 = 4 * 1024;

/// Decides when one connection may be read, and accounts for its inbound memory.
pub(super) struct ReadLimiter {
    uploader: Uploader,
    timeout: Duration,
    /// Set while there is a partial frame. It also bounds a wait for memory.
    pace: Option<Pace>,
    /// Total size of the partial frame, or 0 if its length prefix has not arrived.
    frame_bytes: usize,
    /// The reservation of a large frame, which may be waiting.
    upload: Option<Upload>,
    /// What the reservation must cover before more is read.
    wanted_bytes: u64,
    /// When the reservation is next retried.
    upload_check_at: Instant,
    retry: MemoryRetry,
    /// Whether the connection has a producer. No other has frames that wait for publishes.
    pub has_producers: bool,
    /// While set, incoming data stays in the socket.
    paused: bool,
    /// The read buffer, excluding the part covered by a reservation.
    buffer_memory: MemoryCharge,
    request_memory: MemoryCharge,
}

impl ReadLimiter {
    pub fn new(metrics: &Arc<Metrics>, uploader: Uploader, timeout: Duration) -> ReadLimiter {
        ReadLimiter {
            uploader,
            timeout,
            pace: None,
            frame_bytes: 0,
            upload: None,
            wanted_bytes: 0,
            upload_check_at: Instant::now(),
            retry: MemoryRetry::default(),
            has_producers: false,
            paused: false,
            buffer_memory: MemoryCharge::new(metrics, Pool::Connections, 0),
            request_memory: MemoryCharge::new(metrics, Pool::Connections, 0),
        }
    }

    /// Inspects what remains in the buffer after all complete frames were decoded. `taken` is
    /// whether there were any. Frames of up to `free` bytes need no reservation.
    pub fn track_partial_frame(&mut self, read_buffer: &BytesMut, taken: bool, free: usize) {
        if taken || read_buffer.is_empty() {
            self.pace = None;
            self.frame_bytes = 0;
            self.upload = None;
        }
        if !read_buffer.is_empty() {
            let now = Instant::now().into_std();
            let arrived = read_buffer.len() as u64;
            self.pace.get_or_insert(Pace::new(self.timeout, now, arrived)).record(now, arrived);
            if let Some(length) = read_buffer.first_chunk::<LENGTH_BYTES>() {
                self.frame_bytes = LENGTH_BYTES + u32::from_be_bytes(*length) as usize;
            }
            if self.frame_bytes > free.max(UNRESERVED_FRAME_BYTES) && !self.is_waiting() {
                let ahead = read_buffer.len().min(RESERVED_AHEAD_BYTES_MAX);
                self.wanted_bytes = (read_buffer.len() + ahead).min(self.frame_bytes) as u64;
                self.reserve_buffer();
            }
        }
        self.update_memory(read_buffer);
    }

    /// Updates the memory accounting without inspecting the buffer's contents.
    pub fn update_memory(&mut self, read_buffer: &BytesMut) {
        let reserved = self.upload.as_ref().map_or(0, Upload::bytes);
        // The spare capacity behind a large frame is new, and takes no memory until it is written.
        let used = if reserved > 0 { read_buffer.len() } else { read_buffer.capacity() };
        self.buffer_memory.set((used as u64).saturating_sub(reserved));
    }

    fn reserve_buffer(&mut self) {
        let upload = self.upload.get_or_insert_with(|| self.uploader.begin());
        upload.holds_messages = self.has_producers;
        if !upload.grow(self.wanted_bytes, self.frame_bytes as u64) {
            self.upload_check_at = self.uploader.retry_at(&mut self.retry);
            self.restart_timeout();
        }
    }

    fn restart_timeout(&mut self) {
        if let Some(pace) = &mut self.pace {
            pace.excuse_until(Instant::now().into_std());
        }
    }

    /// Waits until a reservation that is waiting is granted, or is found to wait for the broker's
    /// publishes. That wait is backpressure, and restarts the timeout too. Cancel-safe.
    pub async fn room(&mut self) {
        let Some(upload) = self.upload.as_mut().filter(|upload| upload.is_waiting()) else {
            return pending().await;
        };
        while upload.is_waiting() {
            sleep_until(self.upload_check_at).await;
            self.upload_check_at = self.uploader.retry_at(&mut self.retry);
            upload.grow(self.wanted_bytes, self.frame_bytes as u64);
            if upload.waits_for_publishes(self.frame_bytes as u64) {
                break;
            }
        }
        self.restart_timeout();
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
        if resumed {
            self.restart_timeout();
        }
        self.paused = paused;
        resumed
    }

    /// The deadline of the partial frame, if there is one and reading is not paused.
    pub fn deadline(&self) -> Option<Instant> {
        let pace = self.pace.as_ref().filter(|_| !self.paused)?;
        Some(pace.deadline().into())
    }

    pub fn count_requests(&mut self, requests: usize) {
        self.request_memory.set(requests as u64 * REQUEST_BYTES);
    }

    /// The error that closes a connection whose frame timed out.
    pub fn timeout_error(&self) -> ErrorBody {
        let (bytes, timeout) = (self.frame_bytes, self.timeout.as_secs_f32());
        let text = if self.is_waiting() {
            format!(
                "there was no memory for a frame of {bytes} bytes within {timeout} s because other \
                 clients have incomplete large frames; retry, send smaller frames, or use another \
                 broker (frame-timeout, memory-limit)"
            )
        } else {
            format!(
                "a frame of {bytes} bytes arrived at less than 1 kB a second for {timeout} s; send \
                 frames without pauses (frame-timeout)"
            )
        };
        ErrorBody::not_done(ErrorCode::FrameTimeout, text)
    }
}
