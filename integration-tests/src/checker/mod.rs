//! Judges a history of publishes, deliveries and settles by the promises. Pure: time is an argument, and a message costs
//! a few bits for each queue, so that the history of days fits in memory.

mod amqp;
mod bits;
mod calls;
mod deliveries;
mod fates;
mod finish;
mod force;
mod goes;
mod holds;
mod repeats;
mod requeue_order;
mod stream;
mod trails;
mod violation;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use amqp::AmqpDeliveries;
use bits::Bits;
pub use calls::OVERTIME;
pub use fates::GivesUp;
pub use finish::{Counts, Verdict};
pub use force::Shows;
use goes::Use;
pub use goes::{Goes, Parting};
use holds::Holds;
pub use holds::{Answer, Attachment, Moment, Settling, Terms};
use repeats::Repeats;
use stream::{Place, Stream};
use trails::Trails;
pub use violation::{MessageId, Violation};

/// Violations kept with their words; of the rest only the number. One defect often breaks every message after it.
const VIOLATIONS_KEPT: usize = 200;

/// A queue of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueIndex(pub usize);

/// A producer of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerIndex(pub u32);

/// How many consumers a queue has at a time. Between several there is no telling in which order they were served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consumers {
    One,
    Several,
}

/// One of the three answers (promise G11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    NotDone,
    Unknown,
}

/// Who got a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipient {
    /// A consumer of the bundled client, by its number. It attaches again without a word, so that nobody knows what it holds at a given
    /// moment.
    Client(u32),
    /// One that knows on which attachment it got it: who holds what is judged by these.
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
    /// Who published it, as its body says; or what is wrong with the body.
    pub message: Result<MessageId, String>,
    pub offset: u64,
    pub epoch: u64,
    pub redelivered: bool,
    /// How often it was returned before, as the leader says.
    pub returns: u32,
    /// Since the history began.
    pub at: Duration,
}

/// The history so far, as far as it matters.
pub struct Checker {
    /// How long after its deposition a leader's deliveries may still arrive: its lease, and the way to the test.
    stale_for: Duration,
    producers: Vec<ProducerHistory>,
    queues: Vec<QueueHistory>,
    violations: Vec<Violation>,
    totals: BTreeMap<&'static str, u64>,
    deliveries: u64,
    amqp_deliveries: u64,
    redeliveries: u64,
    settles_failed: u64,
    /// So many attachments there were: no two have the same number.
    attachments: u64,
    trails: Trails,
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
    /// Settled a moment ago, oldest first: a deposed leader may have had them under way.
    recently_settled: VecDeque<RecentlySettled>,
    repeats: Repeats,
    holds: Holds,
    /// Of a deleted queue: how many were settled.
    settled_before: u64,
    gives_up: GivesUp,
    /// Dead letters come here, in whatever order.
    has_letters: bool,
    /// Of one that goes by itself.
    used: Option<Use>,
}

struct RecentlySettled {
    message: MessageId,
    epoch: u64,
    at: Duration,
}

impl Checker {
    /// An empty history. For `stale_for` after a settle deliveries of an older epoch are forgiven.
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
            trails: Trails::default(),
        }
    }

    /// A queue joins the history. One of a name that was there before is a later life of that name: nothing of the one before may show up in it
    /// (promise G8). What is published to either must reach no other, however late: by a routing key of its own, for instance.
    pub fn queue(&mut self, name: &str, consumers: Consumers) -> QueueIndex {
        self.queues.push(QueueHistory {
            name: name.to_owned(),
            consumers,
            streams: BTreeMap::new(),
            offsets: Bits::default(),
            amqp: AmqpDeliveries::default(),
            last_first_delivery: None,
            recently_settled: VecDeque::new(),
            repeats: Repeats::default(),
            holds: Holds::default(),
            settled_before: 0,
            gives_up: GivesUp::default(),
            has_letters: false,
            used: None,
        });
        QueueIndex(self.queues.len() - 1)
    }

    /// This queue was deleted, and nobody consumes from it any more: nothing is expected of what was in it. Whatever comes of it later comes
    /// from a later life of its name, and is told by its producer.
    pub fn deleted(&mut self, queue: QueueIndex) {
        self.find_skipped(queue);
        let history = &mut self.queues[queue.0];
        history.settled_before = history.settled();
        history.streams = BTreeMap::new();
        history.offsets = Bits::default();
        history.amqp = AmqpDeliveries::default();
        history.recently_settled = VecDeque::new();
        history.repeats = Repeats::default();
        history.holds = Holds::default();
    }

    /// A producer joins; all it publishes goes to each of `routes`. It must have a name, else its retries may be stored twice.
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

    /// The next message of this producer is about to be handed to the client; this is its identity.
    pub fn publish(&mut self, producer: ProducerIndex) -> MessageId {
        let history = &mut self.producers[producer.0 as usize];
        history.published += 1;
        MessageId { producer: producer.0, number: history.published }
    }

    /// What the client said became of a message.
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

    /// What the broker said became of a settle of these messages that ends them: an ack, or a reject in a queue without dead letters.
    /// `epoch` must not be below the one in which it was confirmed.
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
            if outcome == Outcome::Done && self.is_wandered(queue) {
                self.ends(message, queue, at);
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

    /// Something that another part of the test found.
    pub fn broken(&mut self, violation: Violation) {
        *self.totals.entry(violation.kind()).or_default() += 1;
        if self.violations.len() < VIOLATIONS_KEPT {
            self.violations.push(violation);
        }
    }

    /// Broken promises so far.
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
                confirmed.iter().filter(|&number| !stream.is_dealt_with(number)).count() as u64
            })
            .sum()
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
