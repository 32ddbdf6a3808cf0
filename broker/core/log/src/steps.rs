//! What the log holds for pipeline steps. Their acks and their messages are one record, so no
//! failure can commit one without the other (guarantee G31).

use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use crate::record::Enqueue;

/// The part of an enqueue that makes it the record of one or more steps. The queue never delivers
/// its messages, and only transfers them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Steps {
    /// The messages that the steps ack, ascending.
    pub acked: Vec<OffsetRange>,
    /// Covers all messages of the record, in order.
    pub runs: Vec<StepRun>,
}

/// Consecutive messages of a step record with the same address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepRun {
    pub count: u32,
    pub address: StepAddress,
}

/// Where a step has published messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepAddress {
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    /// The queues that the bindings named at that time. Without any that still exists, the messages
    /// are routed again.
    pub targets: Vec<QueueId>,
    /// A delayed exchange keeps the messages if they have no route when they are due.
    pub is_mandatory: bool,
}

impl Steps {
    /// Splits off the addresses of the first `count` messages. Neither part has the acks: only the
    /// whole record is ever applied.
    pub(crate) fn split_to(&mut self, count: u32) -> Steps {
        let (mut runs, mut left) = (Vec::new(), count);
        for run in &mut self.runs {
            if left == 0 {
                break;
            }
            let count = left.min(run.count);
            runs.push(StepRun { count, address: run.address.clone() });
            (left, run.count) = (left - count, run.count - count);
        }
        self.runs.drain(..self.runs.partition_point(|run| run.count == 0));
        self.acked.clear();
        Steps { acked: Vec::new(), runs }
    }
}

impl Enqueue {
    /// The record that acks `acked` and holds the messages of `parts`. No block may be keyed.
    #[must_use]
    pub fn of_steps(
        time_ms: u64,
        acked: Vec<OffsetRange>,
        parts: Vec<(StepAddress, MessageBlock)>,
    ) -> Enqueue {
        let messages = MessageBlock::concat(parts.iter().map(|(_, messages)| messages));
        let mut runs: Vec<StepRun> = Vec::new();
        for (address, block) in parts {
            match runs.last_mut() {
                Some(last) if last.address == address => last.count += block.count(),
                _ => runs.push(StepRun { count: block.count(), address }),
            }
        }
        Enqueue {
            producer: None,
            time_ms,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").expect("a routing key may be empty"),
            messages,
            attributes: Vec::new(),
            screening: None,
            steps: Some(Box::new(Steps { acked, runs })),
        }
    }

    /// The messages of a step record, each run with its address. Empty for any other enqueue.
    pub fn into_step_parts(self) -> impl Iterator<Item = (StepAddress, MessageBlock)> {
        let mut rest = self.messages;
        let runs = self.steps.map(|steps| steps.runs).unwrap_or_default();
        runs.into_iter().map(move |run| (run.address, rest.split_to(run.count)))
    }
}
