//! Disk stalls: a sync hangs for a while and then completes or fails, while writes accumulate. The
//! process polls its disk for stalls, as the production broker does.

use std::time::{Duration, Instant};

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Member};
use bellwether_replication::{Event, StallDetector, StallStatus};

use crate::counts::{Fault, Mishap};
use crate::disk::Disk;
use crate::events::SimEvent;
use crate::guards::Guard;
use crate::nodes::Node;
use crate::ports::{Fact, Input, Output};
use crate::process::Process;
use crate::running::Running;
use crate::world::{SESSION_TIMEOUT_US, World};

/// The stall limit: a third of the session timeout.
const LIMIT_US: u64 = SESSION_TIMEOUT_US / 3;

/// Disk polls per stall limit.
pub(crate) const POLLS_PER_LIMIT: u32 = 8;

/// How long a sync may take before the disk counts as stalled.
pub(crate) fn limit() -> Duration {
    Duration::from_micros(LIMIT_US)
}

/// A stall. Syncs that start during it complete only when it ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stall {
    until_us: u64,
    /// Whether the blocked sync fails.
    fails: bool,
    /// The generation of the process whose sync is blocked.
    holds: Option<u64>,
}

/// A process's stall detection, and its reactions to stalls.
pub(crate) struct DiskMonitor {
    watch: StallDetector,
    poll_at: Instant,
    /// The start of the running sync.
    pub syncing_since: Option<Instant>,
    /// The epoch in which the process resigned because of a stall. Cleared when it leads again.
    gave_up: Option<Epoch>,
    /// The last epoch that the process led or declined to lead.
    seen_to: Option<Epoch>,
}

impl DiskMonitor {
    pub fn begins(now: Instant) -> DiskMonitor {
        DiskMonitor {
            watch: StallDetector::new(limit()),
            poll_at: now,
            syncing_since: None,
            gave_up: None,
            seen_to: None,
        }
    }
}

impl Process {
    pub(crate) fn poll_disk(&mut self, disk: &mut Disk) {
        if self.now < self.disk_monitor.poll_at {
            return;
        }
        self.disk_monitor.poll_at = self.now + limit() / POLLS_PER_LIMIT;
        let busy = self.disk_monitor.syncing_since.map(|since| self.now - since);
        let Some(status) = self.disk_monitor.watch.poll(self.now, busy) else { return };
        if status == StallStatus::Stalled {
            self.guarded(Guard::Noticed);
        }
        let led = self.leader.as_ref().map(|leader| leader.epoch);
        let event = match status {
            StallStatus::Stalled | StallStatus::StillStalled => Event::DiskStalled(true),
            StallStatus::Recovering => Event::DiskRecovering,
            StallStatus::Healthy => Event::DiskStalled(false),
        };
        self.step(disk, event);
        match led {
            Some(_) if self.leader.is_none() => {
                self.disk_monitor.gave_up = led;
                self.guarded(Guard::Resigned);
            }
            Some(_) if status == StallStatus::Stalled => self.guarded(Guard::Stayed),
            Some(_) | None => {}
        }
    }

    /// Records that a sync completed.
    pub(crate) fn disk_answered(&mut self) {
        self.disk_monitor.syncing_since = None;
        let named = |epoch: &Epoch| {
            self.replica
                .state()
                .is_some_and(|(state, _)| state.epoch == *epoch && state.leader == self.incarnation)
        };
        if self.disk_monitor.gave_up.as_ref().is_some_and(named) {
            self.guarded(Guard::ReturnedUndecided);
        }
    }

    pub(crate) fn begins_to_lead(&mut self, epoch: Epoch) {
        self.disk_monitor.seen_to = Some(epoch);
        if self.disk_monitor.gave_up.take().is_some() {
            self.guarded(Guard::LedAgain);
        }
    }

    /// Records that the process proposed a state without a leader for this epoch.
    pub(crate) fn asks_for_no_leader(&mut self, epoch: Epoch) {
        self.out.push(Output::Fact(Fact::Resigns { epoch }));
        if self.disk_monitor.seen_to < Some(epoch) && self.replica.stop_reason().is_none() {
            self.disk_monitor.seen_to = Some(epoch);
            self.guarded(Guard::Declined);
        }
    }

    pub(crate) fn guarded(&mut self, guard: Guard) {
        self.out.push(Output::Fact(Fact::Guarded(guard)));
    }
}

impl World {
    /// Stalls a disk for less than the limit, slightly more, or much more.
    pub(crate) fn stall(&mut self, node: usize) {
        if self.nodes[node].stall.is_some() {
            return;
        }
        let lasts = match self.random.between(0, 9) {
            0..3 => self.random.between(50_000, LIMIT_US),
            3..6 => self.random.between(LIMIT_US, LIMIT_US * 5 / 4),
            _ => self.random.between(LIMIT_US * 5 / 4, LIMIT_US * 9),
        };
        let fails = self.random.chance(15);
        self.log_step(|| format!("fault: the disk of b{} stalls for {lasts} us", node + 1));
        self.counts.fault(if lasts > LIMIT_US { Fault::StalledLong } else { Fault::Stalled });
        let until_us = self.schedule.now_us() + lasts;
        self.nodes[node].stall = Some(Stall { until_us, fails, holds: None });
        self.schedule.at(until_us, SimEvent::StallEnds { node });
    }

    pub(crate) fn stall_leader(&mut self) {
        let leader = self
            .serving()
            .map(|(incarnation, _)| incarnation)
            .and_then(|incarnation| self.node_of(incarnation));
        if let Some(node) = leader {
            self.stall(node);
        }
    }

    /// Starts a sync. During a stall, it completes when the stall ends.
    pub(crate) fn sync_begins(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        if let Some(stall) = &mut it.stall {
            stall.holds = Some(it.generation);
            return;
        }
        let is_slow = it.disk_slow_until_us > self.schedule.now_us();
        let takes =
            if is_slow || self.random.chance(self.slow_syncs_percent) { 100_000 } else { 300 };
        self.later(node, self.degraded_sync_us(node).unwrap_or(takes), Input::Synced);
    }

    pub(crate) fn stall_ends(&mut self, node: usize) {
        let now = self.schedule.now_us();
        let over = |stall: &mut Stall| stall.until_us <= now || self.quiet;
        let Some(stall) = self.nodes[node].stall.take_if(over) else { return };
        self.log_step(|| format!("the disk stall of b{} ends", node + 1));
        if stall.holds != Some(self.nodes[node].generation) {
            return;
        }
        if !stall.fails || self.quiet || !self.fail_store(node) {
            self.later(node, 300, Input::Synced);
        }
    }

    /// Tells all connected brokers whose disks are stalled or full, as the broker records do.
    pub(crate) fn broadcast_unready_brokers(&mut self) {
        let has_disk_trouble =
            |node: &&Node| node.process.as_ref().is_some_and(Running::has_disk_trouble);
        let unready = self.nodes.iter().filter(has_disk_trouble);
        let unready: Vec<BrokerIncarnation> = unready.filter_map(|node| node.incarnation).collect();
        for node in self.nodes.iter_mut().filter(|node| node.connected && !node.paused) {
            if let Some(process) = &mut node.process {
                process.unready(&unready);
            }
        }
    }

    /// Sometimes hides the result of a resignation from the broker, and completes its sync
    /// meanwhile.
    pub(crate) fn may_lose_the_ensemble(&mut self, node: usize) {
        if self.quiet || self.nodes[node].stall.is_none() || !self.random.chance(30) {
            return;
        }
        let (lost, back) =
            (self.random.between(100, 5_000), self.random.between(10_000, 2_500_000));
        self.schedule.after(lost, SimEvent::Disconnect { node });
        self.schedule.after(lost + back, SimEvent::Reconnect { node });
        let goes_on = lost + self.random.between(100, 20_000);
        if let Some(stall) = self.nodes[node].stall.as_mut().filter(|_| self.random.chance(50)) {
            stall.until_us = self.schedule.now_us() + goes_on;
            self.schedule.after(goes_on, SimEvent::StallEnds { node });
        }
    }

    /// Updates the counters for a change of the queue's state.
    pub(crate) fn count(&mut self, before: &QueueState, now: &QueueState) {
        self.counts.written(before, now);
        let by_leader = now.leader.is_some() && now.leader == before.leader;
        let out = before.isr.iter().filter(|member| by_leader && !now.isr.contains(member));
        let stalls = |member: &&Member| self.nodes[member.broker.0 as usize - 1].stall.is_some();
        self.counts.mishaps(Mishap::ShrunkOut, out.filter(stalls).count() as u64);
    }
}
