//! Histories that would lose, duplicate or reorder a publish, run against the real deduplication.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bellwether_admission::AddressPermit;
use bellwether_log::{Enqueue, ForgetProducers, ProducerSequence, Record};
use bellwether_protocol::error::Outcome;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Incarnation};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::topic_log;
use bellwether_queue::{Admission, Queue};
use bellwether_shard::publish::RunLimit;
use bellwether_shard::retry_floors::RetryFloors;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const CHANNEL: ChannelId = ChannelId { number: 1, opening: 1 };

#[derive(Default)]
struct Cluster {
    epoch: Cell<u64>,
    deleted: Cell<bool>,
    is_stale: bool,
    stopped: Cell<Option<QueueId>>,
    in_flight: RefCell<Vec<Dispatch>>,
    /// That of the last attempt.
    dropped: RefCell<Option<DroppedPositions>>,
    queues: FxHashMap<QueueId, (Queue, Vec<u8>)>,
}

impl Leaders for Cluster {
    fn leader(&self, queue: QueueId) -> Leadership {
        let incarnation = BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };
        match self.deleted.get() {
            true => Leadership::Deleted,
            false if self.stopped.get() == Some(queue) => Leadership::Stopped,
            false => Leadership::Led(LeaderTerm { incarnation, epoch: Epoch(self.epoch.get()) }),
        }
    }

    fn stopped_error(&self, _queue: QueueId) -> ErrorBody {
        ErrorBody::not_done(ErrorCode::QueueStopped, "the queue has stopped")
    }

    fn may_be_stale(&self) -> bool {
        self.is_stale
    }

    fn rejects_overflow(&self, _: QueueId) -> bool {
        true
    }

    fn dead_letters(&self, _: QueueId, _: &Route, _: &MessageBlock) -> Vec<Refused> {
        Vec::new()
    }

    fn send(&self, attempt: Dispatch, dropped: Option<&DroppedPositions>) -> bool {
        self.dropped.replace(dropped.cloned());
        self.in_flight.borrow_mut().push(attempt);
        true
    }
}

impl Cluster {
    /// Makes every queue forget as much as the floors allow.
    fn forget_producers(&mut self, floors: &RetryFloors) {
        for _ in 0..2 {
            floors.advance(Instant::now(), Some(&[]));
        }
        for (id, (queue, _)) in &mut self.queues {
            let which =
                ForgetProducers { floors: floors.known().unwrap().of(*id), ..Default::default() };
            queue.apply(queue.applied(), &Record::ForgetProducers(which), &mut Vec::new()).unwrap();
        }
    }

    fn store(&mut self, attempt: &Dispatch) -> Result<(), ErrorBody> {
        let (queue, bodies) = self.queues.entry(attempt.queue).or_default();
        let Dispatch { previous, chained, first, resent, .. } = *attempt;
        let (name, count) = (attempt.producer.as_ref(), attempt.messages.count());
        match queue.admit(name, previous, chained, first, count, resent) {
            Admission::Refused(error) => return Err(error),
            Admission::Duplicate => return Ok(()),
            Admission::Append { skip } => assert_eq!(skip, 0),
        }
        let record = Record::Enqueue(Enqueue {
            producer: name.map(|name| ProducerSequence { name: name.clone(), first }),
            time_ms: 0,
            exchange: attempt.exchange.clone(),
            routing_key: attempt.routing_key.clone(),
            messages: attempt.messages.clone(),
            attributes: Vec::new(),
            screening: None,
            steps: None,
        });
        queue.apply(queue.applied(), &record, &mut Vec::new()).unwrap();
        bodies.extend(attempt.messages.iter().map(|message| message.body[0]));
        Ok(())
    }
}

fn queue(id: u128) -> QueueId {
    QueueId(uuid::Uuid::from_u128(id))
}

fn publish(outbound: &mut Outbound, now: Instant, body: u8, queues: &[u128]) {
    publish_sized(outbound, now, (body, 1), queues);
}

fn publish_sized(
    outbound: &mut Outbound,
    now: Instant,
    (body, bytes): (u8, usize),
    queues: &[u128],
) {
    let route = Arc::new(Route {
        permit: AddressPermit::OF_BROKER,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("key").unwrap(),
        queues: queues.iter().copied().map(queue).collect(),
        run_limit: None,
        deduplicating: Vec::new(),
    });
    let message = Message {
        permit: MessagePermit::OF_BROKER,
        headers: None,
        properties: Properties::default(),
        body: &vec![body; bytes],
    };
    outbound.publish(now, (CHANNEL, Some(body.into())), &route, &message);
}

fn finished(outbound: &mut Outbound) -> Vec<(u64, bool)> {
    let each = |one: Finished| {
        one.receipt.tags.into_iter().flatten().map(move |tag| (tag, one.refusal.is_none()))
    };
    outbound.take_finished().into_iter().flat_map(each).collect()
}

#[test]
fn a_first_batch_survives_a_failover_at_a_queue_that_has_forgotten_a_producer() {
    let (mut cluster, now) = (Cluster::default(), Instant::now());
    for body in [1, 2] {
        let mut outbound = Outbound::new(Arc::default());
        publish(&mut outbound, now, body, &[1]);
        outbound.dispatch(now, &cluster);
        cluster.epoch.set(cluster.epoch.get() + 1);
        outbound.recheck_leaders();
        outbound.dispatch(now, &cluster);
        let retry = cluster.in_flight.take().pop().unwrap();
        cluster.store(&retry).unwrap();
        cluster.queues.get_mut(&queue(1)).unwrap().0.limit_producers(0);
    }
    assert_eq!(cluster.queues[&queue(1)].1, [1, 2]);
}

#[test]
fn every_queue_stores_each_message_once_and_in_order_whatever_fails() {
    const ROUTES: [&[u128]; 3] = [&[1], &[2], &[1, 2]];
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let floors = Arc::new(RetryFloors::default());
        let mut outbound = Outbound::new(Arc::new(ProducerPool::new(floors.clone())));
        let mut cluster = Cluster::default();
        let (mut now, mut sent, mut confirmed) = (Instant::now(), Vec::new(), 0);
        for round in 0.. {
            if confirmed == 100 {
                break;
            }
            assert!(round < 5_000, "seed {seed} makes no progress");
            now += Duration::from_millis(50);
            for _ in 0..random.random_range(0..4).min(100 - sent.len()) {
                sent.push(ROUTES[random.random_range(0..3)]);
                publish(&mut outbound, now, sent.len() as u8 - 1, sent[sent.len() - 1]);
            }
            outbound.dispatch(now, &cluster);
            for attempt in cluster.in_flight.take() {
                let lost = ErrorBody::unknown(ErrorCode::Unconfirmed, "");
                let result = match random.random_range(0..16) {
                    0 => Err(ErrorBody::not_done(ErrorCode::NotEnoughReplicas, "")),
                    1 => cluster.store(&attempt).and(Err(lost)),
                    // The attempt is delayed, and later ones overtake it.
                    2 | 3 => {
                        cluster.in_flight.borrow_mut().push(attempt);
                        continue;
                    }
                    _ => cluster.store(&attempt),
                };
                outbound.handle_outcome(now, (attempt.token, result), &cluster);
            }
            if seed % 2 == 0 {
                cluster.forget_producers(&floors);
            }
            if random.random_ratio(1, 10) {
                cluster.epoch.set(cluster.epoch.get() + 1);
                outbound.recheck_leaders();
            }
            for (tag, stored) in finished(&mut outbound) {
                let has = |id: &u128| cluster.queues[&queue(*id)].1.contains(&(tag as u8));
                assert!(stored && sent[tag as usize].iter().all(has), "seed {seed}");
                confirmed += 1;
            }
        }
        for id in [1, 2] {
            let routed: Vec<u8> = (0..100).filter(|at| sent[*at as usize].contains(&id)).collect();
            assert_eq!(cluster.queues[&queue(id)].1, routed, "seed {seed}");
        }
        assert_eq!((outbound.bytes(), outbound.lanes.len(), outbound.attempts.len()), (0, 0, 0));
    }
}

#[test]
fn a_refused_batch_does_not_block_the_next_one() {
    let (mut outbound, mut cluster) = (Outbound::new(Arc::default()), Cluster::default());
    let now = Instant::now();
    for body in [1, 2] {
        publish(&mut outbound, now, body, &[1]);
        outbound.dispatch(now, &cluster);
    }
    let first = cluster.in_flight.take().remove(0);
    let full = Err(ErrorBody::not_done(ErrorCode::QueueFull, ""));
    outbound.handle_outcome(now, (first.token, full), &cluster);
    outbound.dispatch(now, &cluster);
    let second = cluster.in_flight.take().remove(0);
    let stored = cluster.store(&second);
    outbound.handle_outcome(now, (second.token, stored), &cluster);
    assert_eq!(finished(&mut outbound), [(1, false), (2, true)]);
}

#[test]
fn a_producer_name_is_reused_only_after_everything_was_answered() {
    let (pool, cluster, now) =
        (Arc::new(ProducerPool::default()), Cluster::default(), Instant::now());
    let connection = |answered: bool| {
        let mut outbound = Outbound::new(Arc::clone(&pool));
        publish(&mut outbound, now, 1, &[1]);
        cluster.deleted.set(false);
        outbound.dispatch(now, &cluster);
        cluster.deleted.set(answered);
        outbound.recheck_leaders();
        outbound.dispatch(now, &cluster);
        let attempt = cluster.in_flight.take().remove(0);
        (attempt.producer, attempt.first)
    };
    let (name, _) = connection(true);
    assert_eq!(connection(false), (name.clone(), Seq(2)));
    assert_ne!(connection(true).0, name);
}

fn publish_with_key(outbound: &mut Outbound, address: (&str, &str), to: u128, message: &Message) {
    let route = Arc::new(Route {
        permit: AddressPermit::OF_BROKER,
        exchange: ExchangeName::new(address.0).unwrap(),
        routing_key: RoutingKey::new(address.1).unwrap(),
        queues: vec![queue(to)],
        run_limit: None,
        deduplicating: Vec::new(),
    });
    outbound.publish(Instant::now(), (CHANNEL, None), &route, message);
}

fn with_body(body: &[u8]) -> Message<'_> {
    Message {
        permit: MessagePermit::OF_BROKER,
        headers: None,
        properties: Properties::default(),
        body,
    }
}

/// Each message's routing key, as the leader would store it.
fn keys(attempt: &Dispatch) -> Vec<String> {
    let (mut rest, mut keys) = (attempt.messages.clone(), Vec::new());
    while let Some((key, run)) = rest.split_by_key(&attempt.routing_key) {
        keys.extend(run.iter().map(|_| key.to_string()));
    }
    keys
}

#[test]
fn keys_share_a_batch_while_the_exchange_and_the_queues_stay_the_same() {
    let (mut outbound, cluster) = (Outbound::new(Arc::default()), Cluster::default());
    let sent = [("e", "a", 1), ("e", "x", 2), ("e", "b", 1), ("e", "a", 1), ("f", "c", 1)];
    for (exchange, key, to) in sent {
        publish_with_key(&mut outbound, (exchange, key), to, &with_body(b""));
    }
    // The second round is a retry at a new leader.
    for epoch in [1, 2] {
        cluster.epoch.set(epoch);
        outbound.recheck_leaders();
        outbound.dispatch(Instant::now(), &cluster);
        let mut attempts = cluster.in_flight.take();
        attempts.sort_by_key(|attempt| attempt.queue);
        let batches: Vec<_> = attempts.iter().map(|attempt| keys(attempt).concat()).collect();
        assert_eq!(batches, ["aba", "c", "x"]);
    }
}

#[test]
fn keyed_batches_stay_within_what_followers_accept_and_count_their_keys() {
    // The map {"a": 60,000 zero bytes}.
    let headers = [&[0x81, 0xa1, b'a', 0xc5, 0xea, 0x60][..], &[0; 60_000]].concat();
    let large = Message { headers: Some(&headers), ..with_body(b"") };
    for (count, width, message) in
        [(3_000, 1, with_body(b"")), (3_000, 255, with_body(b"")), (20, 1, large)]
    {
        let (mut outbound, cluster) = (Outbound::new(Arc::default()), Cluster::default());
        let sent: Vec<_> = (0..count).map(|number| format!("{number:width$}")).collect();
        for key in &sent {
            publish_with_key(&mut outbound, ("e", key), 1, &message);
        }
        outbound.dispatch(Instant::now(), &cluster);
        assert!(outbound.bytes() > (count * width) as u64);
        let attempts = cluster.in_flight.take();
        assert_eq!(attempts.iter().flat_map(keys).collect::<Vec<_>>(), sent);
        for attempt in attempts {
            let encoded = attempt.messages.encoded_keys().unwrap().clone();
            attempt.messages.with_keys(encoded).unwrap();
            outbound.handle_outcome(Instant::now(), (attempt.token, Ok(())), &cluster);
        }
        assert_eq!(outbound.bytes(), 0);
    }
}

#[test]
fn a_stopped_queue_refuses_and_the_outcome_is_unknown_only_after_an_attempt() {
    let (cluster, now) = (Cluster::default(), Instant::now());
    let mut outbound = Outbound::new(Arc::default());
    publish(&mut outbound, now, 1, &[1]);
    outbound.dispatch(now, &cluster);
    cluster.stopped.set(Some(queue(1)));
    outbound.recheck_leaders();
    outbound.dispatch(now, &cluster);
    publish(&mut outbound, now, 2, &[1]);
    outbound.dispatch(now, &cluster);
    let outcomes = outbound.take_finished().into_iter().map(|it| it.refusal.unwrap().outcome);
    assert_eq!(Vec::from_iter(outcomes), [Outcome::Unknown, Outcome::NotDone]);
    assert_eq!(outbound.bytes(), 0);
}

#[test]
fn a_link_waits_for_a_stopped_queue_and_says_why() {
    let (cluster, now) = (Cluster::default(), Instant::now());
    let mut outbound = Outbound::new(Arc::default());
    outbound.serve_link();
    cluster.stopped.set(Some(queue(1)));
    publish(&mut outbound, now, 1, &[1]);
    outbound.dispatch(now, &cluster);
    assert_eq!(finished(&mut outbound), []);
    assert_eq!(outbound.link_refusal(), Some("the queue has stopped"));
    cluster.stopped.set(None);
    outbound.dispatch(now, &cluster);
    let token = cluster.in_flight.take().pop().unwrap().token;
    outbound.handle_outcome(now, (token, Ok(())), &cluster);
    assert_eq!(finished(&mut outbound), [(1, true)]);
    assert!(!outbound.is_out_of_space());
}

#[test]
fn a_producer_is_forgotten_only_after_its_confirm_and_a_late_attempt_is_not_stored() {
    let floors = Arc::new(RetryFloors::default());
    let mut outbound = Outbound::new(Arc::new(ProducerPool::new(floors.clone())));
    let (mut cluster, now) = (Cluster::default(), Instant::now());
    // The second round shows that a forgotten connection can go on publishing.
    for body in [1, 2] {
        publish(&mut outbound, now, body, &[1]);
        let [late, unanswered, retry] = [1, 2, 3].map(|epoch| {
            cluster.epoch.set(epoch);
            outbound.recheck_leaders();
            outbound.dispatch(now, &cluster);
            cluster.in_flight.take().remove(0)
        });
        cluster.store(&unanswered).unwrap();
        cluster.forget_producers(&floors);
        let result = cluster.store(&retry);
        outbound.handle_outcome(now, (retry.token, result), &cluster);
        assert_eq!(finished(&mut outbound), [(body.into(), true)]);
        cluster.forget_producers(&floors);
        assert_eq!(cluster.queues[&queue(1)].0.producers(), 0);
        assert_eq!(cluster.store(&late).unwrap_err().code, ErrorCode::ProducerForgotten);
    }
    assert_eq!(cluster.queues[&queue(1)].1, [1, 2]);
}

#[test]
fn a_full_or_stopped_queue_keeps_only_the_batches_whose_holders_remain() {
    const BLOCKED: u128 = 1;
    const OTHER: u128 = 2;
    for is_stopped in [false, true] {
        let (mut outbound, mut cluster) = (Outbound::new(Arc::default()), Cluster::default());
        let mut now = Instant::now();
        let route = Route {
            permit: AddressPermit::OF_BROKER,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("key").unwrap(),
            queues: vec![queue(BLOCKED), queue(OTHER)],
            run_limit: None,
            deduplicating: Vec::new(),
        };
        let [staying, leaving] = [Holder::AtAnyRefusal, Holder::AtAnyRefusal].map(Arc::new);
        for (body, holder) in (1..).zip([Some(&staying), None, Some(&leaving), Some(&staying)]) {
            publish(&mut outbound, now, body, &[BLOCKED, OTHER]);
            if let Some(holder) = holder {
                outbound.hold(&route, holder);
            }
            outbound.dispatch(now, &cluster);
        }
        let mut run = |is_blocked: bool| {
            cluster.stopped.set((is_blocked && is_stopped).then_some(queue(BLOCKED)));
            for _ in 0..4 {
                now += Duration::from_secs(1);
                outbound.recheck_leaders();
                outbound.dispatch(now, &cluster);
                for attempt in cluster.in_flight.take() {
                    let result = if is_blocked && attempt.queue == queue(BLOCKED) {
                        Err(ErrorBody::not_done(ErrorCode::QueueFull, ""))
                    } else {
                        cluster.store(&attempt)
                    };
                    outbound.handle_outcome(now, (attempt.token, result), &cluster);
                }
            }
            finished(&mut outbound)
        };
        assert_eq!(run(true), [(2, false)]);
        drop(leaving);
        assert_eq!(run(true), [(3, false)]);
        assert_eq!(run(false), [(1, true), (4, true)]);
        assert_eq!(cluster.queues[&queue(BLOCKED)].1, [1, 4]);
        assert_eq!(cluster.queues[&queue(OTHER)].1, [1, 2, 3, 4]);
        assert_eq!(outbound.bytes(), 0);
    }
}

#[test]
fn a_confirmed_message_to_many_queues_leaves_little_memory_in_the_connection() {
    let mut outbound = Outbound::new(Arc::default());
    let (cluster, now) = (Cluster::default(), Instant::now());
    publish(&mut outbound, now, 1, &Vec::from_iter(1..=500));
    outbound.dispatch(now, &cluster);
    for attempt in cluster.in_flight.take() {
        outbound.handle_outcome(now, (attempt.token, Ok(())), &cluster);
    }
    assert_eq!(finished(&mut outbound), [(1, true)]);
    let Outbound { lanes, unsent, attempts, .. } = &outbound;
    for capacity in [lanes.capacity(), unsent.capacity(), attempts.capacity()] {
        assert!(capacity <= SPARE_LANES_MAX, "{capacity}");
    }
}

#[test]
fn messages_of_one_publishing_id_share_a_batch_whatever_its_size() {
    let (mut outbound, cluster) = (Outbound::new(Arc::default()), Cluster::default());
    let key = RoutingKey::new("key").unwrap();
    let route = Arc::new(Route::new(
        AddressPermit::OF_BROKER,
        ExchangeName::default(),
        key,
        vec![queue(1)],
    ));
    let name = bellwether_protocol::publishing_ids::PublisherName::of("billing");
    let now = Instant::now();
    for (id, continues) in [(5, false), (9, false), (9, true), (9, true), (12, false)] {
        let id = PublishingId { name, passes: &[], id, continues };
        outbound.publish_with_id(now, (CHANNEL, None), &route, &with_body(&[0; 50_000]), id);
    }
    publish(&mut outbound, now, 1, &[1]);
    outbound.dispatch(now, &cluster);
    let attempts = cluster.in_flight.take();
    let entries = attempts.iter().map(|it| it.ids.as_ref().map(|ids| ids.entries.clone()));
    assert_eq!(Vec::from_iter(entries), [Some(vec![(5, 1), (9, 3)]), Some(vec![(12, 1)]), None]);
}

#[test]
fn a_reply_for_an_unknown_broker_is_confirmed_only_by_a_current_cache() {
    let reply_queue = bellwether_shard::names::reply::id(BrokerId(2), &Default::default(), 1);
    for is_stale in [false, true] {
        let cluster = Cluster { deleted: Cell::new(true), is_stale, ..Cluster::default() };
        let (mut outbound, now) = (Outbound::new(Arc::default()), Instant::now());
        publish(&mut outbound, now, 1, &[reply_queue.0.as_u128()]);
        outbound.dispatch(now, &cluster);
        assert_eq!(finished(&mut outbound), [(1, !is_stale)]);
    }
}

#[test]
fn a_link_keeps_a_message_whose_only_queue_beside_the_topic_log_is_deleted() {
    let topic_log = bellwether_protocol::topic_log::id(1).0.as_u128();
    for (other, is_confirmed) in [(topic_log, false), (2, true)] {
        let (cluster, now) = (Cluster::default(), Instant::now());
        let mut outbound = Outbound::new(Arc::default());
        outbound.serve_link();
        publish(&mut outbound, now, 1, &[1, other]);
        outbound.dispatch(now, &cluster);
        let mut attempts = cluster.in_flight.take();
        attempts.sort_by_key(|attempt| attempt.queue == queue(1));
        outbound.handle_outcome(now, (attempts[0].token, Ok(())), &cluster);
        cluster.deleted.set(true);
        let gone = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no such queue");
        outbound.handle_outcome(now, (attempts[1].token, Err(gone)), &cluster);
        outbound.dispatch(now, &cluster);
        assert_eq!(finished(&mut outbound), [(1, is_confirmed)]);
    }
}

/// Publishes the tags 0 to 4 to a topic log in one batch, of which 2 is held. Returns whether each
/// is confirmed after the log's broker has reported `dropped`.
fn confirms_after_drops(dropped: Option<Vec<u64>>) -> Vec<bool> {
    const HELD: u64 = 2;
    let (cluster, now) = (Cluster::default(), Instant::now());
    let mut outbound = Outbound::new(Arc::default());
    let (key, log) = (RoutingKey::new("key").unwrap(), topic_log::id(1));
    let route = Route::new(AddressPermit::OF_BROKER, topic_log::exchange_name(), key, vec![log]);
    let route = Arc::new(Route { run_limit: Some(RunLimit::UNLIMITED), ..route });
    let message = Message {
        permit: MessagePermit::OF_BROKER,
        headers: None,
        properties: Properties::default(),
        body: b"on",
    };
    let holder = Arc::new(Holder::AtAnyRefusal);
    for tag in 0..5 {
        outbound.publish(now, (CHANNEL, Some(tag)), &route, &message);
        if tag == HELD {
            outbound.hold(&route, &holder);
        }
    }
    outbound.dispatch(now, &cluster);
    let [attempt] = &cluster.in_flight.take()[..] else { panic!("one batch") };
    if let Some(dropped) = dropped {
        cluster.dropped.take().unwrap().report(dropped);
    }
    let error = ErrorBody::unknown(ErrorCode::Rerouted, "a session is full");
    outbound.handle_outcome(now, (attempt.token, Err(error)), &cluster);
    assert_eq!(outbound.bytes(), 0);
    let mut answers = finished(&mut outbound);
    answers.sort_unstable();
    answers.into_iter().map(|(_, is_confirmed)| is_confirmed).collect()
}

#[test]
fn a_full_session_refuses_only_its_own_messages_of_a_batch_and_no_held_one() {
    assert_eq!(confirms_after_drops(Some(vec![1, 2, 4])), [true, false, true, true, false]);
    assert_eq!(confirms_after_drops(Some(vec![2])), [true; 5]);
    assert_eq!(confirms_after_drops(None), [false, false, true, false, false]);
}

#[test]
fn a_fanout_without_spare_memory_reaches_each_queue_once_and_in_order_across_failovers() {
    let metrics = Arc::<Metrics>::default();
    // A tenth of it holds one message, but no copy from the shared budget.
    metrics.memory.set_limits(bellwether_telemetry::memory::PoolLimits::split(120_000, 0, 0));
    let mut outbound = Outbound::new(Arc::default()).with_metrics(Some(metrics));
    let (mut cluster, mut rng) = (Cluster::default(), StdRng::seed_from_u64(1));
    let (queues, now) = (Vec::from_iter(1..=100), Instant::now());
    for body in 0..2 {
        publish_sized(&mut outbound, now, (body, 10_000), &queues[..100 - usize::from(body)]);
    }
    outbound.dispatch(now, &cluster);
    assert_eq!(cluster.in_flight.borrow().len(), 2, "each batch has one copy");
    assert_eq!(outbound.wake_at(), Some(now + bellwether_telemetry::memory::RETRY_INTERVAL_MIN));
    while outbound.bytes() > 0 {
        for attempt in cluster.in_flight.take() {
            let result = cluster.store(&attempt);
            if rng.random_ratio(1, 50) {
                cluster.epoch.set(cluster.epoch.get() + 1);
                outbound.recheck_leaders();
            } else {
                outbound.handle_outcome(now, (attempt.token, result), &cluster);
            }
        }
        outbound.dispatch(now, &cluster);
    }
    assert!((1..100).all(|id| cluster.queues[&queue(id)].1 == [0, 1]));
    assert_eq!(finished(&mut outbound).iter().filter(|(_, is_stored)| *is_stored).count(), 2);
}
