//! The notice of a planned stop. A reply queue ends with its broker, so a stopping broker tells the
//! clients that watch for it, and waits for the replies that they still expect.

use std::time::Duration;

use bellwether_protocol::client::{Response, StopStep};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::RequestId;
use bellwether_protocol::names::QueueName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::session::Session;

/// How long a client may take to react to the notice. A frozen one must not delay the stop.
const REPORT_WAIT: Duration = Duration::from_secs(2);

/// The broker's side of the notice, shared by all connections.
#[derive(Clone, Debug, Default)]
pub struct StopNotice {
    announced: CancellationToken,
    /// The reply queues whose clients have yet to react.
    watching: TaskTracker,
    /// The reply queues whose clients have reported requests in flight.
    delaying: TaskTracker,
}

/// Delays the stop for one reply queue, until it is dropped.
pub(super) struct StopHold {
    _counted: TaskTrackerToken,
    _ends_watch: Option<DropGuard>,
}

impl StopNotice {
    /// Tells the clients, and waits up to `timeout` for their requests in flight.
    pub async fn announce(&self, timeout: Duration) {
        let began = Instant::now();
        self.announced.cancel();
        self.watching.close();
        self.delaying.close();
        if timeout_at(began + REPORT_WAIT.min(timeout), self.watching.wait()).await.is_err() {
            tracing::debug!(clients = self.watching.len(), "clients did not react to the stop");
        }
        if timeout_at(began + timeout, self.delaying.wait()).await.is_err() {
            tracing::warn!(
                clients = self.delaying.len(),
                "half of the drain timeout has passed: requests that still await a reply fail"
            );
        }
    }

    pub(super) fn is_announced(&self) -> bool {
        self.announced.is_cancelled()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    pub(super) fn handle_stop_step(&mut self, id: RequestId, name: &QueueName, step: StopStep) {
        let gone = || {
            let text = format!("this connection has no reply queue {name}");
            ErrorBody::not_done(ErrorCode::NoSuchQueue, text)
        };
        let queue = match self.find_owned_reply_queue(name) {
            Ok(Some(queue)) => queue,
            Ok(None) => return self.answer(id, Err(gone())),
            Err(error) => return self.answer(id, Err(error)),
        };
        let notice = self.service.stop_notice.clone();
        match step {
            StopStep::Watch => {
                let ended = CancellationToken::new();
                let _ends_watch = Some(ended.clone().drop_guard());
                let hold = StopHold { _counted: notice.watching.token(), _ends_watch };
                self.reply_queues.insert(queue, Some(hold));
                let gone = gone();
                self.answer_later(id, async move {
                    let announced = ended.run_until_cancelled(notice.announced.cancelled()).await;
                    announced.map(|()| Response::Done).ok_or(gone)
                });
            }
            StopStep::Delay => {
                let hold = StopHold { _counted: notice.delaying.token(), _ends_watch: None };
                self.reply_queues.insert(queue, Some(hold));
                self.answer(id, Ok(Response::Done));
            }
        }
    }
}
