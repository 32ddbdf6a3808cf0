//! The publish side of a connection's loop: sends batches to their leaders, passes outcomes to the
//! channels, and applies backpressure.

use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_telemetry::memory::Pool;

use super::Connection;
use bellwether_frontends_common::leaders::Ports;
use bellwether_frontends_common::outbound::Finished;

impl Connection {
    /// Handles the leaders' outcomes, sends what is due, and updates the channels and the metrics.
    pub(super) fn pump_publishes(&mut self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        let cx = &mut self.cx;
        if cx.outbound.bytes() == 0 && cx.published.messages() == 0 {
            return;
        }
        let ports = Ports { service: &cx.client.service, origin: cx.inbox.clone() };
        for outcome in outcomes {
            cx.outbound.handle_outcome(cx.now, outcome, &ports);
        }
        cx.outbound.dispatch(cx.now, &ports);
        for finished in cx.client.service.take_finished(&mut cx.outbound) {
            self.finish_publishes(finished);
        }
        self.update_publish_metrics();
    }

    fn update_publish_metrics(&mut self) {
        let cx = &mut self.cx;
        let service = &cx.client.service;
        service.registry.exchanges.add(&cx.client.host, &mut cx.exchange_counts);
        if let Some(registration) =
            self.registration.as_ref().filter(|_| !cx.new_targets.is_empty())
        {
            registration.published_to(&cx.new_targets);
        }
        cx.new_targets.clear();
        cx.meters.published.add(cx.now, cx.published.messages());
        cx.published.flush(&service.metrics);
        let is_blocked_link = cx.outbound.serves_link() && cx.outbound.is_out_of_space();
        self.blocked_link_memory.set(if is_blocked_link { cx.outbound.bytes() } else { 0 });
        let bytes = cx.outbound.bytes() - self.blocked_link_memory.bytes();
        service.metrics.publish_bytes_in_flight.add(bytes);
        service.metrics.publish_bytes_in_flight.subtract(self.counted_bytes);
        self.counted_bytes = bytes;
    }

    fn finish_publishes(&mut self, finished: Finished) {
        let Finished { ref receipt, created_at, ref refusal, .. } = finished;
        let metrics = &self.cx.client.service.metrics;
        match refusal {
            None => {
                metrics.confirmed_messages.add(receipt.messages);
                metrics.confirm_seconds.observe_many(self.cx.now - created_at, receipt.messages);
            }
            Some(error) => {
                metrics.refused_messages.add(receipt.messages);
                // A nack cannot say that the queue needs an operator, so the log does.
                if receipt.tags.is_empty() || error.code == ErrorCode::QueueStopped {
                    self.cx.client.service.unconfirmed_refused(&error.message, &self.cx.client);
                }
            }
        }
        if let Some(channel) = self.channels.get_mut(&receipt.channel.number) {
            channel.report_to_link(&finished, &mut self.cx);
            channel.finish(receipt, refusal.is_none());
            if let Some(error) = refusal
                && error.code == ErrorCode::QueueStopped
            {
                channel.note_stopped_target(receipt, error);
            }
            self.touched.insert(receipt.channel.number);
        }
    }

    /// Whether the unconfirmed bytes of this connection or the broker have reached their limit.
    pub(super) fn has_too_many_publishes(&self) -> bool {
        self.cx.client.service.has_too_many_publishes(self.cx.outbound.bytes(), self.cx.limits())
    }

    /// Fails if a link's waiting publishes take too much memory. They may wait for days, and must
    /// not block other publishers. The link still has them, and sends them again (G19).
    pub(super) fn check_blocked_link(&self) -> Result<(), Exception> {
        let memory = &self.cx.client.service.metrics.memory;
        if self.blocked_link_memory.bytes() == 0 || !memory.is_full(Pool::Links) {
            return Ok(());
        }
        let refusal = self.cx.outbound.link_refusal().unwrap_or_default();
        let text = format!("blocked links have used their share of memory-limit: {refusal}");
        Err(Exception::new(ReplyCode::ResourceError, text))
    }

    /// Sends `connection.blocked` and `connection.unblocked`.
    pub(super) fn notify_blocked(&mut self) {
        let cx = &mut self.cx;
        cx.blocked_by_memory = cx.blocked_by_memory && cx.client.admission.has_memory_alarm();
        let reason = match (cx.blocked_by_memory, cx.outbound.is_out_of_space()) {
            (true, _) => Some("low on memory"),
            _ if self.waits_for_room => Some("the virtual host has reached max-bytes"),
            (false, true) if cx.outbound.is_capped() => {
                Some("a queue has reached its operator policy's cap")
            }
            (false, true) => {
                cx.outbound.link_refusal().or(Some("low on disk or memory at a queue's leader"))
            }
            (false, false) => cx.has_waiting_body().then_some("low on memory for large messages"),
        };
        if self.is_blocked == reason.is_some() {
            return;
        }
        self.is_blocked = reason.is_some();
        let gauge = &cx.client.service.metrics.producers_withheld;
        if self.is_blocked {
            gauge.add(1)
        } else {
            gauge.subtract(1)
        }
        if cx.capabilities.blocked_notify {
            let notification = match reason {
                Some(reason) => Method::ConnectionBlocked { reason: reason.to_owned() },
                None => Method::ConnectionUnblocked,
            };
            notification.encode(0, &mut cx.output);
        }
    }
}
