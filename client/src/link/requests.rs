//! Tracks a connection's in-flight requests and matches responses to their callers.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_protocol::client::{ClientFrame, Request, Response};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::RequestId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::Link;

/// The maximum number of in-flight requests per connection. Further callers wait, so that a burst
/// of declares exhausts neither client nor broker memory.
const REQUESTS_OPEN_MAX: usize = 256;

/// The result of a request.
#[derive(Debug)]
pub(crate) enum Answer {
    /// The request succeeded.
    Response(Response),
    /// The broker refused the request or reported an unknown outcome.
    Failure(ErrorBody),
    /// The connection was lost before the response.
    Lost {
        /// Whether the request may have reached the broker.
        sent: bool,
    },
}

#[derive(Debug)]
pub(super) struct Requests {
    slots: Semaphore,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    last: u64,
    lost: bool,
    waiting: HashMap<RequestId, Waiting>,
}

#[derive(Debug)]
struct Waiting {
    sent: bool,
    answer: oneshot::Sender<Answer>,
}

impl Default for Requests {
    fn default() -> Self {
        Requests { slots: Semaphore::new(REQUESTS_OPEN_MAX), open: Mutex::default() }
    }
}

impl Requests {
    /// Records that the writer has taken the frame, after which it may reach the broker.
    pub(super) fn mark_sent(&self, frame: &ClientFrame) {
        if let ClientFrame::Request { id, .. } = frame
            && let Some(waiting) = self.open.lock().waiting.get_mut(id)
        {
            waiting.sent = true;
        }
    }

    pub(super) fn complete(&self, id: RequestId, answer: Answer) {
        let waiting = self.open.lock().waiting.remove(&id);
        if let Some(waiting) = waiting
            && waiting.answer.send(answer).is_err()
        {
            tracing::trace!(request.id = id.0, "response arrived after its caller was cancelled");
        }
    }

    pub(super) fn lost(&self) {
        let waiting = {
            let mut open = self.open.lock();
            open.lost = true;
            std::mem::take(&mut open.waiting)
        };
        for (id, waiting) in waiting {
            if waiting.answer.send(Answer::Lost { sent: waiting.sent }).is_err() {
                tracing::trace!(
                    request.id = id.0,
                    "caller was cancelled before the connection closed"
                );
            }
        }
    }

    fn register(&self) -> Option<(RequestId, oneshot::Receiver<Answer>)> {
        let (sender, receiver) = oneshot::channel();
        let mut open = self.open.lock();
        if open.lost {
            return None;
        }
        open.last += 1;
        let id = RequestId(open.last);
        open.waiting.insert(id, Waiting { sent: false, answer: sender });
        Some((id, receiver))
    }

    /// Discards any later response to the request. Returns whether it was sent.
    fn forget(&self, id: RequestId) -> bool {
        self.open.lock().waiting.remove(&id).is_some_and(|waiting| waiting.sent)
    }
}

/// A request awaiting its response. Dropping it discards the response.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    link: Arc<Link>,
    id: Option<RequestId>,
    answer: oneshot::Receiver<Answer>,
}

impl Link {
    /// Sends a request and waits for its response or for the connection to close.
    pub(crate) async fn call(self: &Arc<Self>, request: Request) -> Answer {
        if let Some(error) = crate::queue_arguments::refuse_further(&request, self.welcome()) {
            return Answer::Failure(error);
        }
        let slot = tokio::select! {
            slot = self.requests.slots.acquire() => slot,
            () = self.closed() => return Answer::Lost { sent: false },
        };
        let Ok(_slot) = slot else { return Answer::Lost { sent: false } };
        self.call_without_slot(request).await
    }

    /// Sends a request without taking an in-flight slot. For long polls, which would starve other
    /// requests and are bounded by the number of consumers.
    pub(crate) async fn call_without_slot(self: &Arc<Self>, request: Request) -> Answer {
        let Some((id, answer)) = self.requests.register() else {
            return Answer::Lost { sent: false };
        };
        let asked = PendingRequest { link: Arc::clone(self), id: Some(id), answer };
        self.send(ClientFrame::Request { id, request });
        asked.answer().await
    }

    /// Sends a request and ignores its response.
    pub(crate) fn send_and_forget(&self, request: Request) {
        let id = {
            let mut open = self.requests.open.lock();
            open.last += 1;
            RequestId(open.last)
        };
        self.send(ClientFrame::Request { id, request });
    }
}

impl PendingRequest {
    async fn answer(mut self) -> Answer {
        match (&mut self.answer).await {
            Ok(answer) => {
                self.id = None;
                answer
            }
            Err(_) => Answer::Lost { sent: true },
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let sent = self.link.requests.forget(id);
            tracing::trace!(
                request.id = id.0,
                request.sent = sent,
                "caller was cancelled before the response"
            );
        }
    }
}
