//! Release of kept messages that have gained a route. They leave only as far as the length limits of
//! their targets have room. The others stay kept, because in a backlog they would be pending.

use std::collections::BTreeSet;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::message::Message;

use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::{DeadLetterRoute, DeadMessages};
use crate::shard::log::ReplicatedLog;

/// Maximum routes that one queue watches for room. Others get their place when these have room.
const AWAITED_ROUTES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Release {
    /// The limited targets of each route that has lacked room.
    awaited: BTreeSet<Vec<QueueId>>,
}

impl Release {
    pub fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Whether an awaited route has room now. An answer would not count a transfer in progress.
    pub fn has_room(&self, log: &ReplicatedLog, ctx: &ShardContext) -> bool {
        let port = &ctx.environment.dead_letters;
        let has_room = |targets: &Vec<QueueId>| {
            !has_backlog(log, targets) && port.has_room(targets, ctx.time_ms)
        };
        log.machine().can_move() && self.awaited.iter().any(has_room)
    }

    /// The `routes` of `dead`, in which the kept messages that do not fit are unroutable.
    pub fn within_room(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        dead: &DeadMessages,
        routes: Vec<(u32, DeadLetterRoute)>,
    ) -> Vec<(u32, DeadLetterRoute)> {
        if !has_kept(log, dead.first, dead.messages.count()) {
            return routes;
        }
        let port = &ctx.environment.dead_letters;
        let messages: Vec<Message> = dead.messages.iter().collect();
        let mut parts = Vec::new();
        let mut next = 0;
        for (count, route) in routes {
            let targets = match &route {
                DeadLetterRoute::To(queues) => port.limited_among(queues),
                _ => Vec::new(),
            };
            let is_limited =
                |index: u32| !targets.is_empty() && has_kept(log, dead.first.plus(index.into()), 1);
            let limited: Vec<_> = (next..next + count).map(is_limited).collect();
            for same in limited.chunk_by(|one, other| one == other) {
                let run = &messages[next as usize..][..same.len()];
                let fitting = if same[0] { self.take(log, ctx, &targets, run) } else { run.len() };
                parts.push((fitting as u32, route.clone()));
                parts.push(((run.len() - fitting) as u32, DeadLetterRoute::Unroutable));
                next += run.len() as u32;
            }
        }
        parts.retain(|(count, _)| *count > 0);
        parts
    }

    /// How many of the first `messages` may go to `targets`.
    fn take(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        targets: &[QueueId],
        messages: &[Message],
    ) -> usize {
        // Room that appears during a pass must not let these overtake the older ones.
        let fitting = match self.awaited.contains(targets) || has_backlog(log, targets) {
            true => 0,
            false => ctx.environment.dead_letters.take_room(targets, messages, ctx.time_ms),
        };
        if fitting < messages.len() && self.awaited.len() < AWAITED_ROUTES_MAX {
            self.awaited.insert(targets.to_vec());
        }
        fitting
    }
}

/// Whether this leader or an earlier one has kept any of the `count` messages from `first` on. A
/// backup does not say which dead letters were kept, so all restored ones count.
fn has_kept(log: &ReplicatedLog, first: Offset, count: u32) -> bool {
    let run = OffsetRange::new(first, first.plus(count.into()));
    log.is_restored_dead_letter(first)
        || log.machine().kept_bytes_in(run) > 0
        || !log.machine().logged_as_kept(run).is_empty()
}

/// A backlog will take room that its target still reports as free.
fn has_backlog(log: &ReplicatedLog, targets: &[QueueId]) -> bool {
    targets.iter().any(|target| log.machine().backlog_len(*target) > 0)
}
