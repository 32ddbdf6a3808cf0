//! Replica placement for a new queue, and the warnings and errors for too few brokers.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_coordinator::placement::place_among;
use bellwether_coordinator::records::{
    BrokerRecord, Election, LeaderHistory, QueueBehavior, QueueDefinition, QueueState,
    REPLICAS_DEFAULT, Trigger, UnknownFields,
};
use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, Epoch, Member, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use parking_lot::Mutex;

use super::{Declarations, queue_limits};
use crate::cache::tree::{PlacementCandidates, Tree};
use crate::wall_clock::now_ms;

/// The definition and initial state of a queue that is about to be created.
pub struct Plan {
    pub definition: QueueDefinition,
    pub state: QueueState,
    pub warning: Option<String>,
}

/// The replica sets of the queues that this broker is creating. Without them, all queues that are
/// declared at once would choose the same least loaded brokers.
#[derive(Default)]
pub(super) struct PlacementsInFlight(Mutex<HashMap<QueueId, Vec<BrokerId>>>);

/// Counts a placement until it is dropped.
pub(super) struct PlacementInFlight<'a> {
    all: &'a PlacementsInFlight,
    queue: QueueId,
}

impl PlacementsInFlight {
    pub fn add(&self, queue: QueueId, state: &QueueState) -> PlacementInFlight<'_> {
        self.0.lock().insert(queue, state.replicas.clone());
        PlacementInFlight { all: self, queue }
    }

    /// Adds the queues that `tree` does not count yet to the brokers' loads.
    fn count_in(&self, candidates: &mut PlacementCandidates, tree: &Tree) {
        let in_flight = self.0.lock();
        for (_, replicas) in in_flight.iter().filter(|(queue, _)| tree.queue(**queue).is_none()) {
            for load in &mut candidates.brokers {
                load.replicas += u32::from(replicas.contains(&load.broker));
                load.leaders += u32::from(replicas.first() == Some(&load.broker));
            }
        }
    }
}

impl Drop for PlacementInFlight<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.queue);
    }
}

impl Declarations {
    /// Makes new queues avoid these brokers.
    pub fn set_short_of_space(&self, brokers: Vec<BrokerId>) {
        self.state.short_of_space.store(Arc::new(brokers));
    }

    /// Chooses the replica set, which may be smaller than requested.
    pub fn plan(
        &self,
        id: QueueId,
        host: &VirtualHost,
        name: &QueueName,
        options: &QueueOptions,
    ) -> Result<Plan, ErrorBody> {
        let tree = self.catalog.tree();
        let mut candidates = tree.placement_candidates(&self.state.short_of_space.load());
        self.state.placements_in_flight.count_in(&mut candidates, &tree);
        let siblings = tree.sibling_replicas(id, host, name);
        let definition = definition(id, host, name, options);
        let mut effective = definition.clone();
        effective.behavior.replication = tree.replication_settings();
        let (replicas, requested_min_isr) = effective.replication();
        let options = &QueueOptions { replicas, ..options.clone() };
        let chosen = place_among(id, &candidates.brokers, replicas, &siblings);
        let records: Vec<&Arc<BrokerRecord>> =
            chosen.iter().filter_map(|broker| tree.broker_by_id(*broker)).collect();
        let found = u8::try_from(records.len()).expect("at most REPLICAS_MAX were requested");
        let warning =
            check_broker_count(options, found, &candidates)?.filter(|_| !tree.is_standalone);
        let min_isr = options.min_isr.unwrap_or_else(|| {
            // A majority of the requested count could leave no tolerance for a failure.
            majority(found).max(min_isr_floor(&tree, replicas)).min(requested_min_isr)
        });
        let waits = (min_isr > found).then(|| {
            format!(
                "min_isr is {min_isr}, so the queue confirms nothing until more of the cluster's \
                 brokers are back"
            )
        });
        let lost = options.dead_letters.exchange.as_ref().filter(|exchange| {
            !exchange.is_default() && tree.routing.exchange(host, exchange).is_none()
        });
        let lost = lost.map(|exchange| {
            format!("there is no exchange {exchange} yet: dead letters stay in the queue until it is declared")
        });
        let lacks_rack = effective.needs_two_racks() && !tree.racks.span_two(chosen.clone());
        let paused = lacks_rack.then(|| {
            "min-racks is 2, so the queue confirms nothing until it has a replica in a second rack"
                .to_owned()
        });
        let warnings = warning.into_iter().chain(waits).chain(paused).chain(lost);
        let warning = warnings.reduce(|one, other| format!("{one}; {other}"));
        let Some(first) = records.first() else {
            return Err(ErrorBody::not_done(
                ErrorCode::TooFewBrokers,
                no_broker_message(&candidates),
            ));
        };
        let state = QueueState {
            epoch: Epoch(1),
            leader: Some(first.incarnation),
            isr: records
                .iter()
                .map(|record| Member { broker: record.incarnation.broker, store: record.store })
                .collect(),
            min_isr,
            replicas: chosen,
            given_up: Vec::new(),
            history: Box::new(LeaderHistory::default().with_election(Election {
                epoch: Epoch(1),
                at_ms: now_ms(),
                from: None,
                to: first.incarnation,
                trigger: Trigger::Declared,
                why: None,
                took_ms: 0,
            })),
            unknown: UnknownFields::new(),
        };
        Ok(Plan { definition, state, warning })
    }
}

/// The definition of a new durable queue.
pub fn definition(
    id: QueueId,
    host: &VirtualHost,
    name: &QueueName,
    options: &QueueOptions,
) -> QueueDefinition {
    QueueDefinition {
        queue: id,
        virtual_host: host.clone(),
        name: name.clone(),
        replicas_wanted: options.replicas,
        min_isr: min_isr(options),
        class: options.class,
        single_active_consumer: options.single_active_consumer,
        limits: queue_limits::stored(options),
        dead_letters: options.dead_letters.clone(),
        lifetime: options.lifetime,
        further: options.further.clone(),
        used: false,
        amqp: None,
        owner: None,
        default_delivery_limit: queue_limits::has_default_delivery_limit(options),
        inherited_type: None,
        reads_deduplication: false,
        earlier_values: Default::default(),
        absent_stores: Vec::new(),
        paused: false,
        placement: None,
        behavior: QueueBehavior::default(),
        unknown: UnknownFields::new(),
    }
}

/// The requested `min_isr`, or a majority of the replicas.
pub fn min_isr(options: &QueueOptions) -> u8 {
    options.min_isr.unwrap_or(majority(options.replicas))
}

/// The `min_isr` of a default queue that was declared while all brokers were live. An outage must
/// not make a new queue confirm on fewer disks than that (G1), unless it asks for fewer replicas.
fn min_isr_floor(tree: &Tree, replicas: u8) -> u8 {
    if tree.is_standalone || replicas < REPLICAS_DEFAULT {
        return 1;
    }
    let default_replicas = tree.replication_settings().default_replicas;
    let brokers = u8::try_from(tree.replica_capacity()).unwrap_or(u8::MAX);
    majority(brokers).min(default_replicas.div_ceil(2))
}

fn majority(replicas: u8) -> u8 {
    replicas / 2 + 1
}

/// Returns a warning or an error if there are fewer eligible brokers than requested replicas.
fn check_broker_count(
    options: &QueueOptions,
    found: u8,
    candidates: &PlacementCandidates,
) -> Result<Option<String>, ErrorBody> {
    // The caller has a separate error for the case of no broker at all.
    if found >= options.replicas || found == 0 {
        return Ok(None);
    }
    let too_few = |text: String| Err(ErrorBody::not_done(ErrorCode::TooFewBrokers, text));
    let (wanted, have, more) = (options.replicas, describe_brokers(candidates), remedy(candidates));
    if options.strict {
        return too_few(format!(
            "{wanted} replicas were requested, but {have}: {more}, request fewer replicas, or \
             declare the queue without strict"
        ));
    }
    match options.min_isr {
        Some(min_isr) if min_isr > found => too_few(format!(
            "min_isr {min_isr} was requested, but {have}: the queue could not confirm any message; \
             {more}, or lower min_isr"
        )),
        _ => {
            Ok(Some(format!("{wanted} replicas were requested, but {have}: the queue has {found}")))
        }
    }
}

/// The error message for when no broker can hold a replica.
fn no_broker_message(candidates: &PlacementCandidates) -> String {
    if candidates.draining.is_empty() {
        return "no live broker is known yet; try again shortly".to_owned();
    }
    format!(
        "no broker can hold a replica: {}; {}",
        describe_brokers(candidates),
        remedy(candidates)
    )
}

/// Describes how many brokers are live, and which are being drained of their replicas.
fn describe_brokers(candidates: &PlacementCandidates) -> String {
    let live = match candidates.brokers.len() + candidates.draining.len() {
        1 => "1 broker is live".to_owned(),
        live => format!("{live} brokers are live"),
    };
    match candidates.draining.as_slice() {
        [] => live,
        [one] => format!("{live}, of which broker {one} is being drained of its replicas"),
        many => {
            format!("{live}, of which brokers {} are being drained of their replicas", names(many))
        }
    }
}

/// Advice on how to get more eligible brokers.
fn remedy(candidates: &PlacementCandidates) -> String {
    match candidates.draining.first() {
        None => "start more brokers".to_owned(),
        Some(first) => {
            format!(
                "start more brokers, or end a drain (`bellwether cluster drain {first} --undo`)"
            )
        }
    }
}

fn names(brokers: &[BrokerId]) -> String {
    brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
