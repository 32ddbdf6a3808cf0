//! A full broker's client connections. Requests reach the shard as they do from production
//! connections, and deliveries are written only while the lease is valid.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::{
    BacklogRequest, Claim, ConsumerAttached, ConsumerHistory, DeliveredRun,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bellwether_protocol::names::{ExchangeName, QueueName};
use bellwether_protocol::partitions::ReaderRole;
use bellwether_protocol::stream::ReaderAttached;
use bellwether_shard::shard::input::{
    AttachConsumer, ConsumerKey, ConsumerSettle, ConsumerSink, Lease, PublishOrigin, QueuePublish,
    ShardInput,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::ports::Requests;
use super::process::FullBroker;
use crate::client_protocol::{ClientId, Publish, Reply, Request, encode, ids_in, priority_of};
use crate::ports::{Fact, Output};
use crate::takeover_rule::ConsumerFact;

/// Where the outcomes of a client's publishes go.
pub(super) struct Origin {
    client: ClientId,
    asked: Arc<Requests>,
}

impl PublishOrigin for Origin {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        let mut asked = self.asked.lock();
        for (token, result) in outcomes {
            asked.confirmed |= result.is_ok();
            let reply = Reply::Published { token, result };
            asked.out.push(Output::Reply { client: self.client, reply });
        }
    }
}

/// The connection's side of a consumer.
pub(super) struct Sink {
    client: ClientId,
    consumer: u64,
    asked: Arc<Requests>,
    partition: Option<usize>,
    waiting: Mutex<Waiting>,
}

enum Outgoing {
    Run(Epoch, Lease, DeliveredRun),
    /// Retention has overtaken a stream's reader.
    Missed(OffsetRange),
}

#[derive(Default)]
struct Waiting {
    runs: VecDeque<Outgoing>,
    /// Unanswered settles.
    settling: BTreeSet<u64>,
    closed: bool,
    /// The socket accepts no writes before the next tick.
    busy: bool,
}

impl Sink {
    fn reply(&self, reply: Reply) {
        self.asked.emit(Output::Reply { client: self.client, reply });
    }

    /// Writes the deliveries whose lease is valid, and drops those whose lease has ended.
    fn write(&self, now: Instant) {
        let mut waiting = self.waiting.lock();
        while let Some(next) = waiting.runs.pop_front() {
            let (epoch, run) = match next {
                _ if waiting.closed => continue,
                Outgoing::Missed(range) => {
                    self.reply(Reply::Missed { consumer: self.consumer, range });
                    continue;
                }
                Outgoing::Run(_, lease, _) if lease.has_ended() => continue,
                Outgoing::Run(_, ref lease, _) if waiting.busy || !lease.is_valid(now) => {
                    return waiting.runs.push_front(next);
                }
                Outgoing::Run(epoch, _, run) => (epoch, run),
            };
            let DeliveredRun { first, redelivered, messages, .. } = run;
            let end = first.plus(u64::from(messages.count()));
            let ids = ids_in(&messages).into_iter();
            let messages: Vec<_> =
                ids.enumerate().map(|(at, id)| (first.plus(at as u64), id)).collect();
            let delivers = Fact::Delivers {
                epoch,
                // Each socket has its own delay, so order holds only per consumer.
                within: self.consumer,
                run: OffsetRange::new(first, end),
                messages: messages.clone(),
                redelivered,
            };
            self.asked.emit(Output::Fact(delivers));
            self.reply(Reply::Deliver { consumer: self.consumer, epoch, messages });
        }
    }
}

impl ConsumerSink for Sink {
    fn attached(&self, attached: ConsumerAttached) {
        let ConsumerAttached { epoch, held, settled, .. } = attached;
        self.asked.emit(Output::Fact(Fact::Consumers { epoch, fact: ConsumerFact::Attached }));
        if !held.is_empty() {
            self.asked.emit(Output::Fact(Fact::Claimed { epoch, held: held.clone() }));
        }
        self.reply(Reply::Attached { consumer: self.consumer, epoch, held, settled });
    }

    fn reader_attached(&self, attached: ReaderAttached) {
        self.reply(Reply::ReaderAttached { consumer: self.consumer, attached });
    }

    fn partition(&self) -> Option<usize> {
        self.partition
    }

    /// The notice overtakes the deliveries that wait for the lease.
    fn role_changed(&self, role: ReaderRole) {
        if role == ReaderRole::SteppingDown {
            self.reply(Reply::StepDown { consumer: self.consumer });
        }
    }

    /// The notice keeps its place among the deliveries, as in a connection's outbox.
    fn revoked(&self, ranges: Vec<OffsetRange>) {
        self.waiting.lock().runs.extend(ranges.into_iter().map(Outgoing::Missed));
    }

    fn deliver(&self, epoch: Epoch, lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        let mut waiting = self.waiting.lock();
        let first = runs.first().map_or(Offset(0), |run| run.first);
        waiting.runs.extend(runs.into_iter().map(|run| Outgoing::Run(epoch, lease.clone(), run)));
        // Some deliveries find the socket slow, and some fill the outbox.
        waiting.busy |= first.0.is_multiple_of(3);
        let has_capacity = !first.0.is_multiple_of(5);
        if !has_capacity {
            self.asked.lock().held_back.push(self.consumer);
        }
        has_capacity
    }

    fn settled(&self, up_to: u64) {
        let done: Vec<u64> = {
            let mut waiting = self.waiting.lock();
            let rest = waiting.settling.split_off(&(up_to + 1));
            std::mem::replace(&mut waiting.settling, rest).into_iter().collect()
        };
        self.asked.lock().confirmed = true;
        for number in done {
            self.reply(Reply::Settled { consumer: self.consumer, number });
        }
    }

    fn settle_failed(&self, number: u64, error: ErrorBody) {
        self.waiting.lock().settling.remove(&number);
        self.reply(Reply::SettleFailed { consumer: self.consumer, number, error });
    }

    fn closed(&self, _error: ErrorBody) {
        self.waiting.lock().closed = true;
        self.reply(Reply::Closed { consumer: self.consumer });
    }
}

/// A consumer of this process.
pub(super) struct Consumer {
    client: ClientId,
    sink: Arc<Sink>,
    attaching: Option<oneshot::Receiver<Result<(), ErrorBody>>>,
}

impl Consumer {
    pub fn is_attached(&self) -> bool {
        self.attaching.is_none()
    }
}

impl FullBroker {
    pub(super) fn request(&mut self, client: ClientId, request: Request) {
        let input = match request {
            Request::Publish(publish) => {
                let publish = self.publish_of(client, publish);
                // Batch publishes as a connection does within one read. They may become one record.
                if let Some(ShardInput::Publish(before)) = self.mailbox.back_mut() {
                    return before.push(publish);
                }
                ShardInput::Publish(vec![publish])
            }
            Request::Attach { consumer, prefetch, epoch, claim } => {
                ShardInput::Attach(self.attach_of(client, consumer, prefetch, epoch, claim))
            }
            Request::Read { consumer, prefetch, terms, claim } => {
                let epoch = terms.progress.map_or(Epoch(0), |progress| progress.epoch);
                let attach = self.attach_of(client, consumer, prefetch, epoch, claim);
                ShardInput::AttachReader {
                    attach: Box::new(attach),
                    terms,
                    flow: None,
                    any_replica: self.workload.has_follower_reads,
                }
            }
            Request::Detach { consumer } => {
                self.consumers.remove(&consumer);
                self.report_left(consumer);
                ShardInput::Detach { queue: self.queue, consumer: ConsumerKey(consumer) }
            }
            Request::Settle { consumer, number, epoch, settlement, ranges } => {
                let Some(known) = self.consumers.get(&consumer) else { return };
                known.sink.waiting.lock().settling.insert(number);
                let consumer = ConsumerKey(consumer);
                let queue = self.queue;
                let settle = ConsumerSettle {
                    queue,
                    consumer,
                    number,
                    epoch,
                    settlement,
                    ranges,
                    to: None,
                    revocations_seen: None,
                    step: None,
                    annotations: None,
                    retry_after_ms: None,
                    cause: Default::default(),
                };
                ShardInput::Settle(vec![settle])
            }
            // Nobody waits for the count.
            Request::Purge => ShardInput::Purge { queue: self.queue, reply: oneshot::channel().0 },
            Request::ChangeScheduled { cancel, range } => {
                let (queue, ranges) =
                    (QueueName::new("q").expect("the name is valid"), vec![range]);
                let request =
                    BacklogRequest::ChangeScheduled { queue, id: self.queue, cancel, ranges };
                let (request, reply) = (Box::new(request), oneshot::channel().0);
                ShardInput::Backlog { queue: self.queue, request, reply }
            }
        };
        self.mailbox.push_back(input);
    }

    fn publish_of(&mut self, client: ClientId, publish: Publish) -> QueuePublish {
        let Publish { token, producer, previous, chained, first, resent, ids } = publish;
        let (routing_key, messages) =
            encode(&ids, self.workload.group_by.as_ref(), self.workload.has_resends);
        let asked = &self.asked;
        let origin = self.origins.entry(client);
        let origin =
            origin.or_insert_with(|| Arc::new(Origin { client, asked: Arc::clone(asked) }));
        QueuePublish {
            queue: self.queue,
            token,
            origin: Arc::clone(origin) as Arc<dyn PublishOrigin>,
            producer,
            previous,
            chained,
            first,
            resent,
            may_be_rerouted: false,
            created_at: self.now,
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key,
            messages,
            sender: self.workload.has_resends.then(Arc::default),
            ids: None,
        }
    }

    fn attach_of(
        &mut self,
        client: ClientId,
        consumer: u64,
        prefetch: u32,
        epoch: Epoch,
        claim: Vec<OffsetRange>,
    ) -> AttachConsumer {
        let asked = Arc::clone(&self.asked);
        let partition = self.workload.partition;
        let sink = Arc::new(Sink { client, consumer, asked, partition, waiting: Mutex::default() });
        let (reply, attaching) = oneshot::channel();
        let place = Consumer { client, sink: Arc::clone(&sink), attaching: Some(attaching) };
        self.consumers.insert(consumer, place);
        let claim = Claim { queue: self.queue, epoch, ranges: claim };
        AttachConsumer {
            queue: self.queue,
            consumer: ConsumerKey(consumer),
            prefetch,
            prefetch_bytes: 0,
            claim: Some(claim).filter(|claim| !claim.ranges.is_empty()).map(Box::new),
            history: Some(ConsumerHistory {
                age_ms: (epoch > Epoch(0)).then_some(0),
                was_served: false,
            }),
            priority: priority_of(consumer),
            terms: bellwether_protocol::client::ConsumerTerms::default(),
            sink,
            reply,
        }
    }

    pub(super) fn client_lost(&mut self, client: ClientId) {
        let theirs = self.consumers.iter().filter(|(_, consumer)| consumer.client == client);
        let theirs: Vec<u64> = theirs.map(|(key, _)| *key).collect();
        for key in theirs {
            if let Some(consumer) = self.consumers.remove(&key) {
                consumer.sink.waiting.lock().closed = true;
            }
            self.report_left(key);
            let consumer = ConsumerKey(key);
            self.mailbox.push_back(ShardInput::Detach { queue: self.queue, consumer });
        }
    }

    /// Writes pending deliveries where the lease allows, and closes consumers that failed to
    /// attach.
    pub(super) fn write_to_clients(&mut self) {
        let mut refused = Vec::new();
        for (key, consumer) in &mut self.consumers {
            consumer.sink.write(self.now);
            let Some(attaching) = &mut consumer.attaching else { continue };
            match attaching.try_recv() {
                Ok(Ok(())) => consumer.attaching = None,
                Ok(Err(_)) | Err(TryRecvError::Closed) => refused.push(*key),
                Err(TryRecvError::Empty) => {}
            }
        }
        for key in refused {
            if let Some(consumer) = self.consumers.remove(&key)
                && !consumer.sink.waiting.lock().closed
            {
                consumer.sink.reply(Reply::Closed { consumer: key });
            }
        }
        self.consumers.retain(|_, consumer| !consumer.sink.waiting.lock().closed);
    }

    /// Unblocks slow sockets and reports full outboxes as drained.
    pub(super) fn sockets_drain(&mut self) {
        for consumer in self.consumers.values() {
            consumer.sink.waiting.lock().busy = false;
        }
        let drained = std::mem::take(&mut self.asked.lock().held_back);
        for key in drained {
            let consumer = ConsumerKey(key);
            self.mailbox.push_back(ShardInput::Drained { queue: self.queue, consumer });
        }
    }
}
