//! Publishes the dead letters of refused batches (`reject-publish-dlx`) through a second
//! [`Outbound`]. A batch is nacked only once its dead letters are stored, so they also count against
//! the connection's limit on unconfirmed bytes.

use std::sync::Arc;
use std::time::Instant;

use bellwether_admission::{AddressPermit, MessagePermit};
use bellwether_cluster::dead_letter::Refused;
use bellwether_protocol::ids::QueueId;

use super::batch::Sealed;
use super::{ChannelId, Leaders, Message, Outbound, Route};

/// The attempts for dead letters have the tokens above this one.
pub(super) const DEAD_LETTER_TOKENS: u64 = 1 << 63;

impl Outbound {
    pub(super) fn sends_dead_letters(&self) -> bool {
        self.last_token >= DEAD_LETTER_TOKENS
    }

    /// Publishes the dead letters of a batch that `queue` refused, if it wants that. A dead letter
    /// that its target refuses is dropped, as in RabbitMQ.
    pub(super) fn dead_letter(
        &mut self,
        now: Instant,
        (queue, batch): (QueueId, &Sealed),
        leaders: &impl Leaders,
    ) {
        if self.sends_dead_letters() {
            return;
        }
        let Some(pending) = self.pending.get_mut(&batch.first.0) else { return };
        // The receipts name the refused batch in place of a channel.
        let owner = ChannelId { number: 0, opening: batch.first.0 };
        for refused in leaders.dead_letters(queue, &batch.route, &batch.messages) {
            let Refused { exchange, routing_key, queues, messages, addresses } = refused;
            let outbound = self.dead_letters.get_or_insert_with(|| {
                let outbound = Outbound::new(Arc::clone(&self.pool));
                let mut outbound = Box::new(outbound.with_metrics(self.metrics.clone()));
                outbound.last_token = DEAD_LETTER_TOKENS;
                outbound
            });
            let route =
                Arc::new(Route::new(AddressPermit::OF_BROKER, exchange, routing_key, queues));
            for ((one, properties), address) in
                messages.iter().zip(messages.properties()).zip(addresses)
            {
                let message = Message {
                    headers: one.headers.as_deref(),
                    properties,
                    body: &one.body,
                    permit: MessagePermit::OF_BROKER,
                };
                outbound.publish_addressed(
                    now,
                    (owner, None),
                    &route,
                    &message,
                    None,
                    address.as_ref(),
                );
                pending.unanswered += 1;
            }
        }
    }

    /// Sends the dead letters that are due, and finishes the batches whose dead letters are stored.
    pub(super) fn dispatch_dead_letters(&mut self, now: Instant, leaders: &impl Leaders) {
        let Some(outbound) = &mut self.dead_letters else { return };
        outbound.dispatch(now, leaders);
        for finished in outbound.take_finished() {
            self.count_answers(finished.receipt.channel.opening, finished.receipt.messages, None);
        }
    }
}
