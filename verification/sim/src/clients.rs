//! Simulated clients that behave like the bundled client: producers resend unconfirmed batches, and
//! consumers settle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::Outcome;
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, OffsetRange, Seq};
use bellwether_protocol::names::ProducerName;
use bellwether_queue::merged;

use crate::checker::InvariantChecker;
use crate::client_protocol::{ClientId, MessageId, Publish, Reply, Request};
use crate::random::Random;
use crate::reader::Reader;
use crate::stream_rule::StreamRule;
use crate::workload::Workload;

/// Maximum number of unconfirmed batches per producer.
const WINDOW: usize = 5;

/// A client and the broker it talks to.
pub struct Client {
    pub id: ClientId,
    /// The connected broker, or `None` while the client looks for one.
    pub broker: Option<usize>,
    pub kind: Kind,
}

pub enum Kind {
    Producer(Producer),
    Consumer(Consumer),
    Reader(Box<Reader>),
}

#[derive(Default)]
pub struct Producer {
    pub name: Option<ProducerName>,
    /// Set if it changes its name; see [`crate::resends`].
    pub first_name: Option<ProducerName>,
    losses: u64,
    next_seq: u64,
    next_token: u64,
    open: VecDeque<Open>,
}

struct Open {
    first: Seq,
    ids: Vec<MessageId>,
    /// The token of the request in flight.
    token: Option<u64>,
    sent_before: bool,
}

pub struct Consumer {
    prefetch: u32,
    key: u64,
    attached: Option<Epoch>,
    seen: Epoch,
    held: BTreeMap<Offset, MessageId>,
    next_number: u64,
    /// The last offset known to be settled, with the epoch of that settle.
    done: Option<(Epoch, Offset)>,
    /// Numbers of deliberately invalid settles, which the broker must refuse.
    invalid_settles: BTreeSet<u64>,
    settling: BTreeMap<u64, (Vec<OffsetRange>, bool)>,
    /// The messages held when the leader was lost, and whether a final settle was in flight for
    /// each.
    kept: BTreeMap<Offset, (Option<MessageId>, bool)>,
}

impl Consumer {
    pub fn new(prefetch: u32) -> Consumer {
        Consumer {
            prefetch,
            key: 0,
            attached: None,
            seen: Epoch(0),
            held: BTreeMap::new(),
            next_number: 1,
            done: None,
            invalid_settles: BTreeSet::new(),
            settling: BTreeMap::new(),
            kept: BTreeMap::new(),
        }
    }
}

/// Allocates message and consumer ids that are unique within a history.
#[derive(Default)]
pub struct Numbers {
    next_message: u64,
    next_consumer: u64,
    /// Whether some messages have a short TTL.
    pub some_expire: bool,
    pub workload: Workload,
}

impl Numbers {
    #[must_use]
    pub fn new(some_expire: bool) -> Numbers {
        Numbers { some_expire, ..Numbers::default() }
    }

    /// The number of messages so far.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.next_message
    }

    pub fn new_consumer(&mut self) -> u64 {
        self.next_consumer += 1;
        self.next_consumer
    }
}

impl Client {
    /// Runs one turn of the client and returns the requests that it sends.
    pub fn take_turn(
        &mut self,
        random: &mut Random,
        numbers: &mut Numbers,
        stream: &mut StreamRule,
        quiet: bool,
    ) -> Vec<Request> {
        let Some(_) = self.broker else { return Vec::new() };
        match &mut self.kind {
            Kind::Producer(producer) => {
                if !quiet && producer.open.len() < producer.window() && random.chance(60) {
                    producer.open_batch(random, numbers);
                }
                if !quiet && producer.name.is_some() && random.chance(20) {
                    producer.join_batches();
                }
                let mut requests = producer.pump();
                if !quiet && producer.name.is_some() && random.one_in(500) {
                    requests.push(producer.invalid_request());
                }
                requests
            }
            Kind::Consumer(consumer) => consumer.take_turn(random, numbers, quiet),
            Kind::Reader(reader) => {
                Vec::from_iter(reader.take_turn(random, numbers, stream, quiet))
            }
        }
    }

    pub fn handle_reply(&mut self, reply: Reply, checker: &mut InvariantChecker) {
        match (&mut self.kind, reply) {
            (_, Reply::Lost) => {
                self.broker = None;
                match &mut self.kind {
                    Kind::Producer(producer) => producer.lost(),
                    Kind::Consumer(consumer) => consumer.lost(),
                    Kind::Reader(reader) => reader.lost(),
                }
            }
            (Kind::Producer(producer), Reply::Published { token, result }) => {
                if !producer.published(token, result.map_err(|error| error.outcome), checker) {
                    self.broker = None;
                }
            }
            (Kind::Consumer(consumer), reply) => {
                if !consumer.handle_reply(reply, checker) {
                    self.broker = None;
                }
            }
            (Kind::Reader(reader), reply) => {
                let is_from_follower = match (&reply, self.broker) {
                    (Reply::ReaderAttached { attached, .. }, Some(node)) => {
                        checker.is_follower(BrokerId(node as u32 + 1), attached.progress.epoch)
                    }
                    _ => false,
                };
                match reader.handle_reply(reply, is_from_follower, &mut checker.stream) {
                    Ok(true) => {}
                    Ok(false) => self.broker = None,
                    Err(violation) => checker.report(violation),
                }
            }
            (Kind::Producer(_), other) => panic!("a producer received {other:?}"),
        }
    }

    #[must_use]
    pub fn reads_any_replica(&self) -> bool {
        matches!(&self.kind, Kind::Reader(reader) if reader.reads_any_replica())
    }

    #[must_use]
    pub fn is_producer(&self) -> bool {
        matches!(self.kind, Kind::Producer(_))
    }

    /// Whether the client has no unconfirmed batches and holds no messages. A reader must also have
    /// reached the end of the stream.
    pub fn is_done(&self, stream: &StreamRule) -> bool {
        match &self.kind {
            Kind::Producer(producer) => producer.open.is_empty(),
            Kind::Consumer(consumer) => consumer.held.is_empty(),
            Kind::Reader(reader) => reader.is_done(stream),
        }
    }
}

impl Producer {
    pub fn new(name: Option<ProducerName>) -> Producer {
        Producer { name, ..Producer::default() }
    }

    /// An unnamed producer never resends, so one batch at a time is enough.
    fn window(&self) -> usize {
        if self.name.is_some() { WINDOW } else { 1 }
    }

    fn open_batch(&mut self, random: &mut Random, numbers: &mut Numbers) {
        let count = random.between(1, 6);
        let id = |next| MessageId::numbered(numbers.next_message + next, numbers.some_expire);
        let mut ids: Vec<_> = (0..count).map(id).collect();
        numbers.workload.assign(&mut ids);
        numbers.next_message += count;
        // Sequence numbers have gaps, because publishes to other queues use them too.
        let first = self.next_seq + 1 + random.between(0, 2);
        self.next_seq = first + count - 1;
        self.open.push_back(Open { first: Seq(first), ids, token: None, sent_before: false });
    }

    /// Merges adjacent batches that wait to be resent.
    fn join_batches(&mut self) {
        let open = std::mem::take(&mut self.open);
        for mut next in open {
            let joins = self.open.back().is_some_and(|last: &Open| {
                let end = last.first.0 + last.ids.len() as u64;
                last.token.is_none() && next.token.is_none() && end == next.first.0
            });
            match self.open.back_mut().filter(|_| joins) {
                Some(last) => {
                    last.ids.append(&mut next.ids);
                    last.sent_before |= next.sent_before;
                }
                None => self.open.push_back(next),
            }
        }
    }

    /// An invalid request: an empty publish.
    fn invalid_request(&mut self) -> Request {
        self.next_token += 1;
        Request::Publish(Publish {
            token: self.next_token,
            producer: self.name.clone(),
            previous: Seq(0),
            chained: false,
            first: Seq(self.next_seq + 1),
            resent: false,
            ids: Vec::new(),
        })
    }

    fn pump(&mut self) -> Vec<Request> {
        let mut requests = Vec::new();
        let mut previous = None;
        for open in &mut self.open {
            let chained = previous.is_some();
            let last = Seq(open.first.0 + open.ids.len() as u64 - 1);
            let before = previous.replace(last).unwrap_or(Seq(open.first.0 - 1));
            if open.token.is_some() {
                continue;
            }
            self.next_token += 1;
            open.token = Some(self.next_token);
            requests.push(Request::Publish(Publish {
                token: self.next_token,
                producer: self.name.clone(),
                previous: before,
                chained,
                first: open.first,
                resent: std::mem::replace(&mut open.sent_before, true),
                ids: open.ids.clone(),
            }));
        }
        requests
    }

    /// Handles a publish reply. Returns `false` if the client must find another broker.
    fn published(
        &mut self,
        token: u64,
        result: Result<(), Outcome>,
        checker: &mut InvariantChecker,
    ) -> bool {
        let Some(at) = self.open.iter().position(|open| open.token == Some(token)) else {
            return true;
        };
        match result {
            Ok(()) => {
                if let Some(open) = self.open.remove(at) {
                    checker.confirmed_to_producer(&open.ids);
                }
                true
            }
            Err(outcome) if self.name.is_none() => {
                if let (Some(open), Outcome::NotDone) = (self.open.remove(at), outcome) {
                    checker.refused_to_producer(&open.ids);
                }
                false
            }
            Err(_) => {
                self.lost();
                false
            }
        }
    }

    /// Handles a lost connection: the requests in flight will not be answered.
    fn lost(&mut self) {
        if self.name.is_none() {
            self.open.clear();
        }
        // The other losses stand for a failover that the client's broker hides.
        self.losses += 1;
        if let Some(first) = self.first_name.as_ref().filter(|_| self.losses.is_multiple_of(2)) {
            self.name = Some(
                ProducerName::new(format!("{first}.{}", self.losses)).expect("the name is valid"),
            );
            for open in &mut self.open {
                open.sent_before = false;
            }
        }
        for open in &mut self.open {
            open.token = None;
        }
    }
}

impl Consumer {
    fn take_turn(
        &mut self,
        random: &mut Random,
        numbers: &mut Numbers,
        quiet: bool,
    ) -> Vec<Request> {
        let Some(epoch) = self.attached else {
            if self.key == 0 {
                self.key = numbers.new_consumer();
                let claim = self.kept.keys().map(|at| OffsetRange::new(*at, at.plus(1))).collect();
                let (consumer, prefetch, epoch) = (self.key, self.prefetch, self.seen);
                let claim = merged(claim);
                return vec![Request::Attach { consumer, prefetch, epoch, claim }];
            }
            return Vec::new();
        };
        let consumer = self.key;
        if !quiet && random.chance(2) {
            self.lost();
            if random.chance(50) {
                // The consumer exits, and a new one takes its place.
                self.kept.clear();
            }
            return vec![Request::Detach { consumer }];
        }
        if !quiet && random.one_in(200) {
            return self.invalid_request(random, epoch).into_iter().collect();
        }
        if self.held.is_empty() || random.chance(30) {
            return Vec::new();
        }
        let settlement = match random.between(0, 99) {
            _ if quiet => Settlement::Ack,
            0..80 => Settlement::Ack,
            80..90 => Settlement::Reject,
            _ => Settlement::Return,
        };
        let some: Vec<Offset> =
            self.held.keys().copied().filter(|_| quiet || random.chance(70)).collect();
        let ranges = merged(some.iter().map(|at| OffsetRange::new(*at, at.plus(1))).collect());
        if ranges.is_empty() {
            return Vec::new();
        }
        self.held.retain(|at, _| !some.contains(at));
        let number = self.next_number;
        self.next_number += 1;
        self.settling.insert(number, (ranges.clone(), settlement == Settlement::Return));
        vec![Request::Settle { consumer, number, epoch, settlement, ranges }]
    }

    /// An invalid request: a settle with an old epoch, or a second settle of the same message.
    fn invalid_request(&mut self, random: &mut Random, epoch: Epoch) -> Option<Request> {
        let (epoch, at) = if random.chance(50) {
            (Epoch(epoch.0.checked_sub(1)?), *self.held.keys().next()?)
        } else {
            self.done.filter(|(done, _)| *done == epoch)?
        };
        let (consumer, number) = (self.key, self.next_number);
        self.next_number += 1;
        self.invalid_settles.insert(number);
        let ranges = vec![OffsetRange::new(at, at.plus(1))];
        Some(Request::Settle { consumer, number, epoch, settlement: Settlement::Ack, ranges })
    }

    /// Handles a reply. Returns `false` if the client must find another broker.
    fn handle_reply(&mut self, reply: Reply, checker: &mut InvariantChecker) -> bool {
        match reply {
            Reply::Attached { consumer, epoch, .. }
                if consumer == self.key && epoch < self.seen =>
            {
                self.lost();
                false
            }
            Reply::Attached { consumer, epoch, held, settled } if consumer == self.key => {
                self.attached = Some(epoch);
                self.seen = self.seen.max(epoch);
                self.decided(&held, &settled, checker);
                true
            }
            Reply::Deliver { consumer, epoch, messages } if consumer == self.key => {
                if epoch >= self.seen {
                    self.held.extend(messages);
                }
                if self.held.len() > self.prefetch as usize {
                    checker.prefetch_exceeded(self.held.len(), self.prefetch);
                }
                true
            }
            Reply::Settled { consumer, number } if consumer == self.key => {
                if self.invalid_settles.remove(&number) {
                    checker.invalid_settle_accepted(number);
                }
                if let Some((ranges, requeued)) = self.settling.remove(&number) {
                    let last = ranges.last().filter(|_| !requeued).map(|range| range.first);
                    self.done = self.attached.zip(last).or(self.done);
                    checker.settle_confirmed(&ranges, requeued);
                }
                true
            }
            Reply::SettleFailed { consumer, number, .. } if consumer == self.key => {
                if let Some((ranges, requeued)) = self.settling.remove(&number) {
                    self.keep(&ranges, requeued);
                }
                true
            }
            Reply::Closed { consumer } if consumer == self.key => {
                self.lost();
                false
            }
            _ => true,
        }
    }

    /// Drops the claim, because no broker accepts one from before an unclean election.
    pub fn forgets(&mut self) {
        self.kept.clear();
    }

    /// Applies the result of a claim: each message is held again, is settled, or was released.
    fn decided(
        &mut self,
        held: &[OffsetRange],
        settled: &[OffsetRange],
        checker: &mut InvariantChecker,
    ) {
        let kept = std::mem::take(&mut self.kept);
        let within = |ranges: &[OffsetRange], at: Offset| {
            ranges.iter().any(|range| (range.first..range.end).contains(&at))
        };
        for (at, (id, for_good)) in kept {
            if within(held, at) {
                self.held.insert(at, id.unwrap_or(MessageId(u64::MAX)));
            } else if within(settled, at) && for_good {
                // The consumer takes this as the confirmation of its settle.
                checker.settle_confirmed(&[OffsetRange::new(at, at.plus(1))], false);
            }
        }
    }

    fn lost(&mut self) {
        self.key = 0;
        for (at, id) in std::mem::take(&mut self.held) {
            self.kept.insert(at, (Some(id), false));
        }
        for (ranges, requeued) in std::mem::take(&mut self.settling).into_values() {
            self.keep(&ranges, requeued);
        }
        self.attached = None;
    }

    /// Keeps the messages of an unanswered settle, to claim them at the next leader.
    fn keep(&mut self, ranges: &[OffsetRange], requeued: bool) {
        for at in ranges.iter().flat_map(|range| range.first.0..range.end.0) {
            self.kept.insert(Offset(at), (None, !requeued));
        }
    }
}
