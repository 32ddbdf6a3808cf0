//! Runs the replication state machine and executes its effects.

use std::time::Instant;

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_protocol::peer::PeerFrame;
use bellwether_replication::{Effect, Event, Warning};

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::log_bursts::log_in_burst;
use crate::shard::request::send_reply;

/// The part of an effect that concerns more than the log.
pub(crate) enum FollowUp {
    /// Feed this event to the replication state machine.
    Step(Event),
    /// A term has begun.
    Lead,
    /// The epoch start is committed. Consumers may attach from `deliver_from`.
    Serve { deliver_from: Instant },
    /// The term must end.
    StopLeading,
    /// A leadership move was abandoned, so the held requests can be processed.
    Resume,
}

impl ReplicatedLog {
    /// Feeds an event to the replication state machine. The caller must perform the effects.
    #[must_use]
    pub fn step(&mut self, ctx: &ShardContext, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.replica.set_wall_clock(ctx.time_ms);
        let is_progress = matches!(
            event,
            Event::Durable { .. } | Event::LocalDurable { .. } | Event::Committed { .. }
        );
        // These events come with every batch, and judge no log.
        if !is_progress {
            self.describe_contents(ctx);
        }
        let brings_state = matches!(event, Event::State { .. } | Event::Cas { .. });
        let roles_before = if brings_state { self.roles() } else { None };
        self.replica.step(ctx.now, event, &mut effects);
        if roles_before.is_some() && roles_before != self.roles() {
            ctx.environment.metrics.queue_state_changes.increment();
        }
        effects
    }

    /// The leader's epoch and the size of the ISR, as last read.
    fn roles(&self) -> Option<(Epoch, usize)> {
        self.replica.state().map(|(state, _)| (state.epoch, state.isr.len()))
    }

    #[must_use]
    pub fn perform(&mut self, ctx: &mut ShardContext, effect: Effect) -> Option<FollowUp> {
        let queue = self.id;
        match effect {
            Effect::ReadState => ctx.refresh_metadata(queue),
            Effect::Cas { version, state } => {
                self.note_trigger(&state, ctx.incarnation);
                ctx.cas(queue, version, state);
            }
            Effect::Subscribe { leader, subscription } => {
                ctx.send_to_leader(leader, PeerFrame::Subscribe(vec![subscription]));
            }
            Effect::Unsubscribe { leader, epoch } => {
                ctx.send_to_leader(leader, PeerFrame::Unsubscribe(vec![(queue, epoch)]));
                // The connection kept issuing lease grants until the frame was queued, so ask
                // only now.
                let granted_at = ctx.environment.peers.last_lease_grant(leader.broker);
                let now = || ctx.environment.clock_and_ids.now();
                self.replica.record_lease_grant(granted_at.unwrap_or_else(now));
            }
            Effect::ReportDurable { leader, epoch, end } => {
                ctx.report_durable(leader, queue, epoch, end)
            }
            Effect::FetchSnapshot { leader, epoch } => self.fetch_snapshot(ctx, leader, epoch),
            Effect::SendEpochEnd { to, epoch, last_epoch, end, number } => {
                ctx.send_to_follower(
                    to,
                    PeerFrame::EpochEnd { queue, epoch, last_epoch, end, number },
                );
            }
            Effect::SendNotLeading { to, epoch, seen } => {
                ctx.send_to_follower(to, PeerFrame::NotLeading { queue, epoch, seen });
            }
            Effect::SendSnapshotNeeded { to, epoch } => {
                ctx.send_to_follower(to, PeerFrame::SnapshotNeeded { queue, epoch });
            }
            Effect::Stream { to, from } => {
                return self.begin_stream(ctx, to, from).map(FollowUp::Step);
            }
            Effect::StopStream { to } => self.end_stream(to),
            Effect::RequestPositions { brokers } => {
                for broker in brokers {
                    ctx.environment.peers.to_broker(broker, PeerFrame::PositionAsk(vec![queue]));
                }
            }
            Effect::Truncate { to } => return self.truncate(ctx, to).map(FollowUp::Step),
            Effect::AppendEpochStart { epoch: _ } => {
                self.abandon_snapshot(ctx);
                self.append_epoch_start(ctx);
            }
            Effect::HighWatermark { end: _ } => self.on_high_watermark_moved(),
            Effect::Lead { epoch } => {
                self.begin_term(ctx, epoch);
                return Some(FollowUp::Lead);
            }
            Effect::Serve { epoch: _, deliver_from } => {
                return Some(FollowUp::Serve { deliver_from });
            }
            Effect::StopLeading { epoch: _ } => return Some(FollowUp::StopLeading),
            Effect::LeaseChanged => self.renew_lease(ctx),
            Effect::IsrChanged { from, to } => {
                if to.len() < from.len() {
                    ctx.environment.metrics.isr_shrinks.increment();
                } else {
                    ctx.environment.metrics.isr_expands.increment();
                }
                log_in_burst!(
                    ctx.log_bursts.isr_changed,
                    ctx.now,
                    queue = %self.definition.name,
                    from = ?ids(&from),
                    to = ?ids(&to),
                    "the in-sync set changed"
                );
            }
            Effect::Warn(warning) => {
                if let Warning::FollowerLostData { .. } = warning {
                    ctx.environment.metrics.followers_lost_data.increment();
                }
                tracing::error!(queue = %self.definition.name, queue.id = %queue, "{warning}");
            }
            Effect::Stopped { why } => {
                self.abandon_snapshot(ctx);
                ctx.environment.metrics.queues_stopped.add(1);
                tracing::error!(
                    queue = %self.definition.name, queue.id = %queue, %why,
                    "the queue's replica stopped on this broker"
                );
                return Some(FollowUp::StopLeading);
            }
            Effect::ForceResult(outcome) => {
                if let Some(reply) = self.force_reply.take() {
                    send_reply(reply, outcome);
                }
            }
            Effect::Superseded { from: _, why } => {
                return self.on_log_superseded(ctx, &why).map(FollowUp::Step);
            }
            Effect::MoveAborted => return Some(FollowUp::Resume),
            Effect::Removed => {
                tracing::info!(
                    queue = %self.definition.name, queue.id = %queue,
                    "the queue's replicas moved to other brokers; removing the local log"
                );
                ctx.remove_replica(queue);
            }
            Effect::RebuildStarted => {
                ctx.environment.metrics.queues_stopped.subtract(1);
                tracing::warn!(
                    queue = %self.definition.name,
                    queue.id = %queue,
                    store = %self.replica.member().store,
                    "rebuilding the queue's replica on this broker; it fetches everything from the \
                     leader once there is one"
                );
                self.machine = bellwether_queue::Queue::new();
                self.last_checkpoint = Default::default();
                self.applying_from_disk = None;
            }
        }
        None
    }

    fn truncate(&mut self, ctx: &mut ShardContext, to: Offset) -> Option<Event> {
        self.abandon_snapshot(ctx);
        let cut = ctx.logs.truncate(self.id, to);
        self.set_aside = None;
        // A pending read may include uncommitted records that were just truncated.
        self.applying_from_disk = None;
        ctx.environment.metrics.truncations.increment();
        log_in_burst!(
            ctx.log_bursts.truncated, ctx.now, queue = %self.definition.name, to = %to,
            "truncated the log to match the leader's"
        );
        (cut != to).then(|| Event::InvariantViolated {
            why: format!("cannot truncate the log at {to}, which is inside the batch at {cut}"),
        })
    }
}

fn ids(brokers: &[bellwether_protocol::ids::BrokerId]) -> Vec<u32> {
    brokers.iter().map(|broker| broker.0).collect()
}
