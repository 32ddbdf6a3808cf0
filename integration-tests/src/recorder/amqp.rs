//! What AMQP clients report.

use std::time::{Duration, Instant};

use super::Recorder;
use crate::checker::{MessageId, QueueIndex};
use crate::gaps::Flow;

/// The confirms of one AMQP producer or the deliveries of one queue. They must resume after every
/// fault, but do not count in [`super::Gaps`]: an AMQP client waits while its own broker is frozen.
#[derive(Clone, Copy, Debug)]
pub struct AmqpFlow(usize);

/// How a fault may keep a leader from reaching a running broker (G13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Impairment {
    /// The broker is the victim of a partition. It may answer its own clients all the while.
    Partitioned,
    /// The broker is frozen, starved or without ZooKeeper, or one of its links is slow or blocked.
    Delayed,
}

impl Recorder {
    /// Records that an impairment begins for the broker with this AMQP address.
    pub fn impaired(&self, address: String, how: Impairment) {
        self.state().impaired_until.insert((address, how), None);
    }

    /// Records that an impairment has ended for all brokers.
    pub fn impairment_ended(&self, how: Impairment) {
        for (_, until) in self.state().impaired_until.iter_mut().filter(|(key, _)| key.1 == how) {
            until.get_or_insert_with(Instant::now);
        }
    }

    /// The worst impairment of the broker with this AMQP address at any time from `since` on.
    #[must_use]
    pub fn impairment(&self, address: &str, since: Instant) -> Option<Impairment> {
        let state = self.state();
        [Impairment::Partitioned, Impairment::Delayed].into_iter().find(|how| {
            let until = state.impaired_until.get(&(address.to_owned(), *how));
            until.is_some_and(|until| until.is_none_or(|at| at >= since))
        })
    }

    pub fn amqp_flow(&self) -> AmqpFlow {
        let mut state = self.state();
        state.amqp_flows.push(Flow::watch(Instant::now()));
        AmqpFlow(state.amqp_flows.len() - 1)
    }

    /// Records progress on a flow. MQTT clients, which have their own checkers, use flows too.
    pub fn flowed(&self, flow: AmqpFlow) {
        self.state().amqp_flows[flow.0].event(Instant::now());
    }

    /// A publish was acked, `took` after it was handed to the client.
    pub fn amqp_confirmed(&self, flow: AmqpFlow, message: MessageId, took: Duration) {
        self.flowed(flow);
        self.confirmed(message, took);
    }

    pub fn amqp_delivered(
        &self,
        flow: AmqpFlow,
        queue: QueueIndex,
        message: Result<MessageId, String>,
        redelivered: bool,
    ) {
        let mut state = self.state();
        state.amqp_flows[flow.0].event(Instant::now());
        state.timeline.delivered(self.begun.elapsed());
        let name = state.names[queue.0].clone();
        let what = message.as_ref().map_or_else(Clone::clone, ToString::to_string);
        let mark = if redelivered { "again" } else { "first" };
        state.write(self.begun, format_args!("deliver {name} {what} amqp {mark}"));
        state.checker.amqp_delivered(queue, message, redelivered);
    }

    /// Sets whether a broker may still have the subscription of a closed connection.
    pub fn set_stale_amqp_subscription(&self, queue: QueueIndex, may_exist: bool) {
        self.state().checker.set_stale_amqp_subscription(queue, may_exist);
    }

    /// A consumer is about to send an ack.
    pub fn amqp_acked(&self, queue: QueueIndex, message: MessageId) {
        let mut state = self.state();
        let name = state.names[queue.0].clone();
        state.write(self.begun, format_args!("ack {name} {message} amqp"));
        state.checker.amqp_acked(queue, message);
    }
}
