//! Executes the effects of the replication state machine.

use bellwether_log::Record;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::peer::PeerFrame;
use bellwether_replication::Effect;

use super::context::ShardContext;
use super::log_bursts::log_in_burst;
use super::queue::{LocalQueue, send_reply};

impl LocalQueue {
    pub(super) fn perform_one(&mut self, ctx: &mut ShardContext, effect: Effect) {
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
            Effect::Stream { to, from } => self.begin_stream(ctx, to, from),
            Effect::StopStream { to } => self.end_stream(to),
            Effect::RequestPositions { brokers } => {
                for broker in brokers {
                    ctx.environment.peers.to_broker(broker, PeerFrame::PositionAsk(vec![queue]));
                }
            }
            Effect::Truncate { to } => self.truncate(ctx, to),
            Effect::AppendEpochStart { epoch: _ } => self.append_epoch_start(ctx),
            Effect::HighWatermark { end: _ } => {
                if let Some(leader) = &mut self.leader {
                    leader.high_watermark_moved = true;
                }
            }
            Effect::Lead { epoch } => self.begin_leading(ctx, epoch),
            Effect::Serve { epoch, deliver_from } => {
                // Apply everything below the high watermark before serving.
                self.apply_committed(ctx);
                self.serve_when_applied(ctx, epoch, deliver_from);
            }
            Effect::StopLeading { epoch: _ } => self.stop_leading(ctx),
            Effect::LeaseChanged => self.renew_lease(ctx),
            Effect::IsrChanged { from, to } => {
                if to.len() < from.len() {
                    ctx.environment.metrics.isr_shrinks.increment();
                } else {
                    ctx.environment.metrics.isr_expands.increment();
                }
                log_in_burst!(ctx.log_bursts.isr_changed, ctx.now, queue = %self.definition.name, from = ?ids(&from), to = ?ids(&to), "the in-sync set changed");
            }
            Effect::Stopped { why } => {
                ctx.environment.metrics.queues_stopped.add(1);
                tracing::error!(queue = %self.definition.name, queue.id = %queue, %why, "the queue's replica stopped on this broker");
                self.stop_leading(ctx);
            }
            Effect::ForceResult(outcome) => {
                if let Some(reply) = self.force_reply.take() {
                    send_reply(reply, outcome);
                }
            }
            Effect::Superseded { why } => self.on_log_superseded(ctx, &why),
            Effect::MoveAborted => self.process_held_requests(ctx),
            Effect::Removed => {
                tracing::info!(queue = %self.definition.name, queue.id = %queue, "the queue's replicas moved to other brokers; removing the local log");
                ctx.remove_replica(queue);
            }
            Effect::RebuildStarted => {
                ctx.environment.metrics.queues_stopped.subtract(1);
                tracing::warn!(queue = %self.definition.name, queue.id = %queue, store = %self.replica.member().store, "rebuilding the queue's replica on this broker; it fetches everything from the leader once there is one");
                self.machine = bellwether_queue::Queue::new();
                self.applying_from_disk = None;
            }
        }
    }

    fn append_epoch_start(&mut self, ctx: &mut ShardContext) {
        let Some(leader) = ctx.incarnation else { return };
        let record = Record::EpochStart { leader, time_ms: self.next_time(ctx) };
        self.append(ctx, &record);
    }

    fn truncate(&mut self, ctx: &mut ShardContext, to: Offset) {
        let cut = ctx.logs.truncate(self.id, to);
        // A pending read may include uncommitted records that were just truncated.
        self.applying_from_disk = None;
        ctx.environment.metrics.truncations.increment();
        log_in_burst!(ctx.log_bursts.truncated, ctx.now, queue = %self.definition.name, to = %to, "truncated the log to match the leader's");
        if cut != to {
            self.step(
                ctx,
                bellwether_replication::Event::InvariantViolated {
                    why: format!(
                        "cannot truncate the log at {to}, which is inside the batch at {cut}"
                    ),
                },
            );
        }
    }
}

fn ids(brokers: &[bellwether_protocol::ids::BrokerId]) -> Vec<u32> {
    brokers.iter().map(|broker| broker.0).collect()
}
