//! The trials: measurements of Bellwether alone, such as failover pauses and the cost of a backlog.
//! The program `trial` runs each one, and ends with a line of JSON.

use clap::ValueEnum;
use serde_json::Value;

/// A trial, with the arguments that the report and the manual refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Trial {
    /// A backlog of ten million 100 B messages: memory, restart time and another queue's throughput
    Waiting,
    /// 10,000 queues: declaration time, idle cost, and the failover of half of them
    Queues,
    /// The leader of a queue is killed 20 times under load
    KilledLeader,
    /// The leader is frozen 4 times
    FrozenLeader,
    /// A follower is killed 5 times
    KilledFollower,
    /// A follower is frozen 3 times
    FrozenFollower,
    /// Each broker is restarted once
    RollingRestart,
    /// The leader is killed 10 times under pika clients
    AmqpFailover,
    /// ZooKeeper is down for 30 seconds
    EnsembleDown,
    /// The web UI's requests among 10,000 queues
    Management,
    /// The publish rate with each queue feature
    Prices,
    /// Ten million scheduled messages: memory, rates and lateness
    Scheduled,
    /// 1,000 active groups, and ten million messages in a million groups
    Groups,
    /// Streams of 500 MiB and 5 GiB: rates, write amplification, memory, restart and seek time
    Streams,
}

impl Trial {
    /// The name in its report.
    pub fn name(self) -> &'static str {
        self.arguments()[0]
    }

    /// The arguments of the program `trial`.
    pub fn arguments(self) -> Vec<&'static str> {
        let command = match self {
            Trial::Waiting => "backlog --messages 10000000 --size 100 --beside-seconds 5",
            Trial::Queues => "many-queues --queues 10000 --idle-seconds 20 --led half",
            Trial::KilledLeader => "kill-leader --times 20",
            Trial::FrozenLeader => "freeze-leader --times 4",
            Trial::KilledFollower => "kill-follower --times 5",
            Trial::FrozenFollower => "freeze-follower --times 3",
            Trial::RollingRestart => "rolling-restart --rounds 1",
            Trial::AmqpFailover => "amqp-failover --times 10",
            Trial::EnsembleDown => "ensemble-down --seconds 30 --before 15",
            Trial::Management => "management --rounds 4",
            Trial::Prices => "prices --rounds 3",
            Trial::Scheduled => "scheduled --messages 10000000",
            Trial::Groups => "groups --messages 10000000 --groups 1000000",
            Trial::Streams => "streams --mib 500",
        };
        command.split(' ').collect()
    }
}

/// The largest value in `fields` of the trial's newest report, so that the worst broker or restart
/// counts.
pub fn worst(reports: &[Value], trial: Trial, fields: &[&str]) -> Option<f64> {
    let report = reports.iter().rev().find(|report| report["trial"] == trial.name())?;
    let numbers = fields.iter().flat_map(|field| match &report[*field] {
        Value::Array(several) => several.iter().filter_map(Value::as_f64).collect::<Vec<f64>>(),
        one => one.as_f64().into_iter().collect(),
    });
    numbers.max_by(f64::total_cmp)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_worst_broker_of_the_newest_report_counts() {
        let reports = [
            json!({ "trial": "backlog", "before": [900, 1, 1] }),
            json!({ "trial": "backlog", "before": [80, 84, 81], "after": [70, 90.5, 70] }),
            json!({ "trial": "kill-leader", "before": 7 }),
        ];
        assert_eq!(worst(&reports, Trial::Waiting, &["before", "after"]), Some(90.5));
        assert_eq!(worst(&reports, Trial::KilledLeader, &["before"]), Some(7.0));
        assert_eq!(worst(&reports, Trial::Waiting, &["elsewhere"]), None);
        assert_eq!(worst(&reports, Trial::Queues, &["before"]), None);
    }
}
