//! Release of kept messages that have gained a route. They leave only as far as the length limits of
//! their targets have room. The others stay kept, because in a backlog they would be pending.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::message::Message;

use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::{DeadLetterRoute, DeadMessages, MessageSize};
use crate::shard::log::ReplicatedLog;

/// Maximum routes that one queue watches for room. Others get their place when these have room.
const AWAITED_ROUTES_MAX: usize = 1_024;
/// How long a full target holds kept messages back from the targets that have room.
const FULL_TARGET_WAIT: Duration = Duration::from_secs(30);

/// What decides whether a route has room.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Targets {
    limited: Vec<QueueId>,
    has_unlimited: bool,
}

#[derive(Debug, Default)]
pub(super) struct Release {
    /// The routes that have lacked room in this pass, each with the size of its next message.
    awaited: BTreeMap<Targets, MessageSize>,
    holdups: Holdups,
}

impl Release {
    pub fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Starts another pass over the kept messages.
    pub fn restart(&mut self) {
        let awaited = std::mem::take(&mut self.awaited);
        self.holdups.0.retain(|targets, _| awaited.contains_key(targets));
    }

    /// Whether an awaited route can go on now. An answer would not count a transfer in progress.
    pub fn has_room(&mut self, log: &ReplicatedLog, ctx: &ShardContext) -> bool {
        let Release { awaited, holdups } = self;
        log.machine().can_move()
            && awaited.iter().any(|(it, next)| holdups.passed_over(log, ctx, it, *next).is_some())
    }

    /// The `routes` of `dead`, in which the kept messages that do not fit are unroutable.
    pub fn within_room(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        dead: &DeadMessages,
        routes: Vec<(u32, DeadLetterRoute)>,
    ) -> Vec<(u32, DeadLetterRoute)> {
        if !has_kept(log, dead.first, dead.messages.count()) {
            return routes;
        }
        let messages: Vec<Message> = dead.messages.iter().collect();
        let mut parts = Vec::new();
        let mut next = 0;
        for (count, route) in routes {
            let is_kept = |index: u32| has_kept(log, dead.first.plus(index.into()), 1);
            let kept: Vec<_> = (next..next + count).map(is_kept).collect();
            for same in kept.chunk_by(|one, other| one == other) {
                let run = &messages[next as usize..][..same.len()];
                let (fitting, way) = match &route {
                    DeadLetterRoute::To(queues) if same[0] => self.take(log, ctx, queues, run),
                    _ => (run.len(), route.clone()),
                };
                parts.push((fitting as u32, way));
                parts.push(((run.len() - fitting) as u32, DeadLetterRoute::Unroutable));
                next += run.len() as u32;
            }
        }
        parts.retain(|(count, _)| *count > 0);
        parts
    }

    /// How many of the first `messages` may leave, and for which of `queues`.
    fn take(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        queues: &[QueueId],
        messages: &[Message],
    ) -> (usize, DeadLetterRoute) {
        let port = &ctx.environment.dead_letters;
        let limited = port.limited_among(queues);
        if limited.is_empty() {
            return (messages.len(), DeadLetterRoute::To(queues.to_vec()));
        }
        let targets = Targets { has_unlimited: limited.len() < queues.len(), limited };
        // Room that appears during a pass must not let these overtake the older ones.
        let passed_over = match self.awaited.contains_key(&targets) {
            true => None,
            false => self.holdups.passed_over(log, ctx, &targets, MessageSize::of(&messages[0])),
        };
        let fitting = passed_over.as_ref().map_or(0, |full| {
            port.take_room(&without(&targets.limited, full), messages, ctx.time_ms)
        });
        if fitting < messages.len() && self.awaited.len() < AWAITED_ROUTES_MAX {
            self.awaited.entry(targets).or_insert(MessageSize::of(&messages[fitting]));
        }
        let full = passed_over.unwrap_or_default();
        if fitting > 0 && !full.is_empty() && ctx.dead_letter_warning.record(ctx.now).is_some() {
            tracing::warn!(
                queue = %log.name(), target.id = %full[0],
                "a target queue stays full, so kept messages go only to their other targets"
            );
        }
        (fitting, DeadLetterRoute::To(without(queues, &full)))
    }
}

/// The routes with both full and open targets, and since when no message has fitted them all.
#[derive(Debug, Default)]
struct Holdups(BTreeMap<Targets, Instant>);

impl Holdups {
    /// The full targets that the `next` message leaves without. `None` if it has to wait.
    fn passed_over(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        targets: &Targets,
        next: MessageSize,
    ) -> Option<Vec<QueueId>> {
        // A backlog will take room that its target still reports as free.
        let has_backlog = |target: &QueueId| log.machine().backlog_len(*target) > 0;
        let (mut full, others): (Vec<_>, Vec<_>) =
            targets.limited.iter().copied().partition(has_backlog);
        full.extend(ctx.environment.dead_letters.full_among(&others, next, ctx.time_ms)?);
        if full.is_empty() {
            self.0.remove(targets);
            return Some(full);
        }
        if full.len() == targets.limited.len() && !targets.has_unlimited {
            return None;
        }
        let since = *self.0.entry(targets.clone()).or_insert(ctx.now);
        (ctx.now >= since + FULL_TARGET_WAIT).then_some(full)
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

fn without(queues: &[QueueId], left_out: &[QueueId]) -> Vec<QueueId> {
    queues.iter().copied().filter(|queue| !left_out.contains(queue)).collect()
}
