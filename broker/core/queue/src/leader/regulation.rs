//! Changes to an attached consumer: its place after a failover, a new prefetch, a passive role, and
//! the recall of messages that were dispatched to it but not sent.

use bellwether_protocol::client::RequeueCause;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, OffsetRange};

use crate::Queue;

impl Queue {
    /// Gives a consumer of an earlier leader its place again. It first attached `age_ms` before
    /// this epoch began, and `was_served` tells whether it has received messages.
    pub fn restore_place(&mut self, key: u64, age_ms: u64, was_served: bool) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.restore_place(key, age_ms, was_served);
        }
    }

    /// Makes the previous leader's single active consumer active again, whatever the order in which
    /// the consumers returned (guarantee G13). Call it once, before the epoch's first dispatch.
    pub fn restore_active(&mut self) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.restore_active();
        }
    }

    /// Changes a consumer's prefetch. It keeps what it holds, and gets more only once it is below
    /// the new limit. With 0 it gets nothing.
    pub fn set_prefetch(&mut self, key: u64, prefetch: u32) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.set_prefetch(key, prefetch);
        }
    }

    /// Makes a consumer alternate with its equals message by message while few messages are ready,
    /// as AMQP applications expect. Otherwise each consumer gets its share as one run.
    pub fn deal_singly(&mut self, key: u64) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.deal_singly(key);
        }
    }

    /// Exempts a consumer from single active consumer mode: it is never the active consumer, and
    /// need not be to get messages. If it was active, the next consumer takes over at once.
    pub fn make_passive(&mut self, key: u64) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.make_passive(key);
        }
    }

    /// Ends a consumer's deliveries, while it may still settle what it holds. The successor of a
    /// single active consumer starts once those messages are settled or requeued (guarantee G5).
    pub fn cancel(&mut self, key: u64) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.cancel(key);
        }
    }

    /// Whether messages that return for this `cause` go through [`Queue::release`].
    #[must_use]
    pub fn is_uncounted(&self, cause: RequeueCause) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.retries.is_uncounted(cause))
    }

    /// Like [`Queue::recall`], for messages that a consumer returns unprocessed: all of `ranges` or
    /// none. Those that reached its client are marked as redelivered, and the delivery window keeps
    /// them marked after a failover (guarantee G5).
    ///
    /// # Errors
    /// As for [`Queue::settle`].
    pub fn release(
        &mut self,
        key: u64,
        epoch: Epoch,
        cause: RequeueCause,
        ranges: &[OffsetRange],
    ) -> Result<Vec<OffsetRange>, ErrorBody> {
        let ranges = self.settle(key, epoch, ranges)?;
        if let Some(serving) = &mut self.serving {
            for run in &ranges {
                serving.release(*run, &self.state);
                if cause != RequeueCause::Unsent {
                    serving.window.mark(*run);
                }
            }
        }
        Ok(ranges)
    }

    /// Makes all that a link holds ready again, marked as redelivered. A link's failure says nothing
    /// about its messages, so neither the delivery limit nor a retry delay applies (guarantee G19).
    pub fn return_uncounted(&mut self, key: u64) {
        let held = self.held_by(key);
        self.recall(key, &held);
        if let Some(serving) = &mut self.serving {
            for run in held {
                serving.window.mark(run);
            }
        }
    }

    /// Whether a consumer waits for messages. Those with a negative priority do not count: they
    /// include federation links, which would keep each other busy.
    #[must_use]
    pub fn has_demand(&self) -> bool {
        let next = self.serving.as_ref().and_then(|serving| serving.consumers().next());
        self.ready() == 0 && next.is_some_and(|(_, consumer, _)| consumer.terms().priority >= 0)
    }

    /// Like [`Queue::recall`], for all that a consumer holds except the ascending `delivered`.
    pub fn recall_except(&mut self, key: u64, delivered: &[OffsetRange]) {
        self.recall(key, &self.held_except(key, delivered));
    }

    /// Like [`Queue::recall_in_order`], for all that a consumer holds except `keep`. Returns the
    /// recalled messages. They were sent, so their ack timers end.
    pub fn recall_unseen(&mut self, key: u64, keep: &[OffsetRange]) -> Vec<OffsetRange> {
        let unseen = self.held_except(key, keep);
        if let Some(serving) = &mut self.serving {
            serving.ack_timeouts.cancel(key, &unseen);
        }
        self.recall_in_order(key, &unseen);
        unseen
    }

    fn held_except(&self, key: u64, ranges: &[OffsetRange]) -> Vec<OffsetRange> {
        let consumer = self.serving.as_ref().and_then(|serving| serving.consumers().get(key));
        let mut others = consumer.map(|consumer| consumer.held().clone()).unwrap_or_default();
        for range in ranges {
            others.remove(*range);
        }
        others.iter().collect()
    }

    /// Like [`Queue::recall`], for a consumer's latest messages. Those that another consumer's
    /// messages have overtaken are marked, so that unmarked deliveries stay in order (guarantee G5).
    pub fn recall_in_order(&mut self, key: u64, ranges: &[OffsetRange]) {
        let Some(serving) = &mut self.serving else { return };
        let overtaken_below = serving.first_deliveries.end_beside(key);
        for run in serving.dispatcher.revoke(key, ranges) {
            serving.release(run, &self.state);
            if run.first < overtaken_below {
                serving.window.mark(OffsetRange::new(run.first, run.end.min(overtaken_below)));
            } else if self.state.requeue_counts.at(run.first).0 == 0 {
                serving.first_deliveries.rewind(key, run.first);
            }
        }
    }

    /// Takes back dispatched messages that the consumer has not received. They are ready again at
    /// once, without a record, and are not marked as redelivered.
    pub fn recall(&mut self, key: u64, ranges: &[OffsetRange]) {
        let Some(serving) = &mut self.serving else { return };
        for run in serving.dispatcher.revoke(key, ranges) {
            serving.release(run, &self.state);
        }
    }
}
