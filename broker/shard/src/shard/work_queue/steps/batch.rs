//! The accepted steps that will share one record.

use std::collections::{BTreeSet, VecDeque};

use bellwether_log::{Enqueue, Record, StepAddress};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::message::MessageBlock;
use bellwether_queue::{TRANSFER_MESSAGES_MAX, merged};

use crate::shard::context::ShardContext;
use crate::shard::log::ReplicatedLog;
use crate::shard::step::StepMessages;

/// Maximum bytes of a record with several steps.
const RECORD_BYTES_MAX: u64 = 512 * 1024;

#[derive(Default)]
pub(in crate::shard::work_queue) struct StepBatch {
    acked: Vec<OffsetRange>,
    parts: Vec<(StepAddress, MessageBlock)>,
    count: u64,
    bytes: u64,
    /// The size of all records that this leader has appended.
    appended_bytes: u64,
    /// The records that may be uncommitted: the end of each, and `appended_bytes` before it.
    appended: VecDeque<(Offset, u64)>,
}

impl StepBatch {
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The number of messages.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The size of the appended records that end after `applied`.
    pub fn uncommitted_bytes(&self, applied: Offset) -> u64 {
        let first = self.appended.partition_point(|(end, _)| *end <= applied);
        self.appended.get(first).map_or(0, |(_, before)| self.appended_bytes - before)
    }

    /// Whether a step fits into this record. One that does not gets the next, whatever its size.
    pub fn has_room_for(&self, acked: &[OffsetRange], messages: &StepMessages) -> bool {
        let fits = self.bytes + record_bytes(acked, messages) <= RECORD_BYTES_MAX
            && self.count + messages.count() <= TRANSFER_MESSAGES_MAX;
        fits || self.is_empty()
    }

    pub fn add(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        acked: Vec<OffsetRange>,
        messages: StepMessages,
    ) {
        let limits = &ctx.environment.metrics.limits;
        if let Some(host) = limits.full_host(&log.definition().virtual_host) {
            let each = messages.parts().iter().flat_map(|(_, block)| block.iter());
            let sizes = each.map(|message| message.size().max(1) as u64);
            messages.overshoot().note_published(&host, sizes.sum());
        }
        self.count += messages.count();
        self.bytes += record_bytes(&acked, &messages);
        self.acked.extend(acked);
        self.parts.extend(messages.into_parts());
    }

    /// Appends the acks and the messages as one record. With two, a failover between them would
    /// lose the messages or repeat the steps (G31).
    pub fn append(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if self.is_empty() {
            return;
        }
        let acked = merged(std::mem::take(&mut self.acked));
        let mut parts = std::mem::take(&mut self.parts);
        group_by_route(&mut parts);
        let time_ms = log.enqueue_time(ctx);
        let end = log.append(ctx, &Record::Enqueue(Enqueue::of_steps(time_ms, acked, parts)));
        let applied = log.machine().applied();
        self.appended.drain(..self.appended.partition_point(|(end, _)| *end <= applied));
        self.appended.push_back((end, self.appended_bytes));
        self.appended_bytes += std::mem::take(&mut self.bytes);
        self.count = 0;
    }
}

fn record_bytes(acked: &[OffsetRange], messages: &StepMessages) -> u64 {
    messages.bytes() + size_of_val(acked) as u64
}

/// Puts the messages of each route together, so that a target gets them in one publish. That is
/// allowed only if no queue is on two routes, because each must get its messages in order.
fn group_by_route(parts: &mut [(StepAddress, MessageBlock)]) {
    let routes: BTreeSet<&[QueueId]> = parts.iter().map(|(it, _)| it.targets.as_slice()).collect();
    let mut seen = BTreeSet::new();
    let are_disjoint = routes.len() > 1 && routes.into_iter().flatten().all(|id| seen.insert(*id));
    if are_disjoint {
        parts.sort_by(|(one, _), (other, _)| one.targets.cmp(&other.targets));
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::names::{ExchangeName, RoutingKey};
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;

    /// The positions of messages with these routes, after grouping.
    fn grouped(routes: &[&[u128]]) -> Vec<u8> {
        let part = |(position, route): (u8, &&[u128])| {
            let address = StepAddress {
                exchange: ExchangeName::default(),
                routing_key: RoutingKey::new("").unwrap(),
                targets: route.iter().map(|id| QueueId(Uuid::from_u128(*id))).collect(),
                is_mandatory: false,
            };
            (address, MessageBlock::from_messages([(None, Bytes::from(vec![position]))]))
        };
        let mut parts: Vec<_> = (0..).zip(routes).map(part).collect();
        group_by_route(&mut parts);
        parts.iter().flat_map(|(_, block)| block.iter()).map(|message| message.body[0]).collect()
    }

    #[test]
    fn grouping_keeps_the_order_at_every_target() {
        assert_eq!(grouped(&[&[2], &[1, 3], &[2], &[1, 3]]), [1, 3, 0, 2]);
        assert_eq!(grouped(&[&[2], &[1, 2], &[2], &[1]]), [0, 1, 2, 3]);
    }
}
