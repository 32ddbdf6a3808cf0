//! A publisher's output: the frames for its client, with routes, duplicates, outcomes and credit.

use bellwether_protocol::client::BrokerFrame;
use bellwether_protocol::ids::{ProducerHandle, SeqRange};
use bellwether_routing::Targets;

use super::Publisher;
use crate::publish::confirms;

/// Which producers are granted more credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreditPolicy {
    Unrestricted,
    /// Only producers with nothing in flight, because too much is unconfirmed.
    WhenIdle,
    /// None, because the broker is at its memory limit. The caller must poll again when that ends.
    Stopped,
}

impl Publisher {
    /// Collects the frames to send to the client: failures, confirms and credit.
    pub fn frames(&mut self, grants: CreditPolicy, out: &mut Vec<BrokerFrame>) {
        out.append(&mut self.frames);
        for (handle, producer) in &mut self.producers {
            if !producer.confirmed.is_empty() {
                confirms::push_frame(*handle, std::mem::take(&mut producer.confirmed), out);
            }
            if let Some(credit) = producer.credit_frame(*handle, grants) {
                out.push(credit);
            }
        }
    }

    /// Tells the client which messages of an attempt a queue has dropped by their keys.
    pub fn handle_duplicates(&mut self, token: u64, ranges: Vec<SeqRange>) {
        if let Some(entry) = self.lanes.frame_id_of(token).and_then(|id| self.pending.get(&id)) {
            self.frames.push(BrokerFrame::Duplicates { producer: entry.producer, ranges });
        }
    }

    /// Reports the route of these messages. This precedes their outcome.
    pub(super) fn report_route(
        &mut self,
        producer: ProducerHandle,
        range: SeqRange,
        targets: &Targets,
    ) {
        let (queues, stamp) = (targets.queues.len() as u32, targets.stamp);
        // Consecutive frames with the same route share one report.
        if let Some(BrokerFrame::Routed {
            producer: last_producer,
            range: reported,
            queues: last_queues,
            stamp: last_stamp,
        }) = self.frames.last_mut()
            && (*last_producer, *last_queues, *last_stamp) == (producer, queues, stamp)
            && reported.last.0.checked_add(1) == Some(range.first.0)
        {
            reported.last = range.last;
            return;
        }
        self.frames.push(BrokerFrame::Routed { producer, range, queues, stamp });
    }
}
