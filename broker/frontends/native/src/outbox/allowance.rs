//! The allowance of a relay connection: the bytes for which the other broker has memory. Deliveries
//! beyond it wait in their queues. A connection that was given none is not limited.

use std::sync::Arc;

use bellwether_protocol::client::{BrokerFrame, Response};
use bellwether_protocol::ids::RequestId;
use bellwether_telemetry::memory::DeliverySize;

use super::{ClientConsumer, Outbox, OutboxState};

#[derive(Default)]
pub(super) struct Allowance {
    /// By [`DeliverySize`], the connection's bytes at which deliveries stop.
    totals: Option<[u64; 2]>,
    /// Answered when the first delivery has to wait.
    request: Option<RequestId>,
    waiting: [Vec<Arc<ClientConsumer>>; 2],
}

impl Allowance {
    pub fn has_waiting_consumers(&self) -> bool {
        self.waiting.iter().any(|consumers| !consumers.is_empty())
    }
}

impl Outbox {
    /// Replaces the allowance. All waiting consumers ask again, so that the other broker learns
    /// whether any still has to wait.
    pub fn allow(&self, request: RequestId, totals: [u64; 2]) {
        let mut state = self.waiting();
        let allowance =
            Allowance { totals: Some(totals), request: Some(request), ..Allowance::default() };
        let earlier = std::mem::replace(&mut state.allowance, allowance);
        state.paused_consumers.extend(earlier.waiting.into_iter().flatten());
        drop(state);
        self.arrived.notify_one();
    }

    /// Whether a delivery of `bytes` may start. If not, `consumer` is resumed once it may.
    pub fn is_allowed(
        &self,
        consumer: impl FnOnce() -> Option<Arc<ClientConsumer>>,
        bytes: u64,
    ) -> bool {
        if !self.is_relay {
            return true;
        }
        let size = DeliverySize::of(bytes);
        let mut state = self.waiting();
        if self.has_allowance(&state, size) {
            return true;
        }
        if !state.abandoned {
            state.allowance.waiting[size as usize].extend(consumer());
        }
        let request = state.allowance.request.take();
        drop(state);
        if let Some(id) = request {
            self.push(BrokerFrame::Response { id, response: Response::Done });
        }
        false
    }

    /// Whether the other broker has memory for small deliveries at most.
    pub fn refuses_large_deliveries(&self) -> bool {
        let is_refused = |totals: [u64; 2]| totals[DeliverySize::Large as usize] == 0;
        self.is_relay && self.waiting().allowance.totals.is_some_and(is_refused)
    }

    /// Lets consumers go on for whom a dropped delivery or a short read has made room.
    pub(super) fn resume_allowed(&self, state: &mut OutboxState) {
        for size in DeliverySize::ALL {
            if self.has_allowance(state, size) {
                state.paused_consumers.append(&mut state.allowance.waiting[size as usize]);
            }
        }
    }

    fn has_allowance(&self, state: &OutboxState, size: DeliverySize) -> bool {
        state.allowance.totals.is_none_or(|totals| {
            let coming = (state.delivery_bytes + state.reading_bytes) as u64;
            self.written.get() + coming < totals[size as usize]
        })
    }
}
