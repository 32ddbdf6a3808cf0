//! Estimates the remaining replica moves in one pass. Planning them all takes one pass each.

use super::{BrokerAvailability, ClusterView, QueueView};

impl ClusterView<'_> {
    /// The number of replica moves that are still to be planned, without those between racks.
    #[must_use]
    pub fn replica_changes_left(&self) -> u64 {
        let loads = self.loads(|state| &state.replicas);
        let repairs_of = |view: &QueueView<'_>| {
            let replicas = &view.state.replicas;
            let leaves = |one: &&_| self.availability(**one) == BrokerAvailability::Leaving;
            let missing = usize::from(view.wanted).saturating_sub(replicas.len());
            let takers =
                loads.len() - replicas.iter().filter(|one| loads.contains_key(one)).count();
            (missing + replicas.iter().filter(leaves).count()).min(takers) as u64
        };
        let repairs: u64 = self.queues.iter().map(repairs_of).sum();
        let total = repairs + loads.values().map(|load| u64::from(*load)).sum::<u64>();
        let share = total.checked_div(loads.len() as u64).unwrap_or(0);
        // Repairs go to the brokers that hold less than their share.
        let shortfall = loads.values().map(|load| share.saturating_sub(u64::from(*load))).sum();
        repairs.max(shortfall)
    }
}
