//! Reference model of a queue: a vector of records, a map of messages and linear scans.
//! [`World::take`] applies a step to the model, a leader and a follower, and compares the results.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{
    DelayedRun, MessageAttributes, Record, RemovalReason, SettleKind, TransferRun,
};
use bellwether_protocol::client::RetryDelays;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId, Seq};
use bellwether_queue::{Admission, Effect, LeaderOptions, LengthLimit, Queue};

use super::fixture::{enqueue_marked, epoch_start, producer};

pub const PRODUCERS: [&str; 3] = ["p0", "p1", "p2"];

/// The delivery limit, which applies in every other epoch.
const LIMIT: u32 = 2;

/// Length limits, which apply in two of three epochs. One of the two rejects publishes.
const MESSAGES_MAX: u64 = 6;
const BYTES_MAX: u64 = 12;

/// Retry delays of requeued messages, which apply in every other pair of epochs.
const DELAYS: RetryDelays =
    RetryDelays { first_ms: 4, factor_percent: 200, jitter_percent: 0, most_ms: 12 };

/// Maximum number of consumers attached at once.
pub const CONSUMERS_MAX: usize = 4;

/// One step of a history. A step that names something absent has no effect.
#[derive(Clone, Debug)]
pub enum Step {
    Publish {
        producer: Option<usize>,
        back: u64,
        gap: u64,
        count: u32,
        /// Applies to the first half of the messages.
        ttl: Option<u64>,
    },
    /// Drops the oldest messages over the length limit.
    DropOldest,
    /// Starts a dead-letter transfer, or completes the current one. Every other run is routable.
    Transfer,
    /// Advances the time by `ms` and removes expired messages.
    PassTime {
        ms: u64,
    },
    /// Recalls messages that were assigned to a consumer but not yet sent. They may have expired.
    Recall {
        consumer: usize,
        first: u64,
        length: u64,
    },
    Commit {
        records: usize,
    },
    Attach {
        prefetch: u32,
        priority: i16,
    },
    Detach {
        consumer: usize,
    },
    /// Settles every `stride`-th message that a consumer holds.
    Settle {
        consumer: usize,
        stride: usize,
        returns: bool,
        rejects: bool,
    },
    /// Settles a range that the consumer may not hold.
    SettleWrongly {
        consumer: usize,
        first: u64,
        length: u64,
    },
    /// A consumer claims a range that it says it held.
    Claim {
        consumer: usize,
        first: u64,
        length: u64,
    },
    Dispatch,
    Pause {
        consumer: usize,
        paused: bool,
    },
    Purge,
    Checkpoint,
    /// The leader fails, and only `kept` uncommitted records survive. The next leader has a single
    /// active consumer if `single` is set.
    FailOver {
        kept: usize,
        single: bool,
    },
}

/// The state of a message that is neither settled nor purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Ready,
    /// Requeued, and waiting for its retry delay.
    Delayed,
    /// Expired, and not removed yet.
    Due,
    Held(u64),
    Pending,
    Purging,
}

#[derive(Clone, Copy, Debug)]
struct Message {
    place: Place,
    returns: u32,
    expires: u64,
    bytes: u64,
    priority: u8,
    /// The end of the retry delay of its last requeue.
    until: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Consumer {
    prefetch: usize,
    priority: i16,
    paused: bool,
    /// Number of claimed messages, which may exceed the prefetch.
    claimed: usize,
}

/// The leader, a follower, and the reference model of their state.
pub struct World {
    leader: Queue,
    follower: Queue,
    checkpoint: Vec<u8>,
    log: Vec<(u64, Record)>,
    committed: usize,
    end: u64,
    epoch: u64,
    led_from: u64,
    messages: BTreeMap<u64, Message>,
    /// Dead letters, and whether each is in the current transfer.
    dead: BTreeMap<u64, (RemovalReason, bool)>,
    /// Unroutable dead letters.
    unroutable: BTreeSet<u64>,
    dead_lettered: u64,
    /// Transferred dead letters, with the record that completed the transfer. A replica that
    /// restores a checkpoint does not know those from before it.
    was_dead: BTreeMap<u64, u64>,
    /// The offset from which the follower has applied records.
    followed_from: u64,
    last: BTreeMap<&'static str, u64>,
    consumers: BTreeMap<u64, Consumer>,
    single: bool,
    /// The single active consumer, if any.
    active: Option<u64>,
    /// Messages of the previous active consumer, until they are requeued.
    handing_over: Vec<u64>,
    next_key: u64,
    enqueued: u64,
    settled: u64,
    purged: u64,
    expired: u64,
    undeliverable: u64,
    dropped: u64,
    now: u64,
    /// The latest time passed to this leader.
    leader_now: u64,
    first_delivered: Vec<u64>,
}

impl World {
    pub fn new() -> World {
        let mut world = World {
            leader: Queue::new(),
            follower: Queue::new(),
            checkpoint: Queue::new().checkpoint(),
            log: Vec::new(),
            committed: 0,
            end: 0,
            epoch: 0,
            led_from: 0,
            messages: BTreeMap::new(),
            dead: BTreeMap::new(),
            unroutable: BTreeSet::new(),
            dead_lettered: 0,
            was_dead: BTreeMap::new(),
            followed_from: 0,
            last: BTreeMap::new(),
            consumers: BTreeMap::new(),
            single: false,
            active: None,
            handing_over: Vec::new(),
            next_key: 1,
            enqueued: 0,
            settled: 0,
            purged: 0,
            expired: 0,
            undeliverable: 0,
            dropped: 0,
            now: 0,
            leader_now: 0,
            first_delivered: Vec::new(),
        };
        world.begin_epoch(false);
        world
    }

    fn begin_epoch(&mut self, single: bool) {
        self.epoch += 1;
        self.append(epoch_start(self.epoch, self.end));
        self.commit(usize::MAX);
        self.led_from = self.end;
        let delivery_limit = if self.epoch.is_multiple_of(2) { LIMIT } else { 0 };
        let length_limit = self.length_limit();
        let dead_letters = self.dead_letters();
        let retries = self.delays();
        let options = LeaderOptions {
            single_active_consumer: single,
            delivery_limit,
            length_limit,
            dead_letters,
            retries,
            ..LeaderOptions::DEFAULT
        };
        self.unroutable.clear();
        self.leader.start_leading(Epoch(self.epoch), options);
        self.consumers.clear();
        self.single = single;
        self.active = None;
        self.handing_over.clear();
        self.first_delivered.clear();
        self.leader_now = 0;
        for message in self.messages.values_mut() {
            message.place = message.until.map_or(Place::Ready, |_| Place::Delayed);
        }
    }

    fn delays(&self) -> Option<RetryDelays> {
        (self.epoch % 4 > 1).then_some(DELAYS)
    }

    fn dead_letters(&self) -> bool {
        self.epoch % 5 < 3
    }

    fn length_limit(&self) -> LengthLimit {
        match self.epoch % 3 {
            0 => LengthLimit::UNLIMITED,
            left => LengthLimit {
                messages: Some(MESSAGES_MAX),
                bytes: Some(BYTES_MAX),
                reject_publish: left == 2,
            },
        }
    }

    fn append(&mut self, record: Record) {
        self.leader.appended(Offset(self.end), &record);
        let count = u64::from(record.count());
        self.log.push((self.end, record));
        self.end += count;
    }

    fn commit(&mut self, records: usize) {
        for _ in 0..records {
            let Some((base, record)) = self.log.get(self.committed).cloned() else { return };
            self.committed += 1;
            let (mut effects, mut followed) = (Vec::new(), Vec::new());
            self.leader.apply(Offset(base), &record, &mut effects).unwrap();
            self.follower.apply(Offset(base), &record, &mut followed).unwrap();
            assert_eq!(
                effects, followed,
                "the follower must remove the same messages as the leader"
            );
            let gone: Vec<u64> = effects
                .iter()
                .flat_map(|effect| match effect {
                    Effect::Removed { run } => run.first.0..run.end.0,
                    Effect::Purged { .. } | Effect::DeadLettered { .. } => 0..0,
                    Effect::Deliver { .. } => panic!("a commit must not deliver messages"),
                })
                .collect();
            assert_eq!(gone, self.model_commit(base, &record), "messages removed by {record:?}");
        }
    }

    fn model_commit(&mut self, base: u64, record: &Record) -> Vec<u64> {
        let covers = |ranges: &[OffsetRange], offset: u64| {
            ranges.iter().any(|range| (range.first.0..range.end.0).contains(&offset))
        };
        let mut gone = Vec::new();
        match record {
            Record::EpochStart { .. } => {}
            Record::Enqueue(enqueue) => {
                let count = u64::from(enqueue.messages.count());
                self.enqueued += count;
                let marks = enqueue.attributes.iter();
                let mut expires: Vec<u64> = marks
                    .flat_map(|mark| vec![mark.expires_ms.unwrap_or(u64::MAX); mark.count as usize])
                    .collect();
                expires.resize(count as usize, u64::MAX);
                let marks = enqueue.attributes.iter();
                let each = marks.flat_map(|mark| vec![mark; mark.count as usize]);
                for ((offset, expires), mark) in (base..).zip(expires).zip(each) {
                    let place = if expires <= self.leader_now { Place::Due } else { Place::Ready };
                    let (bytes, priority) = (mark.bytes.into(), mark.priority);
                    let message =
                        Message { place, returns: 0, expires, bytes, priority, until: None };
                    self.messages.insert(offset, message);
                }
            }
            Record::Settle { ranges, .. } => {
                gone.extend(self.messages.keys().filter(|offset| covers(ranges, **offset)));
                self.settled += gone.len() as u64;
            }
            Record::Requeue { ranges } => {
                for (_, message) in self.messages.iter_mut().filter(|(at, _)| covers(ranges, **at))
                {
                    message.place =
                        if message.expires <= self.leader_now { Place::Due } else { Place::Ready };
                    message.returns += 1;
                    message.until = None;
                }
                self.handing_over.retain(|offset| !covers(ranges, *offset));
            }
            Record::DelayedRequeue { runs } => {
                for DelayedRun { run, until_ms } in runs {
                    for (_, message) in self.messages.range_mut(run.first.0..run.end.0) {
                        message.place = if message.expires <= self.leader_now {
                            Place::Due
                        } else {
                            Place::Delayed
                        };
                        message.returns += 1;
                        message.until = Some(*until_ms);
                    }
                    self.handing_over.retain(|at| !(run.first.0..run.end.0).contains(at));
                }
            }
            Record::Purge { below, held } => {
                let goes = |at: &&u64| **at < below.0 && !covers(held, **at);
                gone.extend(self.messages.keys().filter(goes));
                self.purged += gone.len() as u64;
            }
            Record::Remove { why, ranges } => {
                gone.extend(self.messages.keys().filter(|offset| covers(ranges, **offset)));
                match why {
                    RemovalReason::Expired => self.expired += gone.len() as u64,
                    RemovalReason::Undeliverable => self.undeliverable += gone.len() as u64,
                    RemovalReason::Dropped => self.dropped += gone.len() as u64,
                    RemovalReason::Rejected | RemovalReason::Moved | RemovalReason::Step => {
                        panic!("a rejected message must be settled or dead-lettered")
                    }
                }
            }
            Record::DeadLetter { why, ranges } => {
                let died: Vec<u64> =
                    self.messages.keys().copied().filter(|at| covers(ranges, *at)).collect();
                self.messages.retain(|offset, _| !died.contains(offset));
                self.handing_over.retain(|offset| !died.contains(offset));
                self.dead.extend(died.into_iter().map(|offset| (offset, (*why, false))));
            }
            Record::Transfer(transfer) => {
                for dead in &transfer.runs {
                    for offset in dead.run.first.0..dead.run.end.0 {
                        let before = self.dead.insert(offset, (dead.why, true));
                        assert_eq!(before, Some((dead.why, false)));
                    }
                }
            }
            Record::Consumers(_)
            | Record::Release { .. }
            | Record::Cursors(_)
            | Record::Backup(_)
            | Record::ForgetProducers(_)
            | Record::Annotate(_)
            | Record::Keep { .. }
            | Record::Keys(_)
            | Record::Clock(_) => {}
            Record::Trim { below } => gone.extend(self.messages.keys().filter(|at| **at < below.0)),
            Record::TransferProgress { .. } => unreachable!("backlogs have a model of their own"),
            Record::CompleteTransfer { reroute } => {
                for (offset, (_, transferring)) in &mut self.dead {
                    match covers(reroute, *offset) {
                        true => *transferring = false,
                        false if *transferring => gone.push(*offset),
                        false => {}
                    }
                }
                self.dead.retain(|offset, _| !gone.contains(offset));
                self.dead_lettered += gone.len() as u64;
                self.was_dead.extend(gone.iter().map(|offset| (*offset, base)));
            }
        }
        self.messages.retain(|offset, _| !gone.contains(offset));
        self.handing_over.retain(|offset| !gone.contains(offset));
        gone
    }

    /// Takes a step and compares everything.
    pub fn take(&mut self, step: Step) {
        match step {
            Step::Publish { producer, back, gap, count, ttl } => {
                self.publish(producer.map(|p| PRODUCERS[p]), back, gap, count, ttl);
            }
            Step::DropOldest => self.drop_oldest(),
            Step::Transfer => self.transfer(),
            Step::PassTime { ms } => self.pass_time(ms),
            Step::Recall { consumer, first, length } => {
                let Some(key) = self.key(consumer) else { return };
                let range = OffsetRange::new(Offset(first), Offset(first + length));
                let recalled = self.leader.revoke_expired(key, range);
                let recalled: Vec<u64> =
                    recalled.iter().flat_map(|run| run.first.0..run.end.0).collect();
                let mut expected = self.held(key);
                expected.retain(|at| {
                    (first..first + length).contains(at)
                        && self.messages[at].expires <= self.leader_now
                });
                assert_eq!(recalled, expected);
                self.place(&recalled, Place::Due);
            }
            Step::Commit { records } => self.commit(records),
            Step::Attach { prefetch, priority } => {
                if self.consumers.len() < CONSUMERS_MAX {
                    self.leader.attach(self.next_key, prefetch, priority);
                    let prefetch = prefetch as usize;
                    let consumer = Consumer { prefetch, priority, paused: false, claimed: 0 };
                    self.consumers.insert(self.next_key, consumer);
                    self.active = self.active.or(Some(self.next_key)).filter(|_| self.single);
                    self.next_key += 1;
                }
            }
            Step::Detach { consumer } => {
                let Some(key) = self.key(consumer) else { return };
                self.consumers.remove(&key);
                let held = self.held(key);
                self.place(&held, Place::Pending);
                if self.active == Some(key) {
                    let pending = |(at, message): (&u64, &Message)| {
                        (message.place == Place::Pending).then_some(*at)
                    };
                    self.handing_over = self.messages.iter().filter_map(pending).collect();
                    let mut others: Vec<_> = self.consumers.iter().collect();
                    others.sort_by_key(|(key, one)| (-one.priority, **key));
                    self.active = others.first().map(|(key, _)| **key);
                }
                let records = self.leader.detach(key, self.now);
                self.give_back(&held, records);
            }
            Step::Settle { consumer, stride, returns, rejects } => {
                let Some(key) = self.key(consumer) else { return };
                let some: Vec<u64> = self.held(key).into_iter().step_by(stride).collect();
                self.settle(key, &some, returns, rejects);
            }
            Step::SettleWrongly { consumer, first, length } => {
                let Some(key) = self.key(consumer) else { return };
                let range = OffsetRange::new(Offset(first), Offset(first + length));
                if (first..first + length).all(|at| self.held(key).contains(&at)) {
                    let all: Vec<_> = (first..first + length).collect();
                    self.settle(key, &all, false, false);
                } else {
                    let refused = self.leader.settle(key, Epoch(self.epoch), &[range]);
                    assert_eq!(refused.unwrap_err().code, ErrorCode::Stale);
                }
            }
            Step::Claim { consumer, first, length } => self.claim(consumer, first, first + length),
            Step::Dispatch => self.dispatch(),
            Step::Pause { consumer, paused } => {
                let Some(key) = self.key(consumer) else { return };
                if paused {
                    self.leader.pause(key)
                } else {
                    self.leader.resume(key)
                }
                self.consumers.get_mut(&key).unwrap().paused = paused;
            }
            Step::Purge => {
                let record = self.leader.purge();
                let below = self.leader.applied().0;
                let ready = |(at, message): &(&u64, &Message)| {
                    **at < below
                        && matches!(message.place, Place::Ready | Place::Delayed | Place::Due)
                };
                let ready: Vec<u64> =
                    self.messages.iter().filter(ready).map(|(at, _)| *at).collect();
                self.place(&ready, Place::Purging);
                self.append(record);
            }
            Step::Checkpoint => self.checkpoint = self.follower.checkpoint(),
            Step::FailOver { kept, single } => self.fail_over(kept, single),
        }
    }

    fn pass_time(&mut self, ms: u64) {
        self.now += ms;
        self.leader_now = self.now;
        self.leader.advance_time(self.now);
        for message in self.messages.values_mut() {
            let waits = matches!(message.place, Place::Ready | Place::Delayed);
            if waits && message.expires <= self.now {
                message.place = Place::Due;
            } else if message.place == Place::Delayed && message.until <= Some(self.now) {
                message.place = Place::Ready;
            }
        }
        let is_due = |(at, message): (&u64, &Message)| (message.place == Place::Due).then_some(*at);
        let due: Vec<u64> = self.messages.iter().filter_map(is_due).collect();
        assert_eq!(self.leader.has_expired(), !due.is_empty());
        let pending = |message: &&Message| message.expires > self.now && message.expires < u64::MAX;
        let expires = self.messages.values().filter(pending).map(|message| message.expires);
        let delayed = self.messages.values().filter(|message| message.place == Place::Delayed);
        let next = expires.chain(delayed.filter_map(|message| message.until)).min();
        let wakes = |next| self.leader.next_deadline().is_some_and(|at| at <= next);
        assert!(next.is_none_or(wakes), "the next timer must not be late");
        let Some(record) = self.leader.remove_expired() else {
            return assert!(due.is_empty(), "expired messages were not removed: {due:?}");
        };
        let ranges = self.taken_out(&record, RemovalReason::Expired);
        let removed = ranges.iter().flat_map(|range| range.first.0..range.end.0);
        assert_eq!(removed.collect::<Vec<_>>(), due);
        self.place(&due, Place::Purging);
        self.append(record);
    }

    /// Waiting messages in drop order, and their count and bytes including uncommitted publishes.
    fn waiting(&self) -> (Vec<u64>, u64, u64) {
        let waits = |(at, message): (&u64, &Message)| {
            matches!(message.place, Place::Ready | Place::Delayed).then_some(*at)
        };
        let mut ready: Vec<u64> = self.messages.iter().filter_map(waits).collect();
        ready.sort_by_key(|at| {
            let message = self.messages[at];
            let delayed = message.place == Place::Delayed;
            (!delayed, if delayed { 0 } else { message.priority })
        });
        let (mut messages, mut bytes) =
            (ready.len() as u64, ready.iter().map(|at| self.messages[at].bytes).sum::<u64>());
        for (_, record) in &self.log[self.committed..] {
            if let Record::Enqueue(enqueue) = record {
                messages += u64::from(enqueue.messages.count());
                let of = |mark: &MessageAttributes| u64::from(mark.bytes) * u64::from(mark.count);
                bytes += enqueue.attributes.iter().map(of).sum::<u64>();
            }
        }
        (ready, messages, bytes)
    }

    /// The ranges that `record` removes. With dead-lettering enabled they become dead letters.
    fn taken_out(&self, record: &Record, of: RemovalReason) -> Vec<OffsetRange> {
        match (record, self.dead_letters()) {
            (Record::Remove { why, ranges }, false)
            | (Record::DeadLetter { why, ranges }, true)
                if *why == of =>
            {
                ranges.clone()
            }
            _ => panic!("{record:?} is not a removal for {of:?}"),
        }
    }

    fn transfer(&mut self) {
        let is_transfer_record = |(_, record): &(u64, Record)| {
            matches!(record, Record::Transfer(_) | Record::CompleteTransfer { .. })
        };
        let uncommitted = self.log[self.committed..].iter().any(is_transfer_record);
        let transferring: Vec<u64> = self
            .dead
            .iter()
            .filter_map(|(at, (_, transferring))| transferring.then_some(*at))
            .collect();
        let current = self.leader.current_transfer().map(|transfer| {
            let runs = transfer.runs.iter().flat_map(|dead| dead.run.first.0..dead.run.end.0);
            (runs.collect::<Vec<_>>(), transfer.clone())
        });
        let dead_letters = self.leader.next_dead_letters();
        let offsets: Vec<u64> =
            dead_letters.iter().flat_map(|dead| dead.run.first.0..dead.run.end.0).collect();
        let is_next =
            |at: &u64| !uncommitted && transferring.is_empty() && !self.unroutable.contains(at);
        let next: Vec<u64> = self.dead.keys().copied().filter(is_next).collect();
        assert_eq!(next, offsets, "wrong dead letters for the next transfer");
        if uncommitted {
            return assert_eq!(current, None);
        }
        if let Some((runs, transfer)) = current {
            assert_eq!(runs, transferring);
            let reroute = transfer.runs.iter().skip(1).step_by(3).map(|dead| dead.run).collect();
            return self.append(Record::CompleteTransfer { reroute });
        }
        let (mut routable, mut odd) = (Vec::new(), false);
        for dead in dead_letters {
            odd = !odd;
            if odd {
                routable.push(TransferRun { route: 0, ..dead });
            } else {
                self.leader.mark_unroutable(dead.run);
                self.unroutable.extend(dead.run.first.0..dead.run.end.0);
            }
        }
        match routable.is_empty() {
            true => {
                self.leader.retry_unroutable();
                self.unroutable.clear();
            }
            false => {
                let routes = vec![vec![QueueId(uuid::Uuid::from_u128(7))]];
                let record = self.leader.transfer_record(self.now, routes, routable);
                self.append(record);
            }
        }
    }

    fn drop_oldest(&mut self) {
        let (ready, ..) = self.waiting();
        let bytes = |ready: &[u64]| ready.iter().map(|at| self.messages[at].bytes).sum::<u64>();
        let length_limit = self.length_limit();
        let fits = |from: &usize| {
            let left = &ready[*from..];
            left.len() as u64 <= MESSAGES_MAX && bytes(left) <= BYTES_MAX
        };
        let from = match length_limit == LengthLimit::UNLIMITED || length_limit.reject_publish {
            true => 0,
            false => (0..=ready.len()).find(fits).unwrap(),
        };
        let mut oldest = ready[..from].to_vec();
        oldest.sort_unstable();
        let record = self.leader.drop_oldest();
        let dropped: Vec<u64> = match &record {
            None => vec![],
            Some(record) => {
                let ranges = self.taken_out(record, RemovalReason::Dropped);
                ranges.iter().flat_map(|range| range.first.0..range.end.0).collect()
            }
        };
        assert_eq!(dropped, oldest);
        self.place(&oldest, Place::Purging);
        if let Some(record) = record {
            self.append(record);
        }
    }

    fn publish(
        &mut self,
        name: Option<&'static str>,
        back: u64,
        gap: u64,
        count: u32,
        ttl: Option<u64>,
    ) {
        let time_ms = self.leader.time_ms().max(self.now);
        let (_, messages, bytes) = self.waiting();
        for (for_dead_letters, dead) in [(false, self.dead.len()), (true, self.unroutable.len())] {
            let too_many = messages + dead as u64 >= MESSAGES_MAX;
            let is_full = self.length_limit().reject_publish && (too_many || bytes >= BYTES_MAX);
            assert_eq!(self.leader.is_full(for_dead_letters).is_some(), is_full);
        }
        let enqueue = |mark, count: u32| {
            let some = count.div_ceil(2);
            let expires_ms = ttl.map(|ttl| time_ms + ttl + 1);
            let priority = if self.epoch.is_multiple_of(2) { gap as u8 * 4 } else { 0 };
            let first = MessageAttributes {
                count: some,
                expires_ms,
                bytes: 1 + gap as u32,
                priority,
                ..Default::default()
            };
            let rest = MessageAttributes { count: count - some, bytes: 2, ..Default::default() };
            let marks = [first, rest].into_iter().filter(|mark| mark.count > 0);
            enqueue_marked(mark, count, time_ms, marks.collect())
        };
        let Some(name) = name else { return self.append(enqueue(None, count)) };
        let last = self.last.get(name).copied().unwrap_or(0);
        let first = (last + 1 + gap).saturating_sub(back).max(1);
        let admission =
            self.leader.admit(Some(&producer(name)), Seq(0), false, Seq(first), count, back > 0);
        let sent = first + u64::from(count) - 1;
        let stored = last.min(sent).saturating_sub(first - 1) as u32;
        if stored == count {
            assert_eq!(admission, Admission::Duplicate);
        } else {
            assert_eq!(admission, Admission::Append { skip: stored });
            let mark = Some((name, first + u64::from(stored)));
            self.append(enqueue(mark, count - stored));
            self.last.insert(name, sent);
        }
    }

    fn settle(&mut self, key: u64, offsets: &[u64], returns: bool, rejects: bool) {
        if offsets.is_empty() {
            return;
        }
        let range = |at: &u64| OffsetRange::new(Offset(*at), Offset(at + 1));
        let ranges: Vec<_> = offsets.iter().map(range).collect();
        let ranges = self.leader.settle(key, Epoch(self.epoch), &ranges).unwrap();
        self.place(offsets, Place::Pending);
        if rejects && let Some(record) = self.leader.reject(ranges.clone()) {
            self.taken_out(&record, RemovalReason::Rejected);
            return self.append(record);
        }
        if !returns {
            return self.append(Record::Settle { kind: SettleKind::Ack, ranges });
        }
        let records = self.leader.requeue(ranges, self.now);
        self.give_back(offsets, records);
    }

    /// Checks that exactly the messages at the delivery limit are removed and the rest requeued.
    fn give_back(&mut self, offsets: &[u64], records: Vec<Record>) {
        let limited = self.epoch.is_multiple_of(2);
        let (mut back, mut out) = (Vec::new(), Vec::new());
        for offset in offsets {
            let is_out = limited && self.messages[offset].returns >= LIMIT;
            if is_out { &mut out } else { &mut back }.push(*offset);
        }
        let each = |ranges: &[OffsetRange]| -> Vec<u64> {
            ranges.iter().flat_map(|range| range.first.0..range.end.0).collect()
        };
        for record in records {
            match &record {
                Record::Requeue { ranges } => {
                    assert_eq!(self.delays(), None);
                    assert_eq!(each(ranges), std::mem::take(&mut back));
                }
                Record::DelayedRequeue { runs } => {
                    assert!(self.delays().is_some());
                    for DelayedRun { run, until_ms } in runs {
                        let returns = self.messages[&run.first.0].returns;
                        let delay = (DELAYS.first_ms << returns.min(9)).min(DELAYS.most_ms);
                        assert_eq!(*until_ms, self.now + delay);
                    }
                    let runs: Vec<_> = runs.iter().map(|postponed| postponed.run).collect();
                    assert_eq!(each(&runs), std::mem::take(&mut back));
                }
                removed => {
                    let ranges = self.taken_out(removed, RemovalReason::Undeliverable);
                    assert_eq!(each(&ranges), std::mem::take(&mut out));
                }
            }
            self.append(record);
        }
        assert_eq!((back, out), (vec![], vec![]), "every message must be requeued or removed");
    }

    fn claim(&mut self, consumer: usize, first: u64, end: u64) {
        let Some(key) = self.key(consumer) else { return };
        let claimed = self.leader.claim(key, &[OffsetRange::new(Offset(first), Offset(end))]);
        let claimed = claimed.unwrap();
        let offsets = |ranges: &[OffsetRange]| -> Vec<u64> {
            ranges.iter().flat_map(|range| range.first.0..range.end.0).collect()
        };
        let within = first..end.min(self.leader.applied().0).max(first);
        let place = |at: &u64| self.messages.get(at).map(|message| message.place);
        let waits = |at: &u64| matches!(place(at), Some(Place::Ready | Place::Delayed));
        let ready: Vec<u64> = within.clone().filter(waits).collect();
        assert_eq!(offsets(&claimed.held), ready);
        let is_dead = |at: &u64| self.dead.contains_key(at) || self.was_dead.contains_key(at);
        let gone: Vec<u64> = within.filter(|at| place(at).is_none() && !is_dead(at)).collect();
        assert_eq!(offsets(&claimed.settled), gone);
        self.place(&ready, Place::Held(key));
        self.consumers.get_mut(&key).unwrap().claimed += ready.len();
        if let Some(active) = self.active
            && self.held(active).is_empty()
            && !self.held(key).is_empty()
        {
            self.active = Some(key);
        }
    }

    fn dispatch(&mut self) {
        let mut effects = Vec::new();
        self.leader.dispatch(&mut effects);
        for effect in effects {
            let Effect::Deliver { consumer, run, redelivered, returns } = effect else {
                panic!("a dispatch must only produce deliveries: {effect:?}");
            };
            assert!(
                run.count() > 0 && self.may_be_served(consumer),
                "empty delivery, or consumer {consumer} is not eligible"
            );
            let priority = self.consumers[&consumer].priority;
            let mut others = self.consumers.iter();
            let passed = others.find(|(key, one)| {
                one.priority > priority && self.may_be_served(**key) && self.has_room(**key)
            });
            assert!(
                passed.is_none(),
                "consumer {passed:?} should have been served before {consumer}"
            );
            for offset in run.first.0..run.end.0 {
                let ready =
                    self.messages.iter().filter(|(_, message)| message.place == Place::Ready);
                let front = ready.min_by_key(|(at, message)| (9 - message.priority, **at));
                let (front, message) = front.expect("only ready messages may be delivered");
                assert_eq!(offset, *front, "delivery must start at the head of the queue");
                assert!(!self.overtakes(offset), "{offset} overtakes a requeued message");
                assert_eq!(returns, message.returns);
                assert_eq!(
                    redelivered,
                    returns > 0 || offset < self.led_from,
                    "wrong redelivered flag on {offset}"
                );
                if returns == 0 {
                    assert!(!self.first_delivered.contains(&offset));
                    self.first_delivered.push(offset);
                }
                self.place(&[offset], Place::Held(consumer));
            }
        }
        let mut consumers = self.consumers.keys();
        let idle = consumers.find(|key| self.may_be_served(**key) && self.has_room(**key));
        let mut ready = self.messages.iter().filter(|(_, message)| message.place == Place::Ready);
        let waiting = ready.any(|(at, _)| !self.overtakes(*at));
        assert!(
            idle.is_none() || !waiting,
            "consumer {idle:?} has capacity while messages are ready"
        );
    }

    /// Whether a message lies behind one whose requeue is uncommitted (guarantee G5).
    fn overtakes(&self, offset: u64) -> bool {
        let position = |at: u64| (9 - self.messages[&at].priority, at);
        let requeued = self.log[self.committed..].iter().flat_map(|(_, record)| match record {
            Record::Requeue { ranges } => ranges.as_slice(),
            _ => &[],
        });
        requeued.flat_map(|run| run.first.0..run.end.0).any(|at| position(at) < position(offset))
    }

    fn may_be_served(&self, key: u64) -> bool {
        let may = !self.single || (self.active == Some(key) && self.handing_over.is_empty());
        may && !self.consumers[&key].paused
    }

    fn has_room(&self, key: u64) -> bool {
        self.held(key).len() < self.consumers[&key].prefetch
    }

    /// Promotes the follower, restored from a checkpoint and the later records, including `kept`
    /// uncommitted ones.
    fn fail_over(&mut self, kept: usize, single: bool) {
        self.log.truncate(self.committed + kept);
        self.end = self.log.last().map_or(0, |(base, record)| base + u64::from(record.count()));
        let mut restored = Queue::restore(&self.checkpoint).unwrap();
        let known_from = std::mem::replace(&mut self.followed_from, restored.applied().0);
        self.was_dead.retain(|_, completed_by| *completed_by >= known_from);
        for (base, record) in &self.log[..self.committed] {
            if Offset(*base) >= restored.applied() {
                restored.apply(Offset(*base), record, &mut Vec::new()).unwrap();
            }
        }
        assert_eq!(restored.checkpoint(), self.follower.checkpoint());
        self.leader.stop_leading();
        assert_eq!(self.leader.checkpoint(), self.follower.checkpoint());
        self.leader = std::mem::replace(&mut self.follower, restored);
        self.last.clear();
        for (_, record) in &self.log {
            if let Record::Enqueue(enqueue) = record
                && let Some(mark) = &enqueue.producer
            {
                let name = PRODUCERS.iter().find(|name| **name == mark.name.as_str()).unwrap();
                self.last.insert(name, mark.first.0 + u64::from(enqueue.messages.count()) - 1);
            }
        }
        self.begin_epoch(single);
    }

    fn key(&self, consumer: usize) -> Option<u64> {
        self.consumers.keys().nth(consumer).copied()
    }

    fn held(&self, key: u64) -> Vec<u64> {
        let held =
            |(at, message): (&u64, &Message)| (message.place == Place::Held(key)).then_some(*at);
        self.messages.iter().filter_map(held).collect()
    }

    fn place(&mut self, offsets: &[u64], place: Place) {
        for offset in offsets {
            self.messages.get_mut(offset).unwrap().place = place;
        }
    }

    /// The number of attached consumers.
    #[allow(dead_code, reason = "only one of those who drive it plans ahead")]
    pub fn consumers(&self) -> usize {
        self.consumers.len()
    }

    /// Checks that the state machine's counts and held messages match the model.
    pub fn check(&self) {
        let counts = self.leader.counts();
        let out = |message: &&Message| matches!(message.place, Place::Held(_) | Place::Pending);
        let out = self.messages.values().filter(out).count() as u64;
        assert_eq!(counts.enqueued, self.enqueued);
        assert_eq!(counts.settled, self.settled);
        assert_eq!(counts.purged, self.purged);
        assert_eq!(counts.delivered, out);
        assert_eq!(counts.ready, self.messages.len() as u64 - out);
        let delayed = self.messages.values().filter(|message| message.place == Place::Delayed);
        assert_eq!(counts.delayed, delayed.count() as u64);
        assert_eq!(
            counts.enqueued,
            counts.ready
                + counts.delivered
                + counts.settled
                + counts.purged
                + counts.expired
                + counts.undeliverable
                + counts.dropped
                + counts.dead_lettered
                + counts.dead_letters_waiting
        );
        assert_eq!(counts.dead_lettered, self.dead_lettered);
        assert_eq!(counts.dead_letters_waiting, self.dead.len() as u64);
        assert_eq!(counts.dropped, self.dropped);
        assert_eq!(counts.bytes, self.messages.values().map(|message| message.bytes).sum::<u64>());
        assert_eq!(counts.expired, self.expired);
        assert_eq!(counts.undeliverable, self.undeliverable);
        assert_eq!(counts.consumers as usize, self.consumers.len());
        assert_eq!(counts.log_end, Offset(self.end));
        for (key, consumer) in &self.consumers {
            let held = self.held(*key);
            assert!(
                held.len() <= consumer.prefetch + consumer.claimed,
                "consumer {key} exceeds its prefetch"
            );
            let runs = self.leader.held_by(*key);
            let offsets: Vec<u64> = runs.iter().flat_map(|run| run.first.0..run.end.0).collect();
            assert_eq!(offsets, held, "held by {key}");
        }
        let unsettled = self.leader.unsettled().flat_map(|run| run.first.0..run.end.0);
        let kept: BTreeSet<u64> = self.messages.keys().chain(self.dead.keys()).copied().collect();
        assert!(unsettled.eq(kept));
        assert_eq!(
            self.leader.checkpoint(),
            self.follower.checkpoint(),
            "leader and follower checkpoints differ"
        );
    }
}
