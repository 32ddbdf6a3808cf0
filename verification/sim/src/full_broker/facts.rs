//! Derives the invariant checker's observations from the shard's state after each turn.

use bellwether_journal::LogCondition;
use bellwether_log::Batch;
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{StallDetector, StallStatus};
use bellwether_shard::shard::input::ShardInput;
use std::time::Instant;

use super::process::FullBroker;
use super::shadow::read;
use crate::disk::Disk;
use crate::guards::Guard;
use crate::ports::{Fact, Output};
use crate::process::STORE_FAILED;
use crate::stalling::{POLLS_PER_LIMIT, limit};

/// What has been reported to the checker about this replica.
#[derive(Default)]
pub(super) struct Reported {
    pub leads: Option<Epoch>,
    pub serves: Option<Epoch>,
    pub applied: Offset,
    pub stopped: bool,
}

/// The broker's periodic check for disk stalls.
pub(super) struct DiskMonitor {
    watch: StallDetector,
    next: Instant,
    /// The start of the running sync.
    pub syncing_since: Option<Instant>,
}

impl DiskMonitor {
    pub fn begin(now: Instant) -> DiskMonitor {
        DiskMonitor { watch: StallDetector::new(limit()), next: now, syncing_since: None }
    }
}

impl FullBroker {
    /// The unapplied batches of a corrupt log. The next turn may apply them and then discard the
    /// log, after which they are unreadable.
    pub(super) fn unapplied_of_corrupt(&self, disk: &Disk) -> Vec<Batch> {
        let logs = self.shard.logs();
        if !disk.is_known_corrupt() || logs.condition(self.queue) != Some(&LogCondition::Ok) {
            return Vec::new();
        }
        read(
            logs,
            self.queue,
            self.reported.applied.max(logs.start(self.queue)),
            logs.end(self.queue),
        )
    }

    /// The observations from one turn, in the order that the checker needs.
    pub(super) fn facts(
        &mut self,
        at_risk: Vec<Batch>,
        led: Option<Epoch>,
        confirmed: bool,
    ) -> Vec<Output> {
        let mut facts = Vec::new();
        let leads = self.shard.leads(self.queue);
        let Some((replica, machine)) =
            self.shard.replica(self.queue).zip(self.shard.machine(self.queue))
        else {
            self.reported = Reported::default();
            return Vec::new();
        };
        let applied = machine.applied();
        if applied > self.reported.applied {
            let logs = self.shard.logs();
            let from = self.reported.applied.max(logs.start(self.queue));
            let batches = match logs.condition(self.queue) {
                Some(LogCondition::Ok) => read(logs, self.queue, from, applied),
                // The log was discarded in the turn that committed its last batches.
                _ => at_risk.into_iter().filter(|batch| batch.end() <= applied).collect(),
            };
            facts.extend(batches.into_iter().map(|batch| Fact::Applied { batch }));
        }
        self.reported.applied = applied;
        if let Some(epoch) = leads.filter(|_| leads != self.reported.leads) {
            facts.push(Fact::Leads { epoch });
        }
        self.reported.leads = leads;
        let serves = self.shard.serves(self.queue);
        if let Some(epoch) = serves.filter(|_| serves != self.reported.serves) {
            facts.push(Fact::Serves { epoch, applied });
        }
        let began = serves.filter(|_| serves != self.reported.serves);
        self.reported.serves = serves;
        if let Some(epoch) = led.or(leads).filter(|_| confirmed) {
            let end = replica.log().high_watermark.min(applied);
            facts.push(Fact::Confirms { epoch, end });
        }
        // A replica that stopped in order to be rebuilt is not a failure.
        let stopped = replica.stop_reason().filter(|_| !replica.awaits_snapshot());
        if let Some(why) = stopped.filter(|_| !self.reported.stopped) {
            let why = if self.journal.has_failed() { STORE_FAILED } else { why };
            facts.push(Fact::Stopped { why: why.to_owned() });
        }
        self.reported.stopped = stopped.is_some();
        if let Some(epoch) = began.filter(|_| !self.workload.is_stream && !self.workload.is_stage) {
            self.probe(epoch);
        }
        facts.into_iter().map(Output::Fact).collect()
    }

    /// Reports disk stalls to the shard, as the broker's disk monitor does.
    pub(super) fn poll_disk(&mut self) {
        if self.now < self.disk_monitor.next {
            return;
        }
        self.disk_monitor.next = self.now + limit() / POLLS_PER_LIMIT;
        let busy = self.disk_monitor.syncing_since.map(|since| self.now - since);
        let Some(status) = self.disk_monitor.watch.poll(self.now, busy) else { return };
        if status == StallStatus::Stalled {
            self.asked.emit(Output::Fact(Fact::Guarded(Guard::Noticed)));
        }
        self.mailbox.push_back(match status {
            StallStatus::Stalled | StallStatus::StillStalled => ShardInput::DiskStalls(true),
            StallStatus::Recovering => ShardInput::DiskRecovering,
            StallStatus::Healthy => ShardInput::DiskStalls(false),
        });
    }
}
