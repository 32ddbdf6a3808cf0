//! Histories with large logs. Their messages fill many segments, their snapshots take time and break
//! halfway, and some disks stay small for good. Nobody frees space on such a disk, so the cluster
//! recovers only if the broker does (G10, G18).

use bellwether_protocol::ids::BrokerId;

use crate::counts::Fault;
use crate::nodes::Node;
use crate::running::Running;
use crate::world::World;

/// Lower seeds have no large logs, so that fixed seeds keep their histories.
pub const FIRST_SEED: u64 = 1_500_000_000;

/// Whether the full-broker history of `seed` has large logs.
#[must_use]
pub fn is_used(seed: u64) -> bool {
    seed >= FIRST_SEED && seed.is_multiple_of(3)
}

impl World {
    /// The replicas whose disks are not small for good. G27 pauses a queue that has them in one rack.
    pub(crate) fn replicas_with_capacity(&self) -> Vec<BrokerId> {
        let replicas = self.ensemble.state().replicas.iter().copied();
        replicas.filter(|broker| !is_limited(&self.nodes[broker.0 as usize - 1])).collect()
    }

    /// Sometimes takes away the free space of `node` for good, in place of another fault. Returns
    /// whether it did.
    pub(crate) fn maybe_fill_for_good(&mut self, node: usize) -> bool {
        let workload = &self.numbers.workload;
        if !workload.has_large_logs || !self.random.chance(20) {
            return false;
        }
        // G10 requires capacity for `min_isr` replicas. Without it no removal can commit.
        let spare_replicas = self.shape.brokers - usize::from(self.ensemble.state().min_isr);
        if self.nodes.iter().filter(|other| is_limited(other)).count() >= spare_replicas {
            return false;
        }
        let mut others = self.replicas_with_capacity();
        others.retain(|broker| broker.0 as usize != node + 1);
        if !self.keeps_rack_floor(&others) {
            return false;
        }
        let it = &mut self.nodes[node];
        let Some(Running::FullBroker(process)) = &mut it.process else { return false };
        // Only a stream without an age limit retains anything in the end.
        let retained =
            workload.max_bytes.filter(|_| workload.is_stream && workload.max_age_ms.is_none());
        let bytes = process.store_mut().limit_for_good(retained.unwrap_or(0));
        process.set_free_space(it.disk.free_space());
        self.counts.fault(Fault::Full);
        self.log_step(|| {
            format!("fault: the disk of b{} holds {bytes} bytes from now on", node + 1)
        });
        true
    }
}

fn is_limited(node: &Node) -> bool {
    match &node.process {
        Some(Running::FullBroker(process)) => process.store().is_limited(),
        Some(Running::Plain(_)) | None => {
            node.store.as_ref().is_some_and(|(store, _)| store.is_limited())
        }
    }
}
