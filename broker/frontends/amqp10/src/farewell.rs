//! The end of a link or a session. The broker's `detach` or `end` waits until the held messages are
//! requeued, because later ones must not overtake them if the client attaches again at once (G5).

use std::collections::HashMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use bellwether_amqp10::Performative;
use bellwether_frontends_common::upkeep::UNREAD_TIMEOUT;
use bellwether_protocol::ids::QueueId;
use futures::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::{debug, warn};

use super::channel::Channel;
use super::context::{Context, take_result};

/// How long the last frame waits. The cleanup of a queue without a leader goes on after it.
pub(super) const FAREWELL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Farewell {
    wait: Option<BoxFuture<'static, ()>>,
    /// `None` once it is sent.
    last_frame: Option<Box<Performative>>,
    /// When the client must have answered it. A blocking client answers only between messages.
    answer_deadline: Option<Instant>,
    waker: Waker,
    /// Whether the client has sent its last frame.
    pub has_client_left: bool,
}

/// The requeues that a connection's ended links have not finished. A new link to the same queue
/// waits for them, in case the client has not waited for the broker's last frame.
#[derive(Clone, Default)]
pub(super) struct Requeues(Arc<Mutex<HashMap<QueueId, TaskTracker>>>);

impl Farewell {
    pub fn new(cleanups: Vec<JoinHandle<()>>, last_frame: Performative, waker: Waker) -> Farewell {
        let wait = Box::pin(async move {
            match timeout(FAREWELL_TIMEOUT, try_join_all(cleanups)).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => warn!(%error, "the cleanup of an AMQP 1.0 link failed"),
                Err(_) => debug!("an AMQP 1.0 link ends before its messages are requeued"),
            }
        });
        waker.wake_by_ref();
        Farewell {
            wait: Some(wait),
            last_frame: Some(Box::new(last_frame)),
            answer_deadline: None,
            waker,
            has_client_left: false,
        }
    }

    pub fn advance(&mut self, channel: &mut Channel, cx: &mut Context) {
        if take_result(&mut self.wait, &self.waker).is_some() {
            self.send_last_frame(channel, cx);
        }
    }

    /// Stops waiting if the client has left, because it wants to reuse the handle or channel.
    /// Returns whether that is free now.
    pub fn vacate(&mut self, channel: &mut Channel, cx: &mut Context) -> bool {
        if self.has_client_left {
            self.send_last_frame(channel, cx);
        }
        self.is_over()
    }

    fn send_last_frame(&mut self, channel: &mut Channel, cx: &mut Context) {
        if let Some(frame) = self.last_frame.take() {
            channel.send(&frame, cx);
            if !self.has_client_left {
                self.answer_deadline = Some(cx.connection.now + UNREAD_TIMEOUT);
                cx.check_answers_at = cx.check_answers_at.or(self.answer_deadline);
            }
        }
    }

    pub fn answer_deadline(&self) -> Option<Instant> {
        self.answer_deadline
    }

    /// The wait for the cleanups, unless it is over.
    pub fn into_wait(self) -> Option<BoxFuture<'static, ()>> {
        self.wait
    }

    /// Whether both sides have sent their last frame, so that the handle or channel is free.
    pub fn is_over(&self) -> bool {
        self.has_client_left && self.last_frame.is_none()
    }
}

impl Requeues {
    /// The requeue lasts until the token is dropped.
    pub fn begin(&self, queue: QueueId) -> TaskTrackerToken {
        let mut all = self.0.lock();
        all.retain(|_, running| !running.is_empty());
        all.entry(queue).or_default().token()
    }

    pub async fn finished(&self, queue: QueueId) {
        let running = self.0.lock().get(&queue).cloned();
        if let Some(running) = running {
            running.close();
            running.wait().await;
        }
    }
}
