//! The driver side of a producer: attaching, resending and expiring messages.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ProducerHandle, Seq};

use super::{Attachment, Flow, ProducerCore, Redirect, State, Work};
use crate::error::PublishError;
use crate::link::Link;
use crate::producer::outcome::PublishOutcome;

impl ProducerCore {
    pub(in crate::producer) async fn wait_for_work(&self) {
        self.news.notified().await;
    }

    pub(in crate::producer) fn work(&self) -> Work {
        let state = self.state.lock();
        if state.closed.is_some() && state.window.is_empty() {
            return Work::Finished;
        }
        match state.attachment.as_ref().map(|attachment| attachment.flow) {
            Some(Flow::Retrying | Flow::Paused | Flow::Draining) => Work::Resend,
            Some(Flow::Over) => Work::Reattach,
            Some(Flow::Open) | None => Work::None,
        }
    }

    /// Resends all unresolved messages on the attachment that refused some of them.
    pub(in crate::producer) fn resend(self: &Arc<Self>) {
        self.expire(Instant::now());
        let line = {
            let mut state = self.state.lock();
            let State { window, attachment, .. } = &mut *state;
            if let Some(attachment) = attachment
                && matches!(attachment.flow, Flow::Retrying | Flow::Paused | Flow::Draining)
            {
                let must_wait = match attachment.flow {
                    // Rewinding earlier would never reach the messages behind a long backlog.
                    Flow::Retrying => window.next_to_send() < attachment.resend_end,
                    Flow::Draining => window.has_attempts_in_flight(),
                    Flow::Open | Flow::Paused | Flow::Over => false,
                };
                if must_wait {
                    // The driver tries again after its backoff.
                    self.news.notify_one();
                } else if window.lowest() > attachment.sent {
                    // Everything sent has since been resolved. The broker accepts nothing until it
                    // sees the sequence rewind, and the next message would not be a rewind, so
                    // reattach.
                    attachment.flow = Flow::Over;
                    self.news.notify_one();
                } else {
                    attachment.flow = Flow::Open;
                    attachment.resend_end = window.next();
                    window.rewind();
                }
            }
            state.link_to_schedule()
        };
        self.schedule_write(line);
    }

    /// The lowest unresolved sequence number, sent in the attach request.
    pub(in crate::producer) fn lowest(&self) -> Seq {
        Seq(self.state.lock().window.lowest())
    }

    /// Starts an attachment, on which messages are sent once credit arrives. Called before the
    /// attach request is sent, because credit may arrive before its response is processed.
    pub(in crate::producer) fn attach(self: &Arc<Self>, link: &Arc<Link>, handle: ProducerHandle) {
        let mut state = self.state.lock();
        let attachment = Attachment {
            link: Arc::clone(link),
            handle,
            granted: (0, 0),
            used: (0, 0),
            sent: 0,
            resend_end: state.window.next(),
            withheld: None,
            is_host_full: false,
            flow: Flow::Open,
        };
        state.detach();
        state.attachment = Some(attachment);
        state.queued = false;
    }

    /// Ends the attachment. Nothing is sent until the next one.
    pub(in crate::producer) fn detach(&self) -> Option<(Arc<Link>, ProducerHandle)> {
        let mut state = self.state.lock();
        let gone = state.detach()?;
        if gone.link.is_closed() {
            state.stall_reason = gone.link.close_reason();
        }
        Some((Arc::clone(&gone.link), gone.handle))
    }

    /// Records why attaching is failing, for the errors of messages that expire meanwhile.
    pub(in crate::producer) fn set_stall_reason(&self, by: &str) {
        by.clone_into(&mut self.state.lock().stall_reason);
    }

    /// Fails the messages that may be stored under the old name, so that they are not resent under
    /// a new one.
    pub(in crate::producer) fn abandon_sent(&self, why: &str) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        state.window.abandon_sent(why, &mut wake);
        self.unlock_and_wake(state, wake);
    }

    /// Returns and clears the flag that the broker has forgotten the producer's name.
    pub(in crate::producer) fn take_forgotten(&self) -> bool {
        std::mem::take(&mut self.state.lock().forgotten)
    }

    /// Fails the messages past their deadline. Returns when to check again.
    pub(in crate::producer) fn expire(&self, now: Instant) -> Instant {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        let State { window, stall_reason, .. } = &mut *state;
        let next = window.expire(now, self.deadline, stall_reason, &mut wake);
        let next = next.unwrap_or(now + self.deadline);
        state.expiry_at = next;
        self.unlock_and_wake(state, wake);
        next
    }

    /// Waits for a message whose deadline is before the time that `expire` returned.
    pub(in crate::producer) async fn wait_for_earlier_deadline(&self) {
        self.earlier_deadline.notified().await;
    }

    /// Fails all unresolved messages, because a broker has refused to attach the producer.
    pub(in crate::producer) fn refuse_all(&self, error: &ErrorBody) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        state.stall_reason.clone_from(&error.message);
        state.window.resolve_all(&PublishOutcome::Refused(PublishError::refused(error)), &mut wake);
        self.unlock_and_wake(state, wake);
    }

    /// Fails all unresolved messages and closes the producer.
    pub(in crate::producer) fn abandon(&self, why: &str) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        state.closed.get_or_insert_with(|| why.to_owned());
        state.window.resolve_all(&PublishOutcome::Abandoned { why: why.to_owned() }, &mut wake);
        state.detach();
        self.unlock_and_wake(state, wake);
        self.progress.notify_waiters();
    }

    /// Returns and clears the pending redirect, if any.
    pub(in crate::producer) fn take_redirect(&self) -> Option<Redirect> {
        self.state.lock().redirect.take()
    }
}
