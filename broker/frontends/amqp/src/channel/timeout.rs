//! Consumer timeouts: a channel closes if its client holds a delivery for too long.

use std::time::{Duration, Instant};

use bellwether_amqp::Exception;
use bellwether_cluster::metadata::Catalog;

use super::Channel;
use super::consumers::{Consumer, Consumers};
use crate::connection::Context;
use bellwether_frontends_common::errors::precondition;

/// A timeout waits until the broker has been reading and handling the client's frames for this
/// long, because the ack may be among them.
const READING_MIN: Duration = Duration::from_millis(100);

impl Consumer {
    /// Looks up the timeout, which a policy may change. Returns whether it changed.
    pub(super) fn refresh_timeout(&mut self, catalog: &Catalog) -> bool {
        let of_queue = || catalog.effective_queue(self.queue)?.behavior.consumer_timeout_ms;
        let timeout = self.own_timeout_ms.or_else(of_queue).filter(|ms| *ms > 0);
        let timeout = timeout.map(Duration::from_millis);
        std::mem::replace(&mut self.timeout, timeout) != timeout
    }
}

impl Consumers {
    /// The earliest deadline of an unacknowledged delivery, and its timeout.
    fn first_deadline(&self) -> Option<(Instant, Duration)> {
        let deadlines = self.unacked.runs().filter_map(|run| {
            let timeout = self.by_slot.get(&run.slot)?.timeout?;
            Some((run.delivered_at + timeout, timeout))
        });
        deadlines.min()
    }
}

impl Channel {
    /// Applies changed timeouts. Returns the next deadline if one has changed.
    pub fn refresh_timeouts(&mut self, cx: &Context) -> Option<Instant> {
        let mut has_changed = false;
        for consumer in self.consumers.by_slot.values_mut() {
            has_changed |= consumer.refresh_timeout(&cx.client.service.catalog);
        }
        if !has_changed {
            return None;
        }
        self.reschedule_timeout();
        self.consumers.timeout_check_at
    }

    pub(super) fn reschedule_timeout(&mut self) {
        self.consumers.timeout_check_at = self.consumers.first_deadline().map(|(at, _)| at);
    }

    /// Fails if a delivery has been unacknowledged for longer than its consumer's timeout.
    pub(super) fn check_timeouts(&mut self, cx: &Context) -> Result<(), Exception> {
        if self.consumers.timeout_check_at.is_none_or(|at| cx.now < at) {
            return Ok(());
        }
        let first = self.consumers.first_deadline();
        self.consumers.timeout_check_at = first.map(|(at, _)| at);
        let Some((_, timeout)) = first.filter(|(at, _)| *at <= cx.now) else { return Ok(()) };
        if !self.is_idle() || cx.now < cx.health.paused_at() + READING_MIN {
            self.consumers.timeout_check_at = Some(cx.now + READING_MIN);
            return Ok(());
        }
        self.method = (0, 0);
        Err(precondition(format!(
            "delivery acknowledgement on channel {} timed out. Timeout value used: {} ms (consumer-timeout)",
            self.id.number,
            timeout.as_millis()
        )))
    }
}
