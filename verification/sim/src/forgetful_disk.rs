//! A disk that silently loses synced data: across a restart, it reverts to an earlier state or to no
//! log at all. G1 and G3 cover one such disk at a time, so no other disk fails until its replica has
//! caught up.

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{Member, Offset};

use crate::counts::Fault;
use crate::disk::Disk;
use crate::events::SimEvent;
use crate::full_broker::Store;
use crate::running::Running;
use crate::world::{SESSION_TIMEOUT_US, World};

/// An earlier state of a broker's disk, as after a crash at that time.
pub(crate) struct Backup {
    disk: Disk,
    store: Option<(Store, bool)>,
}

/// The disk that has lost data, until its replica holds as much again.
#[derive(Clone, Copy)]
pub(crate) struct Forgetful {
    node: usize,
    /// The synced end of its log before the loss.
    end: Offset,
}

impl World {
    /// Whether a restarted member may lead after a short `replace-after`. That waives G1 for a
    /// damaged disk, so no disk forgets in these histories.
    pub(crate) fn has_short_replace_after(&self) -> bool {
        self.seed / 2 % 4 == 3
    }

    /// Saves the state that the disk of `node` may revert to later.
    pub(crate) fn save_backup(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        let is_installing = it.process.as_ref().is_some_and(Running::is_installing);
        if it.store_failed || it.disk.is_corrupt() || is_installing {
            return;
        }
        let mut disk = it.disk.clone();
        disk.crash(&mut self.random);
        let store = match &it.process {
            Some(Running::FullBroker(process)) => {
                Some((process.store().crashed(&mut self.random), false))
            }
            Some(Running::Plain(_)) => None,
            None => it.store.as_ref().map(|(store, flag)| (store.crashed(&mut self.random), *flag)),
        };
        it.backup = Some(Backup { disk, store });
    }

    /// Kills `node` and reverts its disk. Half of the time all brokers die, and it starts first.
    pub(crate) fn forget(&mut self, node: usize) {
        if !self.may_forget(node) {
            return;
        }
        let it = &mut self.nodes[node];
        let vanishes = !self.full_broker && self.random.chance(20);
        let empty = it.disk.store().map(|store| Backup { disk: Disk::new(store), store: None });
        let Some(backup) = (if vanishes { empty } else { it.backup.take() }) else { return };
        self.kill_for_a_while(node);
        if self.random.chance(50) {
            self.kill_others(node);
        }
        self.forgetful = Some(Forgetful { node, end: self.nodes[node].disk.synced().end });
        self.restore_backup(node, backup);
    }

    /// Reverts the disk of a broker that is down.
    pub(crate) fn restore_backup(&mut self, node: usize, backup: Backup) {
        self.counts.fault(Fault::DiskReverted);
        self.checker.has_reverted_disk = true;
        let it = &mut self.nodes[node];
        let (end, reverted) = (it.disk.synced().end, backup.disk.synced().end);
        let free_space = it.disk.free_space();
        (it.disk, it.store) = (backup.disk, backup.store);
        it.disk.set_free_space(free_space);
        self.log_step(|| {
            format!("fault: the log of b{} reverts from {end} to {reverted}", node + 1)
        });
    }

    fn kill_others(&mut self, first: usize) {
        for node in (0..self.nodes.len()).filter(|node| *node != first) {
            if self.nodes[node].process.is_some() {
                self.kill(node);
                let delay = self.random.between(5_000, 2 * SESSION_TIMEOUT_US);
                self.schedule.after(delay, SimEvent::Restart { node });
            }
        }
    }

    /// Whether this would be the only damaged disk in an ISR with another member, even if a CAS in
    /// flight is applied.
    fn may_forget(&self, node: usize) -> bool {
        let is_intact = |member: &Member| {
            let disk = &self.nodes[member.broker.0 as usize - 1].disk;
            self.disk_of(*member).is_some() && !disk.is_corrupt()
        };
        let is_safe = |state: &QueueState| state.isr.len() > 1 && state.isr.iter().all(is_intact);
        let mut in_flight =
            self.in_flight.iter().filter(|cas| cas.version == self.ensemble.version());
        let are_disks_healthy =
            self.nodes.iter().all(|it| !it.store_failed && !it.disk.is_corrupt());
        self.forgetful.is_none()
            && !self.has_short_replace_after()
            && self.nodes[node].process.is_some()
            && are_disks_healthy
            && is_safe(self.ensemble.state())
            && in_flight.all(|cas| is_safe(&cas.state))
    }

    /// Ends the fault once the disk holds the serving leader's epoch and reaches its former end.
    pub(crate) fn check_forgetful_disk(&mut self) {
        let Some(Forgetful { node, end }) = self.forgetful else { return };
        let log = self.nodes[node].disk.synced();
        let has_epoch = log.epochs.last() == Some(self.ensemble.state().epoch);
        if self.serving().is_some() && has_epoch && log.end >= end {
            self.forgetful = None;
        }
    }

    /// The node whose disk lacks data that it had synced.
    pub(crate) fn forgetful_node(&self) -> Option<usize> {
        self.forgetful.map(|forgetful| forgetful.node)
    }
}
