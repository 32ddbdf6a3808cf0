//! The connection side of the inbox: handles deliveries, settle results and disconnects, and
//! supplies settle frames to the writer.

use std::sync::Arc;
use std::task::Waker;

use bellwether_protocol::client::{ClientFrame, Deliver, DeliveredRun, Settle, Step};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::frame::Frame;
use bellwether_protocol::ids::{ConsumerHandle, Epoch};
use bellwether_protocol::message::Message;
use bytes::BytesMut;
use parking_lot::MutexGuard;

use super::release::request_expiry;
use super::{Inbox, Run, State};
use crate::consumer::delivery::RunMetadata;
use crate::consumer::unsettled::Generation;
use crate::error::{CallError, SettleError};
use crate::link::{FrameSource, LinkId};

impl Inbox {
    /// Buffers a delivery frame. An error closes the connection.
    pub(crate) fn on_deliver(
        self: &Arc<Self>,
        link: LinkId,
        deliver: Deliver,
    ) -> Result<(), String> {
        let mut state = self.state.lock();
        if state.stopped || !state.is_attached(link, deliver.consumer) {
            return Ok(());
        }
        if deliver.epoch < state.highest_epoch {
            // The sender is a deposed leader. The new leader will deliver these messages.
            tracing::debug!(epoch = %deliver.epoch, seen = %state.highest_epoch, "dropped a stale delivery");
            return Ok(());
        }
        if state.observe_epoch(deliver.epoch) {
            let why = format!("deliveries continued in epoch {}", deliver.epoch);
            return self.lost(state, &why);
        }
        let count: u64 = deliver.runs.iter().map(|run| u64::from(run.messages.count())).sum();
        let unsettled = state.buffered + state.held.count();
        if unsettled + count > u64::from(state.unsettled_max) {
            return Err(format!(
                "prefetch exceeded: {count} messages arrived with {unsettled} of {} unsettled",
                state.unsettled_max
            ));
        }
        state.buffered += count;
        state.received += count;
        let (generation, epoch) = (state.held.generation(), deliver.epoch);
        state
            .arrived
            .extend(deliver.runs.into_iter().map(|run| self.new_run(generation, epoch, run)));
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
        self.changed.notify_waiters();
        Ok(())
    }

    fn new_run(self: &Arc<Self>, generation: Generation, epoch: Epoch, run: DeliveredRun) -> Run {
        Run {
            next: run.first,
            expires_at: request_expiry(&run),
            messages: run.messages.iter().collect::<Vec<Message>>().into_iter(),
            origin: Arc::new(RunMetadata {
                mock: None,
                inbox: Arc::clone(self),
                serial: generation,
                epoch,
                redelivered: run.redelivered,
                returns: run.returns,
                time_ms: run.time_ms,
                exchange: run.exchange,
                routing_key: run.routing_key,
                with_properties: (!run.messages.is_plain()).then_some((run.first, run.messages)),
            }),
        }
    }

    pub(crate) fn on_settled(self: &Arc<Self>, link: LinkId, handle: ConsumerHandle, up_to: u64) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        if state.is_attached(link, handle) {
            state.settles.on_settled(up_to, &mut wake);
        }
        // Steps may have been held back.
        let line = state.link_to_schedule();
        self.unlock_and_wake(state, wake);
        self.schedule_write(line);
    }

    pub(crate) fn on_settle_failed(
        self: &Arc<Self>,
        link: LinkId,
        handle: ConsumerHandle,
        number: u64,
        error: &ErrorBody,
    ) {
        let mut wake = Vec::new();
        let mut state = self.state.lock();
        if state.is_attached(link, handle) {
            tracing::debug!(error.code = error.code.number(), %error.message, "a settle failed");
            match error.code {
                ErrorCode::NotLeader | ErrorCode::Unsettled => state.settles.mark_in_doubt(number),
                _ => state.settles.on_failed(number, SettleError::refused(error), &mut wake),
            }
        }
        let line = state.link_to_schedule();
        self.unlock_and_wake(state, wake);
        self.schedule_write(line);
    }

    pub(crate) fn on_closed_by_broker(
        &self,
        link: LinkId,
        handle: ConsumerHandle,
        error: ErrorBody,
    ) {
        let mut state = self.state.lock();
        if !state.is_attached(link, handle) {
            return;
        }
        state.hint.clone_from(&error.leader);
        if !error.code.is_worth_retrying() {
            state.end = Some(CallError::Refused(error.clone()).into());
            state.ended = true;
        }
        self.drop_attachment(state, &error.message);
    }

    pub(crate) fn on_link_lost(&self, link: LinkId) {
        let state = self.state.lock();
        if let Some(attachment) = state.attachment.as_ref().filter(|here| here.link.id() == link) {
            let why = attachment.link.close_reason();
            self.drop_attachment(state, &why);
        }
    }

    fn lost(&self, state: MutexGuard<'_, State>, why: &str) -> Result<(), String> {
        self.drop_attachment(state, why);
        Ok(())
    }
}

impl State {
    pub(super) fn is_attached(&self, link: LinkId, handle: ConsumerHandle) -> bool {
        self.attachment.as_ref().is_some_and(|here| here.link.id() == link && here.handle == handle)
    }
}

impl FrameSource for Inbox {
    fn pull(&self, link: LinkId, budget: usize, out: &mut BytesMut) -> bool {
        let mut state = self.state.lock();
        let State { settles, attachment, queued, .. } = &mut *state;
        let Some(attachment) = attachment.as_ref().filter(|here| here.link.id() == link) else {
            return false;
        };
        let Some(epoch) = attachment.epoch.filter(|_| attachment.claim_resolved) else {
            *queued = false;
            return false;
        };
        let start = out.len();
        while out.len() - start < budget {
            let Some(order) = settles.next_frame() else {
                *queued = false;
                return false;
            };
            if let Some(step) = &order.disposition.step {
                if let Some(error) = step.refusal(attachment.link.welcome()) {
                    let mut wake = Vec::new();
                    settles.on_failed(order.number, SettleError::refused(&error), &mut wake);
                    wake.into_iter().for_each(Waker::wake);
                    continue;
                }
                ClientFrame::Step(Step {
                    consumer: attachment.handle,
                    number: order.number,
                    epoch,
                    ranges: order.ranges,
                    publishes: step.publishes.clone(),
                    timeout_ms: step.remaining_ms(),
                    take_backs: Some(order.revocations),
                })
                .encode(out);
                continue;
            }
            ClientFrame::Settle(Settle {
                consumer: attachment.handle,
                number: order.number,
                epoch,
                settlement: order.disposition.settlement,
                ranges: order.ranges,
                to: order.disposition.to,
                take_backs: Some(order.revocations),
                failure: order.disposition.failure,
            })
            .encode(out);
        }
        *queued = true;
        true
    }
}
