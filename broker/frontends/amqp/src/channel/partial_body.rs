//! A body while it arrives: its memory and its timeout. A body of one frame needs this only while
//! memory is short.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::pace::Pace;
use bellwether_telemetry::memory::Upload;

use crate::connection::Context;

/// How far the pool for large frames may be exceeded by connections that interleave bodies on
/// several channels. Their bodies cannot wait for each other.
const INTERLEAVE_FACTOR: u64 = 3;
/// How often a body beyond that pool checks whether it may go on.
const OVERDRAFT_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a body waits for memory before its client gets `connection.blocked`.
const ANNOUNCE_WAIT_AFTER: Duration = Duration::from_millis(500);

pub(super) struct PartialBody {
    size: usize,
    received: Vec<u8>,
    upload: Upload,
    state: State,
}

enum State {
    Reading {
        /// Measures the whole connection, because another channel's body may be ahead of this one.
        pace: Pace,
        checked_at: Instant,
        _counted: Arc<()>,
    },
    WaitingForMemory(MemoryWait),
}

/// A message's wait for memory.
pub(super) struct MemoryWait {
    since: Instant,
    /// Set once the client is to be told.
    _announced: Option<Arc<()>>,
}

impl MemoryWait {
    /// Continues `earlier`, or begins a wait.
    pub fn after(earlier: Option<&MemoryWait>, cx: &Context) -> MemoryWait {
        let since = earlier.map_or(cx.now, |wait| wait.since);
        let is_long = cx.now >= since + ANNOUNCE_WAIT_AFTER;
        MemoryWait { since, _announced: is_long.then(|| Arc::clone(&cx.waiting_bodies)) }
    }
}

/// What became of a body frame.
pub(super) enum Added {
    Incomplete,
    Complete,
    /// There is no memory for it. The caller offers it again.
    NoMemory,
}

impl PartialBody {
    pub fn new(size: usize, cx: &Context) -> PartialBody {
        PartialBody {
            size,
            received: Vec::new(),
            upload: cx.uploader.begin(),
            state: State::reading(cx),
        }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.received
    }

    pub fn add(
        &mut self,
        frame: &[u8],
        queues: &[QueueId],
        cx: &Context,
    ) -> Result<Added, Exception> {
        let total = self.received.len() + frame.len();
        if total > self.size {
            let text = format!(
                "the body is longer than the {} bytes that its header announced",
                self.size
            );
            return Err(Exception::new(ReplyCode::FrameError, text));
        }
        // The last frame releases the memory, so it never waits.
        if total == self.size {
            self.received.extend_from_slice(frame);
            return Ok(Added::Complete);
        }
        if !self.reserve(frame.len(), queues, cx) {
            return Ok(Added::NoMemory);
        }
        if self.upload.is_far_beyond_pool(INTERLEAVE_FACTOR) || self.has_overdrawn_too_long(cx) {
            return Err(too_many_bodies());
        }
        self.received.extend_from_slice(frame);
        Ok(Added::Incomplete)
    }

    /// Takes the memory for `bytes` of the next frame. Returns `false` if they must wait for it.
    pub fn reserve(&mut self, bytes: usize, queues: &[QueueId], cx: &Context) -> bool {
        cx.note_targets(queues);
        // What a closing connection has received is in memory already, and cannot be sent again.
        self.upload.holds_messages = cx.delivers;
        let total = self.size.min(self.received.len() + bytes);
        let has_memory = self.upload.grow(total as u64, self.size as u64);
        if !has_memory {
            self.wait_for_memory(cx);
        } else if matches!(self.state, State::WaitingForMemory(_)) {
            self.state = State::reading(cx);
        }
        has_memory
    }

    /// When [`PartialBody::check`] is next due.
    pub fn check_at(&self) -> Option<Instant> {
        match &self.state {
            State::Reading { checked_at, .. } if self.upload.is_overdrawn() => {
                Some(*checked_at + OVERDRAFT_CHECK_INTERVAL)
            }
            State::Reading { pace, .. } => Some(pace.deadline()),
            State::WaitingForMemory(_) => None,
        }
    }

    /// Fails if the body arrives too slowly, or has blocked other publishers for too long. Time in
    /// which the broker did not read is not the client's delay.
    pub fn check(&mut self, cx: &Context) -> Result<(), Exception> {
        let has_overdrawn_too_long = self.has_overdrawn_too_long(cx);
        let State::Reading { pace, checked_at, .. } = &mut self.state else { return Ok(()) };
        if has_overdrawn_too_long {
            return Err(too_many_bodies());
        }
        *checked_at = cx.now;
        if cx.health.paused_at() == cx.now {
            self.upload.pause();
        }
        pace.excuse_until(cx.health.paused_at());
        pace.record(cx.now, cx.received_bytes);
        if cx.now < pace.deadline() {
            return Ok(());
        }
        let text = format!(
            "a body of {} bytes arrived at less than 1 kB a second (frame-timeout)",
            self.size
        );
        Err(Exception::new(ReplyCode::FrameError, text))
    }

    fn wait_for_memory(&mut self, cx: &Context) {
        let earlier = match &self.state {
            State::WaitingForMemory(wait) => Some(wait),
            State::Reading { .. } => None,
        };
        self.state = State::WaitingForMemory(MemoryWait::after(earlier, cx));
    }

    /// Only interleaved bodies can overdraw the pool by more than one message.
    fn has_overdrawn_too_long(&self, cx: &Context) -> bool {
        let overdraft = &cx.client.service.metrics.memory.overdraft;
        self.upload.is_overdrawn()
            && cx.interleaves_bodies()
            && !overdraft.is_within(cx.limits().bounds.frame_timeout)
    }
}

impl State {
    fn reading(cx: &Context) -> State {
        State::Reading {
            pace: Pace::new(cx.limits().bounds.frame_timeout, cx.now, cx.received_bytes),
            checked_at: cx.now,
            _counted: Arc::clone(&cx.partial_bodies),
        }
    }
}

fn too_many_bodies() -> Exception {
    let text = "too many large messages are being sent at once (memory-limit)";
    Exception::new(ReplyCode::ResourceError, text)
}
