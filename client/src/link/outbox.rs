//! The write scheduler of a connection. Requests and settles go before publishes, so that they
//! never wait behind message bodies. Producers are served round-robin.

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_protocol::client::ClientFrame;
use bellwether_protocol::frame::Frame;
use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::LinkId;

/// The maximum bytes of publishes per write; a larger message is written alone. This bounds the
/// delay of a settle or heartbeat.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// The maximum bytes that one producer adds to a write per turn.
const TURN_BYTES_MAX: usize = 128 * 1024;

/// The maximum number of queued control frames. There is one per request, so reaching the limit
/// means that the broker is not reading, and the connection is closed.
const CONTROL_FRAMES_MAX: usize = 4096;

/// The write queue that a source waits in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Written before publishes.
    Settles,
    /// Written up to the size limit of a write.
    Publishes,
}

/// Accumulates frames while the writer is busy and is pulled when it is free, which batches them
/// without a timer.
pub(crate) trait FrameSource: Send + Sync + std::fmt::Debug {
    /// Encodes pending frames for `link`, up to about `budget` bytes. Returns whether more are
    /// pending.
    fn pull(&self, link: LinkId, budget: usize, out: &mut BytesMut) -> bool;
}

/// *Invariant:* a source is queued at most once, so the number of sources bounds each lane.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: Mutex<Waiting>,
    /// Wakes the writer.
    filled: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    /// At most `CONTROL_FRAMES_MAX`.
    control: VecDeque<ClientFrame>,
    settles: VecDeque<Arc<dyn FrameSource>>,
    publishes: VecDeque<Arc<dyn FrameSource>>,
    goodbye: bool,
}

/// The result of collecting frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Collected {
    /// The connection stays open, and more frames may follow.
    Open,
    /// The buffer ends with the goodbye: write it and stop.
    Last,
}

impl Outbox {
    /// Queues a control frame. Returns `false` if the queue is full.
    #[must_use]
    pub(super) fn control(&self, frame: ClientFrame) -> bool {
        let mut waiting = self.waiting.lock();
        if waiting.control.len() >= CONTROL_FRAMES_MAX {
            return false;
        }
        waiting.control.push_back(frame);
        drop(waiting);
        self.filled.notify_one();
        true
    }

    pub(super) fn ready(&self, lane: Lane, source: Arc<dyn FrameSource>) {
        let mut waiting = self.waiting.lock();
        match lane {
            Lane::Settles => waiting.settles.push_back(source),
            Lane::Publishes => waiting.publishes.push_back(source),
        }
        drop(waiting);
        self.filled.notify_one();
    }

    pub(super) fn goodbye(&self) {
        self.waiting.lock().goodbye = true;
        self.filled.notify_one();
    }

    pub(super) fn clear(&self) {
        *self.waiting.lock() = Waiting::default();
    }

    pub(super) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Encodes pending settles and control frames, then publishes up to the limit.
    pub(super) fn collect(
        &self,
        link: LinkId,
        mut taken: impl FnMut(&ClientFrame),
        out: &mut BytesMut,
    ) -> Collected {
        self.collect_settles(link, out);
        while let Some(frame) = self.next_control() {
            taken(&frame);
            frame.encode(out);
        }
        self.collect_publishes(link, out);
        self.collect_goodbye(out)
    }

    fn next_control(&self) -> Option<ClientFrame> {
        self.waiting.lock().control.pop_front()
    }

    fn collect_settles(&self, link: LinkId, out: &mut BytesMut) {
        let sources = std::mem::take(&mut self.waiting.lock().settles);
        for source in sources {
            if source.pull(link, WRITE_BYTES_MAX, out) {
                self.ready(Lane::Settles, source);
            }
        }
    }

    fn collect_publishes(&self, link: LinkId, out: &mut BytesMut) {
        let start = out.len();
        while out.len() - start < WRITE_BYTES_MAX {
            let Some(source) = self.next_publisher() else { return };
            let left = WRITE_BYTES_MAX - (out.len() - start);
            if source.pull(link, left.min(TURN_BYTES_MAX), out) {
                self.ready(Lane::Publishes, source);
            }
        }
    }

    fn next_publisher(&self) -> Option<Arc<dyn FrameSource>> {
        self.waiting.lock().publishes.pop_front()
    }

    fn collect_goodbye(&self, out: &mut BytesMut) -> Collected {
        let waiting = self.waiting.lock();
        let emptied = waiting.control.is_empty()
            && waiting.settles.is_empty()
            && waiting.publishes.is_empty();
        if waiting.goodbye && emptied {
            ClientFrame::Goodbye.encode(out);
            return Collected::Last;
        }
        Collected::Open
    }
}
