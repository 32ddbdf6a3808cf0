//! Chooses the follower from which this broker's clients read a stream.

use std::sync::Arc;

use bellwether_coordinator::records::BrokerRecord;
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_shard::names::QueueKind;

use super::Catalog;

impl Catalog {
    /// The live brokers in a queue's ISR.
    #[must_use]
    pub fn in_sync_brokers(&self, queue: QueueId) -> Vec<Arc<BrokerRecord>> {
        let tree = self.shared.tree();
        let Some((_, state, _)) = tree.queue(queue) else { return Vec::new() };
        state.isr.iter().filter_map(|member| tree.broker_by_id(member.broker).cloned()).collect()
    }

    /// This broker if it is an in-sync follower of the stream, and otherwise another in-sync
    /// follower. `None` means that readers go to the leader.
    #[must_use]
    pub fn follower_to_read(&self, stream: QueueId) -> Option<Arc<BrokerRecord>> {
        let me = self.me();
        let tree = self.shared.tree();
        let (_, state, _) = tree.queue(stream).filter(|_| QueueKind::of(stream).is_stream())?;
        let leader = state.leader.map(|leader| leader.broker);
        if leader == Some(me) {
            return None;
        }
        let is_usable = |id: &BrokerId| {
            let record = tree.broker_by_id(*id).filter(|_| Some(*id) != leader);
            record.is_some_and(|record| record.slow.is_none())
        };
        let mut followers: Vec<_> =
            state.isr.iter().map(|member| member.broker).filter(is_usable).collect();
        if followers.contains(&me) {
            return tree.broker_by_id(me).cloned();
        }
        followers.sort_unstable();
        // The brokers without a replica take the followers in turn. A hash would often give the few
        // readers of a topic log to one follower.
        let live = tree.brokers.keys().map(|incarnation| incarnation.broker);
        let rank = live.filter(|id| *id < me && !state.replicas.contains(id)).count();
        let first = usize::from(stream.0.as_u128() as u8);
        let chosen = followers[(first + rank).checked_rem(followers.len())?];
        tree.broker_by_id(chosen).cloned()
    }
}
