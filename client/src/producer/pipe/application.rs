//! The application side of a producer: sending, waiting for capacity, flushing and closing.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::ids::Seq;

use super::{ProducerCore, State};
use crate::error::{FlushError, PublishError};
use crate::message::Message;
use crate::producer::sender::{CloneId, Sender};
use crate::producer::window::{Address, SendCall, Window};

/// What became of a message that was offered to the window.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::producer) enum Offer {
    Accepted(Seq),
    /// The window has no capacity.
    Full,
    /// Earlier messages still wait for the connection's writer, which the caller may be starving.
    YieldFirst,
}

impl ProducerCore {
    /// Adds a message to the window, if it can be added now.
    pub(in crate::producer) fn offer(
        self: &Arc<Self>,
        address: &Address,
        message: &Message,
        is_retry: bool,
        (call, may_yield): (SendCall, bool),
    ) -> Result<Offer, PublishError> {
        let mut state = self.state.lock();
        if let Some(reason) = &state.closed {
            return Err(PublishError::Closed { reason: reason.clone() });
        }
        if !state.window.admits(address, message.size(), call.now) {
            return Ok(Offer::Full);
        }

        if may_yield && state.window.is_overdue(call.now) {
            return Ok(Offer::YieldFirst);
        }
        let headers = message.headers.as_deref();
        let (body, asks) = (&message.body, (message.properties, message.schedule));
        state.window.set_retrying(is_retry);
        let seq = state.window.push(address, headers, body, asks, call);
        if call.began < call.now && call.began + self.deadline < state.expiry_at {
            self.earlier_deadline.notify_one();
        }
        let link = state.link_to_schedule();
        drop(state);
        self.schedule_write(link);
        Ok(Offer::Accepted(seq))
    }

    /// Waits until the window may have capacity for a message of `bytes` bytes.
    ///
    /// # Errors
    /// If the message's deadline has passed.
    pub(in crate::producer) async fn wait_for_capacity(
        &self,
        address: &Address,
        bytes: usize,
        call: SendCall,
    ) -> Result<(), PublishError> {
        let expires_at = call.began + self.deadline;
        let stalls_at = self.state.lock().window.stalls_at().filter(|at| *at > call.now);
        let wake_at = stalls_at.map_or(expires_at, |at| at.min(expires_at));
        let is_ready = |state: &mut State| {
            state.closed.is_some() || state.window.admits(address, bytes, call.now)
        };
        // The caller offers the message again, whichever of the two ends first.
        tokio::select! {
            biased;
            _ = self.wait_for_progress(is_ready) => {}
            () = tokio::time::sleep_until(wake_at.into()) => {}
        }
        if Instant::now() < expires_at {
            return Ok(());
        }
        let last = format!("the producer's window is full; {}", self.state.lock().stall_reason);
        Err(PublishError::Unavailable { waited: self.deadline, last })
    }

    /// Returns `true` if `is_done` holds. Otherwise waits for the next progress notification.
    async fn wait_for_progress(&self, is_done: impl FnOnce(&mut State) -> bool) -> bool {
        let progress = self.progress.notified();
        tokio::pin!(progress);
        // Register before checking, so that a confirm in between is not missed.
        progress.as_mut().enable();
        let _counted = {
            let mut state = self.state.lock();
            if is_done(&mut state) {
                return true;
            }
            state.waiting += 1;
            Waiting { pipe: self }
        };
        progress.await;
        false
    }

    /// Cancels a message, so that it is neither sent nor resent.
    pub(in crate::producer) fn cancel(&self, seq: Seq) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        state.window.cancel(seq, &mut wake);
        self.unlock_and_wake(state, wake);
    }

    /// Waits until everything that was sent before this call is resolved, and reports failures.
    pub(in crate::producer) async fn flush(
        &self,
        clone: CloneId,
        is_closing: bool,
    ) -> Result<(), FlushError> {
        let start = self.state.lock().window.failures.start_flush();
        self.resolved().await;
        self.state.lock().window.failures.finish_flush(start, Sender::current(clone), is_closing)
    }

    /// Waits until everything that was sent before this call is resolved.
    pub(super) async fn resolved(&self) {
        let target = self.state.lock().window.next();
        while !self.wait_for_progress(|state| state.window.lowest() >= target).await {}
    }

    /// Stops accepting messages. Those in the window are still sent.
    pub(crate) fn close(&self, reason: &str) {
        self.state.lock().closed.get_or_insert_with(|| reason.to_owned());
        self.news.notify_one();
        self.progress.notify_waiters();
    }

    pub(in crate::producer) fn is_closed(&self) -> bool {
        self.state.lock().closed.is_some()
    }

    pub(in crate::producer) fn with_window<T>(&self, then: impl FnOnce(&mut Window) -> T) -> T {
        then(&mut self.state.lock().window)
    }
}

/// Decrements the waiter count on drop, including on cancellation.
struct Waiting<'a> {
    pipe: &'a ProducerCore,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.pipe.state.lock().waiting -= 1;
    }
}
