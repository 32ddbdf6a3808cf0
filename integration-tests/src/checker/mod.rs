//! The history checker: checks publishes, deliveries and settles against the guarantees.
//!
//! It is pure, with time as an argument. A message costs a few bits per queue, so days of history
//! fit in memory.

mod age_limit;
mod amqp;
mod auto_delete;
mod bits;
mod cursor_readers;
mod deliveries;
mod finish;
mod groups;
mod holds;
mod leases;
mod ledger;
mod locations;
mod policies;
mod redelivery_log;
mod removal;
mod requests;
mod requeue_order;
mod retained;
mod stream;
mod stream_ledger;
mod subscriptions;
mod violation;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub use age_limit::AgeLimit;
use amqp::AmqpDeliveries;
use auto_delete::Usage;
pub use auto_delete::{AutoDeletion, DetachReason};
use bits::Bits;
pub use cursor_readers::CursorReaders;
pub use finish::{Counts, Verdict};
pub use groups::GroupOrder;
use holds::Holds;
pub use holds::{Answer, Attachment, Moment, Settling, Terms};
pub use ledger::Ledger;
use locations::Locations;
pub use policies::ExpectedBacklog;
use redelivery_log::{RedeliveryLog, RequeueCounts};
pub use removal::RemovalPolicy;
pub use requests::DEADLINE_SLACK;
pub use retained::{OldestVersions, RetainedTopics};
use stream::{Place, Stream};
pub use stream_ledger::StreamLedger;
pub use subscriptions::{SubscriberIndex, SubscriberKind, Subscriptions};
pub use violation::{MessageId, Violation};

/// The number of violations kept in full. The rest are only counted, because one defect often
/// affects every later message.
const VIOLATIONS_KEPT: usize = 200;

/// Identifies a queue in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueIndex(pub usize);

/// Identifies a producer in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerIndex(pub u32);

/// How many consumers a queue has at a time. With several, the delivery order is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consumers {
    One,
    Several,
}

/// One of the three outcomes (G11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    NotDone,
    Unknown,
}

/// The consumer that received a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipient {
    /// A consumer of the bundled client, by number. It reattaches silently, so the checker cannot
    /// know what it holds at a given time.
    Client(u32),
    /// A consumer that knows which attachment received the delivery. The G6 checks use these.
    Exact(Attachment),
}

impl std::fmt::Display for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Recipient::Client(number) => write!(f, "c{number}"),
            Recipient::Exact(attachment) => attachment.fmt(f),
        }
    }
}

/// A delivery as a consumer saw it.
#[derive(Clone, Debug)]
pub struct Delivered {
    pub queue: QueueIndex,
    pub to: Recipient,
    /// The id in the body's stamp, or what is wrong with the body.
    pub message: Result<MessageId, String>,
    pub offset: u64,
    pub epoch: u64,
    pub redelivered: bool,
    /// The requeue count that the leader reports.
    pub returns: u32,
    /// The time since the history began.
    pub at: Duration,
}

/// The part of the history that later checks need.
pub struct Checker {
    /// How long a deposed leader's deliveries may still arrive: its lease plus the transit time.
    stale_for: Duration,
    producers: Vec<ProducerHistory>,
    queues: Vec<QueueHistory>,
    violations: Vec<Violation>,
    totals: BTreeMap<&'static str, u64>,
    deliveries: u64,
    amqp_deliveries: u64,
    redeliveries: u64,
    settles_failed: u64,
    /// The number of attachments so far, which gives each a unique id.
    attachments: u64,
    locations: Locations,
}

struct ProducerHistory {
    routes: Vec<QueueIndex>,
    published: u64,
    confirmed: Bits,
    refused: Bits,
    unknown: u64,
}

struct QueueHistory {
    name: String,
    consumers: Consumers,
    streams: BTreeMap<ProducerIndex, Stream>,
    offsets: Bits,
    amqp: AmqpDeliveries,
    last_first_delivery: Option<u64>,
    /// Recently settled messages, oldest first. A deposed leader may still have them in flight.
    recently_settled: VecDeque<RecentlySettled>,
    epochs_seen: leases::EpochsSeen,
    redelivery_log: RedeliveryLog,
    requeue_counts: RequeueCounts,
    /// The consumers of the bundled client that have an ack timeout.
    timed_clients: Vec<u32>,
    holds: Holds,
    /// For a deleted queue, the number of messages that were settled.
    settled_before: u64,
    removal_policy: RemovalPolicy,
    /// Whether the queue receives dead letters, which arrive in any order.
    receives_dead_letters: bool,
    /// Set for an auto-delete or expiring queue.
    used: Option<Usage>,
}

struct RecentlySettled {
    message: MessageId,
    epoch: u64,
    at: Duration,
}

impl Checker {
    /// An empty history. Deliveries from an older epoch are accepted for `stale_for` after a
    /// settle.
    #[must_use]
    pub fn new(stale_for: Duration) -> Checker {
        Checker {
            stale_for,
            producers: Vec::new(),
            queues: Vec::new(),
            violations: Vec::new(),
            totals: BTreeMap::new(),
            deliveries: 0,
            amqp_deliveries: 0,
            redeliveries: 0,
            settles_failed: 0,
            attachments: 0,
            locations: Locations::default(),
        }
    }

    /// Adds a queue. A repeated name is a new incarnation, in which nothing from the previous one
    /// may appear (G8). A publish to one incarnation must never reach another, however late it
    /// runs: give each its own routing key, for example.
    pub fn queue(&mut self, name: &str, consumers: Consumers) -> QueueIndex {
        self.queues.push(QueueHistory {
            name: name.to_owned(),
            consumers,
            streams: BTreeMap::new(),
            offsets: Bits::default(),
            amqp: AmqpDeliveries::default(),
            last_first_delivery: None,
            recently_settled: VecDeque::new(),
            epochs_seen: leases::EpochsSeen::default(),
            redelivery_log: RedeliveryLog::default(),
            requeue_counts: RequeueCounts::default(),
            timed_clients: Vec::new(),
            holds: Holds::default(),
            settled_before: 0,
            removal_policy: RemovalPolicy::default(),
            receives_dead_letters: false,
            used: None,
        });
        QueueIndex(self.queues.len() - 1)
    }

    /// Records that a queue was deleted and has no consumers left, so its messages are no longer
    /// expected. If one appears in a later incarnation, its producer identifies it.
    pub fn deleted(&mut self, queue: QueueIndex) {
        self.find_skipped(queue);
        let history = &mut self.queues[queue.0];
        history.settled_before = history.settled();
        history.streams = BTreeMap::new();
        history.offsets = Bits::default();
        history.amqp = AmqpDeliveries::default();
        history.recently_settled = VecDeque::new();
        history.redelivery_log = RedeliveryLog::default();
        history.requeue_counts = RequeueCounts::default();
        history.holds = Holds::default();
    }

    /// Adds a producer whose messages go to each of `routes`. It must be a named producer, or its
    /// retries may be stored twice.
    pub fn producer(&mut self, routes: &[QueueIndex]) -> ProducerIndex {
        let producer = ProducerIndex(self.producers.len() as u32);
        for route in self.reached(routes) {
            self.queues[route.0].streams.insert(producer, Stream::default());
        }
        self.producers.push(ProducerHistory {
            routes: routes.to_vec(),
            published: 0,
            confirmed: Bits::default(),
            refused: Bits::default(),
            unknown: 0,
        });
        producer
    }

    /// Assigns the id of a producer's next message, before it is handed to the client.
    pub fn publish(&mut self, producer: ProducerIndex) -> MessageId {
        let history = &mut self.producers[producer.0 as usize];
        history.published += 1;
        MessageId { producer: producer.0, number: history.published }
    }

    /// Records the outcome of a publish.
    pub fn published(&mut self, message: MessageId, outcome: Outcome) {
        let history = &mut self.producers[message.producer as usize];
        match outcome {
            Outcome::Done => {
                history.confirmed.insert(message.number);
            }
            Outcome::Unknown => history.unknown += 1,
            Outcome::NotDone => {
                history.refused.insert(message.number);
                for queue in history.routes.clone() {
                    if self.was_delivered(queue, message) {
                        let queue = self.name(queue);
                        self.broken(Violation::RefusedButDelivered { queue, message });
                    }
                }
            }
        }
    }

    /// Records the outcome of a final settle: an ack, or a reject in a queue without dead letters.
    /// `epoch` must not be below the epoch in which the settle was confirmed.
    pub fn settled(
        &mut self,
        queue: QueueIndex,
        messages: &[MessageId],
        epoch: u64,
        outcome: Outcome,
        at: Duration,
    ) {
        let stale_for = self.stale_for;
        let history = &mut self.queues[queue.0];
        while history.recently_settled.front().is_some_and(|oldest| oldest.at + stale_for < at) {
            history.recently_settled.pop_front();
        }
        if outcome != Outcome::Done {
            self.settles_failed += messages.len() as u64;
        }
        for &message in messages {
            if outcome == Outcome::Done && self.exchanges_messages(queue) {
                self.record_final_ack(message, queue, at);
            } else if outcome == Outcome::Done {
                self.compare_epochs(message, queue, epoch);
            }
            let history = &mut self.queues[queue.0];
            let Some(stream) = history.streams.get_mut(&ProducerIndex(message.producer)) else {
                continue;
            };
            match outcome {
                Outcome::Done => {
                    stream.settled.insert(message.number);
                    history.recently_settled.push_back(RecentlySettled { message, epoch, at });
                }
                Outcome::Unknown => {
                    stream.perhaps_settled.insert(message.number);
                }
                Outcome::NotDone => {}
            }
        }
    }

    /// Records a violation, which may come from another part of the test.
    pub fn broken(&mut self, violation: Violation) {
        *self.totals.entry(violation.kind()).or_default() += 1;
        if self.violations.len() < VIOLATIONS_KEPT {
            self.violations.push(violation);
        }
    }

    /// The number of violations so far.
    #[must_use]
    pub fn violations(&self) -> u64 {
        self.totals.values().sum()
    }

    /// Messages confirmed so far, each counted once however many queues it went to.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.producers.iter().map(|producer| producer.confirmed.count()).sum()
    }

    /// Deliveries so far, redeliveries included.
    #[must_use]
    pub fn deliveries(&self) -> u64 {
        self.deliveries
    }

    /// Confirmed messages of one queue that are not yet known to be settled.
    #[must_use]
    pub fn outstanding(&self, queue: QueueIndex) -> u64 {
        self.queues[queue.0]
            .streams
            .iter()
            .map(|(producer, stream)| {
                let confirmed = &self.producers[producer.0 as usize].confirmed;
                confirmed.iter().filter(|&number| !stream.may_be_settled(number)).count() as u64
            })
            .sum()
    }

    /// How many messages the producer has published after the last that its slowest queue has
    /// delivered.
    #[must_use]
    pub fn lag(&self, producer: ProducerIndex) -> u64 {
        let history = &self.producers[producer.0 as usize];
        let streams =
            history.routes.iter().map(|route| self.queues[route.0].streams.get(&producer));
        let delivered = streams.map(|stream| stream.map_or(0, Stream::last_delivered)).min();
        history.published.saturating_sub(delivered.unwrap_or(u64::MAX))
    }

    fn stream(&self, queue: QueueIndex, message: MessageId) -> Option<&Stream> {
        self.queues[queue.0].streams.get(&ProducerIndex(message.producer))
    }

    fn name(&self, queue: QueueIndex) -> String {
        self.queues[queue.0].name.clone()
    }
}

#[cfg(test)]
mod tests;
