//! What makes a settle wait. Together the obstacles of steps bound the messages of steps that a queue
//! holds, so that a full or slow target slows the workers down.

use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_queue::{DEAD_LETTERS_MAX, TRANSFER_MESSAGES_MAX};

use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerSettle;
use crate::shard::log::ReplicatedLog;
use crate::shard::step::StepMessages;
use crate::shard::work_queue::message_move::Moves;
use crate::shard::work_queue::settle::Settles;

/// Maximum messages of steps that wait for a transfer. One transfer can fill while another is sent.
const UNTRANSFERRED_MAX: u64 = 2 * TRANSFER_MESSAGES_MAX;
/// Maximum bytes of uncommitted step records, which the journal and the peers hold in memory.
const UNCOMMITTED_BYTES_MAX: u64 = 8 * 1024 * 1024;

pub(in crate::shard::work_queue) enum Obstacle<'a> {
    /// A handover or a delete is undecided, so nothing may be appended.
    Leadership,
    /// A reject would drop its message, and the leader may have missed a new dead-letter exchange
    /// (G29).
    Policies,
    /// A move has no place in the next transfer.
    Transfer,
    /// A step has lost its messages, for this reason.
    DroppedStep(&'a str),
    /// A target of this address has a backlog.
    Target(&'a ExchangeName, &'a RoutingKey),
    /// Earlier steps are not committed or not transferred yet.
    EarlierSteps,
    /// The virtual host is at `max-bytes`, and the connection has added more than it has removed.
    FullHost,
    /// The queue would refuse a publish.
    Unavailable(ErrorBody),
    Deletion,
}

/// Why the leader cannot apply this settle now.
pub(in crate::shard::work_queue) fn obstacle<'a>(
    log: &ReplicatedLog,
    ctx: &ShardContext,
    settles: &Settles,
    moves: &Moves,
    settle: &'a ConsumerSettle,
) -> Option<Obstacle<'a>> {
    if !log.may_append() {
        return Some(Obstacle::Leadership);
    }
    if let Some(step) = &settle.step {
        return match &step.messages {
            Ok(messages) => obstacle_of_step(log, ctx, settles, messages),
            Err(why) => Some(Obstacle::DroppedStep(why)),
        };
    }
    match settle.settlement {
        Settlement::Ack | Settlement::Return => None,
        Settlement::Reject => {
            let would_drop = log.definition().dead_letters.exchange.is_none();
            (would_drop && ctx.limits_may_be_outdated()).then_some(Obstacle::Policies)
        }
        Settlement::Move => (!moves.accepts(log, settle)).then_some(Obstacle::Transfer),
    }
}

fn obstacle_of_step<'a>(
    log: &ReplicatedLog,
    ctx: &ShardContext,
    settles: &Settles,
    messages: &'a StepMessages,
) -> Option<Obstacle<'a>> {
    let (machine, definition) = (log.machine(), log.definition());
    if log.is_delete_pending() {
        return Some(Obstacle::Deletion);
    }
    // A backup pauses the transfers, and the workers should go on meanwhile.
    let is_flowing = !log.is_paused();
    if is_flowing && machine.backlog_targets().len() > 0 {
        // Only its steps may be able to drain the queue itself.
        let is_behind = |target: &_| *target != log.id() && machine.backlog_len(*target) > 0;
        let mut addresses = messages.parts().iter().map(|(address, _)| address);
        if let Some(address) = addresses.find(|it| it.targets.iter().any(is_behind)) {
            return Some(Obstacle::Target(&address.exchange, &address.routing_key));
        }
    }
    let untransferred = machine.untransferred_step_messages() + settles.steps().count();
    if is_flowing && untransferred >= UNTRANSFERRED_MAX
        || machine.step_messages() >= DEAD_LETTERS_MAX
        || settles.steps().uncommitted_bytes(machine.applied()) >= UNCOMMITTED_BYTES_MAX
    {
        return Some(Obstacle::EarlierSteps);
    }
    let full_host = ctx.environment.metrics.limits.full_host(&definition.virtual_host);
    if full_host.is_some_and(|host| !messages.overshoot().allows_publish(&host)) {
        return Some(Obstacle::FullHost);
    }
    log.check_accepts_publishes(ctx, definition.class).err().map(Obstacle::Unavailable)
}

impl Obstacle<'_> {
    /// Why a step has failed that met this obstacle, or waited behind a settle that did.
    pub fn describe(self, log: &ReplicatedLog) -> String {
        let name = log.name();
        match self {
            Obstacle::Leadership => format!("queue {name} is being handed over or deleted"),
            Obstacle::Policies => "an earlier reject of its consumer still waits".to_owned(),
            Obstacle::Transfer => "an earlier move of its consumer still waits".to_owned(),
            Obstacle::DroppedStep(why) => why.to_owned(),
            Obstacle::Target(exchange, key) if exchange.is_default() => {
                format!("queue {key} is full or unavailable; consume from it or raise its limit")
            }
            Obstacle::Target(exchange, key) => format!(
                "a queue that exchange {exchange} routes the key {key:?} to is full or \
                 unavailable; `bellwether cluster status` names it"
            ),
            Obstacle::EarlierSteps => {
                format!("queue {name} has yet to pass on the messages of earlier steps")
            }
            Obstacle::FullHost => format!(
                "vhost '{}' has reached max-bytes, and this connection has published more than it \
                 has acked; consume or purge some messages, or have an administrator raise the limit",
                log.definition().virtual_host
            ),
            Obstacle::Unavailable(error) => error.message,
            Obstacle::Deletion => format!("queue {name} is being deleted"),
        }
    }
}
