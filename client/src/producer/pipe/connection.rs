//! The connection side of a producer: handles confirms, routes, failures and credit, and supplies
//! publish frames to the writer.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::{ClientFrame, Publish, Withheld};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::frame::Frame;
use bellwether_protocol::ids::{ProducerHandle, SeqRange};
use bytes::BytesMut;

use super::{Flow, NO_BROKER_REACHED, NOT_ANSWERED, ProducerCore, Redirect, State};
use crate::error::PublishError;
use crate::link::{FrameSource, LinkId};
use crate::producer::outcome::PublishOutcome;
use crate::producer::retry::{RetryAction, names_full_host};

impl ProducerCore {
    pub(crate) fn on_confirmed(&self, ranges: &[SeqRange]) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        let lowest = state.window.lowest();
        for range in ranges {
            state.window.resolve(*range, &PublishOutcome::Confirmed, &mut wake);
        }
        if state.window.lowest() > lowest {
            state.progress_count += 1;
            state.set_host_full(false);
            NOT_ANSWERED.clone_into(&mut state.stall_reason);
        }
        self.unlock_and_wake(state, wake);
    }

    /// Records how messages were routed. `stamp` identifies the bindings used.
    pub(crate) fn on_routed(
        &self,
        link: LinkId,
        handle: ProducerHandle,
        range: SeqRange,
        (queues, stamp): (u32, u64),
    ) {
        let mut state = self.state.lock();
        if state.is_attached(link, handle) {
            state.window.routed(range, queues, stamp);
        }
    }

    pub(crate) fn on_publish_failed(
        &self,
        link: LinkId,
        handle: ProducerHandle,
        range: SeqRange,
        error: &ErrorBody,
    ) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        if !state.is_attached(link, handle) {
            // The failure is from a previous attachment. The messages are resent on the next one,
            // which reports their outcome.
            return;
        }
        state.stall_reason.clone_from(&error.message);
        let doubt = error.outcome == Outcome::Unknown;
        let not_in_flight = state.window.attempts_failed(range, doubt);
        if not_in_flight.is_empty() {
            return;
        }
        let remedy = RetryAction::of(error, self.fail_fast);
        if matches!(remedy, RetryAction::Fail | RetryAction::ReplaceName) {
            let outcome = PublishOutcome::Refused(PublishError::refused(error));
            for run in not_in_flight {
                state.window.resolve(run, &outcome, &mut wake);
            }
        }
        if remedy == RetryAction::Resend && names_full_host(&error.message) {
            state.set_host_full(true);
        }
        // Count a missing queue as progress, so that an RPC responder's backoff does not grow
        // because of requesters that are gone.
        state.progress_count +=
            u64::from(error.code == ErrorCode::NoSuchQueue && matches!(remedy, RetryAction::Fail));
        match remedy {
            RetryAction::Fail => {}
            // Later messages may be in flight. If this one were resent after them, the queue would
            // discard it as a duplicate. So everything is resent in order.
            RetryAction::Resend if state.window.has_several_destinations() => {
                state.set_flow(Flow::Retrying);
            }
            RetryAction::Resend => state.set_flow(Flow::Paused),
            RetryAction::Reroute => {
                state.window.route_changed(Instant::now());
                state.set_flow(Flow::Draining);
            }
            RetryAction::Reattach => state.set_flow(Flow::Over),
            RetryAction::SwitchBroker => {
                let by = state.attachment.as_ref().map(|here| here.link.broker());
                state.redirect = by.map(|by| Redirect { by, to: error.leader.clone() });
                state.set_flow(Flow::Over);
            }
            RetryAction::ReplaceName => {
                state.forgotten = true;
                state.set_flow(Flow::Over);
            }
        }
        self.news.notify_one();
        self.unlock_and_wake(state, wake);
    }

    pub(crate) fn on_credit(
        self: &Arc<Self>,
        link: LinkId,
        handle: ProducerHandle,
        granted: (u64, u64),
        withheld: Option<Withheld>,
    ) {
        let line = {
            let mut state = self.state.lock();
            if let Some(attachment) = state.attached_to(link, handle) {
                attachment.granted = granted;
                attachment.set_blocked(withheld, attachment.is_host_full);
                if state.stall_reason == NO_BROKER_REACHED {
                    NOT_ANSWERED.clone_into(&mut state.stall_reason);
                }
            }
            state.link_to_schedule()
        };
        self.schedule_write(line);
    }
}

impl FrameSource for ProducerCore {
    fn pull(&self, link: LinkId, budget: usize, out: &mut BytesMut) -> bool {
        let mut state = self.state.lock();
        let State { window, attachment, queued, .. } = &mut *state;
        let Some(attachment) = attachment.as_mut().filter(|here| here.link.id() == link) else {
            return false;
        };
        let start = out.len();
        while attachment.flow.is_sending() && out.len() - start < budget {
            let Some(piece) = window.next_chunk(attachment.remaining_credit()) else {
                *queued = false;
                return false;
            };
            attachment.used.0 += u64::from(piece.messages.count());
            attachment.used.1 += piece.messages.len() as u64;
            attachment.sent = piece.first.0 + u64::from(piece.messages.count()) - 1;
            ClientFrame::Publish(Publish {
                waited_ms: piece.waited_ms(Instant::now),
                age_ms: piece.age_ms(Instant::now),
                expected_route: piece.expected_route,
                producer: attachment.handle,
                first: piece.first,
                resent: piece.resent,
                exchange: piece.address.exchange,
                routing_key: piece.address.routing_key,
                messages: piece.messages,
                mandatory: self.mandatory,
                route: piece.route,
                is_retry: Some(piece.is_retry),
            })
            .encode(out);
        }
        *queued = attachment.flow.is_sending();
        *queued
    }
}
