//! The list of goals. In a label, "÷" introduces what the value is relative to.

use super::{Bound, Goal, Lookup, Section};
use crate::churn;
use crate::measured::Measured;
use crate::summary::Medians;
use crate::system::System::{
    self, Bellwether, BellwetherAmqp, Files, Nats, NatsSyncing, RabbitMq, RabbitMqClassic,
};
use crate::trials::{Trial, worst};

pub(super) const SECTIONS: &[Section] = &[
    Section { title: "Application workloads", systems: &System::WITH_GOALS, goals: APPLICATIONS },
    Section { title: "Throughput, latency and CPU", systems: &[Bellwether], goals: THROUGHPUT },
    Section { title: "Scale and failover", systems: &[Bellwether], goals: TRIALS },
    Section { title: "Scheduled messages and groups", systems: &[Bellwether], goals: FEATURES },
    Section { title: "Streams", systems: &[Bellwether], goals: STREAMS },
    Section {
        title: "Latency and round trips",
        systems: &[BellwetherAmqp, Bellwether, RabbitMq, RabbitMqClassic],
        goals: ROUND_TRIPS,
    },
    Section { title: "AMQP", systems: &[BellwetherAmqp, RabbitMq], goals: AMQP },
];

const APPLICATIONS: &[Goal] = &[
    at_least(0.85, "Topic exchange, 100 keys ÷ one key", |m, s| {
        m.of_baseline(s, "topic-100-keys")
    }),
    at_least(0.8, "Topic exchange, new keys ÷ one key", |m, s| m.of_baseline(s, "topic-new-keys")),
    at_least(0.9, "50 queues ÷ one queue", |m, s| m.of_baseline(s, "50-queues")),
    at_least(0.75, "A producer for each of 50 queues ÷ one queue", |m, s| {
        m.of_baseline(s, "50-producers")
    }),
    at_least(0.2, "1,024 queues ÷ one queue", |m, s| m.of_baseline(s, "1024-queues")),
    at_least(0.2, "Fanout to 10 queues ÷ one queue", |m, s| m.of_baseline(s, "fanout-10")),
    at_least(0.75, "One queue ÷ three synced files", |m, s| {
        m.rate_ratio((s, "1k"), (Files, "1k"))
    }),
    at_least(0.9, "First 500 MB, after 12 s idle ÷ warm cluster", |m, s| {
        let cold = m.medians(s, "cold-start")?;
        Some(cold.messages_per_second / cold.warm_per_second?)
    }),
    at_least(3.3, "One message at a time: times as fast as RabbitMQ, p50", |m, s| {
        m.versus(RabbitMq, s, "single", |it| Some(it.confirm_p50_ms))
    }),
    at_least(3.0, "Prefetch 1 ÷ RabbitMQ", |m, s| m.versus(s, RabbitMq, "prefetch-1", rate)),
    at_least(3.0, "Prefetch 10 ÷ RabbitMQ", |m, s| m.versus(s, RabbitMq, "prefetch-10", rate)),
    at_least(0.5, "`Consumer::worker` ÷ one queue", |m, s| m.of_baseline(s, "handler")),
    // Linear time gives 1, and the rest is room for noise. Purely quadratic time gives 19.
    at_most(1.5, "5,000 bindings: last 500 ÷ first 500, time", |m, s| {
        m.medians(s, "bindings")?.bind_slowdown
    }),
    at_most(1.0, "5,000 bindings: total time ÷ RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "bindings", |it| it.bind_total_seconds)
    }),
];

const THROUGHPUT: &[Goal] = &[
    at_least(10.0, "1 KiB ÷ RabbitMQ", |m, s| m.versus(s, RabbitMq, "1k", rate)),
    at_least(10.0, "1 KiB ÷ syncing NATS", |m, s| m.versus(s, NatsSyncing, "1k", rate)),
    at_least(5.0, "1 KiB ÷ default NATS", |m, s| m.versus(s, Nats, "1k", rate)),
    at_least(20.0, "100 B ÷ RabbitMQ", |m, s| m.versus(s, RabbitMq, "100b", rate)),
    at_least(15.0, "100 B ÷ syncing NATS", |m, s| m.versus(s, NatsSyncing, "100b", rate)),
    at_least(7.0, "100 B ÷ default NATS", |m, s| m.versus(s, Nats, "100b", rate)),
    at_least(15.0, "50 queues ÷ RabbitMQ", |m, s| m.versus(s, RabbitMq, "50-queues", rate)),
    at_least(0.5, "64 KiB ÷ three synced files", |m, s| m.versus(s, Files, "64k", rate)),
    at_least(0.6, "1,000 producers ÷ one, 100 B", |m, s| m.of_baseline(s, "1000-connections")),
    at_least(10.0, "Filling a backlog ÷ RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "backlog", |it| it.in_per_second)
    }),
    at_least(5.0, "Draining a backlog ÷ RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "backlog", |it| it.out_per_second)
    }),
    at_most(15.0, "Half rate: confirm p99, ms", |m, s| {
        m.medians(s, "half-speed").map(|it| it.confirm_p99_ms)
    }),
    at_most(10.0, "Half rate: confirm p99 ÷ p50", |m, s| {
        m.medians(s, "half-speed").map(|it| it.confirm_p99_ms / it.confirm_p50_ms)
    }),
    at_most(18.0, "CPU µs per 1 KiB message", |m, s| Some(m.medians(s, "1k")?.cpu_us_per_message)),
    at_most(8.0, "CPU µs per 100 B message", |m, s| {
        Some(m.medians(s, "100b")?.cpu_us_per_message)
    }),
];

const TRIALS: &[Goal] = &[
    at_most(300.0, "10 million waiting: MiB per broker", |m, _| {
        worst(m.reports, Trial::Waiting, &["resident_mib", "resident_mib_after_restart"])
    }),
    at_most(5.0, "10 million waiting: seconds to restart", |m, _| {
        seconds(m, Trial::Waiting, "restart_ms")
    }),
    at_least(0.8, "10 million waiting: another queue's rate ÷ normal", |m, _| {
        worst(m.reports, Trial::Waiting, &["beside_share"])
    }),
    at_most(2.0, "10,000 queues: idle CPU per broker, % of a core", |m, _| {
        worst(m.reports, Trial::Queues, &["idle_cpu_percent"])
    }),
    at_most(30.0, "10,000 queues: seconds to declare", |m, _| {
        seconds(m, Trial::Queues, "declared_ms")
    }),
    at_most(3.0, "10,000 queues: seconds for half to fail over", |m, _| {
        seconds(m, Trial::Queues, "led_again_ms")
    }),
    at_most(100.0, "Leader killed 20 times: median confirm pause, ms", |m, _| {
        worst(m.reports, Trial::KilledLeader, &["confirm_gap_median_ms"])
    }),
];

const FEATURES: &[Goal] = &[
    at_most(300.0, "10 million scheduled: added MiB per broker", |m, _| {
        worst(m.reports, Trial::Scheduled, &["growth_mib", "growth_mib_after_load"])
    }),
    at_least(0.9, "10 million scheduled: another queue's rate ÷ normal", |m, _| {
        worst(m.reports, Trial::Scheduled, &["beside_share"])
    }),
    at_least(0.6, "Publishing with random delays ÷ plain", |m, _| {
        worst(m.reports, Trial::Scheduled, &["publish_share"])
    }),
    at_most(20.0, "A tenth of the top rate: lateness p99 minus confirm p99, ms", |m, _| {
        worst(m.reports, Trial::Scheduled, &["lateness_over_confirm_p99_ms"])
    }),
    at_least(0.5, "1,000 active groups ÷ plain queue", |m, _| {
        worst(m.reports, Trial::Groups, &["rate_share"])
    }),
    at_most(500.0, "10 million in a million groups: added MiB per broker", |m, _| {
        worst(m.reports, Trial::Groups, &["growth_mib", "growth_mib_after_failover"])
    }),
    at_most(1.0, "10 million in a million groups: seconds to fail over", |m, _| {
        seconds(m, Trial::Groups, "failover_ms")
    }),
];

const STREAMS: &[Goal] = &[
    at_least(0.9, "Publishing ÷ a queue", |m, _| of_streams(m, "publish_share")),
    at_least(1.0, "Publishing over AMQP ÷ syncing NATS", |m, _| {
        m.versus(BellwetherAmqp, NatsSyncing, "stream", |it| it.in_per_second)
    }),
    at_least(0.4, "Ten live readers ÷ one", |m, _| of_streams(m, "ten_readers_share")),
    at_least(1.0, "Replay over AMQP ÷ RabbitMQ", |m, _| {
        m.versus(BellwetherAmqp, RabbitMq, "stream", |it| it.out_per_second)
    }),
    at_least(0.7, "A queue beside a replay ÷ alone", |m, _| of_streams(m, "beside_replay_share")),
    // A queue that missed the cache would add its own reads.
    at_most(1.1, "Beside that queue: bytes read ÷ replayed", |m, _| {
        of_streams(m, "read_per_replayed_byte")
    }),
    at_most(2.2, "Bytes written per retained byte", |m, _| of_streams(m, "write_amplification")),
    at_most(2.0, "Ten times the size: memory ÷ before", |m, _| of_streams(m, "memory_growth")),
    at_most(2.0, "Ten times the size: restart time ÷ before", |m, _| {
        of_streams(m, "restart_growth")
    }),
    at_most(2.0, "Ten times the size: seek time ÷ before", |m, _| of_streams(m, "seek_growth")),
    // The rest is record headers.
    at_most(1.1, "A returning follower: bytes fetched ÷ missed", |m, _| {
        of_streams(m, "fetched_share")
    }),
];

const ROUND_TRIPS: &[Goal] = &[
    at_most(8.0, "A quiet queue beside 50 busy ones: p50 ÷ idle p50", |m, s| {
        of_idle(m, s, m.medians(s, "quiet-beside-bulk")?.arrival_p50_ms)
    }),
    at_most(25.0, "The same: p99 ÷ idle p50", |m, s| {
        of_idle(m, s, m.medians(s, "quiet-beside-bulk")?.arrival_p99_ms)
    }),
    at_most(5.0, "A quiet queue beside 200 handlers: p50 ÷ idle p50", |m, s| {
        of_idle(m, s, m.medians(s, "quiet-beside-200")?.arrival_p50_ms)
    }),
    at_most(1.0, "Request and reply: p50 ÷ classic queues", |m, s| {
        m.versus(s, RabbitMqClassic, "rpc", |it| Some(it.arrival_p50_ms))
    }),
    at_least(1.0, "`basic.get` ÷ classic queues", |m, s| {
        m.versus(s, RabbitMqClassic, "poll", rate)
    }),
    at_least(4.0, "200 handlers ÷ classic queues", |m, s| {
        m.versus(s, RabbitMqClassic, "200-handlers", rate)
    }),
];

const AMQP: &[Goal] = &[
    at_least(0.7, "50 queues ÷ one queue", |m, s| m.of_baseline(s, "50-queues")),
    at_least(4.0, "Rate on one queue ÷ RabbitMQ", |m, s| m.versus(s, RabbitMq, "1k", rate)),
    at_least(8.0, "Rate on 50 queues ÷ RabbitMQ", |m, s| m.versus(s, RabbitMq, "50-queues", rate)),
    at_most(0.1, "Server CPU per message, one queue ÷ RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "1k", |it| Some(it.servers_cpu_us_per_message))
    }),
    at_most(0.1, "Server CPU per message, 50 queues ÷ RabbitMQ", |m, s| {
        m.versus(s, RabbitMq, "50-queues", |it| Some(it.servers_cpu_us_per_message))
    }),
    at_least(2.0, "Connect-publish-close cycles ÷ RabbitMQ", |m, s| {
        churn_ratio(m, s, "connect_publish_close_per_second")
    }),
    at_least(2.0, "Declare-bind-delete cycles ÷ RabbitMQ", |m, s| {
        churn_ratio(m, s, "declare_bind_delete_per_second")
    }),
    at_most(30.0, "KiB per idle connection", |m, s| {
        churn::figure(m.reports, s, "idle_connection_kib")
    }),
];

const fn at_least(limit: f64, what: &'static str, value: Lookup) -> Goal {
    Goal { what, bound: Bound::AtLeast(limit), value }
}

const fn at_most(limit: f64, what: &'static str, value: Lookup) -> Goal {
    Goal { what, bound: Bound::AtMost(limit), value }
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
