//! What Bellwether is to reach on a machine of two cores, and whether it did: ratios to its peers and to itself, and a few figures of its own.

use comfy_table::{Table, presets};
use serde_json::Value;

use crate::churn;
use crate::summary::{Compared, Medians};
use crate::system::System;
use crate::table::short;
use crate::trials::{Trial, worst};

/// One goal.
#[derive(Debug)]
struct Goal {
    of: &'static str,
    figure: Figure,
    bound: Bound,
}

/// Where the figure of a goal comes from.
#[derive(Debug)]
enum Figure {
    /// How many times as good as this peer in a workload: at its speed, its p50, in or out.
    TimesAsGood { workload: &'static str, at: &'static str, peer: System },
    /// The speed in a workload by that in another one, or by that of another system in the same.
    Share { workload: &'static str, of: &'static str, by: System },
    /// Of Bellwether in a workload.
    Own { workload: &'static str, unit: &'static str, figure: fn(&Medians) -> f64 },
    /// The worst of these fields of a trial's report, divided by `by`.
    Trial { trial: Trial, fields: &'static [&'static str], by: f64, unit: &'static str },
    /// Bellwether over AMQP divided by RabbitMQ, in a workload.
    Amqp { workload: &'static str, figure: fn(&Medians) -> f64 },
    /// The same for a field of the churn reports.
    ChurnRatio { field: &'static str },
    /// A field of Bellwether's churn report.
    Churn { field: &'static str, unit: &'static str },
}

#[derive(Clone, Copy, Debug)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

impl Bound {
    fn is_met(self, figure: f64) -> bool {
        match self {
            Bound::AtLeast(least) => figure >= least,
            Bound::AtMost(most) => figure <= most,
        }
    }
}

const fn times(
    of: &'static str,
    (workload, at): (&'static str, &'static str),
    peer: System,
    least: f64,
) -> Goal {
    let figure = Figure::TimesAsGood { workload, at, peer };
    Goal { of, figure, bound: Bound::AtLeast(least) }
}

const fn share(
    of: &'static str,
    workload: &'static str,
    (other, by): (&'static str, System),
    least: f64,
) -> Goal {
    Goal { of, figure: Figure::Share { workload, of: other, by }, bound: Bound::AtLeast(least) }
}

const fn own(
    of: &'static str,
    workload: &'static str,
    figure: fn(&Medians) -> f64,
    unit: &'static str,
    most: f64,
) -> Goal {
    Goal { of, figure: Figure::Own { workload, unit, figure }, bound: Bound::AtMost(most) }
}

const fn trial(
    of: &'static str,
    trial: Trial,
    fields: &'static [&'static str],
    (by, unit): (f64, &'static str),
    bound: Bound,
) -> Goal {
    Goal { of, figure: Figure::Trial { trial, fields, by, unit }, bound }
}

const fn amqp(
    of: &'static str,
    workload: &'static str,
    figure: fn(&Medians) -> f64,
    bound: Bound,
) -> Goal {
    Goal { of, figure: Figure::Amqp { workload, figure }, bound }
}

const fn churn_ratio(of: &'static str, field: &'static str, least: f64) -> Goal {
    Goal { of, figure: Figure::ChurnRatio { field }, bound: Bound::AtLeast(least) }
}

const ONE: &str = "1 KiB, 1 producer, 1 consumer, window 1000";
const SMALL: &str = "100 B, window 2000";
const FIFTY: &str = "1 KiB, 50 queues, 4 producers, 50 consumers";
const SINGLE: &str = "1 KiB, one at a time: time to a confirm, p50";
const HALF: &str = "1 KiB at half of the top speed: time to a confirm";
const CPU: &str = "processor time a message, all processes";
const WAITING: &str = "10 million of 100 B waiting";
const QUEUES: &str = "10,000 queues";
const GROWTH: &str = "growth";

const OURS: System = System::Bellwether;

const GOALS: &[Goal] = &[
    times(ONE, ("1k", "speed"), System::RabbitMq, 10.0),
    times(ONE, ("1k", "speed"), System::NatsSyncing, 10.0),
    times(ONE, ("1k", "speed"), System::Nats, 5.0),
    times(SMALL, ("100b", "speed"), System::RabbitMq, 20.0),
    times(SMALL, ("100b", "speed"), System::NatsSyncing, 15.0),
    times(SMALL, ("100b", "speed"), System::Nats, 7.0),
    times(FIFTY, ("50-queues", "speed"), System::RabbitMq, 15.0),
    share(FIFTY, "50-queues", ("1k", OURS), 0.7),
    share("64 KiB, window 100", "64k", ("64k", System::Files), 0.5),
    times(SINGLE, ("single", "p50"), System::RabbitMq, 3.0),
    times(SINGLE, ("single", "p50"), System::NatsSyncing, 3.0),
    times(SINGLE, ("single", "p50"), System::Nats, 1.0),
    own(HALF, "half-speed", |it| it.confirm_p99_ms, "ms, p99", 15.0),
    own(HALF, "half-speed", |it| it.confirm_p99_ms / it.confirm_p50_ms, "p99 by p50", 10.0),
    times("1 KiB, all in first, then out", ("backlog", "in"), System::RabbitMq, 10.0),
    times("1 KiB, all in first, then out", ("backlog", "out"), System::RabbitMq, 5.0),
    own(CPU, "1k", |it| it.cpu_us_per_message, "µs, 1 KiB", 18.0),
    own(CPU, "100b", |it| it.cpu_us_per_message, "µs, 100 B", 8.0),
    trial(
        WAITING,
        Trial::Waiting,
        &["resident_mib", "resident_mib_after_restart"],
        (1.0, "MiB a broker"),
        Bound::AtMost(300.0),
    ),
    trial(WAITING, Trial::Waiting, &["restart_ms"], (1e3, "s to serve again"), Bound::AtMost(5.0)),
    trial(
        QUEUES,
        Trial::Queues,
        &["idle_cpu_percent"],
        (1.0, "% of a core a broker, idle"),
        Bound::AtMost(2.0),
    ),
    trial(QUEUES, Trial::Queues, &["declared_ms"], (1e3, "s to declare them"), Bound::AtMost(30.0)),
    trial(
        QUEUES,
        Trial::Queues,
        &["led_again_ms"],
        (1e3, "s until led again, half of them"),
        Bound::AtMost(3.0),
    ),
    share("100 B, 1,000 producers of window 100", "1000-connections", ("100b", OURS), 0.6),
    share(GROWTH, "64-queues", ("1k", OURS), 0.8),
    share(GROWTH, "1024-queues", ("1k", OURS), 0.5),
    trial(
        GROWTH,
        Trial::Waiting,
        &["beside_share"],
        (1.0, "of the speed with none waiting, with 10 million"),
        Bound::AtLeast(0.8),
    ),
    trial(
        "leader killed, 20 times",
        Trial::KilledLeader,
        &["confirm_gap_median_ms"],
        (1.0, "ms without a confirm, median"),
        Bound::AtMost(100.0),
    ),
    amqp("AMQP, 1 KiB, 1 queue", "1k", |it| it.messages_per_second, Bound::AtLeast(4.0)),
    amqp("AMQP, 1 KiB, 50 queues", "50-queues", |it| it.messages_per_second, Bound::AtLeast(8.0)),
    amqp("AMQP, server CPU, 1 queue", "1k", |it| it.servers_cpu_us_per_message, Bound::AtMost(0.1)),
    amqp(
        "AMQP, server CPU, 50 queues",
        "50-queues",
        |it| it.servers_cpu_us_per_message,
        Bound::AtMost(0.1),
    ),
    churn_ratio("AMQP, connect-publish-close cycles", "connect_publish_close_per_second", 2.0),
    churn_ratio("AMQP, declare-bind-delete cycles", "declare_bind_delete_per_second", 2.0),
    Goal {
        of: "AMQP, idle connection",
        figure: Figure::Churn { field: "idle_connection_kib", unit: "KiB" },
        bound: Bound::AtMost(30.0),
    },
];

/// A row for each goal, whether there is a figure for it or not.
pub fn table(compared: &[Compared], trials: &[Value]) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::ASCII_MARKDOWN);
    table.set_header(["", "goal", "seen", "met"]);
    for goal in GOALS {
        let seen = goal.figure.of(compared, trials);
        let met = seen.map_or("not measured", |seen| match goal.bound.is_met(seen) {
            true => "yes",
            false => "NO",
        });
        table.add_row([
            goal.of.to_owned(),
            goal.words(),
            seen.map(short).unwrap_or_default(),
            met.to_owned(),
        ]);
    }
    table
}

impl Goal {
    fn words(&self) -> String {
        let bound = match self.bound {
            Bound::AtLeast(least) => format!("≥ {least}"),
            Bound::AtMost(most) => format!("≤ {most}"),
        };
        match &self.figure {
            Figure::TimesAsGood { at: "speed" | "p50", peer, .. } => {
                format!("{bound} × {}", peer.name())
            }
            Figure::TimesAsGood { at, peer, .. } => format!("{at} {bound} × {}", peer.name()),
            Figure::Share { workload, of, by } if workload == of => {
                format!("{bound} × {}", by.name())
            }
            Figure::Share { workload, of, .. } => format!("{workload} {bound} × {of}"),
            Figure::Amqp { .. } | Figure::ChurnRatio { .. } => format!("{bound} × RabbitMQ"),
            Figure::Own { unit, .. } | Figure::Trial { unit, .. } | Figure::Churn { unit, .. } => {
                format!("{bound} {unit}")
            }
        }
    }
}

impl Figure {
    fn of(&self, compared: &[Compared], trials: &[Value]) -> Option<f64> {
        let medians = |workload: &str, system: System| {
            let compared = compared.iter().find(|one| one.workload == workload)?;
            compared.systems.get(&system).filter(|medians| medians.runs > 0)
        };
        match *self {
            Figure::TimesAsGood { workload, at, peer } => {
                let ratios = &medians(workload, peer)?.bellwether_is;
                ratios.iter().find(|ratio| ratio.at == at).map(|ratio| ratio.times)
            }
            Figure::Share { workload, of, by } => {
                let whole = medians(of, by)?.messages_per_second;
                Some(medians(workload, OURS)?.messages_per_second / whole)
            }
            Figure::Own { workload, figure, .. } => medians(workload, OURS).map(figure),
            Figure::Trial { trial, fields, by, .. } => {
                worst(trials, trial, fields).map(|worst| worst / by)
            }
            Figure::Amqp { workload, figure } => {
                let theirs = figure(medians(workload, System::RabbitMq)?);
                Some(figure(medians(workload, System::BellwetherAmqp)?) / theirs)
            }
            Figure::ChurnRatio { field } => {
                let theirs = churn::figure(trials, System::RabbitMq, field)?;
                Some(churn::figure(trials, System::BellwetherAmqp, field)? / theirs)
            }
            Figure::Churn { field, .. } => churn::figure(trials, System::BellwetherAmqp, field),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;
    use crate::summary::Times;

    fn compared(workload: &'static str, speeds: &[(System, f64)]) -> Compared {
        let medians = |&(system, speed): &(System, f64)| {
            let messages_per_second = speed;
            let bellwether_is = vec![Times { at: "speed", times: speeds[0].1 / speed }];
            (system, Medians { runs: 1, messages_per_second, bellwether_is, ..Medians::default() })
        };
        let systems: BTreeMap<_, _> = speeds.iter().map(medians).collect();
        Compared { workload, what: workload, systems }
    }

    /// The row of the goal that begins so, without the spaces between.
    fn row(table: &Table, begins: &str) -> String {
        let rows = table.to_string();
        let rows = rows.lines().map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "));
        rows.filter(|row| row.starts_with(begins)).collect()
    }

    #[test]
    fn amqp_goals_compare_the_amqp_figures_with_rabbitmq() {
        let speeds = [(OURS, 1000.0), (System::BellwetherAmqp, 300.0), (System::RabbitMq, 100.0)];
        let (name, field) = (churn::REPORT_NAME, "declare_bind_delete_per_second");
        let report = |of: System, rate: u32| json!({ "trial": name, "system": of, field: rate });
        let trials = [report(System::BellwetherAmqp, 500), report(System::RabbitMq, 200)];
        let table = table(&[compared("1k", &speeds)], &trials);
        assert!(row(&table, "| AMQP, 1 KiB, 1 queue").ends_with("≥ 4 × RabbitMQ | 3.00 | NO |"));
        assert!(row(&table, "| AMQP, declare-bind-delete").ends_with("| 2.50 | yes |"));
        assert!(row(&table, "| AMQP, idle").ends_with("| not measured |"));
    }

    #[test]
    fn a_goal_is_met_or_missed_or_was_not_measured() {
        let compared = [
            compared("1k", &[(OURS, 1000.0), (System::RabbitMq, 99.0), (System::Nats, 500.0)]),
            compared("64-queues", &[(OURS, 790.0)]),
        ];
        let trials = [json!({ "trial": "many-queues", "declared_ms": 12_340 })];
        let table = table(&compared, &trials);
        let one = format!("| {ONE} |");
        assert_eq!(
            row(&table, &format!("{one} ≥ 10 × RabbitMQ")),
            format!("{one} ≥ 10 × RabbitMQ | 10.1 | yes |")
        );
        assert!(row(&table, &format!("{one} ≥ 5 × NATS")).ends_with("| 2.00 | NO |"));
        assert!(row(&table, &format!("{one} ≥ 10 × NATS")).ends_with("| | not measured |"));
        assert!(row(&table, "| growth | 64-queues").ends_with("≥ 0.8 × 1k | 0.79 | NO |"));
        assert!(row(&table, "| 10,000 queues | ≤ 30 s").ends_with("| 12.3 | yes |"));
    }
}
