//! Held publishes. MQTT 3 cannot report a refusal, and its clients resend a message to all its
//! queues and subscribers. Their batches therefore stay in the lane of a queue that is full or has
//! stopped, and only that queue is retried. The lane's other batches are refused as usual.
//! Publishes without confirms are held in the same way, but only at an operator's cap.
//!
//! *Invariant:* a batch is held only while one of its publishers is connected, so the connections'
//! budgets bound the held bytes.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_telemetry::overshoot::Overshoot;

use super::{Leaders, Open, Outbound, Route};

/// A publisher's messages are held until it drops this.
pub enum Holder {
    AtAnyRefusal,
    /// A queue's own `reject-publish` drops them, as in RabbitMQ.
    AtCaps(Arc<Overshoot>),
}

impl Holder {
    pub(super) fn waits_at(&self, refusal: ErrorCode) -> bool {
        match self {
            Holder::AtAnyRefusal => true,
            Holder::AtCaps(_) => refusal == ErrorCode::LimitReached,
        }
    }

    pub(super) fn cannot_wait(&self) -> bool {
        match self {
            Holder::AtAnyRefusal => false,
            Holder::AtCaps(connection) => connection.is_ending(),
        }
    }
}

impl Outbound {
    /// Holds the message that was just published on `route`.
    pub fn hold(&mut self, route: &Route, holder: &Arc<Holder>) {
        let Open { holders, refusable, receipt, .. } = self.last_batch(route);
        // Waiting at a full session would only repeat the message for the other subscribers.
        refusable.pop_if(|last| last.position + 1 == receipt.messages);
        if holders.last().is_none_or(|last| last.as_ptr() != Arc::as_ptr(holder)) {
            holders.push(Arc::downgrade(holder));
        }
    }

    /// Answers the batches that would otherwise wait behind held ones. A full queue has stored none
    /// of them, because it lacks their predecessor (G11).
    pub(super) fn refuse_unheld(
        &mut self,
        now: Instant,
        queue: QueueId,
        error: &ErrorBody,
        leaders: &impl Leaders,
    ) {
        let Some(lane) = self.lanes.get_mut(&queue) else { return };
        for batch in lane.take_unheld(error.code) {
            if error.code == ErrorCode::QueueFull {
                self.dead_letter(now, (queue, &batch), leaders);
            }
            self.answer(queue, &batch, Some(error.clone()));
        }
    }
}
