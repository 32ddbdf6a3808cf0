//! The list of workloads.

use std::time::Duration;

use super::{Acks, Course, Routing, Workload};
use crate::system::System;

const KIB: usize = 1024;

/// The reference workload. The others state how they differ from it.
pub const ONE_KIB: Workload = Workload {
    name: "1k",
    what: "1 KiB, one queue, window 1,000",
    payload: KIB,
    producers: 1,
    queues: 1,
    is_stream: false,
    routing: Routing::RoundRobin,
    window: 1000,
    prefetch: Some(2000),
    acks: Acks::Batched,
    course: Course::TopSpeed,
    baseline: None,
    skipped_on: &[],
};

const QUIET: Workload = Workload {
    name: "quiet",
    what: "A quiet queue on an idle cluster",
    window: 100,
    prefetch: Some(10),
    acks: Acks::Each,
    course: Course::Probe { beside: None },
    ..ONE_KIB
};

/// All workloads, in the order in which they run.
pub const WORKLOADS: &[Workload] = &[
    Workload {
        name: "cold-start",
        what: "A new cluster's first 500 MB (at most 20 s), after 12 s idle",
        // A new Bellwether broker prepares journal segments while it is idle.
        course: Course::ColdStart { bytes: 500_000_000, idle: Duration::from_secs(12) },
        skipped_on: &[System::BellwetherAmqp, System::RabbitMq],
        ..ONE_KIB
    },
    ONE_KIB,
    Workload {
        name: "64k",
        what: "64 KiB, window 100",
        payload: 64 * KIB,
        window: 100,
        prefetch: Some(200),
        ..ONE_KIB
    },
    Workload {
        name: "100b",
        what: "100 B, window 2,000",
        payload: 100,
        window: 2000,
        prefetch: Some(4000),
        ..ONE_KIB
    },
    Workload {
        name: "1000-connections",
        what: "100 B, 1,000 producers, window 100",
        payload: 100,
        producers: 1000,
        window: 100,
        prefetch: Some(4000),
        baseline: Some("100b"),
        ..ONE_KIB
    },
    Workload { name: "single", what: "One message at a time", window: 1, ..ONE_KIB },
    Workload {
        name: "half-speed",
        what: "Half of the system's top rate",
        // The rate is the limit. A smaller window would hide how long messages wait.
        window: 100_000,
        course: Course::HalfSpeed,
        ..ONE_KIB
    },
    QUIET,
    Workload {
        name: "quiet-beside-bulk",
        what: "A quiet queue beside 50 busy queues",
        course: Course::Probe { beside: Some("50-queues") },
        ..QUIET
    },
    Workload {
        name: "quiet-beside-200",
        what: "A quiet queue beside 200 producers with window 1",
        course: Course::Probe { beside: Some("200-handlers") },
        ..QUIET
    },
    Workload { name: "rpc", what: "A request and its direct reply", course: Course::Rpc, ..QUIET },
    Workload { name: "poll", what: "Draining with `basic.get`", course: Course::Poll, ..ONE_KIB },
    Workload {
        name: "200-handlers",
        what: "200 producers with window 1, 20 queues, one ack per message",
        producers: 200,
        queues: 20,
        window: 1,
        prefetch: Some(20),
        acks: Acks::Each,
        ..ONE_KIB
    },
    Workload {
        name: "prefetch-1",
        what: "Draining with prefetch 1, one ack per message",
        prefetch: Some(1),
        acks: Acks::Each,
        course: Course::Drain,
        ..ONE_KIB
    },
    Workload {
        name: "prefetch-10",
        what: "Draining with prefetch 10, one ack per message",
        prefetch: Some(10),
        acks: Acks::Each,
        course: Course::Drain,
        ..ONE_KIB
    },
    Workload {
        name: "topic-100-keys",
        what: "Topic exchange, 100 keys in rotation",
        routing: Routing::Topic { keys: 100 },
        baseline: Some("topic-1-key"),
        ..ONE_KIB
    },
    Workload {
        name: "topic-1-key",
        what: "Topic exchange, one key",
        routing: Routing::Topic { keys: 1 },
        ..ONE_KIB
    },
    Workload {
        name: "topic-new-keys",
        what: "Topic exchange, a new key per message",
        routing: Routing::TopicNewKeys,
        baseline: Some("topic-1-key"),
        ..ONE_KIB
    },
    Workload {
        name: "handler",
        what: "`Consumer::worker`, 16 handlers, default prefetch",
        prefetch: None,
        acks: Acks::Worker,
        baseline: Some("1k"),
        ..ONE_KIB
    },
    Workload {
        name: "50-queues",
        what: "50 queues in rotation, 4 producers",
        queues: 50,
        producers: 4,
        baseline: Some("1k"),
        ..ONE_KIB
    },
    Workload {
        name: "50-producers",
        what: "50 queues, each with its own producer, window 80",
        queues: 50,
        producers: 50,
        routing: Routing::OwnQueue,
        window: 80,
        baseline: Some("1k"),
        ..ONE_KIB
    },
    Workload {
        name: "fanout-10",
        what: "Fanout to 10 queues, messages published",
        queues: 10,
        routing: Routing::Fanout,
        baseline: Some("1k"),
        ..ONE_KIB
    },
    Workload {
        name: "1024-queues",
        what: "1,024 queues in rotation, 4 producers",
        queues: 1024,
        producers: 4,
        baseline: Some("1k"),
        skipped_on: &[System::RabbitMq, System::NatsSyncing, System::Nats],
        ..ONE_KIB
    },
    Workload {
        name: "bindings",
        what: "5,000 topic bindings added to one queue",
        routing: Routing::Topic { keys: 5000 },
        course: Course::Bind,
        ..ONE_KIB
    },
    Workload {
        name: "backlog",
        what: "A backlog of a million messages (at most 20 s of filling)",
        course: Course::FillThenDrain,
        ..ONE_KIB
    },
    Workload {
        name: "stream",
        what: "A stream of a million messages (at most 20 s of filling)",
        is_stream: true,
        course: Course::FillThenDrain,
        ..ONE_KIB
    },
];
