//! Tests of dead-letter transfers: batching, retries and outcomes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_log::{
    Batch, Enqueue, ProducerSequence, Record, RemovalReason, Transfer, TransferRun,
};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::{
    BrokerId, BrokerLife, Epoch, Incarnation, Offset, OffsetRange, QueueId, Seq,
};
use bellwether_protocol::message::{MESSAGE_BYTES_MAX, MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, ProducerName, QueueName, RoutingKey, VirtualHost};
use bellwether_routing::Targets;

use super::batches::build_batches;
use super::transfers::{TargetLookup, Transfers};
use crate::publish::{Dispatch, LeaderLookup, LeaderTerm, Leadership, RunLimit};
use crate::shard::dead_letter_port::{
    SourceQueue, TransferOutcome, TransferRequest, TransferResult,
};
use crate::telemetry::memory::{MemoryCharge, Pool};
use crate::telemetry::metrics::Metrics;

const JOBS: QueueId = QueueId(uuid::Uuid::from_u128(1));
const GRAVEYARD: QueueId = QueueId(uuid::Uuid::from_u128(2));
const AUDIT: QueueId = QueueId(uuid::Uuid::from_u128(3));

/// A fake catalog: the existing queues and their leadership.
#[derive(Default)]
struct FakeCatalog {
    queues: HashMap<QueueId, Leadership>,
    isolated: bool,
}

impl LeaderLookup for FakeCatalog {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.queues.get(&queue).copied().unwrap_or(Leadership::Deleted)
    }

    fn is_current(&self) -> bool {
        !self.isolated
    }

    fn default_routing_key(&self, _queue: QueueId) -> Option<RoutingKey> {
        None
    }

    fn alternative_broker(&self, _queue: QueueId) -> Option<BrokerAddress> {
        None
    }
}

impl TargetLookup for FakeCatalog {
    fn has_all_queues(&self) -> bool {
        true
    }

    fn name_of(&self, queue: QueueId) -> Option<QueueName> {
        (queue == JOBS).then(|| QueueName::new("jobs").unwrap())
    }

    fn run_limit(&self, _targets: &Targets) -> Option<RunLimit> {
        None
    }
}

fn led() -> Leadership {
    let incarnation = BrokerLife { broker: BrokerId(1), incarnation: Incarnation(1) };
    Leadership::Led(LeaderTerm { incarnation, epoch: Epoch(1) })
}

/// A transfer of `batches` of message bodies to all of `queues`, with sequence numbers from 100.
fn transfer_request(batches: &[&[&str]], queues: &[QueueId]) -> TransferRequest {
    let (mut base, mut all) = (Offset(1), Vec::new());
    for bodies in batches {
        let mut messages = MessageBlock::builder();
        for body in *bodies {
            messages.push_with_properties(
                None,
                body.as_bytes(),
                Properties { ttl_ms: Some(5), ..Properties::default() },
            );
        }
        let enqueue = Enqueue {
            producer: None,
            time_ms: 1,
            exchange: ExchangeName::new("shop").unwrap(),
            routing_key: RoutingKey::new("order.new").unwrap(),
            messages: messages.finish(),
            attributes: Vec::new(),
        };
        let batch = Batch::encode(JOBS, Epoch(1), base, &Record::Enqueue(enqueue));
        base = batch.end();
        all.push(batch);
    }
    let transfer_run = TransferRun {
        run: OffsetRange::new(Offset(1), base),
        why: RemovalReason::Expired,
        route: 0,
    };
    let (first, routes) = (Seq(100), vec![queues.to_vec()]);
    TransferRequest {
        source: SourceQueue {
            queue: JOBS,
            virtual_host: VirtualHost::default(),
            name: QueueName::new("jobs").unwrap(),
            exchange: ExchangeName::new("lost").unwrap(),
            routing_key: None,
            drops_unroutable: false,
            restarts_history: false,
            is_delay_queue: false,
        },
        epoch: Epoch(3),
        transfer: Transfer { first, time_ms: 7, routes, runs: vec![transfer_run] },
        batches: all,
        memory: MemoryCharge::new(&Arc::new(Metrics::default()), Pool::DeadLetters, 1),
    }
}

/// The transfers under test, with fake target queues that store or refuse dead letters.
struct World {
    rounds: Transfers,
    known: FakeCatalog,
    refusing: HashSet<QueueId>,
    now: Instant,
    /// Each stored message as (queue, producer, sequence number, body).
    stored: Vec<(QueueId, String, u64, String)>,
    over: Vec<(QueueId, TransferResult)>,
}

impl World {
    fn new(queues: &[QueueId]) -> World {
        World {
            rounds: Transfers::new(),
            known: FakeCatalog {
                queues: queues.iter().map(|queue| (*queue, led())).collect(),
                isolated: false,
            },
            refusing: HashSet::new(),
            now: Instant::now(),
            stored: Vec::new(),
            over: Vec::new(),
        }
    }

    fn start_transfer(&mut self, request: TransferRequest) {
        self.rounds.start(self.now, &self.known, request).unwrap();
        self.step();
    }

    fn step(&mut self) {
        let World { rounds, known, now, .. } = self;
        rounds.retry_due(*now, known);
        let mut dispatches = Vec::new();
        rounds.publisher.dispatch(*now, known, &mut dispatches);
        let outcomes: Vec<_> = dispatches.into_iter().map(|sent| self.receive(sent)).collect();
        self.rounds.publisher.handle_outcomes(self.now, outcomes);
        self.rounds.collect_finished(self.now, &mut self.over);
    }

    fn receive(&mut self, sent: Dispatch) -> (u64, Result<(), ErrorBody>) {
        if self.refusing.contains(&sent.queue) {
            let full = ErrorBody::not_done(ErrorCode::QueueFull, "it is full");
            return (sent.token, Err(full));
        }
        let producer = sent.producer.as_ref().map(ProducerName::as_str).unwrap_or("").to_owned();
        for (number, message) in (sent.first.0..).zip(sent.messages.iter()) {
            let body = String::from_utf8(message.body.to_vec()).unwrap();
            self.stored.push((sent.queue, producer.clone(), number, body));
        }
        (sent.token, Ok(()))
    }

    fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(at) = self.rounds.wake_at().filter(|at| *at <= until) {
            self.now = self.now.max(at);
            self.step();
        }
        self.now = until;
    }

    fn has_stored(&self, queue: QueueId) -> Vec<(u64, &str)> {
        let here = self.stored.iter().filter(|(at, ..)| *at == queue);
        here.map(|(_, _, number, body)| (*number, body.as_str())).collect()
    }
}

fn delivered(back: &[(u64, u64)]) -> (QueueId, TransferResult) {
    let run = |(first, end): &(u64, u64)| OffsetRange::new(Offset(*first), Offset(*end));
    let outcome = TransferOutcome::Delivered { back: back.iter().map(run).collect() };
    (JOBS, TransferResult { epoch: Epoch(3), first: Seq(100), outcome })
}

#[test]
fn dead_letters_reach_all_targets_under_the_source_queues_producer_name() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    world.start_transfer(transfer_request(&[&["a", "b"], &["c"]], &[GRAVEYARD, AUDIT]));
    for queue in [GRAVEYARD, AUDIT] {
        assert_eq!(world.has_stored(queue), [(100, "a"), (101, "b"), (102, "c")]);
    }
    let name = ProducerName::of_dead_letters(JOBS);
    assert!(world.stored.iter().all(|(_, producer, ..)| producer == name.as_str()));
    assert_eq!(world.over, [delivered(&[])]);
}

/// Otherwise a few full queues would block the dead letters of every other queue on this broker.
#[test]
fn refused_transfer_is_retried_and_then_rejected() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    world.refusing.insert(GRAVEYARD);
    world.start_transfer(transfer_request(&[&["a"]], &[GRAVEYARD, AUDIT]));
    assert_eq!(world.over, []);
    world.advance(Duration::from_secs(1));
    let [(JOBS, TransferResult { outcome: TransferOutcome::Rejected(error), .. })] =
        world.over.as_slice()
    else {
        panic!("expected one rejected transfer, got {:?}", world.over);
    };
    assert_eq!(error.code, ErrorCode::QueueFull);
    assert_eq!(world.rounds.wake_at(), None, "a rejected transfer must leave no timer");
    world.over.clear();
    world.refusing.clear();
    world.start_transfer(transfer_request(&[&["a"]], &[GRAVEYARD, AUDIT]));
    assert_eq!(world.over, [delivered(&[])]);
    assert!(
        world.has_stored(AUDIT).iter().all(|stored| *stored == (100, "a")),
        "a retry must keep its sequence number"
    );
}

/// A client waits 30 s for a queue without a leader. A transfer that waited as long would hold a
/// slot that other transfers need.
#[test]
fn transfer_to_a_queue_without_a_leader_is_rejected_quickly() {
    let mut world = World::new(&[GRAVEYARD]);
    world.known.queues.insert(GRAVEYARD, Leadership::Vacant);
    world.start_transfer(transfer_request(&[&["a"]], &[GRAVEYARD]));
    world.advance(Duration::from_secs(1));
    assert!(matches!(
        world.over.as_slice(),
        [(JOBS, TransferResult { outcome: TransferOutcome::Rejected(_), .. })]
    ));
}

/// A target queue is deleted during the transfer. The source routes a dead letter again only if no
/// target stored it.
#[test]
fn dead_letters_are_handed_back_after_a_delay_only_if_all_targets_are_deleted() {
    for (queues, back) in
        [(vec![GRAVEYARD], vec![(1, 3), (3, 4)]), (vec![GRAVEYARD, AUDIT], vec![])]
    {
        let mut world = World::new(&[AUDIT]);
        world.start_transfer(transfer_request(&[&["a", "b"], &["c"]], &queues));
        world.advance(Duration::from_secs(9));
        assert!(
            world.over.iter().all(|(_, over)| matches!(over.outcome, TransferOutcome::Rejected(_))),
            "the catalog may be stale, so the transfer must not complete yet: {:?}",
            world.over
        );
        world.advance(Duration::from_secs(2));
        world.over.clear();
        world.start_transfer(transfer_request(&[&["a", "b"], &["c"]], &queues));
        world.advance(Duration::from_secs(1));
        assert_eq!(world.over, [delivered(&back)]);
    }
}

#[test]
fn isolated_broker_does_not_treat_an_unknown_target_as_deleted() {
    let mut world = World::new(&[]);
    world.known.isolated = true;
    for _ in 0..3 {
        world.start_transfer(transfer_request(&[&["a"]], &[GRAVEYARD]));
        world.advance(Duration::from_secs(60));
    }
    assert!(
        world.over.iter().all(|(_, over)| matches!(over.outcome, TransferOutcome::Rejected(_)))
    );
}

/// The next leader restarts the transfer before this broker learns that the earlier epoch has
/// ended.
#[test]
fn transfer_from_a_later_epoch_replaces_the_earlier_one() {
    let mut world = World::new(&[GRAVEYARD]);
    world.refusing.insert(GRAVEYARD);
    world.start_transfer(transfer_request(&[&["a"]], &[GRAVEYARD]));
    world.refusing.clear();
    world.start_transfer(TransferRequest {
        epoch: Epoch(4),
        ..transfer_request(&[&["a"]], &[GRAVEYARD])
    });
    world.advance(Duration::from_secs(60));
    assert_eq!(world.over.iter().map(|(_, over)| over.epoch).collect::<Vec<_>>(), [Epoch(4)]);
}

/// A message that kept the TTL that expired it would expire again in the target queue.
#[test]
fn dead_letter_gains_a_death_history_and_loses_its_ttl() {
    let built = build_batches(&transfer_request(&[&["a"]], &[GRAVEYARD]), |_| None).unwrap();
    let messages = &built[0].messages;
    assert!(messages.properties().all(|properties| properties == Properties::default()));
    let headers = messages.iter().next().unwrap().headers.unwrap();
    let headers = Headers::decode(&headers).unwrap();
    assert_eq!(headers.0["x-first-death-queue"], HeaderValue::Text("jobs".to_owned()));
}

/// Death histories make messages larger. The dead letters from one batch might no longer fit into
/// one, and an oversized batch would panic the leader.
#[test]
fn large_transfer_is_split_into_batches_and_the_largest_message_goes_alone() {
    let text = "x".repeat(100 * 1024);
    let bodies = vec![text.as_str(); 9];
    let large = "x".repeat(MESSAGE_BYTES_MAX);
    let built =
        build_batches(&transfer_request(&[&bodies, &[&large]], &[GRAVEYARD]), |_| None).unwrap();
    let counts: Vec<_> = built.iter().map(|batch| batch.messages.count()).collect();
    assert_eq!(counts, [2, 2, 2, 2, 1, 1]);
    let numbers: Vec<_> = built.iter().map(|batch| batch.first.0).collect();
    assert_eq!(numbers, [100, 102, 104, 106, 108, 109]);
    assert!(built[0].messages.iter().all(|message| message.body == text));
}

/// An operator moves dead letters back to `jobs`. Its consumers dispatch on the routing key, so
/// they must see the original key and not the dead-letter key.
#[test]
fn moved_message_is_unchanged_and_regains_its_original_address_in_its_source_queue() {
    let died =
        build_batches(&transfer_request(&[&["a"]], &[GRAVEYARD]), |_| None).unwrap().remove(0);
    let moved = |to: QueueId, by: ProducerName| {
        let mut request = transfer_request(&[], &[to]);
        let enqueue = Enqueue {
            producer: Some(ProducerSequence { name: by, first: Seq(1) }),
            time_ms: 1,
            exchange: died.exchange.clone(),
            routing_key: RoutingKey::new("dead").unwrap(),
            messages: died.messages.clone(),
            attributes: Vec::new(),
        };
        request.batches = vec![Batch::encode(JOBS, Epoch(1), Offset(1), &Record::Enqueue(enqueue))];
        let run = OffsetRange::new(Offset(1), Offset(2));
        request.transfer.runs = vec![TransferRun { run, why: RemovalReason::Moved, route: 0 }];
        request
    };
    let name_of = |queue| (queue == JOBS).then(|| QueueName::new("jobs").unwrap());
    let address = |request: &TransferRequest| {
        let batch = build_batches(request, name_of).unwrap().remove(0);
        assert_eq!(batch.messages, died.messages, "a move must not change the messages");
        (batch.exchange.to_string(), batch.routing_key.to_string())
    };
    let (dead_letter, client) =
        (ProducerName::of_dead_letters(JOBS), ProducerName::new("p").unwrap());
    assert_eq!(
        address(&moved(JOBS, dead_letter.clone())),
        ("shop".to_owned(), "order.new".to_owned())
    );
    for other in [moved(AUDIT, dead_letter), moved(JOBS, client)] {
        assert_eq!(address(&other), ("lost".to_owned(), "dead".to_owned()));
    }
    let mut world = World::new(&[GRAVEYARD]);
    world.start_transfer(moved(GRAVEYARD, ProducerName::new("p").unwrap()));
    let name = ProducerName::of_moved(JOBS);
    assert!(world.stored.iter().all(|(_, producer, ..)| producer == name.as_str()));
    assert_eq!(world.over, [delivered(&[])]);
}

/// The timeout must fire without any other event. Otherwise unanswered transfers could fill every
/// slot and block the dead letters of other queues (guarantee G10).
#[test]
fn unanswered_transfer_times_out_on_an_idle_broker() {
    let mut world = World::new(&[GRAVEYARD]);
    world.rounds.start(world.now, &world.known, transfer_request(&[&["a"]], &[GRAVEYARD])).unwrap();
    world.rounds.publisher.dispatch(world.now, &world.known, &mut Vec::new());
    world.step();
    world.advance(Duration::from_secs(60));
    assert!(matches!(
        world.over[..],
        [(JOBS, TransferResult { outcome: TransferOutcome::Rejected(_), .. })]
    ));
    assert_eq!(world.rounds.wake_at(), None);
}

/// One transfer has a dead letter for each of two queues, and the second queue answers first. If
/// that completed the transfer and the first queue were full, its dead letter would be lost
/// (guarantee G1).
#[test]
fn transfer_with_several_routes_completes_only_when_each_is_confirmed() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    let mut both = transfer_request(&[&["a"], &["b"]], &[GRAVEYARD]);
    let transfer_run = |at: u64, route: u32| {
        let run = OffsetRange::new(Offset(at), Offset(at + 1));
        TransferRun { run, why: RemovalReason::Expired, route }
    };
    both.transfer.routes.push(vec![AUDIT]);
    both.transfer.runs = vec![transfer_run(1, 0), transfer_run(2, 1)];
    world.rounds.start(world.now, &world.known, both).unwrap();
    let mut dispatches = Vec::new();
    world.rounds.publisher.dispatch(world.now, &world.known, &mut dispatches);
    for queue in [AUDIT, GRAVEYARD] {
        assert_eq!(world.over, []);
        let sent =
            dispatches.iter().find(|sent| sent.queue == queue).expect("no dispatch to the queue");
        world.rounds.publisher.handle_outcomes(world.now, [(sent.token, Ok(()))]);
        world.step();
    }
    assert_eq!(world.over, [delivered(&[])]);
}
