//! Operations that depend on consumers, sent to each new leader as soon as it serves. The checker
//! judges their answers by G13.

use bellwether_protocol::client::QueueCounts;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::Epoch;
use bellwether_shard::shard::input::{DeletePermit, ShardInput};
use tokio::sync::oneshot::{Receiver, channel};

use super::process::FullBroker;
use crate::ports::{Fact, Output};
use crate::takeover_rule::ConsumerFact;

type Answer<T> = Receiver<Result<T, ErrorBody>>;

/// An operation that the leader has not answered yet.
pub(super) enum Probe {
    Purge(Answer<u64>),
    DeleteIfUnused(Answer<DeletePermit>),
    Count(Answer<QueueCounts>),
}

impl FullBroker {
    /// Sends one kind of probe, chosen by the epoch.
    pub(super) fn probe(&mut self, epoch: Epoch) {
        let queue = self.queue;
        let (input, probe) = match epoch.0 % 3 {
            0 => {
                let (reply, answer) = channel();
                (ShardInput::Purge { queue, reply }, Probe::Purge(answer))
            }
            1 => {
                let (reply, answer) = channel();
                let input =
                    ShardInput::PrepareDelete { queue, if_unused: true, if_empty: false, reply };
                (input, Probe::DeleteIfUnused(answer))
            }
            _ => {
                let (reply, answer) = channel();
                (ShardInput::Describe { queue, reply }, Probe::Count(answer))
            }
        };
        self.mailbox.push_back(input);
        self.probes.push((epoch, probe));
    }

    /// Reports the probes that have succeeded. A permitted delete is called off.
    pub(super) fn collect_probes(&mut self) {
        for (epoch, mut probe) in std::mem::take(&mut self.probes) {
            let answer = match &mut probe {
                Probe::Purge(answer) => answer.try_recv().map(|done| done.map(|_| "a purge")),
                Probe::Count(answer) => answer.try_recv().map(|done| done.map(|_| "a count")),
                Probe::DeleteIfUnused(answer) => answer.try_recv().map(|done| {
                    let (queue, epoch, deleted) = (self.queue, done?.epoch, false);
                    self.mailbox.push_back(ShardInput::DeleteDecided { queue, epoch, deleted });
                    Ok("a conditional delete")
                }),
            };
            match answer {
                Ok(Ok(what)) => {
                    let fact = ConsumerFact::Answered(what);
                    self.asked.emit(Output::Fact(Fact::Consumers { epoch, fact }));
                }
                Ok(Err(_refused)) => {}
                Err(_unanswered) => self.probes.push((epoch, probe)),
            }
        }
    }

    pub(super) fn report_left(&self, consumer: u64) {
        if let Some(epoch) = self.shard.leads(self.queue) {
            let fact = ConsumerFact::Left(consumer);
            self.asked.emit(Output::Fact(Fact::Consumers { epoch, fact }));
        }
    }
}
