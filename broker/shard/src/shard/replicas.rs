//! Applies metadata to a shard: queue definitions, states, tombstones and live brokers. Opens new
//! and recovered replicas, and removes deleted and moved ones.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_journal::{LogCondition, RecoveredLog};
use bellwether_protocol::client::{DeadLetters, Lifetime, QueueClass, QueueLimits};
use bellwether_protocol::ids::{BrokerIncarnation, Member, Offset, OffsetRange, QueueId, StoreId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_queue::Queue;
use bellwether_replication::{Event, Identity, LogState, Replica};

use super::input::{LiveBrokers, QueueUpdate};
use super::queue::LocalQueue;
use super::turn::Shard;
use bellwether_telemetry::health::HealthIssue;

/// Whether a replica may have acknowledged records before it is opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    New,
    EarlierProcess,
}

impl Shard {
    /// Removes the local replica. The metadata refresh recreates it if the replica set includes
    /// this broker again.
    pub(super) fn remove_replica(&mut self, id: QueueId) {
        if let Some(mut queue) = self.queues.swap_remove(&id) {
            queue.stop_leading(&mut self.context);
            queue.close_follower_reads(&mut self.context);
            self.timers.remove(id);
            self.context.logs.remove(id);
            self.context.refresh_metadata(id);
        }
    }

    pub(super) fn apply_queue_update(&mut self, update: QueueUpdate) {
        match update {
            QueueUpdate::DefinitionUnsaved(id) => {
                self.unsaved.entry(id).or_default();
            }
            QueueUpdate::DefinitionFailed(id, why) => {
                self.context.environment.health.raise(HealthIssue::StoreFailed(why.clone()));
                self.with_queue(id, |queue, ctx| queue.step(ctx, Event::StoreFailed { why }));
            }
            QueueUpdate::DefinitionSaved(id) => {
                if self.unsaved.swap_remove(&id) == Some(true) {
                    self.with_log(id, |log, ctx| {
                        (!log.is_being_replaced())
                            .then(|| log.on_durable(ctx, ctx.logs.durable(id)))
                    });
                }
            }
            QueueUpdate::State { definition, declared, state, version, synced } => {
                self.apply_queue_state((definition, declared), state, version, synced);
            }
            QueueUpdate::Deleted(id) => {
                self.orphans.swap_remove(&id);
                if let Some(mut queue) = self.queues.swap_remove(&id) {
                    tracing::debug!(
                        queue = %queue.log().name(), queue.id = %id,
                        "the queue was deleted; removing its log"
                    );
                    queue.on_deleted(&mut self.context);
                    self.timers.remove(id);
                } else {
                    self.context.logs.remove(id);
                }
            }
            QueueUpdate::Vanished(id) => self.stop_orphan(id),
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
        self.orphans.swap_remove(&id);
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
            // A queue from before this start may have had a log here that the disk has lost.
            let is_new = self.context.brokers.has_all_queues || store != me.store;
            let origin = if is_new { Origin::New } else { Origin::EarlierProcess };
            self.open(definition.clone(), store, origin, LogState::default(), Queue::new());
        }
        let leader = state.leader;
        let live =
            self.context.brokers.brokers.iter().any(|broker| Some(broker.incarnation) == leader);
        self.has_unlisted_leader |= !live && leader.is_some();
        self.with_queue(id, |queue, ctx| {
            queue.set_definition(ctx.now, definition, declared);
            queue.log_mut().update_rack_floor(ctx);
            queue.step(ctx, Event::State { state, version, synced });
            if !live && !synced && leader.is_some() {
                // The leader may be gone. Proving that requires reading the state first and the
                // live brokers second.
                ctx.refresh_metadata(id);
            }
        });
    }

    /// Tells every replica which brokers to do without.
    pub(super) fn update_slow_brokers(&mut self) {
        let slow = self.context.slow_brokers();
        self.for_each_queue(|queue, ctx| {
            queue.log_mut().set_slow_brokers(&slow);
            ctx.touch(queue.log().id());
        });
    }

    /// Applies the list of live brokers, which was read after the queue states already applied.
    pub(super) fn apply_live_brokers(&mut self, live: Arc<LiveBrokers>) {
        let before = std::mem::replace(&mut self.context.brokers, live.clone());
        let unready = live.unready();
        if unready != self.unready {
            self.for_each_queue(|queue, ctx| {
                queue.log_mut().set_unready_brokers(&unready);
                // Touch idle queues too, so that their preferred leader is re-evaluated.
                ctx.touch(queue.log().id());
            });
            self.unready = unready;
        }
        if live.membership != before.membership {
            self.for_each_queue(|queue, _| queue.log_mut().set_membership(&live.membership));
        }
        if live.racks != before.racks || live.rack_rollout() != before.rack_rollout() {
            self.for_each_queue(|queue, ctx| {
                queue.log_mut().update_rack_floor(ctx);
                ctx.touch(queue.log().id());
            });
        }
        if live.slow() != before.slow() {
            self.update_slow_brokers();
        }
        for joined in live.brokers.iter().map(|broker| broker.incarnation) {
            if before.brokers.iter().all(|broker| broker.incarnation != joined) {
                for queue in self.queues.values_mut() {
                    queue.log_mut().mark_live(joined);
                }
            }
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
            let leader = queue.log().replica().state().and_then(|(state, _)| state.leader);
            if let Some(incarnation) = leader.filter(|leader| is_gone(*leader)) {
                found = true;
                queue.step(ctx, Event::SessionExpired { incarnation });
            }
        });
        self.has_unlisted_leader = found;
    }

    /// For each leader that `gone` selects, tells its queues roughly how many queues lost that
    /// leader, so that they stagger their elections.
    pub(super) fn stagger_elections(&mut self, gone: impl Fn(BrokerIncarnation) -> bool) {
        let lost = |queue: &LocalQueue| {
            let leader = queue.log().replica().state().and_then(|(state, _)| state.leader);
            leader.filter(|leader| gone(*leader))
        };
        let mut queue_counts: HashMap<BrokerIncarnation, usize> = HashMap::new();
        for leader in self.queues.values().filter_map(|queue| lost(queue)) {
            *queue_counts.entry(leader).or_default() += self.shards;
        }
        if queue_counts.is_empty() {
            return;
        }
        for queue in self.queues.values_mut() {
            if let Some(leader) = lost(queue) {
                queue.log_mut().set_election_stagger(leader, queue_counts[&leader]);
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
            let live = match crate::names::QueueKind::of(id).is_stream() {
                true => vec![machine.retained_extent()],
                false => machine.unsettled_in(OffsetRange::new(Offset(0), below)),
            };
            self.context.logs.reset_live_bytes(id, below, &live);
        }
        self.open(
            Arc::new(placeholder_definition(id)),
            log.store,
            Origin::EarlierProcess,
            facts,
            machine,
        );
        if let Some((queue, checkpoint)) = self.queues.get_mut(&id).zip(log.checkpoint.as_ref()) {
            queue.log_mut().note_checkpoint(&self.context.logs, checkpoint.state.len());
        }
        if let Some(what) = corruption {
            let synced_end = log.synced_end;
            self.with_log(id, |log, ctx| log.on_log_unusable(ctx, &what, synced_end));
        }
    }

    fn open(
        &mut self,
        definition: Arc<QueueDefinition>,
        store: StoreId,
        origin: Origin,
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
        if origin == Origin::EarlierProcess {
            replica = replica.unverified();
        }
        replica.set_membership(&self.context.brokers.membership);
        replica.set_unready_brokers(&self.unready);
        replica.set_slow_brokers(&self.context.slow_brokers());
        let id = definition.queue;
        let queue = LocalQueue::new(&self.context, definition, replica, machine);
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
pub fn placeholder_definition(id: QueueId) -> QueueDefinition {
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
        reads_deduplication: false,
        earlier_values: Default::default(),
        further: Vec::new(),
        absent_stores: Vec::new(),
        paused: false,
        placement: None,
        behavior: Default::default(),
        unknown: bellwether_coordinator::records::UnknownFields::new(),
    }
}
