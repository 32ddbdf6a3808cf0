//! Dispatches shard inputs and applies metadata: queue definitions, states, tombstones, live
//! brokers and this broker's incarnation. Also opens new and recovered replicas.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_journal::{LogCondition, RecoveredLog};
use bellwether_protocol::client::{DeadLetters, Lifetime, QueueClass, QueueLimits};
use bellwether_protocol::ids::{BrokerLife, Member, Offset, OffsetRange, QueueId, StoreId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_queue::Queue;
use bellwether_replication::{Event, Identity, LogState, Replica};

use super::context::ShardContext;
use super::input::{AttachConsumer, LiveBrokers, QueueUpdate, ShardInput};
use super::leader::clock::LogClock;
use super::leader::delete::DeleteRequest;
use super::leader::relayed::Relayed;
use super::queue::{LocalQueue, send_reply};
use super::sample::{ElectionTrigger, QueueCounters};
use super::turn::Shard;
use crate::names::QueueKind;

impl Shard {
    pub(super) fn handle_input(&mut self, input: ShardInput) {
        match input {
            ShardInput::Publish(publishes) => {
                let mut publishes = publishes.into_iter().peekable();
                while let Some(publish) = publishes.next() {
                    match self.queues.get_mut(&publish.queue) {
                        Some(queue) => {
                            self.context.touch(publish.queue);
                            queue.publish(&mut self.context, publish, &mut publishes)
                        }
                        None => self.publish_without_replica(publish),
                    }
                }
            }
            ShardInput::Attach(attach) => self.attach(attach, None),
            ShardInput::AttachRelayed { attach, exclusive, flow } => {
                let relayed = Relayed::new(flow, attach.terms, exclusive);
                self.attach(attach, Some(relayed));
            }
            ShardInput::Regulate { queue: id, consumer, flow, reply } => {
                match self.queues.get_mut(&id) {
                    Some(queue) => {
                        queue.regulate(&mut self.context, consumer, flow, reply);
                        self.context.touch(id);
                    }
                    None => send_reply(reply, self.regulate_without_replica(id, consumer, flow)),
                }
            }
            ShardInput::Counts { queue: id, touch, committed, reply } => {
                match self.queues.get_mut(&id) {
                    Some(queue) => {
                        queue.request_counts(&self.context, touch, committed, reply);
                        self.context.touch(id);
                    }
                    None => send_reply(reply, self.counts_without_replica(id)),
                }
            }
            ShardInput::OpenReplyQueue { queue } => self.open_reply_queue(queue),
            ShardInput::EndReplyQueues { queues } => {
                queues.into_iter().for_each(|queue| self.end_reply_queue(queue));
            }
            ShardInput::Detach { queue, consumer } | ShardInput::Close { queue, consumer, .. }
                if QueueKind::of(queue).is_reply() =>
            {
                self.detach_reply_queue(queue, consumer);
            }
            ShardInput::Detach { queue, consumer } => {
                self.with_queue(queue, |queue, ctx| queue.detach(ctx, consumer))
            }
            ShardInput::Close { queue, consumer, delivered } => {
                self.with_queue(queue, |queue, ctx| queue.close_relayed(ctx, consumer, &delivered));
            }
            ShardInput::Settle(settles) => {
                for settle in settles {
                    match QueueKind::of(settle.queue).is_reply() {
                        true => self.settle_reply_queue(&settle),
                        false => {
                            self.with_queue(settle.queue, |queue, ctx| queue.settle(ctx, settle));
                        }
                    }
                }
            }
            ShardInput::Drained { queue, consumer } if QueueKind::of(queue).is_reply() => {
                self.drained_reply_queue(queue, consumer);
            }
            ShardInput::Pull { queue, consumer, messages, waits } => {
                self.with_queue(queue, |queue, ctx| queue.pull(ctx, consumer, messages, waits));
            }
            ShardInput::Take(asked) => {
                self.with_queue(asked.queue, |queue, ctx| queue.take_by_offset(ctx, asked));
            }
            ShardInput::Extend(asked) => {
                self.with_queue(asked.queue, |queue, ctx| queue.extend(ctx, asked));
            }
            ShardInput::Drained { queue, consumer } => {
                self.with_queue(queue, |queue, ctx| queue.on_outbox_drained(ctx, consumer))
            }
            ShardInput::ConsumersAwaited { queue, epoch, broker, answered } => {
                self.with_queue(queue, |queue, _| queue.on_relay_answer(epoch, broker, answered));
            }
            ShardInput::TransferFinished { queue, carried } => {
                self.with_queue(queue, |queue, ctx| queue.on_transfer_finished(ctx, carried));
            }
            ShardInput::Purge { queue: id, reply } => match self.queues.get_mut(&id) {
                Some(queue) => {
                    queue.purge(&mut self.context, reply);
                    self.context.touch(id);
                }
                None => send_reply(reply, Err(no_replica_error())),
            },
            ShardInput::PrepareDelete { queue: id, if_unused, if_empty, reply } => {
                match self.queues.get_mut(&id) {
                    Some(queue) => {
                        let asked = DeleteRequest { if_unused, if_empty, automatic: false, reply };
                        queue.prepare_delete(&mut self.context, asked);
                        self.context.touch(id);
                    }
                    None => send_reply(reply, Err(no_replica_error())),
                }
            }
            ShardInput::PrepareAutoDelete { queue: id, reply } => match self.queues.get_mut(&id) {
                Some(queue) => {
                    queue.prepare_auto_delete(&mut self.context, reply);
                    self.context.touch(id);
                }
                None => send_reply(reply, Err(no_replica_error())),
            },
            ShardInput::DeleteDecided { queue, epoch, deleted } => {
                self.with_queue(queue, |queue, ctx| queue.delete_decided(ctx, epoch, deleted));
            }
            ShardInput::DurablyGone { queues, reply } => {
                send_reply(reply, self.durably_gone(&queues))
            }
            ShardInput::Describe { queue, reply } => {
                let described = match self.queues.get(&queue) {
                    Some(queue) => queue.describe(&self.context),
                    None => Err(no_replica_error()),
                };
                send_reply(reply, described);
            }
            ShardInput::Browse { queue, look, reply } => match self.queues.get(&queue) {
                Some(queue) => queue.browse(&self.context, look, reply),
                None => send_reply(reply, Err(no_replica_error())),
            },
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
            ShardInput::CoordinatorReachable(in_touch) => {
                self.for_each_queue(|queue, ctx| queue.defer_auto_delete_if_isolated(ctx));
                self.context.coordinator_reachable = in_touch;
                self.for_each_queue(LocalQueue::redirect_clients_if_isolated);
            }
            ShardInput::CorruptionFound { queue, what } => {
                self.with_queue(queue, |queue, ctx| queue.on_log_corrupt(ctx, &what));
            }
            ShardInput::Ping { reply } => send_reply(reply, ()),
            ShardInput::UpdateTiming { lag_limit, settle } => {
                (self.context.timing.lag_limit, self.context.timing.rebalance_delay) =
                    (lag_limit, settle);
                self.for_each_queue(|queue, _| queue.replica.set_timing(lag_limit, settle));
            }
            ShardInput::Peer(update) => self.handle_peer_event(update),
            ShardInput::SnapshotRequested { queue, epoch, reply } => {
                let head = match self.queues.get_mut(&queue) {
                    Some(queue) => queue.snapshot_head(&mut self.context, epoch),
                    None => Err(no_replica_error()),
                };
                send_reply(reply, head);
            }
            ShardInput::SnapshotMore { queue, ranges, reply } => {
                let more = match self.queues.get(&queue) {
                    Some(queue) => (queue.snapshot_more(&self.context, &ranges))
                        .map(|batches| (batches, queue.counters.published_bytes)),
                    None => Err(no_replica_error()),
                };
                send_reply(reply, more);
            }
            ShardInput::Statistics(query) => self.answer_statistics(query),
            ShardInput::Sample { wanted, reply } => send_reply(reply, self.sample(&wanted)),
            ShardInput::ReplicaStatus { queue, reply } => {
                let status = self
                    .queues
                    .get(&queue)
                    .map(|queue| (queue.replica_status(&self.context), queue.machine.applied()));
                send_reply(reply, status);
            }
            ShardInput::StoppedReplicas { limit, reply } => {
                send_reply(reply, self.stopped_replicas(limit))
            }
            ShardInput::Force(order) => self.force(*order),
            ShardInput::DiskStalls(stalls) => {
                self.disk_stalls = stalls;
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::DiskStalled(stalls)));
            }
            ShardInput::DiskRecovering => {
                self.for_each_queue(|queue, ctx| queue.step(ctx, Event::DiskRecovering));
            }
            ShardInput::HandOver { begin, reply } => {
                if begin {
                    self.context.draining = true;
                    self.for_each_queue(|queue, ctx| {
                        queue.prepare_handover(ctx);
                        queue.step(ctx, Event::HandOver);
                    });
                }
                send_reply(
                    reply,
                    self.queues.values().filter(|queue| queue.replica.is_handover_viable()).count(),
                );
            }
        }
    }

    fn attach(&mut self, mut attach: AttachConsumer, relayed: Option<Relayed>) {
        match self.queues.get_mut(&attach.queue) {
            Some(queue) => {
                // Ages are compared as of the start of the leader term, whenever they arrive.
                if let Some(age_ms) = attach.history.as_mut().and_then(|one| one.age_ms.as_mut()) {
                    *age_ms = age_ms.saturating_sub(queue.led_for_ms(self.context.now));
                }
                self.context.touch(attach.queue);
                queue.attach(&mut self.context, attach, relayed)
            }
            None => self.attach_without_replica(attach, relayed),
        }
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

    /// Removes the local replica. The metadata refresh recreates it if the replica set includes
    /// this broker again.
    pub(super) fn remove_replica(&mut self, id: QueueId) {
        if let Some(mut queue) = self.queues.swap_remove(&id) {
            queue.stop_leading(&mut self.context);
            self.timers.remove(id);
            self.context.logs.remove(id);
            self.context.refresh_metadata(id);
        }
    }

    fn apply_queue_update(&mut self, update: QueueUpdate) {
        match update {
            QueueUpdate::State { definition, declared, state, version, synced } => {
                self.apply_queue_state((definition, declared), state, version, synced);
            }
            QueueUpdate::Deleted(id) => {
                if let Some(mut queue) = self.queues.swap_remove(&id) {
                    tracing::debug!(queue = %queue.definition.name, queue.id = %id, "the queue was deleted; removing its log");
                    queue.on_deleted(&mut self.context);
                    self.timers.remove(id);
                } else {
                    self.context.logs.remove(id);
                }
            }
            QueueUpdate::Vanished(id) => self.with_queue(id, |queue, ctx| {
                let why = "the coordinator holds neither its state nor a tombstone: the coordinator was restored empty or to an older state, or the queue was deleted while this broker was retired or used another data directory. The log is kept. In the first case restore the coordinator's newer state; otherwise start this broker with an empty data directory".to_owned();
                queue.step(ctx, Event::InvariantViolated { why });
            }),
        }
    }

    fn apply_queue_state(
        &mut self,
        (definition, declared): (Arc<QueueDefinition>, Version),
        state: QueueState,
        version: Version,
        synced: bool,
    ) {
        let id = definition.queue;
        if !self.queues.contains_key(&id) {
            let me = self.context.environment.member;
            if !state.replicas.contains(&me.broker) && !state.isr.contains(&me) {
                return;
            }
            // An empty replica gets a fresh store id, unless it is in the initial ISR of a new
            // queue.
            let store = if state.isr.contains(&me) {
                me.store
            } else {
                self.context.environment.clock_and_ids.new_store()
            };
            if !self.context.logs.contains(id) {
                self.context.logs.create_as(id, store);
            }
            self.open(definition.clone(), store, LogState::default(), Queue::new());
        }
        let leader = state.leader;
        let live =
            self.context.brokers.brokers.iter().any(|broker| Some(broker.incarnation) == leader);
        self.has_unlisted_leader |= !live && leader.is_some();
        self.with_queue(id, |queue, ctx| {
            let was = queue.set_definition(definition);
            queue.on_definition_read(ctx, &was, declared);
            queue.step(ctx, Event::State { state, version, synced });
            if !live && !synced && leader.is_some() {
                // The leader may be gone. Proving that requires reading the state first and the
                // live brokers second.
                ctx.refresh_metadata(id);
            }
        });
    }

    /// Applies the list of live brokers, which was read after the queue states already applied.
    fn apply_live_brokers(&mut self, live: Arc<LiveBrokers>) {
        let before = std::mem::replace(&mut self.context.brokers, live.clone());
        if live.consumer_records && !before.consumer_records {
            // Idle queues must log their consumers too.
            self.for_each_queue(|queue, ctx| ctx.touch(queue.id));
        }
        let unready = live.unready();
        if unready != self.unready {
            self.for_each_queue(|queue, ctx| {
                queue.replica.set_unready_brokers(&unready);
                // Touch idle queues too, so that their preferred leader is re-evaluated.
                ctx.touch(queue.id);
            });
            self.unready = unready;
        }
        let is_gone = |leader| live.brokers.iter().all(|broker| broker.incarnation != leader);
        // Every metadata refresh ends with this list, so each declaration would scan all queues.
        let has_lost_broker = before.brokers.iter().any(|broker| is_gone(broker.incarnation));
        if !self.has_unlisted_leader && !has_lost_broker {
            return;
        }
        self.stagger_elections(is_gone);
        let mut found = false;
        self.for_each_queue(|queue, ctx| {
            let leader = queue.replica.state().and_then(|(state, _)| state.leader);
            if let Some(incarnation) = leader.filter(|leader| is_gone(*leader)) {
                found = true;
                queue.step(ctx, Event::SessionExpired { incarnation });
            }
        });
        self.has_unlisted_leader = found;
    }

    /// For each leader that `gone` selects, tells its queues roughly how many queues lost that
    /// leader, so that they stagger their elections.
    pub(super) fn stagger_elections(&mut self, gone: impl Fn(BrokerLife) -> bool) {
        let lost = |queue: &LocalQueue| {
            let leader = queue.replica.state().and_then(|(state, _)| state.leader);
            leader.filter(|leader| gone(*leader))
        };
        let mut queue_counts: HashMap<BrokerLife, usize> = HashMap::new();
        for leader in self.queues.values().filter_map(|queue| lost(queue)) {
            *queue_counts.entry(leader).or_default() += self.shards;
        }
        if queue_counts.is_empty() {
            return;
        }
        for queue in self.queues.values_mut() {
            if let Some(leader) = lost(queue) {
                queue.replica.set_election_stagger(leader, queue_counts[&leader]);
            }
        }
    }

    /// Opens a replica from a log found at startup. The queue's definition arrives later.
    pub fn recover(&mut self, log: RecoveredLog) {
        let id = log.queue;
        let machine = match &log.checkpoint {
            Some(checkpoint) => {
                Queue::restore(&checkpoint.state).map_err(|error| error.to_string())
            }
            None => Ok(Queue::new()),
        };
        let mut corruption = match &log.condition {
            LogCondition::Ok => None,
            LogCondition::Corrupt(what) => Some(what.clone()),
        };
        let machine = machine.unwrap_or_else(|error| {
            corruption.get_or_insert(format!("its checkpoint cannot be read: {error}"));
            Queue::new()
        });
        let facts = match corruption {
            Some(_) => LogState::default(),
            None => LogState {
                epochs: self.context.logs.epochs(id).clone(),
                start: log.start,
                end: log.end,
                durable: self.context.logs.durable(id),
                high_watermark: log
                    .checkpoint
                    .as_ref()
                    .map_or(Offset(0), |checkpoint| checkpoint.high_watermark),
            },
        };
        if corruption.is_none() {
            let below = machine.applied();
            let live = machine.unsettled_in(OffsetRange::new(Offset(0), below));
            self.context.logs.reset_live_bytes(id, below, &live);
        }
        self.open(Arc::new(placeholder_definition(id)), log.store, facts, machine);
        if let Some(what) = corruption {
            self.with_queue(id, |queue, ctx| queue.on_log_unusable(ctx, &what));
        }
    }

    fn open(
        &mut self,
        definition: Arc<QueueDefinition>,
        store: StoreId,
        facts: LogState,
        machine: Queue,
    ) {
        let environment = &self.context.environment;
        let identity = Identity {
            queue: definition.queue,
            member: Member { store, ..environment.member },
            started: environment.started,
        };
        let mut replica = Replica::new(identity, self.context.timing, facts);
        replica.set_unready_brokers(&self.unready);
        let (id, clock) = (definition.queue, &self.context.environment.clock_and_ids);
        let queue = LocalQueue {
            id,
            definition,
            declared: Version(-1),
            replica,
            machine,
            applying_from_disk: None,
            leader: None,
            incoming: None,
            fetch: 0,
            fetching: None,
            corruption: None,
            retained_corrupt: None,
            counters: QueueCounters::default(),
            trigger: ElectionTrigger::default(),
            commit_recorded_at: None,
            clock: LogClock::new(clock.now(), clock.time_ms()),
            force_reply: None,
        };
        self.queues.insert(id, Box::new(queue));
        let (incarnation, connected) = (self.context.incarnation, self.context.connected);
        self.with_queue(id, |queue, ctx| {
            queue.step(ctx, Event::Connected(connected));
            if incarnation.is_some() {
                queue.step(ctx, Event::Incarnation(incarnation));
            }
        });
        if self.disk_stalls {
            self.with_queue(id, |queue, ctx| queue.step(ctx, Event::DiskStalled(true)));
        }
        if self.disk_exhausted {
            self.with_queue(id, |queue, ctx| queue.step(ctx, Event::JournalFull(true)));
        }
        if let Some(why) = self.store_failed.clone() {
            self.with_queue(id, |queue, ctx| queue.step(ctx, Event::StoreFailed { why }));
        }
    }
}

/// A stand-in for a definition that has not been read yet.
pub(crate) fn placeholder_definition(id: QueueId) -> QueueDefinition {
    let name = QueueName::new(id.to_string()).expect("a uuid is 36 plain characters");
    QueueDefinition {
        queue: id,
        virtual_host: VirtualHost::default(),
        name,
        replicas_wanted: 0,
        min_isr: 1,
        class: QueueClass::Standard,
        single_active_consumer: false,
        limits: QueueLimits::default(),
        dead_letters: DeadLetters::default(),
        lifetime: Lifetime::default(),
        used: false,
        amqp: None,
        owner: None,
        default_delivery_limit: false,
        inherited_type: None,
        behavior: Default::default(),
        unknown: bellwether_coordinator::records::UnknownFields::new(),
    }
}

pub(super) fn no_replica_error() -> bellwether_protocol::error::ErrorBody {
    bellwether_protocol::error::ErrorBody::not_done(
        bellwether_protocol::error::ErrorCode::NotLeader,
        "this broker has no replica of the queue (yet); look up its leader again",
    )
}
