//! Publishes to a queue that has stopped. They are refused, so that they do not hold up the
//! connection's other queues until an operator arrives.

use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::topic_log::is_topic_log_id;

use super::{Leaders, Outbound};

impl Outbound {
    pub(super) fn handle_stopped(&mut self, now: Instant, queue: QueueId, leaders: &impl Leaders) {
        let error = leaders.stopped_error(queue);
        // A link's messages wait, as they do for a full queue, so that they keep their order (G19).
        if let Some(why) = &mut self.link_refusal {
            *why = error.message;
            self.wait_for_space(queue);
            return self.send_lane(now, queue, None, leaders);
        }
        let Some(lane) = self.lanes.get_mut(&queue) else { return };
        let outcome = if lane.has_sent() { Outcome::Unknown } else { Outcome::NotDone };
        if lane.has_held(error.code) && !is_topic_log_id(queue) {
            let abandoned = lane.follow(None);
            // The retry finds the batches that were added or have lost their holders.
            if lane.retry_at().is_none_or(|at| at <= now) {
                lane.back_off(now);
                self.refuse_unheld(now, queue, &ErrorBody { outcome, ..error }, leaders);
            }
            return self.forget(abandoned);
        }
        let (batches, tokens) = lane.clear();
        self.forget(tokens);
        for batch in batches {
            let mut refusal = error.clone();
            refusal.outcome = outcome;
            if batch.route.queues.len() > 1 {
                refusal.message.push_str(". Other queues may have stored the message");
            }
            self.answer(queue, &batch, Some(refusal));
        }
    }
}
