//! Dispatches shard inputs to the queues that they concern.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_replication::Event;

use super::context::ShardContext;
use super::input::{AttachConsumer, QueuePublish, ShardInput};
use super::log::browse::Browser;
use super::log::{DeleteRequest, ReplicatedLog};
use super::queue::LocalQueue;
use super::relayed::Relayed;
use super::request::{Request, send_reply};
use super::turn::Shard;
use crate::names::QueueKind;

impl Shard {
    pub(super) fn handle_input(&mut self, input: ShardInput) {
        match input {
            ShardInput::Publish(publishes) => self.publish(publishes),
            ShardInput::Attach(attach) if attach.sink.is_closed() => refuse_closed(attach),
            ShardInput::AttachRelayed { attach, .. } | ShardInput::AttachReader { attach, .. }
                if attach.sink.is_closed() =>
            {
                refuse_closed(*attach);
            }
            ShardInput::Attach(attach) => self.request(attach.queue, Request::Attach(attach, None)),
            ShardInput::AttachRelayed { attach, exclusive, flow, link } => {
                let relayed = Relayed::new(flow, attach.terms, exclusive).of_link(link);
                self.request(attach.queue, Request::Attach(*attach, Some(relayed)));
            }
            ShardInput::AttachReader { attach, terms, flow, any_replica } => {
                let relayed = flow.map(|flow| Relayed::new(flow, attach.terms, false));
                let id = attach.queue;
                let follows = self.queues.get(&id).is_some_and(|queue| queue.follows_stream());
                if follows && any_replica && terms.cursor.is_none() {
                    self.with_queue(id, |queue, ctx| {
                        queue.attach_to_follower(ctx, *attach, relayed, *terms)
                    });
                } else {
                    self.request(id, Request::AttachReader(*attach, relayed, terms));
                }
            }
            ShardInput::Regulate { queue, consumer, flow, reply } => {
                self.request(queue, Request::Regulate { consumer, flow, reply });
            }
            ShardInput::Counts { queue, touch, committed, reply } => {
                self.request(queue, Request::Counts { touch, committed, reply });
            }
            ShardInput::Detach { queue, consumer } => {
                self.request(queue, Request::Detach(consumer))
            }
            ShardInput::Close { queue, consumer, closing } => {
                self.request(queue, Request::Close { consumer, closing });
            }
            ShardInput::Settle(settles) => {
                for settle in settles {
                    self.request(settle.queue, Request::Settle(settle));
                }
            }
            ShardInput::Pull { queue, consumer, messages, waits } => {
                self.request(queue, Request::Pull { consumer, messages, waits });
            }
            ShardInput::Take(take) => self.request(take.queue, Request::Take(take)),
            ShardInput::Extend(extend) => self.request(extend.queue, Request::Extend(extend)),
            ShardInput::Release(release) => self.request(release.queue, Request::Release(release)),
            ShardInput::Drained { queue, consumer } => {
                self.request(queue, Request::Drained(consumer))
            }
            ShardInput::ConsumersAwaited { queue, epoch, broker, answered } => {
                self.with_queue(queue, |local, _| {
                    local.log_mut().on_relay_answer(epoch, broker, answered);
                });
            }
            ShardInput::TransferFinished { queue, carried } => {
                self.request(queue, Request::TransferFinished(carried));
            }
            ShardInput::Purge { queue, reply } => self.request(queue, Request::Purge(reply)),
            ShardInput::Backlog { queue, request, reply } => {
                self.request(queue, Request::Backlog(request, reply));
            }
            ShardInput::OpenReplyQueue { queue } => self.open_reply_queue(queue),
            ShardInput::EndReplyQueues { queues } => {
                queues.into_iter().for_each(|queue| self.end_reply_queue(queue));
            }
            ShardInput::PrepareDelete { queue, if_unused, if_empty, reply } => {
                let request =
                    DeleteRequest { if_unused, if_empty, automatic: false, is_amqp: false, reply };
                self.prepare_delete(queue, request);
            }
            ShardInput::PrepareAmqpDelete { queue, if_unused, if_empty, reply } => {
                let request =
                    DeleteRequest { if_unused, if_empty, automatic: false, is_amqp: true, reply };
                self.prepare_delete(queue, request);
            }
            ShardInput::PrepareAutoDelete { queue, reply } => {
                let request = DeleteRequest {
                    if_unused: true,
                    if_empty: false,
                    automatic: true,
                    is_amqp: false,
                    reply,
                };
                self.prepare_delete(queue, request);
            }
            ShardInput::DeleteDecided { queue, epoch, deleted } => {
                self.with_queue(queue, |queue, ctx| queue.delete_decided(ctx, epoch, deleted));
            }
            ShardInput::DurablyGone { queues, reply } => {
                send_reply(reply, self.durably_gone(&queues))
            }
            ShardInput::LastPublishingId { queue, name, fence, reply } => {
                match self.queues.get_mut(&queue) {
                    Some(queue) => queue.log_mut().answer_last_id(
                        &mut self.context,
                        name,
                        fence.map(|it| *it),
                        reply,
                    ),
                    None => send_reply(reply, Err(no_replica_error())),
                }
            }
            ShardInput::Describe { queue, reply } => {
                let described = match self.queues.get(&queue) {
                    Some(queue) => queue.log().describe(&self.context, queue.consumer_count()),
                    None => Err(no_replica_error()),
                };
                send_reply(reply, described);
            }
            ShardInput::Browse { queue, look, reply } => match self.browser(queue) {
                Ok(browser) => {
                    let (local, now) = (&self.queues[&queue], self.context.now);
                    let held = |within| match local.service() {
                        Some(service) => service.held_runs(local.log(), now, within),
                        None => Vec::new(),
                    };
                    browser.browse(look, held, reply);
                }
                Err(error) => send_reply(reply, Err(error)),
            },
            ShardInput::Export { queue, which, within, reply } => match self.browser(queue) {
                Ok(browser) => browser.export(which, within, reply),
                Err(error) => send_reply(reply, Err(error)),
            },
            ShardInput::Backup { queue, input } => self.request(queue, Request::Backup(input)),
            ShardInput::Queues(update) => {
                for update in update {
                    self.apply_queue_update(update);
                }
            }
            ShardInput::Brokers(live) => self.apply_live_brokers(live),
            ShardInput::Incarnation(incarnation) => {
                self.context.incarnation = incarnation;
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::Incarnation(incarnation)));
            }
            ShardInput::CoordinatorConnected(connected) => {
                self.context.connected = connected;
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::Connected(connected)));
            }
            ShardInput::CoordinatorReachable(is_reachable) => {
                self.for_each_queue(|queue, ctx| queue.note_isolation(ctx));
                self.context.coordinator_reachable = is_reachable;
                self.for_each_queue(LocalQueue::redirect_clients_if_isolated);
            }
            ShardInput::CorruptionFound { queue, what } => {
                self.with_queue(queue, |queue, ctx| queue.on_log_corrupt(ctx, &what));
            }
            ShardInput::Ping { reply } => send_reply(reply, ()),
            ShardInput::UpdateTiming { lag_limit, settle, replace_after } => {
                self.context.timing.replace_after = replace_after;
                (self.context.timing.lag_limit, self.context.timing.rebalance_delay) =
                    (lag_limit, settle);
                self.for_each_queue(|queue, ctx| queue.log_mut().set_timing(ctx));
            }
            ShardInput::RecallHeaderKeys(is_on) => self.context.recalls_header_keys = is_on,
            ShardInput::Peer(update) => self.handle_peer_event(update),
            ShardInput::SnapshotRequested { queue, epoch, reply } => {
                let head = match self.queues.get_mut(&queue) {
                    Some(queue) => queue.log_mut().snapshot_head(&mut self.context, epoch),
                    None => Err(no_replica_error()),
                };
                send_reply(reply, head);
            }
            ShardInput::SnapshotMore { queue, ranges, reply } => {
                let more = match self.queues.get(&queue) {
                    Some(queue) => (queue.log().snapshot_more(&self.context, &ranges))
                        .map(|batches| (batches, queue.log().counters().published_bytes)),
                    None => Err(no_replica_error()),
                };
                send_reply(reply, more);
            }
            ShardInput::Statistics(query) => self.answer_statistics(query),
            ShardInput::Sample { wanted, reply } => send_reply(reply, self.sample(&wanted)),
            ShardInput::ReplicaStatus { queue, reply } => {
                let status = self.queues.get(&queue).map(|queue| {
                    let log = queue.log();
                    let offsets = log.clock_offsets().clone();
                    (log.replica_status(&self.context), log.machine().applied(), offsets)
                });
                send_reply(reply, status);
            }
            ShardInput::StoppedReplicas { limit, reply } => {
                send_reply(reply, self.stopped_replicas(limit))
            }
            ShardInput::UnusableReplicas { reply } => send_reply(reply, self.unusable_replicas()),
            ShardInput::Force(order) => self.force(*order),
            ShardInput::Leftovers(step) => self.handle_leftovers(step),
            ShardInput::Salvage { queue, step, reply } => {
                let mut answer = Ok(None);
                self.with_queue(queue, |queue, ctx| answer = queue.salvage(ctx, step).map(Some));
                send_reply(reply, answer);
            }
            ShardInput::DiskStalls(stalls) => {
                self.disk_stalls = stalls;
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::DiskStalled(stalls)));
            }
            ShardInput::DiskRecovering => {
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::DiskRecovering));
            }
            ShardInput::ShutDown { reply } => send_reply(reply, self.record_final_offsets()),
            ShardInput::HandOver { begin, reply } => {
                if begin {
                    self.context.draining = true;
                    // An only replica still stores the last publishes of the closing connections.
                    self.for_each_queue(|queue, ctx| {
                        if !queue.log().replica().is_only_replica() {
                            queue.hand_over(ctx, Event::HandOver);
                        }
                    });
                }
                send_reply(
                    reply,
                    self.queues
                        .values()
                        .filter(|queue| queue.log().replica().is_handover_viable(self.context.now))
                        .count(),
                );
            }
        }
    }

    fn publish(&mut self, publishes: Vec<QueuePublish>) {
        let mut publishes = publishes.into_iter().peekable();
        while let Some(publish) = publishes.next() {
            match self.queues.get_mut(&publish.queue) {
                Some(queue) => {
                    self.context.touch(publish.queue);
                    queue.log_mut().publish(&mut self.context, publish, &mut publishes);
                }
                None => self.publish_without_replica(publish),
            }
        }
    }

    fn request(&mut self, id: QueueId, request: Request) {
        match self.queues.get_mut(&id) {
            Some(queue) => {
                queue.handle(&mut self.context, request);
                self.context.touch(id);
            }
            None if QueueKind::of(id).is_reply() => self.request_reply_queue(id, request),
            None => request.refuse(no_replica_error),
        }
    }

    fn prepare_delete(&mut self, id: QueueId, request: DeleteRequest) {
        match self.queues.contains_key(&id) {
            true => self.with_queue(id, |queue, ctx| queue.prepare_delete(ctx, request)),
            false => send_reply(request.reply, Err(no_replica_error())),
        }
    }

    /// Runs `act` on the queue's log, and feeds its event to the replication state machine.
    pub(super) fn with_log(
        &mut self,
        id: QueueId,
        act: impl FnOnce(&mut ReplicatedLog, &mut ShardContext) -> Option<Event>,
    ) {
        self.with_queue(id, |queue, ctx| {
            let event = act(queue.log_mut(), ctx);
            queue.step(ctx, event);
        });
    }

    /// Runs `act` on the queue and marks it touched. Does nothing if the queue has no replica here.
    pub(super) fn with_queue(
        &mut self,
        id: QueueId,
        act: impl FnOnce(&mut LocalQueue, &mut ShardContext),
    ) {
        if let Some(queue) = self.queues.get_mut(&id) {
            act(queue, &mut self.context);
            self.context.touch(id);
        }
    }

    pub(super) fn for_each_queue(
        &mut self,
        mut act: impl FnMut(&mut LocalQueue, &mut ShardContext),
    ) {
        for queue in self.queues.values_mut() {
            act(queue, &mut self.context);
        }
    }

    /// The queues with no data left on disk. A failed store reports none, because its contents are
    /// unknown.
    fn durably_gone(&self, queues: &[QueueId]) -> Vec<QueueId> {
        if self.store_failed.is_some() {
            return Vec::new();
        }
        let mut gone = self.context.logs.durably_removed(queues);
        gone.retain(|queue| !self.queues.contains_key(queue));
        gone
    }

    fn browser(&self, queue: QueueId) -> Result<Browser<'_>, ErrorBody> {
        let queue = self.queues.get(&queue).ok_or_else(no_replica_error)?;
        Browser::open(queue.log(), &self.context)
    }
}

/// No detach may follow this attach, so the consumer would hold its messages for ever (G10).
fn refuse_closed(attach: AttachConsumer) {
    let text = "the consumer was closed before it was attached";
    send_reply(attach.reply, Err(ErrorBody::not_done(ErrorCode::Stale, text)));
}

pub(super) fn no_replica_error() -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::NotLeader,
        "this broker has no replica of the queue (yet); look up its leader again",
    )
}
