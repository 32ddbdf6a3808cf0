//! Keeps the log's `Consumers` record up to date, so that the next leader knows whom to wait for
//! (guarantee G13) and what was delivered (guarantee G5).

use bellwether_log::Attached;

use super::Leader;
use super::takeover::{Takeover, counts_as_return};
use crate::names::QueueKind;
use crate::shard::context::ShardContext;
use crate::shard::queue::LocalQueue;

impl Leader {
    /// The consumers that are attached, wait to attach, or may still return from the previous
    /// leader. `None` while the last are unknown. `expects_more` adds one that is away.
    fn consumers_to_log(&self, expects_more: bool) -> Option<Attached> {
        let awaited =
            self.takeover.as_ref().map_or(Some(Attached::default()), Takeover::awaited)?;
        let held = || self.held_attaches.iter().filter(|(_, relayed)| relayed.is_none());
        let native = self.native_consumers + held().count();
        // A held consumer that is returning is still among the awaited ones.
        let returning = held().filter(|(attach, _)| counts_as_return(attach)).count();
        let away = (awaited.native as usize).saturating_sub(returning).max(expects_more.into());
        Some(Attached {
            native: u32::try_from(native + away).unwrap_or(u32::MAX),
            relayed: awaited.relayed || self.consumers.len() + self.held_attaches.len() > native,
        })
    }
}

impl LocalQueue {
    /// Whether this queue's leaders write `Consumers` records. An ephemeral queue has only one
    /// leader.
    pub(crate) fn logs_consumers(&self, ctx: &ShardContext) -> bool {
        self.machine.logged_consumers().is_some()
            || ctx.brokers.consumer_records && !QueueKind::of(self.id).is_ephemeral()
    }

    /// Whether a consumer must wait until the log names its kind. A queue that cannot commit
    /// attaches it at once; the seal still keeps messages from it.
    pub(super) fn must_log_first(&self, ctx: &ShardContext, relayed: bool) -> bool {
        !self.machine.has_logged_kind(relayed) && !self.replica.lacks_min_isr(ctx.now)
    }

    /// Appends a record if the consumers differ from those in the log.
    pub(crate) fn log_consumers(&mut self, ctx: &mut ShardContext) {
        let attached = self.loggable_consumers(ctx);
        if let Some(record) = attached.and_then(|attached| self.machine.log_consumers(attached)) {
            self.append_machine_record(ctx, &record);
        }
    }

    /// Appends what the successor of a planned handover needs: the open settles, whose outcome would
    /// be unknown afterwards, and a seal. If the handover fails, `log_consumers` lifts the seal.
    pub(crate) fn prepare_handover(&mut self, ctx: &mut ShardContext) {
        self.append_settles(ctx);
        let (Some(attached), Some(leader)) = (self.loggable_consumers(ctx), &self.leader) else {
            return;
        };
        // A pull would end empty if its messages were recalled.
        let pushed = leader.consumers.iter().filter(|(_, one)| one.pulls.is_none());
        let unsent = pushed.filter(|(_, one)| one.has_pending_deliveries());
        for key in unsent.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.recall_unsent(key);
            self.update_flow_control(key);
        }
        if let Some(record) = self.machine.seal(attached) {
            self.append_machine_record(ctx, &record);
        }
    }

    fn loggable_consumers(&self, ctx: &ShardContext) -> Option<Attached> {
        let leader = self.leader.as_ref().filter(|leader| leader.serving && !leader.deleting)?;
        self.replica.leader_epoch().filter(|_| self.logs_consumers(ctx))?;
        // The successor must not auto-delete the queue under a consumer that this leader waits for.
        let lifetime = self.definition.lifetime;
        leader.consumers_to_log(lifetime.auto_delete && leader.usage.expects_consumers(ctx.now))
    }
}
