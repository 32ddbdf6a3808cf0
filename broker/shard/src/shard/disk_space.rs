//! A shard on a full disk: frees what backups pin, polls its paused followers, and reports the
//! broker's readiness.

use bellwether_journal::DiskLevel;

use super::log::ReplicatedLog;
use super::turn::Shard;
use bellwether_telemetry::health::HealthIssue;

impl Shard {
    pub(super) fn poll_disk_space(&mut self) {
        if self.context.logs.is_space_scarce() {
            let paused = self.queues.iter().filter(|(_, queue)| queue.log().is_paused());
            for id in paused.map(|(id, _)| *id).collect::<Vec<_>>() {
                // A stream checks its retention in the turn that follows.
                self.with_queue(id, |queue, ctx| queue.log_mut().free_space_of_backups(ctx));
            }
        }
        if self.has_paused_replicas() {
            self.context.logs.request_space();
            let paused = self.queues.iter().filter(|(_, queue)| queue.log().awaits_space());
            for id in paused.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.with_log(id, ReplicatedLog::poll_space);
            }
        }
        let ctx = &self.context;
        let is_full = self.has_paused_replicas() || ctx.logs.disk_level() == DiskLevel::Full;
        // Without a broker to send them to, clients must stay: only consumers can free space.
        let me = ctx.environment.member.broker;
        let mut others = ctx.brokers.brokers.iter().filter(|one| one.incarnation.broker != me);
        match is_full && others.any(|other| !other.disk_full) {
            true => ctx.environment.health.raise(HealthIssue::DiskFull),
            false => ctx.environment.health.clear(&HealthIssue::DiskFull),
        }
    }

    /// Covers all shards of the broker, so that they agree on its readiness.
    fn has_paused_replicas(&self) -> bool {
        self.context.environment.metrics.replicas_awaiting_space.get() > 0
    }
}
