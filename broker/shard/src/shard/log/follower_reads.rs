//! The log's part in follower reads: which followers may serve readers, and the traffic counters
//! that they pass to their leader.

use bellwether_protocol::ids::{BrokerIncarnation, Epoch};
use bellwether_protocol::peer::ReaderTraffic;

use super::ReplicatedLog;
use bellwether_telemetry::metrics::queues::QueueCounters;

impl ReplicatedLog {
    /// The followed leader and its epoch, if this replica may serve readers.
    pub fn readable_under(&self) -> Option<(BrokerIncarnation, Epoch)> {
        let is_stalled = |epoch| self.is_being_replaced() || self.is_paused_in(epoch);
        self.replica.readable_under().filter(|(_, epoch)| !is_stalled(*epoch))
    }

    /// Whether this leader streams to `follower` and has it in the ISR.
    pub fn has_in_sync_follower(&self, follower: BrokerIncarnation) -> bool {
        let (Some(term), Some((state, _))) = (&self.term, self.replica.state()) else {
            return false;
        };
        term.followers.contains(&follower)
            && state.isr.iter().any(|member| member.broker == follower.broker)
    }

    /// The traffic of this follower's readers since the last call.
    pub fn take_reader_traffic(&mut self) -> ReaderTraffic {
        let counters = std::mem::take(&mut self.unreported);
        ReaderTraffic {
            delivered: counters.delivered_messages,
            delivered_bytes: counters.delivered_bytes,
            acked: counters.acked_messages,
            rejected: counters.rejected_messages,
            requeued: counters.requeued_messages,
        }
    }

    /// Adds a follower's traffic to this leader's counters.
    pub fn add_reader_traffic(&mut self, traffic: ReaderTraffic) {
        for (counter, added) in [
            (&mut self.counters.delivered_messages, traffic.delivered),
            (&mut self.counters.delivered_bytes, traffic.delivered_bytes),
            (&mut self.counters.acked_messages, traffic.acked),
            (&mut self.counters.rejected_messages, traffic.rejected),
            (&mut self.counters.requeued_messages, traffic.requeued),
        ] {
            // A peer's number must leave room for this broker's own additions.
            *counter = counter.saturating_add(added).min(u64::MAX / 2);
        }
    }

    pub(super) fn delivery_counters(&mut self) -> &mut QueueCounters {
        if self.term.is_some() { &mut self.counters } else { &mut self.unreported }
    }
}
