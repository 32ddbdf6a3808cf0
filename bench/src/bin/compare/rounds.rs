//! One system's turn in a round: starts its cluster and runs the scheduled workloads on it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use bellwether_bench::bellwether::Bellwether;
use bellwether_bench::earlier::{self, Pairs};
use bellwether_bench::load::{self, Amount};
use bellwether_bench::rabbitmq::RabbitMq;
use bellwether_bench::result::{Figures, Outcome, Run};
use bellwether_bench::system::{Cluster, Launch, System};
use bellwether_bench::workload::{Course, Workload};
use bellwether_bench::{churn, files};
use serde_json::Value;

use super::bellwether_amqp::BellwetherAmqp;
use super::nats::Nats;

/// Installs the system's programs if they are missing.
pub fn install(system: System, programs: &Path) -> Result<()> {
    let name = match system {
        System::Bellwether | System::BellwetherAmqp => "bellwether",
        System::RabbitMq | System::RabbitMqClassic => "rabbitmq",
        System::NatsSyncing | System::Nats => "nats",
        System::Files => return Ok(()),
    };
    bellwether_bench::system::install(name, programs)
}

/// Runs a turn, and passes each result to `record` with the time that it took, setup included, and
/// with the comparison to the earlier build. A failed run is a result too, so only `record` can fail
/// the turn.
pub async fn turn(
    turn: Turn<'_>,
    record: &mut impl FnMut(Run, Duration, Option<Pairs>) -> Result<()>,
) -> Result<()> {
    match turn.system {
        // Plain files never start a cluster, so its type does not matter.
        System::Bellwether | System::Files => turn.run::<Bellwether>(record).await,
        System::BellwetherAmqp => turn.run::<BellwetherAmqp>(record).await,
        System::RabbitMq | System::RabbitMqClassic => turn.run::<RabbitMq>(record).await,
        System::NatsSyncing | System::Nats => turn.run::<Nats>(record).await,
    }
}

/// Measures churn on a fresh cluster. Returns `None` for a system without replicated AMQP queues.
pub async fn churn(system: System, amount: Amount, programs: &Path) -> Result<Option<Value>> {
    let launch = Launch::new(system, programs);
    match system {
        System::BellwetherAmqp => {
            let cluster = BellwetherAmqp::start(launch).await?;
            churn::measure(system, &cluster.servers, amount).await.map(Some)
        }
        System::RabbitMq => {
            let cluster = RabbitMq::start(launch).await?;
            churn::measure(system, &cluster.servers, amount).await.map(Some)
        }
        System::Bellwether
        | System::RabbitMqClassic
        | System::NatsSyncing
        | System::Nats
        | System::Files => Ok(None),
    }
}

pub struct Turn<'a> {
    pub system: System,
    pub round: u32,
    pub rounds: u32,
    /// The reports of the previous turns.
    pub reports: &'a [Value],
    pub schedule: &'a [(System, Workload)],
    pub amount: Amount,
    pub programs: &'a Path,
    /// The binary of an earlier Bellwether to compare with.
    pub earlier: Option<&'a Path>,
    /// The time after which a comparison with it starts no further pair.
    pub pair_time: Duration,
    /// Between any two servers.
    pub round_trip: Option<Duration>,
}

/// One run of a workload.
#[derive(Clone, Copy)]
struct Sample<'a> {
    system: System,
    workload: Workload,
    amount: Amount,
    /// Replaces the current build.
    binary: Option<&'a Path>,
}

/// The cluster of a turn.
enum Servers<C> {
    Stopped,
    Running(C),
    /// The cluster failed to start, for this reason. The turn does not retry.
    Broken(String),
}

impl Turn<'_> {
    async fn run<C: Cluster>(
        &self,
        record: &mut impl FnMut(Run, Duration, Option<Pairs>) -> Result<()>,
    ) -> Result<()> {
        let (mut servers, mut earlier_servers) = (Servers::<C>::Stopped, Servers::<C>::Stopped);
        for (at, &(system, workload)) in self.schedule.iter().enumerate() {
            let begun = Instant::now();
            // No earlier release has streams.
            let is_compared = earlier::SYSTEMS.contains(&system) && !workload.is_stream;
            let sample = Sample { system, workload, amount: self.amount, binary: None };
            let (run, pairs) = if is_compared && self.earlier.is_some() {
                let (run, pairs) =
                    self.compare(at, sample, &mut servers, &mut earlier_servers).await;
                (run, Some(pairs))
            } else {
                (self.sample(&mut servers, sample).await, None)
            };
            record(run, begun.elapsed(), pairs)?;
        }
        Ok(())
    }

    /// Takes the sample at position `at` of the schedule on both builds, and then pairs of shorter
    /// ones. Returns the current build's first. Both clusters get the same history, because the
    /// state of their journals affects their speed.
    async fn compare<C: Cluster>(
        &self,
        at: usize,
        first: Sample<'_>,
        servers: &mut Servers<C>,
        earlier_servers: &mut Servers<C>,
    ) -> (Run, Pairs) {
        let begun = Instant::now();
        let mut pairs = Pairs::after(self.reports, first.system, first.workload.name);
        let mut is_current_first = (at + self.round as usize).is_multiple_of(2);
        let mut add_pair = async |pairs: &mut Pairs, sample: Sample<'_>| {
            // The second sample may meet the first one's cleanup, so the order alternates.
            is_current_first = !is_current_first;
            let earlier = Sample { binary: self.earlier, ..sample };
            let (run, earlier_run) = if is_current_first {
                (self.sample(servers, sample).await, self.sample(earlier_servers, earlier).await)
            } else {
                let earlier_run = self.sample(earlier_servers, earlier).await;
                (self.sample(servers, sample).await, earlier_run)
            };
            pairs.add(sample.workload, &run, &earlier_run);
            run
        };
        let run = add_pair(&mut pairs, first).await;
        let is_repeat = self.schedule[..at].iter().any(|(_, it)| it.name == first.workload.name);
        let pair_time = if is_repeat { Duration::ZERO } else { self.pair_time };
        let amount = Amount { time: first.amount.time / 2, ..first.amount };
        let progress = f64::from(self.round) / f64::from(self.rounds);
        while begun.elapsed() < pair_time
            && !pairs.is_decided(progress)
            && pairs.failures().is_empty()
        {
            add_pair(&mut pairs, Sample { amount, ..first }).await;
        }
        (run, pairs)
    }

    async fn sample<C: Cluster>(&self, servers: &mut Servers<C>, sample: Sample<'_>) -> Run {
        let Sample { system, workload, amount, .. } = sample;
        let (version, figures) = match system {
            System::Files => (String::new(), files::write(workload, amount.time)),
            _ => self.measure(servers, sample).await,
        };
        let outcome = match figures {
            Ok(figures) => Outcome::Figures(figures),
            Err(error) => Outcome::Failed(format!("{error:#}")),
        };
        Run::new(workload, amount.warm_up, system, version, outcome)
    }

    /// Runs a workload, after starting a cluster if necessary. Also returns the server version.
    async fn measure<C: Cluster>(
        &self,
        servers: &mut Servers<C>,
        Sample { workload, amount, binary, .. }: Sample<'_>,
    ) -> (String, Result<Figures>) {
        let is_cold = matches!(workload.course, Course::ColdStart { .. });
        let started = match std::mem::replace(servers, Servers::Stopped) {
            Servers::Running(cluster) if !is_cold => Ok(cluster),
            Servers::Running(warm) => {
                drop(warm);
                self.start(is_cold, binary).await
            }
            Servers::Stopped => self.start(is_cold, binary).await,
            Servers::Broken(reason) => Err(anyhow!(reason)),
        };
        let cluster = match started {
            Ok(cluster) => cluster,
            Err(error) => {
                *servers = Servers::Broken(format!("{error:#}"));
                return (String::new(), Err(error));
            }
        };
        let (version, figures) = (cluster.version(), load::run(&cluster, workload, amount).await);
        // The leftovers of a failed run must not disturb the next one.
        if figures.is_ok() {
            *servers = Servers::Running(cluster);
        }
        (version, figures)
    }

    async fn start<C: Cluster>(&self, is_cold: bool, binary: Option<&Path>) -> Result<C> {
        let cluster = C::start(Launch {
            is_cold,
            binary,
            round_trip: self.round_trip,
            ..Launch::new(self.system, self.programs)
        })
        .await;
        let cluster = cluster.with_context(|| format!("starting {}", self.system.name()))?;
        if !is_cold {
            load::warm_up(&cluster, self.amount).await?;
        }
        Ok(cluster)
    }
}
