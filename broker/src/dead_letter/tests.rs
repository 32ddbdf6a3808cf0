//! Stories of letters on their way.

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

/// The queues that there are; each is led, unless it is vacant.
#[derive(Default)]
struct Known {
    queues: HashMap<QueueId, Leadership>,
    out_of_touch: bool,
}

impl LeaderLookup for Known {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.queues.get(&queue).copied().unwrap_or(Leadership::Deleted)
    }

    fn is_current(&self) -> bool {
        !self.out_of_touch
    }

    fn default_routing_key(&self, _queue: QueueId) -> Option<RoutingKey> {
        None
    }

    fn alternative_broker(&self, _queue: QueueId) -> Option<BrokerAddress> {
        None
    }
}

impl TargetLookup for Known {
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

/// What is to be posted: so many messages in each batch, all to these queues under numbers from 100 on.
fn letters(batches: &[&[&str]], queues: &[QueueId]) -> TransferRequest {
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
    let letter = TransferRun {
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
        },
        epoch: Epoch(3),
        transfer: Transfer { first, time_ms: 7, routes, runs: vec![letter] },
        batches: all,
        memory: MemoryCharge::new(&Arc::new(Metrics::default()), Pool::DeadLetters, 1),
    }
}

/// Queues that take letters, or refuse them.
struct World {
    rounds: Transfers,
    known: Known,
    refusing: HashSet<QueueId>,
    now: Instant,
    /// Queue, producer, number, body.
    stored: Vec<(QueueId, String, u64, String)>,
    over: Vec<(QueueId, TransferResult)>,
}

impl World {
    fn new(queues: &[QueueId]) -> World {
        World {
            rounds: Transfers::new(),
            known: Known {
                queues: queues.iter().map(|queue| (*queue, led())).collect(),
                out_of_touch: false,
            },
            refusing: HashSet::new(),
            now: Instant::now(),
            stored: Vec::new(),
            over: Vec::new(),
        }
    }

    fn posts(&mut self, letters: TransferRequest) {
        self.rounds.start(self.now, &self.known, letters).unwrap();
        self.goes_on();
    }

    fn goes_on(&mut self) {
        let World { rounds, known, now, .. } = self;
        rounds.retry_due(*now, known);
        let mut dispatches = Vec::new();
        rounds.publisher.dispatch(*now, known, &mut dispatches);
        let outcomes: Vec<_> = dispatches.into_iter().map(|sent| self.takes(sent)).collect();
        self.rounds.publisher.handle_outcomes(self.now, outcomes);
        self.rounds.collect_finished(self.now, &mut self.over);
    }

    fn takes(&mut self, sent: Dispatch) -> (u64, Result<(), ErrorBody>) {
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

    fn passes(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(at) = self.rounds.wake_at().filter(|at| *at <= until) {
            self.now = self.now.max(at);
            self.goes_on();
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
fn letters_go_to_all_of_their_queues_by_the_name_of_the_queue_in_which_they_died() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    world.posts(letters(&[&["a", "b"], &["c"]], &[GRAVEYARD, AUDIT]));
    for queue in [GRAVEYARD, AUDIT] {
        assert_eq!(world.has_stored(queue), [(100, "a"), (101, "b"), (102, "c")]);
    }
    let name = ProducerName::of_dead_letters(JOBS);
    assert!(world.stored.iter().all(|(_, producer, ..)| producer == name.as_str()));
    assert_eq!(world.over, [delivered(&[])]);
}

/// A few queues that nobody reads would hold up the dead letters of all others on this broker.
#[test]
fn letters_that_are_refused_are_sent_some_times_and_then_given_back() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    world.refusing.insert(GRAVEYARD);
    world.posts(letters(&[&["a"]], &[GRAVEYARD, AUDIT]));
    assert_eq!(world.over, []);
    world.passes(Duration::from_secs(1));
    let [(JOBS, TransferResult { outcome: TransferOutcome::Rejected(error), .. })] =
        world.over.as_slice()
    else {
        panic!("{:?}", world.over);
    };
    assert_eq!(error.code, ErrorCode::QueueFull);
    assert_eq!(world.rounds.wake_at(), None, "nothing is left of them");
    world.over.clear();
    world.refusing.clear();
    world.posts(letters(&[&["a"]], &[GRAVEYARD, AUDIT]));
    assert_eq!(world.over, [delivered(&[])]);
    assert!(world.has_stored(AUDIT).iter().all(|stored| *stored == (100, "a")), "always as itself");
}

/// A client waits half a minute for a queue that nobody leads; letters would keep the place of others for as long.
#[test]
fn letters_for_a_queue_without_a_leader_are_given_back_soon() {
    let mut world = World::new(&[GRAVEYARD]);
    world.known.queues.insert(GRAVEYARD, Leadership::Vacant);
    world.posts(letters(&[&["a"]], &[GRAVEYARD]));
    world.passes(Duration::from_secs(1));
    assert!(matches!(
        world.over.as_slice(),
        [(JOBS, TransferResult { outcome: TransferOutcome::Rejected(_), .. })]
    ));
}

/// The queue was deleted while they were on their way to it. What another has is not sent to a third: the sender decides again only where none has them.
#[test]
fn letters_whose_queues_are_gone_come_back_as_a_whole_after_a_while_and_others_do_without() {
    for (queues, back) in
        [(vec![GRAVEYARD], vec![(1, 3), (3, 4)]), (vec![GRAVEYARD, AUDIT], vec![])]
    {
        let mut world = World::new(&[AUDIT]);
        world.posts(letters(&[&["a", "b"], &["c"]], &queues));
        world.passes(Duration::from_secs(9));
        assert!(
            world.over.iter().all(|(_, over)| matches!(over.outcome, TransferOutcome::Rejected(_))),
            "what is known here may be behind: {:?}",
            world.over
        );
        world.passes(Duration::from_secs(2));
        world.over.clear();
        world.posts(letters(&[&["a", "b"], &["c"]], &queues));
        world.passes(Duration::from_secs(1));
        assert_eq!(world.over, [delivered(&back)]);
    }
}

#[test]
fn who_is_out_of_touch_takes_no_queue_for_gone() {
    let mut world = World::new(&[]);
    world.known.out_of_touch = true;
    for _ in 0..3 {
        world.posts(letters(&[&["a"]], &[GRAVEYARD]));
        world.passes(Duration::from_secs(60));
    }
    assert!(
        world.over.iter().all(|(_, over)| matches!(over.outcome, TransferOutcome::Rejected(_)))
    );
}

/// The next leader posts them again before this broker has heard that it leads no more.
#[test]
fn letters_of_a_later_leadership_take_the_place_of_those_before() {
    let mut world = World::new(&[GRAVEYARD]);
    world.refusing.insert(GRAVEYARD);
    world.posts(letters(&[&["a"]], &[GRAVEYARD]));
    world.refusing.clear();
    world.posts(TransferRequest { epoch: Epoch(4), ..letters(&[&["a"]], &[GRAVEYARD]) });
    world.passes(Duration::from_secs(60));
    assert_eq!(world.over.iter().map(|(_, over)| over.epoch).collect::<Vec<_>>(), [Epoch(4)]);
}

/// They died of it: with the same time to live they would die again where they come to.
#[test]
fn a_letter_has_a_history_and_no_time_to_live() {
    let sheets = build_batches(&letters(&[&["a"]], &[GRAVEYARD]), |_| None).unwrap();
    let messages = &sheets[0].messages;
    assert!(messages.properties().all(|properties| properties == Properties::default()));
    let headers = messages.iter().next().unwrap().headers.unwrap();
    let headers = Headers::decode(&headers).unwrap();
    assert_eq!(headers.0["x-first-death-queue"], HeaderValue::Text("jobs".to_owned()));
}

/// Histories make them longer: a thousand letters of one batch might not fit into one any more, and the leader would panic over that.
#[test]
fn many_letters_are_sent_in_pieces_and_the_largest_message_in_one() {
    let text = "x".repeat(100 * 1024);
    let bodies = vec![text.as_str(); 9];
    let large = "x".repeat(MESSAGE_BYTES_MAX);
    let sheets = build_batches(&letters(&[&bodies, &[&large]], &[GRAVEYARD]), |_| None).unwrap();
    let counts: Vec<_> = sheets.iter().map(|sheet| sheet.messages.count()).collect();
    assert_eq!(counts, [2, 2, 2, 2, 1, 1]);
    let numbers: Vec<_> = sheets.iter().map(|sheet| sheet.first.0).collect();
    assert_eq!(numbers, [100, 102, 104, 106, 108, 109]);
    assert!(sheets[0].messages.iter().all(|message| message.body == text));
}

/// Somebody moves what died in `jobs` back there. Its consumers look at the key that a message came by, and would take one by the key of the graveyard for another
/// kind of message.
#[test]
fn what_is_moved_goes_as_it_is_and_by_the_address_by_which_it_came_where_it_goes_back() {
    let died = build_batches(&letters(&[&["a"]], &[GRAVEYARD]), |_| None).unwrap().remove(0);
    let moved = |to: QueueId, by: ProducerName| {
        let mut letters = letters(&[], &[to]);
        let enqueue = Enqueue {
            producer: Some(ProducerSequence { name: by, first: Seq(1) }),
            time_ms: 1,
            exchange: died.exchange.clone(),
            routing_key: RoutingKey::new("dead").unwrap(),
            messages: died.messages.clone(),
            attributes: Vec::new(),
        };
        letters.batches = vec![Batch::encode(JOBS, Epoch(1), Offset(1), &Record::Enqueue(enqueue))];
        let run = OffsetRange::new(Offset(1), Offset(2));
        letters.transfer.runs = vec![TransferRun { run, why: RemovalReason::Moved, route: 0 }];
        letters
    };
    let name_of = |queue| (queue == JOBS).then(|| QueueName::new("jobs").unwrap());
    let address = |letters: &TransferRequest| {
        let sheet = build_batches(letters, name_of).unwrap().remove(0);
        assert_eq!(sheet.messages, died.messages, "nothing is added, and nothing taken off");
        (sheet.exchange.to_string(), sheet.routing_key.to_string())
    };
    let (letter, client) = (ProducerName::of_dead_letters(JOBS), ProducerName::new("p").unwrap());
    assert_eq!(address(&moved(JOBS, letter.clone())), ("shop".to_owned(), "order.new".to_owned()));
    for other in [moved(AUDIT, letter), moved(JOBS, client)] {
        assert_eq!(address(&other), ("lost".to_owned(), "dead".to_owned()));
    }
    let mut world = World::new(&[GRAVEYARD]);
    world.posts(moved(GRAVEYARD, ProducerName::new("p").unwrap()));
    let name = ProducerName::of_moved(JOBS);
    assert!(world.stored.iter().all(|(_, producer, ..)| producer == name.as_str()));
    assert_eq!(world.over, [delivered(&[])]);
}

/// Nothing looked at the time, and with enough of them there was no place for the letters of any other queue (promise G10).
#[test]
fn letters_that_are_never_answered_give_their_place_up_though_nothing_else_happens() {
    let mut world = World::new(&[GRAVEYARD]);
    world.rounds.start(world.now, &world.known, letters(&[&["a"]], &[GRAVEYARD])).unwrap();
    world.rounds.publisher.dispatch(world.now, &world.known, &mut Vec::new());
    world.goes_on();
    world.passes(Duration::from_secs(60));
    assert!(matches!(
        world.over[..],
        [(JOBS, TransferResult { outcome: TransferOutcome::Rejected(_), .. })]
    ));
    assert_eq!(world.rounds.wake_at(), None);
}

/// One post has a letter for each of two queues, and the second answers first. Were both buried then, and the first queue full, its letter
/// would be nowhere (promise G1).
#[test]
fn letters_that_go_different_ways_are_delivered_only_when_each_is_confirmed() {
    let mut world = World::new(&[GRAVEYARD, AUDIT]);
    let mut both = letters(&[&["a"], &["b"]], &[GRAVEYARD]);
    let letter = |at: u64, route: u32| {
        let run = OffsetRange::new(Offset(at), Offset(at + 1));
        TransferRun { run, why: RemovalReason::Expired, route }
    };
    both.transfer.routes.push(vec![AUDIT]);
    both.transfer.runs = vec![letter(1, 0), letter(2, 1)];
    world.rounds.start(world.now, &world.known, both).unwrap();
    let mut dispatches = Vec::new();
    world.rounds.publisher.dispatch(world.now, &world.known, &mut dispatches);
    for queue in [AUDIT, GRAVEYARD] {
        assert_eq!(world.over, []);
        let sent = dispatches.iter().find(|sent| sent.queue == queue).expect("it has a letter");
        world.rounds.publisher.handle_outcomes(world.now, [(sent.token, Ok(()))]);
        world.goes_on();
    }
    assert_eq!(world.over, [delivered(&[])]);
}
