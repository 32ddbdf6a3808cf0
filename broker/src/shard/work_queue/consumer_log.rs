//! Keeps the log's `Consumers` record up to date, so that the next leader knows whom to wait for
//! (guarantee G13) and what was delivered (guarantee G5).

use bellwether_log::Attached;

use super::attach::HeldAttaches;
use super::auto_delete::UsageTracker;
use super::consumers::Consumers;
use super::takeover::Takeover;
use crate::shard::context::ShardContext;
use crate::shard::log::ReplicatedLog;

/// The features that together know the queue's consumers.
pub(super) struct ConsumerLog<'a> {
    pub consumers: &'a Consumers,
    pub held: &'a HeldAttaches,
    pub takeover: &'a Takeover,
    pub usage: &'a UsageTracker,
}

impl ConsumerLog<'_> {
    /// Appends a record if the consumers differ from those in the log.
    pub fn update(&self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let attached = self.loggable(log, ctx);
        if let Some(record) =
            attached.and_then(|attached| log.machine_mut().log_consumers(attached))
        {
            log.append(ctx, &record);
        }
    }

    /// The consumers that are attached, wait to attach, or may still return from the previous
    /// leader. `None` while the last are unknown, or while nothing may be logged.
    pub fn loggable(&self, log: &ReplicatedLog, ctx: &ShardContext) -> Option<Attached> {
        if !log.is_serving() || !log.may_append() || !log.logs_consumers(ctx) {
            return None;
        }
        let awaited = self.takeover.awaited()?;
        let (held, returning) = self.held.natives();
        // The successor must not auto-delete the queue under a consumer that this leader waits for.
        let expects_more =
            log.definition().lifetime.auto_delete && self.usage.expects_consumers(ctx.now);
        // A held consumer that is returning is still among the awaited ones.
        let away = (awaited.native as usize).saturating_sub(returning).max(expects_more.into());
        Some(Attached {
            native: u32::try_from(self.consumers.natives() + held + away).unwrap_or(u32::MAX),
            relayed: awaited.relayed || self.consumers.has_relayed() || self.held.has_relayed(),
        })
    }
}
