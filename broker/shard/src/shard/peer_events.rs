//! Handles peer events and replication frames, from the followers of queues led here and the
//! leaders of queues followed here.

use bellwether_protocol::ids::{BrokerIncarnation, Epoch};
use bellwether_protocol::peer::{NoPosition, PeerFrame};
use bellwether_replication::Event;

use super::input::{ConnectionId, PeerEvent, Side};
use super::stream::answer_report;
use super::turn::Shard;

impl Shard {
    pub(super) fn handle_peer_event(&mut self, event: PeerEvent) {
        match event {
            PeerEvent::Up { peer, side: Side::Dialed, .. } => {
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::OutboundUp { peer }))
            }
            PeerEvent::Up { peer, side: Side::Accepted, promises, .. } => {
                if let Some(promises) = promises {
                    self.context.lease_grants.insert(peer, promises);
                }
            }
            PeerEvent::Down { peer, side: Side::Dialed, .. } => {
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::OutboundDown { peer }));
            }
            PeerEvent::Down { peer, side: Side::Accepted, connection } => {
                self.context.lease_grants.remove(&peer);
                self.context.environment.leases.connection_closed(connection);
                self.for_each_queue(|queue, ctx| {
                    queue.step(ctx, Event::InboundDown { peer });
                    // The connection's reader may have withdrawn the lease for an `Unsubscribe`
                    // that never reached the shard.
                    queue.log().renew_lease(ctx);
                });
            }
            PeerEvent::Dead { peer } => {
                tracing::debug!(
                    peer = %peer,
                    "peer broker is dead: its connection was reset, and its address refuses \
                     connections or belongs to another incarnation"
                );
                self.stagger_elections(|leader| leader == peer);
                self.for_each_queue(|queue, ctx| {
                    queue.step(ctx, Event::ProcessDead { incarnation: peer })
                });
            }
            PeerEvent::Unreachable { peer } => {
                self.stagger_elections(|leader| leader == peer);
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::PeerUnreachable { peer }));
            }
            PeerEvent::LateGrants { brokers } => {
                self.context.late_grantors = brokers;
                self.update_slow_brokers();
            }
            PeerEvent::OutboxDrained { peer } => {
                self.for_each_queue(|queue, ctx| queue.log_mut().on_peer_outbox_drained(ctx, peer))
            }
            PeerEvent::NotReady { .. } => {}
            PeerEvent::Snapshot { queue, fetch, part } => {
                self.with_log(queue, |log, ctx| log.snapshot_part(ctx, fetch, part));
            }
            PeerEvent::Frames { peer, side, connection, frames } => {
                for frame in frames {
                    self.handle_peer_frame(peer, side, connection, frame);
                }
            }
        }
    }

    fn handle_peer_frame(
        &mut self,
        peer: BrokerIncarnation,
        side: Side,
        connection: ConnectionId,
        frame: PeerFrame,
    ) {
        match frame {
            PeerFrame::Subscribe(subscriptions) => {
                for subscription in subscriptions {
                    let (id, epoch) = (subscription.queue, subscription.epoch);
                    if !self.queues.contains_key(&id) {
                        // The queue has not been read from the coordinator yet. The follower will
                        // retry shortly.
                        let answer = PeerFrame::NotLeading { queue: id, epoch, seen: Epoch(0) };
                        self.context.send_to_follower(peer, answer);
                        self.context.refresh_metadata(id);
                        continue;
                    }
                    self.with_queue(id, |queue, ctx| {
                        queue.step(ctx, Event::Subscribe { from: peer, subscription })
                    });
                }
            }
            PeerFrame::Unsubscribe(queues) => {
                for (id, epoch) in queues {
                    self.context.environment.leases.handled(id, connection);
                    self.with_queue(id, |queue, ctx| {
                        queue.step(ctx, Event::Unsubscribe { from: peer, epoch });
                        // The connection's reader withdrew the lease, whichever peer unsubscribed.
                        queue.log().renew_lease(ctx);
                    });
                }
            }
            PeerFrame::Durable(ends) => {
                for (id, epoch, end) in ends {
                    self.with_log(id, |log, ctx| {
                        Some(log.check_durable_report(ctx, peer, epoch, end))
                    });
                }
            }
            PeerFrame::Committed(ends) => {
                for (id, epoch, high_watermark) in ends {
                    self.with_queue(id, |queue, ctx| {
                        queue.step(ctx, Event::Committed { from: peer, epoch, high_watermark });
                    });
                }
            }
            PeerFrame::Append(runs) => {
                for run in runs {
                    self.with_log(run.queue, |log, ctx| log.handle_append(ctx, peer, run));
                }
            }
            PeerFrame::EpochEnd { queue, epoch, last_epoch, end, number } => {
                self.with_queue(queue, |queue, ctx| {
                    let answer = Event::EpochEnd { from: peer, epoch, last_epoch, end, number };
                    let log = queue.log_mut();
                    if !log.is_installing() && log.set_aside_before_answer(ctx, &answer) {
                        queue.step(ctx, answer);
                    }
                })
            }
            PeerFrame::NotLeading { queue, epoch, seen } => self.with_queue(queue, |queue, ctx| {
                queue.step(ctx, Event::NotLeading { from: peer, epoch, seen });
            }),
            PeerFrame::SnapshotNeeded { queue, epoch } => self.with_queue(queue, |queue, ctx| {
                if !queue.log().is_installing() {
                    queue.step(ctx, Event::SnapshotNeeded { from: peer, epoch });
                }
            }),
            PeerFrame::PositionAsk(ids) => {
                self.send_positions(peer, side, &ids);
                for id in ids.into_iter().filter(|_| side == Side::Accepted) {
                    self.with_queue(id, |queue, ctx| {
                        queue.step(ctx, Event::PositionRequested { from: peer })
                    });
                }
            }
            PeerFrame::Positions(positions, without) => {
                for position in positions {
                    self.with_queue(position.queue, |queue, ctx| {
                        queue.step(ctx, Event::Position { from: peer, position })
                    });
                }
                for without in without {
                    self.with_queue(without.queue, |queue, ctx| {
                        queue.step(ctx, Event::NoPosition { from: peer, without })
                    });
                }
            }
            PeerFrame::Readers(report) => match self.queues.contains_key(&report.queue) {
                true => self.with_queue(report.queue, |queue, ctx| {
                    queue.on_reader_report(ctx, peer, report)
                }),
                false => answer_report(&self.context, peer, &report, None),
            },
            PeerFrame::ReadersAnswer { queue, number, grant } => {
                self.with_queue(queue, |queue, ctx| {
                    queue.on_readers_answer(ctx, peer, number, grant)
                });
            }
            PeerFrame::StateChanged(ids) => {
                for id in ids {
                    self.context.refresh_metadata(id);
                }
            }
            // Handled by the connection.
            PeerFrame::Hello(_)
            | PeerFrame::Goodbye(_)
            | PeerFrame::Heartbeat
            | PeerFrame::AppendPart { .. }
            | PeerFrame::PromiseAsk { .. }
            | PeerFrame::Probe { .. }
            | PeerFrame::ProbeReply { .. }
            | PeerFrame::RetryFloors { .. }
            | PeerFrame::Stalls { .. }
            | PeerFrame::Promise { .. }
            | PeerFrame::Forward(_)
            | PeerFrame::ForwardPart { .. }
            | PeerFrame::Forwarded(_)
            | PeerFrame::Duplicates { .. }
            | PeerFrame::SnapshotAsk { .. }
            | PeerFrame::SnapshotResume { .. }
            | PeerFrame::SnapshotStart { .. }
            | PeerFrame::SnapshotPart(_)
            | PeerFrame::SnapshotEnd => {
                tracing::error!(peer = %peer, "internal error: a connection-level frame reached a shard");
            }
        }
    }

    fn send_positions(
        &mut self,
        peer: BrokerIncarnation,
        side: Side,
        ids: &[bellwether_protocol::ids::QueueId],
    ) {
        let (mut positions, mut without) = (Vec::new(), Vec::new());
        for id in ids {
            // All logs on disk were opened before any input, so an unknown queue has no log here.
            // But a replica may be created at any moment, and one with this broker's own store id
            // may be in a new queue's ISR.
            let begins =
                NoPosition { queue: *id, member: self.context.environment.member, stopped: false };
            match self.queues.get(id).map_or(Err(begins), |queue| queue.log().replica().position())
            {
                Ok(position) => positions.push(position),
                Err(none) => without.push(none),
            }
        }
        let answer = PeerFrame::Positions(positions, without);
        match side {
            Side::Dialed => self.context.send_to_leader(peer, answer),
            Side::Accepted => {
                self.context.send_to_follower(peer, answer);
            }
        }
    }
}
