//! The rows of the ratio tables. "A, relative to B" in a label means A divided by B.

use super::{Lookup, Row, Section};
use crate::churn;
use crate::measured::Measured;
use crate::summary::Medians;
use crate::system::System::{
    self, Bellwether, BellwetherAmqp, Files, Nats, NatsSyncing, RabbitMq, RabbitMqClassic,
};
use crate::trials::{Trial, worst};

pub(super) const SECTIONS: &[Section] = &[
    Section { title: "Application workloads", systems: &System::WITH_RATIOS, rows: APPLICATIONS },
    Section { title: "Throughput, latency and CPU", systems: &[Bellwether], rows: THROUGHPUT },
    Section { title: "Scale and failover", systems: &[Bellwether], rows: TRIALS },
    Section { title: "Scheduled messages and groups", systems: &[Bellwether], rows: FEATURES },
    Section { title: "Streams", systems: &[Bellwether], rows: STREAMS },
    Section {
        title: "Latency and round trips",
        systems: &[BellwetherAmqp, Bellwether, RabbitMq, RabbitMqClassic],
        rows: ROUND_TRIPS,
    },
    Section { title: "AMQP", systems: &[BellwetherAmqp, RabbitMq], rows: AMQP },
];

const APPLICATIONS: &[Row] = &[
    row("Rate with 100 routing keys, relative to one key", |m, s| {
        m.of_baseline(s, "topic-100-keys")
    }),
    row("Rate with a new routing key per message, relative to one key", |m, s| {
        m.of_baseline(s, "topic-new-keys")
    }),
    row("Rate on 50 queues, relative to one queue", |m, s| m.of_baseline(s, "50-queues")),
    row("Rate with a producer for each of 50 queues, relative to one queue", |m, s| {
        m.of_baseline(s, "50-producers")
    }),
    row("Rate on 1,024 queues, relative to one queue", |m, s| m.of_baseline(s, "1024-queues")),
    row("Rate of a fanout to 10 queues, relative to one queue", |m, s| {
        m.of_baseline(s, "fanout-10")
    }),
    row("Rate at 1 KiB, relative to writing three synced files", |m, s| {
        m.rate_ratio((s, "1k"), (Files, "1k"))
    }),
    row("Rate of a new cluster's first 500 MB, relative to a warm cluster", |m, s| {
        let cold = m.medians(s, "cold-start")?;
        Some(cold.messages_per_second / cold.warm_per_second?)
    }),
    row("Median time to confirm a single message, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "single", |it| Some(it.confirm_p50_ms))
    }),
    row("Rate with prefetch 1, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "prefetch-1", rate)
    }),
    row("Rate with prefetch 10, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "prefetch-10", rate)
    }),
    row("Rate of `Consumer::worker`, relative to a plain consumer", |m, s| {
        m.of_baseline(s, "handler")
    }),
    // Linear time gives 1, and purely quadratic time gives 19.
    row("Time to add the last 500 of 5,000 bindings, relative to the first 500", |m, s| {
        m.medians(s, "bindings")?.bind_slowdown
    }),
    row("Time to add 5,000 bindings, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "bindings", |it| it.bind_total_seconds)
    }),
];

const THROUGHPUT: &[Row] = &[
    row("Rate at 1 KiB, relative to RabbitMQ", |m, s| m.versus(s, RabbitMq, "1k", rate)),
    row("Rate at 1 KiB, relative to syncing NATS", |m, s| m.versus(s, NatsSyncing, "1k", rate)),
    row("Rate at 1 KiB, relative to default NATS", |m, s| m.versus(s, Nats, "1k", rate)),
    row("Rate at 100 B, relative to RabbitMQ", |m, s| m.versus(s, RabbitMq, "100b", rate)),
    row("Rate at 100 B, relative to syncing NATS", |m, s| m.versus(s, NatsSyncing, "100b", rate)),
    row("Rate at 100 B, relative to default NATS", |m, s| m.versus(s, Nats, "100b", rate)),
    row("Rate on 50 queues, relative to RabbitMQ", |m, s| m.versus(s, RabbitMq, "50-queues", rate)),
    row("Rate at 64 KiB, relative to writing three synced files", |m, s| {
        m.versus(s, Files, "64k", rate)
    }),
    row("Rate of 1,000 producers at 100 B, relative to one producer", |m, s| {
        m.of_baseline(s, "1000-connections")
    }),
    row("Rate of filling a backlog, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "backlog", |it| it.in_per_second)
    }),
    row("Rate of draining a backlog, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "backlog", |it| it.out_per_second)
    }),
    row("p99 confirm latency at half the top rate, ms", |m, s| {
        m.medians(s, "half-speed").map(|it| it.confirm_p99_ms)
    }),
    row("p99 confirm latency at half the top rate, relative to the median", |m, s| {
        m.medians(s, "half-speed").map(|it| it.confirm_p99_ms / it.confirm_p50_ms)
    }),
    row("CPU µs per 1 KiB message", |m, s| Some(m.medians(s, "1k")?.cpu_us_per_message)),
    row("CPU µs per 100 B message", |m, s| Some(m.medians(s, "100b")?.cpu_us_per_message)),
];

const TRIALS: &[Row] = &[
    row("Backlog of 10 million: MiB per broker", |m, _| {
        worst(m.reports, Trial::Waiting, &["resident_mib", "resident_mib_after_restart"])
    }),
    row("Backlog of 10 million: seconds to restart", |m, _| {
        seconds(m, Trial::Waiting, "restart_ms")
    }),
    row("Rate beside a backlog of 10 million, relative to no backlog", |m, _| {
        worst(m.reports, Trial::Waiting, &["beside_share"])
    }),
    row("10,000 queues: idle CPU per broker, % of a core", |m, _| {
        worst(m.reports, Trial::Queues, &["idle_cpu_percent"])
    }),
    row("10,000 queues: seconds to declare", |m, _| seconds(m, Trial::Queues, "declared_ms")),
    row("10,000 queues: seconds for half to fail over", |m, _| {
        seconds(m, Trial::Queues, "led_again_ms")
    }),
    row("Leader killed 20 times: median confirm pause, ms", |m, _| {
        worst(m.reports, Trial::KilledLeader, &["confirm_gap_median_ms"])
    }),
];

const FEATURES: &[Row] = &[
    row("10 million scheduled messages: added MiB per broker", |m, _| {
        worst(m.reports, Trial::Scheduled, &["growth_mib", "growth_mib_after_load"])
    }),
    row("Rate beside 10 million scheduled messages, relative to none", |m, _| {
        worst(m.reports, Trial::Scheduled, &["beside_share"])
    }),
    row("Publish rate with random delays, relative to no delays", |m, _| {
        worst(m.reports, Trial::Scheduled, &["publish_share"])
    }),
    row("p99 lateness minus p99 confirm latency at 10% load, ms", |m, _| {
        worst(m.reports, Trial::Scheduled, &["lateness_over_confirm_p99_ms"])
    }),
    row("Rate with 1,000 active groups, relative to a plain queue", |m, _| {
        worst(m.reports, Trial::Groups, &["rate_share"])
    }),
    row("10 million messages in a million groups: added MiB per broker", |m, _| {
        worst(m.reports, Trial::Groups, &["growth_mib", "growth_mib_after_failover"])
    }),
    row("10 million messages in a million groups: seconds to fail over", |m, _| {
        seconds(m, Trial::Groups, "failover_ms")
    }),
];

const STREAMS: &[Row] = &[
    row("Publish rate, relative to a queue", |m, _| of_streams(m, "publish_share")),
    row("Publish rate over AMQP, relative to syncing NATS", |m, _| {
        m.versus(BellwetherAmqp, NatsSyncing, "stream", |it| it.in_per_second)
    }),
    row("Rate with ten live readers, relative to one reader", |m, _| {
        of_streams(m, "ten_readers_share")
    }),
    row("Replay rate over AMQP, relative to RabbitMQ", |m, _| {
        m.versus(BellwetherAmqp, RabbitMq, "stream", |it| it.out_per_second)
    }),
    row("Rate of a queue during a replay, relative to no replay", |m, _| {
        of_streams(m, "beside_replay_share")
    }),
    // A queue that missed the cache would add its own reads.
    row("Bytes read from disk per replayed byte", |m, _| of_streams(m, "read_per_replayed_byte")),
    row("Bytes written per retained byte", |m, _| of_streams(m, "write_amplification")),
    row("Memory with a 5 GiB stream, relative to 500 MiB", |m, _| of_streams(m, "memory_growth")),
    row("Restart time with a 5 GiB stream, relative to 500 MiB", |m, _| {
        of_streams(m, "restart_growth")
    }),
    row("Seek time in a 5 GiB stream, relative to 500 MiB", |m, _| of_streams(m, "seek_growth")),
    // Record headers put this above 1.
    row("Bytes that a returning follower fetches per missed byte", |m, _| {
        of_streams(m, "fetched_share")
    }),
];

const ROUND_TRIPS: &[Row] = &[
    row("Median latency beside 50 busy queues, relative to the idle median", |m, s| {
        of_idle(m, s, m.medians(s, "quiet-beside-bulk")?.arrival_p50_ms)
    }),
    row("p99 latency beside 50 busy queues, relative to the idle median", |m, s| {
        of_idle(m, s, m.medians(s, "quiet-beside-bulk")?.arrival_p99_ms)
    }),
    row("Median latency beside 200 producers, relative to the idle median", |m, s| {
        of_idle(m, s, m.medians(s, "quiet-beside-200")?.arrival_p50_ms)
    }),
    row("Median time of a request and its reply, relative to classic queues", |m, s| {
        m.versus(s, RabbitMqClassic, "rpc", |it| Some(it.arrival_p50_ms))
    }),
    row("Rate of `basic.get`, relative to classic queues", |m, s| {
        m.versus(s, RabbitMqClassic, "poll", rate)
    }),
    row("Rate of 200 producers with window 1, relative to classic queues", |m, s| {
        m.versus(s, RabbitMqClassic, "200-handlers", rate)
    }),
];

const AMQP: &[Row] = &[
    row("Rate on 50 queues, relative to one queue", |m, s| m.of_baseline(s, "50-queues")),
    row("Rate on one queue, relative to RabbitMQ", |m, s| m.versus(s, RabbitMq, "1k", rate)),
    row("Rate on 50 queues, relative to RabbitMQ", |m, s| m.versus(s, RabbitMq, "50-queues", rate)),
    row("Server CPU per message, one queue, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "1k", |it| Some(it.servers_cpu_us_per_message))
    }),
    row("Server CPU per message, 50 queues, relative to RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "50-queues", |it| Some(it.servers_cpu_us_per_message))
    }),
    row("Rate of connect-publish-close cycles, relative to RabbitMQ", |m, s| {
        churn_ratio(m, s, "connect_publish_close_per_second")
    }),
    row("Rate of declare-bind-delete cycles, relative to RabbitMQ", |m, s| {
        churn_ratio(m, s, "declare_bind_delete_per_second")
    }),
    row("Rate of concurrent durable queue cycles, relative to RabbitMQ", |m, s| {
        churn_ratio(m, s, "durable_queue_concurrent_per_second")
    }),
    row("Rate of auto-delete queue cycles, relative to RabbitMQ", |m, s| {
        churn_ratio(m, s, "auto_delete_queue_per_second")
    }),
    row("Rate of exchange cycles, relative to RabbitMQ", |m, s| {
        churn_ratio(m, s, "exchange_per_second")
    }),
    row("Rate of redeclares, relative to RabbitMQ", |m, s| {
        churn_ratio(m, s, "redeclare_per_second")
    }),
    row("KiB per idle connection", |m, s| churn::figure(m.reports, s, "idle_connection_kib")),
];

const fn row(label: &'static str, value: Lookup) -> Row {
    Row { label, value }
}

fn rate(medians: &Medians) -> Option<f64> {
    Some(medians.messages_per_second)
}

fn seconds(measured: &Measured<'_>, trial: Trial, field_ms: &str) -> Option<f64> {
    worst(measured.reports, trial, &[field_ms]).map(|ms| ms / 1e3)
}

fn of_streams(measured: &Measured<'_>, field: &str) -> Option<f64> {
    worst(measured.reports, Trial::Streams, &[field])
}

fn of_idle(measured: &Measured<'_>, system: System, ms: f64) -> Option<f64> {
    Some(ms / measured.medians(system, "quiet")?.arrival_p50_ms)
}

fn churn_ratio(measured: &Measured<'_>, system: System, field: &str) -> Option<f64> {
    let figure = |system| churn::figure(measured.reports, system, field);
    Some(figure(system)? / figure(RabbitMq)?)
}
