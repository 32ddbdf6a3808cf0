//! Workloads: the parameters of a load. They are the same for every system.

mod catalog;

use std::fmt;
use std::time::Duration;

pub use self::catalog::{ONE_KIB, WORKLOADS};
use crate::system::{Queue, System};

/// The most deliveries that a consumer acks together.
pub const ACKS_MAX: usize = 500;

/// Replicas of every queue.
pub const REPLICAS: usize = 3;

/// A load. Each queue has one consumer, and every producer and consumer has its own connection.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub name: &'static str,
    pub what: &'static str,
    /// Bytes per message.
    pub payload: usize,
    pub producers: usize,
    pub queues: usize,
    /// The queues are streams, which their consumers read from the start.
    pub is_stream: bool,
    pub routing: Routing,
    /// The most unconfirmed messages per producer.
    pub window: usize,
    /// The most unacked messages per consumer. `None` leaves the native client's default.
    pub prefetch: Option<u32>,
    pub acks: Acks,
    pub course: Course,
    /// The workload whose rate this one's is compared with.
    pub baseline: Option<&'static str>,
    /// Systems that run it only if it is requested by name, because it takes long.
    pub skipped_on: &'static [System],
}

/// How messages reach the queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// Through the default exchange, to each queue in rotation.
    RoundRobin,
    /// Through the default exchange, from each producer to one queue. Producers share a queue only
    /// if there are more producers than queues.
    OwnQueue,
    /// Through a topic exchange to one queue, with this many routing keys in rotation.
    Topic { keys: usize },
    /// The same with a new routing key for every message.
    TopicNewKeys,
    /// Through a fanout exchange to every queue.
    Fanout,
}

/// How a consumer acks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// One ack for all deliveries that have arrived, up to [`ACKS_MAX`].
    Batched,
    /// One ack per message, without waiting for its outcome.
    Each,
    /// Through the native client's `Worker`, which runs a handler per message.
    Worker,
}

/// The phases of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    /// As fast as the windows allow, for a fixed time.
    TopSpeed,
    /// The same, and then half of that rate. Latency counts from when a message was due.
    HalfSpeed,
    /// Fill the queue without a consumer, then drain it without a producer.
    FillThenDrain,
    /// The same, but only the drain is measured.
    Drain,
    /// Leave a new cluster `idle`, send `bytes` through it, and repeat that amount after a warm-up.
    ColdStart { bytes: usize, idle: Duration },
    /// Add one binding per routing key, one after another. Then check each with a message.
    Bind,
    /// One message every 10 ms, timed from its publish to its delivery, while the workload `beside`
    /// runs at top speed on other queues and threads.
    Probe { beside: Option<&'static str> },
    /// One transient request at a time, answered by direct reply-to.
    Rpc,
    /// Drain a backlog with `basic.get` and one ack per message.
    Poll,
}

impl Course {
    /// Whether its main figure is the time from a publish to a delivery.
    #[must_use]
    pub fn times_arrivals(self) -> bool {
        matches!(self, Course::Probe { .. } | Course::Rpc)
    }
}

/// An exchange that workloads share. Deleting a queue removes its bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exchange {
    Topic,
    Fanout,
}

impl Exchange {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Exchange::Topic => "bench.topic",
            Exchange::Fanout => "bench.fanout",
        }
    }
}

/// The binding key that matches every [`topic_key`].
pub const TOPIC_PATTERN: &str = "order.*.created";

/// The routing key with this index in a topic workload.
#[must_use]
pub fn topic_key(index: usize) -> String {
    format!("order.{index}.created")
}

impl Workload {
    /// Looks up a workload. The error lists the valid names.
    pub fn named(name: &str) -> Result<Workload, String> {
        let found = WORKLOADS.iter().find(|workload| workload.name == name);
        found.copied().ok_or_else(|| {
            let names: Vec<&str> = WORKLOADS.iter().map(|workload| workload.name).collect();
            format!("unknown workload; choose from {}", names.join(", "))
        })
    }

    /// Whether `system` is able to run this workload.
    pub fn runs_on(&self, system: System) -> bool {
        let is_basic = self.routing == Routing::RoundRobin && self.acks == Acks::Batched;
        let is_timed = matches!(self.course, Course::TopSpeed | Course::HalfSpeed);
        match system {
            // The trial `streams` measures native readers.
            System::Bellwether => {
                !self.is_stream && !matches!(self.course, Course::Rpc | Course::Poll)
            }
            System::BellwetherAmqp | System::RabbitMq => self.acks != Acks::Worker,
            System::RabbitMqClassic => self.acks != Acks::Worker && !self.is_stream,
            System::NatsSyncing | System::Nats => {
                is_basic && (is_timed || self.course == Course::FillThenDrain)
            }
            // Smaller messages do not load the disk.
            System::Files => is_basic && is_timed && self.queues == 1 && self.payload >= 1024,
        }
    }

    /// The exchange to publish to, or `None` for the default exchange.
    pub fn exchange(&self) -> Option<Exchange> {
        match self.routing {
            Routing::RoundRobin | Routing::OwnQueue => None,
            Routing::Topic { .. } | Routing::TopicNewKeys => Some(Exchange::Topic),
            Routing::Fanout => Some(Exchange::Fanout),
        }
    }

    /// The queues to which a producer sends.
    pub fn targets<'a>(&self, producer: usize, queues: &'a [Queue]) -> &'a [Queue] {
        let own = producer % self.queues;
        if self.routing == Routing::OwnQueue { &queues[own..=own] } else { queues }
    }

    /// The routing keys that a producer can prepare, by index. A higher index is a [`topic_key`].
    pub fn routing_keys(&self, queues: &[Queue]) -> Vec<String> {
        match self.routing {
            Routing::RoundRobin | Routing::OwnQueue => {
                queues.iter().map(|queue| queue.name.clone()).collect()
            }
            Routing::Topic { keys } => (0..keys).map(topic_key).collect(),
            Routing::TopicNewKeys | Routing::Fanout => vec![topic_key(0)],
        }
    }

    /// For a producer's `message`-th message: the index of its routing key, and its sequence number
    /// among that producer's messages in its queue.
    pub fn place(&self, producer: usize, message: u64) -> (usize, u64) {
        let queues = self.queues as u64;
        match self.routing {
            Routing::RoundRobin => {
                (((producer as u64 + message) % queues) as usize, message / queues)
            }
            Routing::Topic { keys } => (message as usize % keys, message),
            Routing::TopicNewKeys => (message as usize, message),
            Routing::OwnQueue | Routing::Fanout => (0, message),
        }
    }

    /// How many of a producer's first `sent` messages go to `queue`.
    pub fn share(&self, producer: usize, sent: u64, queue: usize) -> u64 {
        if self.routing == Routing::OwnQueue && producer % self.queues != queue {
            return 0;
        }
        if self.routing != Routing::RoundRobin {
            return sent;
        }
        let queues = self.queues as u64;
        // The last, incomplete rotation starts at queue `producer`.
        let position = (queue as u64 + queues - producer as u64 % queues) % queues;
        sent / queues + u64::from(position < sent % queues)
    }

    /// How many deliveries `sent` messages cause.
    pub fn deliveries(&self, sent: u64) -> u64 {
        if self.routing == Routing::Fanout { sent * self.queues as u64 } else { sent }
    }

    /// The most deliveries that a consumer acks together.
    pub fn acks_max(&self) -> usize {
        match self.acks {
            Acks::Batched => ACKS_MAX,
            Acks::Each | Acks::Worker => 1,
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_expects_exactly_the_messages_sent_to_it() {
        for (queues, sent) in [(1, 7), (10, 0), (10, 3), (10, 27), (50, 1234)] {
            let workload = Workload { queues, ..ONE_KIB };
            for producer in [0, 1, 3, 57] {
                let mut counts = vec![0; queues];
                for message in 0..sent {
                    let (queue, number) = workload.place(producer, message);
                    assert_eq!(number, counts[queue], "numbers have no gaps");
                    counts[queue] += 1;
                }
                let shares: Vec<u64> =
                    (0..queues).map(|queue| workload.share(producer, sent, queue)).collect();
                assert_eq!(shares, counts);
            }
        }
    }

    #[test]
    fn topic_keys_rotate_or_never_repeat() {
        let place = |name, message| Workload::named(name).unwrap().place(0, message);
        assert_eq!(place("topic-1-key", 205), (0, 205));
        assert_eq!(place("topic-100-keys", 205), (5, 205));
        assert_eq!(place("topic-new-keys", 205), (205, 205));
    }

    #[test]
    fn only_its_own_queue_expects_the_messages_of_a_producer() {
        let own = Workload::named("50-producers").unwrap();
        assert_eq!((own.share(3, 7, 3), own.share(3, 7, 4), own.deliveries(7)), (7, 0, 7));
    }

    #[test]
    fn every_queue_of_a_fanout_expects_every_message() {
        let fanout = Workload::named("fanout-10").unwrap();
        assert_eq!((fanout.share(0, 7, 9), fanout.deliveries(7)), (7, 70));
    }
}
