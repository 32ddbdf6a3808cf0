//! Tests of dead-letter transfers: batching, and the outcome for each target.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_log::{
    Batch, Enqueue, ProducerSequence, Record, RemovalReason, Transfer, TransferRun,
};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, Epoch, Incarnation, Offset, OffsetRange, QueueId, Seq,
};
use bellwether_protocol::message::{MESSAGE_BYTES_MAX, MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, ProducerName, QueueName, RoutingKey, VirtualHost};
use bellwether_routing::Targets;
use bellwether_shard::publish::{Dispatch, LeaderLookup, LeaderTerm, Leadership, RunLimit};
use bellwether_shard::shard::dead_letter_port::{
    Obstacle, SourceQueue, TransferRequest, TransferResult,
};
use bellwether_telemetry::memory::{MemoryCharge, Pool, PoolLimits};
use bellwether_telemetry::metrics::Metrics;

use super::batches::build_batches;
use super::moved::MoveTarget;
use super::transfers::{TargetLookup, Transfers};
use super::x_death::{headers, is_cycle};

const JOBS: QueueId = QueueId(uuid::Uuid::from_u128(1));
const GRAVEYARD: QueueId = QueueId(uuid::Uuid::from_u128(2));
const AUDIT: QueueId = QueueId(uuid::Uuid::from_u128(3));

/// A fake catalog: the existing queues and their leadership.
#[derive(Default)]
struct FakeCatalog {
    queues: HashMap<QueueId, Leadership>,
    isolated: bool,
    deleted: HashSet<QueueId>,
}

impl LeaderLookup for FakeCatalog {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.queues.get(&queue).copied().unwrap_or(Leadership::Deleted)
    }

    fn stopped_error(&self, _queue: QueueId) -> ErrorBody {
        ErrorBody::not_done(ErrorCode::QueueStopped, "the queue has stopped")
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

    fn saw_deletion(&self, queue: QueueId) -> bool {
        self.deleted.contains(&queue)
    }

    fn move_target(&self, queue: QueueId) -> Option<MoveTarget> {
        (queue == JOBS).then(jobs_target)
    }

    fn run_limit(&self, _targets: &Targets) -> Option<RunLimit> {
        None
    }
}

fn jobs_target() -> MoveTarget {
    MoveTarget { name: QueueName::new("jobs").unwrap(), has_dead_letter_exchange: true }
}

fn led() -> Leadership {
    let incarnation = BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };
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
            screening: None,
            steps: None,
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
        marker: None,
        source: SourceQueue {
            queue: JOBS,
            virtual_host: VirtualHost::default(),
            name: QueueName::new("jobs").unwrap(),
            exchange: ExchangeName::new("lost").unwrap(),
            routing_key: None,
            drops_unroutable: false,
            restarts_history: false,
            is_delay_queue: false,
            is_exchange_cache: false,
        },
        epoch: Epoch(3),
        backlog: None,
        parts: vec![Transfer { first, time_ms: 7, routes, runs: vec![transfer_run] }],
        behind: BTreeSet::new(),
        timeout: Duration::from_secs(1),
        batches: all,
        memory: MemoryCharge::new(&Arc::new(Metrics::default()), Pool::DeadLetters, 1),
    }
}

/// The transfers under test, with fake target queues that store or refuse dead letters.
struct World {
    rounds: Transfers,
    known: FakeCatalog,
    /// The sequence number from which a queue is full.
    full_from: HashMap<QueueId, Seq>,
    now: Instant,
    /// Each stored message as (queue, producer, sequence number, body).
    stored: Vec<(QueueId, String, u64, String)>,
    over: Vec<(QueueId, TransferResult)>,
}

impl World {
    fn new(queues: &[QueueId]) -> World {
        World {
            rounds: Transfers::default(),
            known: FakeCatalog {
                queues: queues.iter().map(|queue| (*queue, led())).collect(),
                ..FakeCatalog::default()
            },
            full_from: HashMap::new(),
            now: Instant::now(),
            stored: Vec::new(),
            over: Vec::new(),
        }
    }

    fn start_transfer(&mut self, request: TransferRequest) {
        for sent in self.send(request) {
            self.answer(sent);
        }
        self.advance(Duration::ZERO);
    }

    fn send(&mut self, request: TransferRequest) -> Vec<Dispatch> {
        self.rounds.start(self.now, &self.known, request).unwrap()
    }

    fn answer(&mut self, sent: Dispatch) {
        let (token, result) = self.receive(sent);
        self.rounds.handle_outcome(self.now, token, result);
        self.advance(Duration::ZERO);
    }

    /// Takes the only result, as each unfinished target with its next number and its obstacle.
    fn unfinished(&mut self) -> Vec<(QueueId, u64, String)> {
        assert_eq!(self.over.len(), 1, "{:?}", self.over);
        let name = |obstacle| match obstacle {
            Obstacle::Failed(error) => format!("{:?}", error.code),
            Obstacle::Behind | Obstacle::Deleted => format!("{obstacle:?}"),
        };
        let each = self.over.remove(0).1.unfinished.into_iter();
        each.map(|one| (one.target, one.next.0, name(one.obstacle))).collect()
    }

    fn receive(&mut self, sent: Dispatch) -> (u64, Result<(), ErrorBody>) {
        if self.full_from.get(&sent.queue).is_some_and(|from| sent.first >= *from) {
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
        self.now += time;
        self.over.extend(self.rounds.take_finished(self.now));
    }

    fn has_stored(&self, queue: QueueId) -> Vec<(u64, &str)> {
        let here = self.stored.iter().filter(|(at, ..)| *at == queue);
        here.map(|(_, _, number, body)| (*number, body.as_str())).collect()
    }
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
    assert_eq!(world.unfinished(), []);
}

#[test]
fn full_target_reports_how_far_it_got_and_the_others_get_everything() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    world.full_from.insert(GRAVEYARD, Seq(102));
    let sent = world.send(transfer_request(&[&["a", "b"], &["c"], &["d"]], &[GRAVEYARD, AUDIT]));
    let chain: Vec<_> = sent.iter().map(|one| one.chained.then_some(one.previous.0)).collect();
    assert_eq!(chain, [None, Some(101), Some(102)].repeat(2), "no publish may overtake another");
    // Refusals are answered before confirms, which wait for their commit.
    let (refused, stored): (Vec<_>, Vec<_>) =
        sent.into_iter().partition(|one| one.queue == GRAVEYARD && one.chained);
    refused.into_iter().chain(stored).for_each(|one| world.answer(one));
    assert_eq!(world.unfinished(), [(GRAVEYARD, 102, "QueueFull".into())]);
    assert_eq!((world.has_stored(AUDIT).len(), world.rounds.wake_at(world.now)), (4, None));
}

#[test]
fn targets_get_their_copies_one_after_the_other_when_memory_is_short() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    world.full_from.insert(GRAVEYARD, Seq(0));
    let body = "x".repeat(10_000);
    let request = transfer_request(&[&[&body]], &[GRAVEYARD, AUDIT]);
    request.memory.metrics().memory.set_limits(PoolLimits::split(1_000, 0, 0));
    let [first] = world.send(request).try_into().unwrap();
    assert!(world.rounds.take_due().is_empty());
    world.answer(first);
    let [second] = world.rounds.take_due().try_into().unwrap();
    world.answer(second);
    assert_eq!(world.has_stored(AUDIT), [(100, body.as_str())]);
    assert_eq!(world.unfinished(), [(GRAVEYARD, 0, "QueueFull".to_owned())]);
}

#[test]
fn targets_without_a_leader_or_with_a_backlog_are_left_out_at_once() {
    let mut world = World::new(&[AUDIT]);
    world.known.queues.insert(GRAVEYARD, Leadership::Vacant);
    let request = transfer_request(&[&["a"]], &[GRAVEYARD, AUDIT]);
    world.start_transfer(TransferRequest { behind: [AUDIT].into(), ..request });
    assert_eq!(
        world.unfinished(),
        [(GRAVEYARD, 0, "NotLeader".into()), (AUDIT, 0, "Behind".into())]
    );
    assert_eq!(world.stored, []);
}

/// A catalog that merely lacks a queue may be stale, and skipping the queue would lose messages (G1).
#[test]
fn missing_target_counts_as_deleted_at_once_only_if_its_deletion_was_seen() {
    let mut world = World::new(&[]);
    world.known.deleted.insert(AUDIT);
    for (seconds, unseen) in [(0, "NoSuchQueue"), (9, "NoSuchQueue"), (2, "Deleted")] {
        world.advance(Duration::from_secs(seconds));
        world.start_transfer(transfer_request(&[&["a"]], &[GRAVEYARD, AUDIT]));
        assert_eq!(
            world.unfinished(),
            [(GRAVEYARD, 0, unseen.into()), (AUDIT, 0, "Deleted".into())]
        );
    }
}

#[test]
fn isolated_broker_does_not_treat_an_unknown_target_as_deleted() {
    let mut world = World::new(&[]);
    world.known.isolated = true;
    for _ in 0..3 {
        world.start_transfer(transfer_request(&[&["a"]], &[GRAVEYARD]));
        world.advance(Duration::from_mins(1));
        assert_eq!(world.unfinished(), [(GRAVEYARD, 0, "NoSuchQueue".into())]);
    }
}

#[test]
fn attempt_ends_when_the_leader_changes_and_its_late_confirm_counts_for_no_other() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    let late = world.send(transfer_request(&[&["a"]], &[GRAVEYARD])).remove(0);
    world.send(transfer_request(&[&["a"]], &[AUDIT]));
    let later = world.send(transfer_request(&[&["a"]], &[GRAVEYARD])).remove(0);
    world.known.queues.insert(GRAVEYARD, Leadership::Vacant);
    world.rounds.recheck_leaders(&world.known);
    assert_eq!(world.rounds.take_finished(world.now).len(), 2);
    world.answer(late);
    world.answer(later);
    assert_eq!(world.over, []);
}

/// A retry that a client republishes with a delay carries its old history. A dead letter that is
/// merely delayed on its way must keep its history.
#[test]
fn history_continues_through_a_delayed_exchange_only_for_dead_letters() {
    let pass = |messages: MessageBlock, by: ProducerName, is_delay_queue| {
        let mut request = transfer_request(&[&["a"]], &[GRAVEYARD]);
        let Ok(Record::Enqueue(enqueue)) = request.batches[0].record() else { panic!() };
        let producer = Some(ProducerSequence { name: by, first: Seq(1) });
        let record = Record::Enqueue(Enqueue { producer, messages, ..enqueue });
        request.batches = vec![Batch::encode(JOBS, Epoch(1), Offset(1), &record)];
        request.source.is_delay_queue = is_delay_queue;
        request.source.name = QueueName::new("second").unwrap();
        build_batches(&request, |_| None).unwrap().remove(0).messages
    };
    let loops = |messages: &MessageBlock, to| {
        let headers = headers(&messages.iter().next().unwrap());
        is_cycle(&headers, true, "third", RemovalReason::Expired, to)
    };
    let died = build_batches(&transfer_request(&[&["a"]], &[GRAVEYARD]), |_| None).unwrap();
    let queue = ProducerName::of_dead_letters(JOBS);
    for (by, is_loop) in [(ProducerName::new("client").unwrap(), false), (queue.clone(), true)] {
        let delayed = pass(died[0].messages.clone(), by, true);
        assert_eq!(loops(&delayed, "jobs"), is_loop);
        let died_again = pass(delayed, queue.clone(), false);
        assert_eq!((loops(&died_again, "jobs"), loops(&died_again, "second")), (is_loop, true));
    }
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
            screening: None,
            steps: None,
        };
        request.batches = vec![Batch::encode(JOBS, Epoch(1), Offset(1), &Record::Enqueue(enqueue))];
        let run = OffsetRange::new(Offset(1), Offset(2));
        request.parts[0].runs = vec![TransferRun { run, why: RemovalReason::Moved, route: 0 }];
        request
    };
    let target_of = |queue| (queue == JOBS).then(jobs_target);
    let address_and_ttl = |request: &TransferRequest| {
        let batch = build_batches(request, target_of).unwrap().remove(0);
        assert!(batch.messages.iter().eq(died.messages.iter()), "a move changes no content");
        let ttl_ms = batch.messages.properties().next().unwrap().ttl_ms;
        (format!("{} {}", batch.exchange, batch.routing_key), ttl_ms)
    };
    let (dead_letter, client) =
        (ProducerName::of_dead_letters(JOBS), ProducerName::new("p").unwrap());
    assert_eq!(address_and_ttl(&moved(JOBS, dead_letter.clone())), ("shop order.new".into(), None));
    assert_eq!(address_and_ttl(&moved(AUDIT, dead_letter)), ("lost dead".into(), None));
    // A client has received it after its expiry, so `jobs` was its wait queue.
    assert_eq!(address_and_ttl(&moved(JOBS, client)), ("shop order.new".into(), Some(5)));
    let mut world = World::new(&[GRAVEYARD]);
    world.start_transfer(moved(GRAVEYARD, ProducerName::new("p").unwrap()));
    let name = ProducerName::of_moved(JOBS);
    assert!(world.stored.iter().all(|(_, producer, ..)| producer == name.as_str()));
    assert_eq!(world.unfinished(), []);
}

/// The timeout must fire without any other event. Otherwise unanswered transfers could fill every
/// slot and block the dead letters of other queues (guarantee G10).
#[test]
fn unanswered_transfer_times_out_on_an_idle_broker() {
    let mut world = World::new(&[GRAVEYARD]);
    world.send(transfer_request(&[&["a"]], &[GRAVEYARD]));
    world.advance(world.rounds.wake_at(world.now).unwrap() - world.now);
    assert_eq!(world.unfinished(), [(GRAVEYARD, 0, "TimedOut".into())]);
    assert_eq!(world.rounds.wake_at(world.now), None);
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
    both.parts[0].routes.push(vec![AUDIT]);
    both.parts[0].runs = vec![transfer_run(1, 0), transfer_run(2, 1)];
    for sent in world.send(both).into_iter().rev() {
        assert_eq!(world.over, []);
        world.answer(sent);
    }
    assert_eq!(world.unfinished(), []);
}
