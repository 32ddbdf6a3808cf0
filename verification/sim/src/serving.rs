//! The plain broker as leader: publishes, consumers, settles, confirms, and deliveries under the
//! lease.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bellwether_log::{Batch, Enqueue, MessageAttributes, ProducerSequence, Record, SettleKind};
use bellwether_protocol::client::{RetryDelays, Settlement};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset, OffsetRange, Seq};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_queue::{Admission, Effect, LeaderOptions, LengthLimit};

use crate::client_protocol::{
    ClientId, MessageId, Publish, Reply, Request, block_of, messages_of, priority_of,
};
use crate::disk::Disk;
use crate::guards::Guard;
use crate::ports::{Fact, Output};
use crate::process::Process;

/// A term of leadership.
pub(crate) struct Leader {
    pub epoch: Epoch,
    serves: bool,
    deliver_from: Option<Instant>,
    /// The next offset to stream to each follower.
    pub streams: BTreeMap<BrokerIncarnation, Offset>,
    pub committed_changed: bool,
    /// Clients that wait for the log to be committed up to an offset.
    waiting: VecDeque<(Offset, ClientId, Waiter)>,
    consumers: BTreeMap<u64, ClientId>,
    /// Requests held while a leadership move is undecided.
    held: Vec<(ClientId, Request)>,
    paused: Vec<u64>,
}

enum Waiter {
    Publish { token: u64 },
    Settle { consumer: u64, number: u64 },
    Purge,
}

/// Retry delays for requeued messages, about as long as a message usually waits in the queue.
pub(crate) const DELAYS: RetryDelays =
    RetryDelays { first_ms: 20, factor_percent: 300, jitter_percent: 50, most_ms: 500 };

impl Leader {
    pub fn new(epoch: Epoch) -> Leader {
        Leader {
            epoch,
            serves: false,
            deliver_from: None,
            streams: BTreeMap::new(),
            committed_changed: false,
            waiting: VecDeque::new(),
            consumers: BTreeMap::new(),
            held: Vec::new(),
            paused: Vec::new(),
        }
    }
}

impl Process {
    pub(crate) fn serve(&mut self, disk: &mut Disk, epoch: Epoch, deliver_from: Instant) {
        self.apply_committed(disk);
        let applied = self.machine.applied();
        let Some(leader) = &mut self.leader else { return };
        // One epoch in four uses a single active consumer.
        let (single_active_consumer, delivery_limit) = (epoch.0 % 4 == 3, self.delivery_limit);
        // Another uses retry delays.
        let retries = (epoch.0 % 4 == 1).then_some(DELAYS);
        let (length_limit, dead_letters) = (LengthLimit::UNLIMITED, false);
        self.machine.start_leading(
            epoch,
            LeaderOptions {
                single_active_consumer,
                delivery_limit,
                length_limit,
                dead_letters,
                retries,
                ..LeaderOptions::DEFAULT
            },
        );
        leader.serves = true;
        leader.deliver_from = Some(deliver_from);
        self.out.push(Output::Fact(Fact::Serves { epoch, applied }));
    }

    pub(crate) fn stop_leading(&mut self) {
        let Some(leader) = self.leader.take() else { return };
        self.machine.stop_leading();
        if !leader.waiting.is_empty() {
            self.guarded(Guard::UncommittedReportedAsUnknown);
        }
        for (_, client, waiter) in leader.waiting {
            let unknown = |code| ErrorBody::unknown(code, "the leadership was lost");
            match waiter {
                Waiter::Publish { token } => {
                    let result = Err(unknown(ErrorCode::Unconfirmed));
                    self.reply(client, Reply::Published { token, result });
                }
                Waiter::Settle { consumer, number } => {
                    let error = unknown(ErrorCode::Unsettled);
                    self.reply(client, Reply::SettleFailed { consumer, number, error });
                }
                Waiter::Purge => {}
            }
        }
        for (client, request) in leader.held {
            self.refuse(client, request);
        }
        for (consumer, client) in leader.consumers {
            self.reply(client, Reply::Closed { consumer });
        }
    }

    fn reply(&mut self, client: ClientId, reply: Reply) {
        self.out.push(Output::Reply { client, reply });
    }

    pub(crate) fn request(&mut self, disk: &mut Disk, client: ClientId, request: Request) {
        let serves = self.leader.as_ref().is_some_and(|leader| leader.serves);
        let serves = serves && self.replica.leader_epoch().is_some();
        let holds =
            self.replica.is_transferring_leadership() && !matches!(request, Request::Attach { .. });
        if holds {
            self.guarded(Guard::HeldBackDuringMove);
        }
        if let Some(leader) = self.leader.as_mut().filter(|_| holds) {
            return leader.held.push((client, request));
        }
        match request {
            Request::Publish(publish) => {
                let token = publish.token;
                if let Err(error) = self.publish(disk, client, publish, serves) {
                    self.reply(client, Reply::Published { token, result: Err(error) });
                }
            }
            Request::Attach { consumer, .. } if !serves || !self.may_deliver() => {
                if serves {
                    self.guarded(Guard::AttachWaitsForLease);
                }
                self.reply(client, Reply::Closed { consumer });
            }
            Request::Attach { consumer, prefetch, claim, .. } => {
                self.attach(client, consumer, prefetch, &claim);
            }
            Request::Detach { consumer } => self.detach(disk, consumer),
            Request::Settle { consumer, number, epoch, settlement, ranges } => {
                let settled = self.settle(disk, consumer, epoch, settlement, &ranges, serves);
                match (settled, &mut self.leader) {
                    (Ok(end), Some(leader)) => {
                        let waiter = Waiter::Settle { consumer, number };
                        leader.waiting.push_back((end, client, waiter));
                    }
                    (Ok(_), None) => panic!("settled without leading"),
                    (Err(error), _) => {
                        self.reply(client, Reply::SettleFailed { consumer, number, error });
                    }
                }
            }
            Request::Purge if serves => {
                let record = self.machine.purge();
                let end = self.append_own(disk, &record);
                if let Some(leader) = &mut self.leader {
                    leader.waiting.push_back((end, client, Waiter::Purge));
                }
            }
            Request::Purge | Request::Read { .. } | Request::ChangeScheduled { .. } => {}
        }
    }

    fn attach(&mut self, client: ClientId, consumer: u64, prefetch: u32, claim: &[OffsetRange]) {
        self.machine.attach(consumer, prefetch, priority_of(consumer));
        let Some(leader) = &mut self.leader else { return };
        leader.consumers.insert(consumer, client);
        let epoch = leader.epoch;
        let (mut held, mut settled) = (Vec::new(), Vec::new());
        if !claim.is_empty() {
            let claimed = self.machine.claim(consumer, claim).expect("the claim is valid");
            (held, settled) = (claimed.held, claimed.settled);
            self.out.push(Output::Fact(Fact::Claimed { epoch, held: held.clone() }));
        }
        self.reply(client, Reply::Attached { consumer, epoch, held, settled });
    }

    /// Whether the leases of all earlier leaders have ended.
    fn may_deliver(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.deliver_from <= Some(self.now))
    }

    /// Handles the held requests after an aborted leadership move.
    pub(crate) fn take_held(&mut self, disk: &mut Disk) {
        let Some(leader) = &mut self.leader else { return };
        for (client, request) in std::mem::take(&mut leader.held) {
            self.request(disk, client, request);
        }
    }

    fn refuse(&mut self, client: ClientId, request: Request) {
        match request {
            Request::Publish(publish) => {
                let token = publish.token;
                self.reply(client, Reply::Published { token, result: Err(not_leader()) });
            }
            Request::Settle { consumer, number, .. } => {
                let error = not_leader();
                self.reply(client, Reply::SettleFailed { consumer, number, error });
            }
            Request::Attach { .. }
            | Request::Read { .. }
            | Request::Detach { .. }
            | Request::Purge
            | Request::ChangeScheduled { .. } => {}
        }
    }

    fn append_own(&mut self, disk: &mut Disk, record: &Record) -> Offset {
        let base = self.log.end;
        self.machine.appended(base, record);
        self.append(disk, record)
    }

    fn publish(
        &mut self,
        disk: &mut Disk,
        client: ClientId,
        publish: Publish,
        serves: bool,
    ) -> Result<(), ErrorBody> {
        if !serves {
            return Err(not_leader());
        }
        if disk.is_low() {
            self.guarded(Guard::PublishToFullDiskRefused);
            return Err(ErrorBody::not_done(ErrorCode::DiskFull, "the disk is nearly full"));
        }
        if self.replica.lacks_min_isr(self.now) {
            self.guarded(Guard::PublishBelowMinIsrRefused);
            return Err(ErrorBody::not_done(ErrorCode::NotEnoughReplicas, "too few in-sync"));
        }
        let Publish { token, producer, previous, chained, first, resent, ids } = publish;
        let count = ids.len() as u32;
        let admission =
            self.machine.admit(producer.as_ref(), previous, chained, first, count, resent);
        match admission {
            Admission::Refused(error) => return Err(error),
            Admission::Duplicate => {}
            Admission::Append { skip } => {
                let (time_ms, ids) = (self.time_ms(), &ids[skip as usize..]);
                let record = Record::Enqueue(Enqueue {
                    producer: producer.map(|name| ProducerSequence {
                        name,
                        first: Seq(first.0 + u64::from(skip)),
                    }),
                    time_ms,
                    exchange: ExchangeName::default(),
                    routing_key: RoutingKey::new("q").expect("the key is valid"),
                    messages: block_of(ids),
                    attributes: attributes_of(ids, time_ms),
                    screening: None,
                    steps: None,
                });
                self.append_own(disk, &record);
            }
        }
        let end = self.log.end;
        if let Some(leader) = &mut self.leader {
            leader.waiting.push_back((end, client, Waiter::Publish { token }));
        }
        Ok(())
    }

    fn settle(
        &mut self,
        disk: &mut Disk,
        consumer: u64,
        epoch: Epoch,
        settlement: Settlement,
        ranges: &[OffsetRange],
        serves: bool,
    ) -> Result<Offset, ErrorBody> {
        if !serves {
            return Err(not_leader());
        }
        let ranges = self.machine.settle(consumer, epoch, ranges)?;
        let records = match settlement {
            Settlement::Ack => vec![Record::Settle { kind: SettleKind::Ack, ranges }],
            Settlement::Reject => vec![Record::Settle { kind: SettleKind::Reject, ranges }],
            Settlement::Return => {
                let now_ms = self.time_ms();
                self.machine.requeue(ranges, now_ms)
            }
            Settlement::Move => unreachable!("there is one queue"),
        };
        for record in records {
            self.append_own(disk, &record);
        }
        Ok(self.log.end)
    }

    fn detach(&mut self, disk: &mut Disk, consumer: u64) {
        let Some(leader) = &mut self.leader else { return };
        leader.consumers.remove(&consumer);
        leader.paused.retain(|paused| *paused != consumer);
        let now_ms = self.time_ms();
        for record in self.machine.detach(consumer, now_ms) {
            self.append_own(disk, &record);
        }
    }

    pub(crate) fn client_lost(&mut self, disk: &mut Disk, client: ClientId) {
        let Some(leader) = &self.leader else { return };
        let theirs = leader.consumers.iter().filter(|(_, owner)| **owner == client);
        let theirs: Vec<u64> = theirs.map(|(consumer, _)| *consumer).collect();
        for consumer in theirs {
            self.detach(disk, consumer);
        }
    }

    pub(crate) fn answer_committed(&mut self) {
        let committed = self.replica.log().high_watermark.min(self.machine.applied());
        let Some(leader) = &mut self.leader else { return };
        let epoch = leader.epoch;
        let mut answered = Vec::new();
        while leader.waiting.front().is_some_and(|(end, ..)| *end <= committed) {
            answered.extend(leader.waiting.pop_front());
        }
        for (end, client, waiter) in answered {
            self.out.push(Output::Fact(Fact::Confirms { epoch, end }));
            match waiter {
                Waiter::Publish { token } => {
                    self.reply(client, Reply::Published { token, result: Ok(()) });
                }
                Waiter::Settle { consumer, number } => {
                    self.reply(client, Reply::Settled { consumer, number });
                }
                Waiter::Purge => {}
            }
        }
    }

    /// Whether every other member of the maximal ISR has an unexpired lease grant.
    fn lease_holds(&self) -> bool {
        let Some(members) = self.replica.lease_members() else { return false };
        let granted_until = |incarnation| self.granted_until.get(incarnation).copied().flatten();
        members
            .iter()
            .all(|incarnation| granted_until(incarnation).is_some_and(|until| self.now < until))
    }

    /// Removes what has expired, before anything is delivered.
    pub(crate) fn expire(&mut self, disk: &mut Disk) {
        let serves = self.leader.as_ref().is_some_and(|leader| leader.serves);
        if !serves || !self.may_deliver() || self.replica.leader_epoch().is_none() {
            return;
        }
        let now_ms = self.time_ms();
        self.machine.advance_time(now_ms);
        if let Some(record) = self.machine.remove_expired() {
            self.append_own(disk, &record);
        }
    }

    pub(crate) fn deliver(&mut self) {
        let may = |leader: &Leader| leader.serves && leader.deliver_from <= Some(self.now);
        let (in_time, leased) = (self.leader.as_ref().is_some_and(may), self.lease_holds());
        if !in_time || !leased {
            if self.machine.wants_dispatch() {
                self.guarded(if in_time {
                    Guard::DeliveryRequiresLease
                } else {
                    Guard::DeliveryBeforeOldLeaseEnds
                });
            }
            return;
        }
        let mut effects = Vec::new();
        while self.machine.wants_dispatch() {
            let requeued = self.first_uncommitted_requeue();
            self.machine.dispatch(&mut effects);
            for effect in effects.drain(..) {
                if let Effect::Deliver { consumer, run, redelivered, .. } = effect {
                    if let Some(requeued) = requeued.filter(|requeued| *requeued < run.first) {
                        let overtakes = Fact::Overtakes { delivered: run.first, requeued };
                        self.out.push(Output::Fact(overtakes));
                    }
                    self.hand_over(consumer, run, redelivered);
                }
            }
        }
    }

    /// The lowest offset that an uncommitted record requeues. It is read from the log, so that it
    /// checks the state machine.
    fn first_uncommitted_requeue(&self) -> Option<Offset> {
        let uncommitted = self.log.batches.range(self.machine.applied()..);
        let firsts = uncommitted.filter_map(|(_, batch)| {
            let Ok(Record::Requeue { ranges }) = batch.record() else { return None };
            ranges.first().map(|range| range.first)
        });
        firsts.min()
    }

    fn hand_over(&mut self, consumer: u64, run: OffsetRange, redelivered: bool) {
        let Some(leader) = &mut self.leader else { return };
        let Some(client) = leader.consumers.get(&consumer).copied() else { return };
        let epoch = leader.epoch;
        // Some deliveries fill the consumer's outbox.
        if run.first.0.is_multiple_of(5) && !leader.paused.contains(&consumer) {
            leader.paused.push(consumer);
            self.machine.pause(consumer);
        }
        let batches = self.batches_of(run);
        let messages = batches.iter().flat_map(messages_of);
        let messages =
            messages.filter(|(at, _)| (run.first..run.end).contains(at)).collect::<Vec<_>>();
        let delivered = messages.clone();
        self.out.push(Output::Fact(Fact::Delivers {
            epoch,
            within: 0,
            run,
            messages: delivered,
            redelivered,
        }));
        self.reply(client, Reply::Deliver { consumer, epoch, messages });
    }

    fn batches_of(&self, run: OffsetRange) -> Vec<Batch> {
        let (mut at, mut batches) = (run.first, Vec::new());
        while at < run.end {
            let Some(batch) = self.log.batch_with(at) else { break };
            at = batch.end();
            batches.push(batch.clone());
        }
        batches
    }

    pub(crate) fn resume_consumers(&mut self) {
        if let Some(leader) = &mut self.leader {
            for consumer in leader.paused.drain(..) {
                self.machine.resume(consumer);
            }
        }
    }
}

fn attributes_of(ids: &[MessageId], time_ms: u64) -> Vec<MessageAttributes> {
    if ids.iter().all(|id| id.ttl_ms().is_none()) {
        return Vec::new();
    }
    let mark = |id: &MessageId| MessageAttributes {
        count: 1,
        expires_ms: id.ttl_ms().map(|ttl| time_ms + ttl),
        ..MessageAttributes::default()
    };
    ids.iter().map(mark).collect()
}

fn not_leader() -> ErrorBody {
    ErrorBody::not_done(ErrorCode::NotLeader, "not led here")
}
