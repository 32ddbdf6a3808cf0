//! One system's turn in a round: starts its cluster and runs the scheduled workloads on it.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bellwether_bench::bellwether::Bellwether;
use bellwether_bench::load::{self, Amount};
use bellwether_bench::result::{Figures, Outcome, Run};
use bellwether_bench::system::{Cluster, Launch, System};
use bellwether_bench::workload::{Course, Workload};
use bellwether_bench::{churn, earlier, files};
use serde_json::Value;

use super::bellwether_amqp::BellwetherAmqp;
use super::nats::Nats;
use super::rabbitmq::RabbitMq;

/// Installs the system's programs if they are missing.
pub fn install(system: System, programs: &Path) -> Result<()> {
    let name = match system {
        System::Bellwether | System::BellwetherAmqp => "bellwether",
        System::RabbitMq | System::RabbitMqClassic => "rabbitmq",
        System::NatsSyncing | System::Nats => "nats",
        System::Files => return Ok(()),
    };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("install.sh");
    let installed = Command::new(script).arg(programs).arg(name).status()?;
    ensure!(
        installed.success(),
        "installing {} failed; leave it out with --systems",
        system.name()
    );
    Ok(())
}

/// Runs a turn, and passes each result to `record` with the time that it took, setup included, and
/// with the comparison to the earlier build. A failed run is a result too, so only `record` can fail
/// the turn.
pub async fn turn(
    turn: Turn<'_>,
    record: &mut impl FnMut(Run, Duration, Option<Value>) -> Result<()>,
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
    let launch = Launch { system, programs, is_cold: false, binary: None };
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
    pub schedule: &'a [(System, Workload)],
    pub amount: Amount,
    pub programs: &'a Path,
    /// The binary of an earlier Bellwether to compare with.
    pub earlier: Option<&'a Path>,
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
        record: &mut impl FnMut(Run, Duration, Option<Value>) -> Result<()>,
    ) -> Result<()> {
        let (mut servers, mut earlier_servers) = (Servers::<C>::Stopped, Servers::<C>::Stopped);
        for (at, &(system, workload)) in self.schedule.iter().enumerate() {
            let begun = Instant::now();
            let is_repeat = self.schedule[..at].iter().any(|(_, done)| done.name == workload.name);
            // No earlier release has streams.
            let is_compared =
                earlier::SYSTEMS.contains(&system) && !is_repeat && !workload.is_stream;
            let mut binaries = vec![None];
            binaries.extend(self.earlier.filter(|_| is_compared).map(Some));
            // The second run of a pair may meet the first one's cleanup, so the order alternates.
            if (at + self.round as usize).is_multiple_of(2) {
                binaries.reverse();
            }
            let (mut run, mut earlier_run) = (None, None);
            for binary in binaries {
                let (servers, run) = match binary {
                    None => (&mut servers, &mut run),
                    Some(_) => (&mut earlier_servers, &mut earlier_run),
                };
                let (version, figures) = match system {
                    System::Files => (String::new(), files::write(workload, self.amount.time)),
                    _ => self.measure(servers, workload, binary).await,
                };
                let outcome = match figures {
                    Ok(figures) => Outcome::Figures(figures),
                    Err(error) => Outcome::Failed(format!("{error:#}")),
                };
                *run = Some(Run::new(workload, self.amount.warm_up, system, version, outcome));
            }
            let run = run.context("the current build did not run")?;
            let pair = earlier_run.map(|before| earlier::report(workload, &run, &before));
            record(run, begun.elapsed(), pair)?;
        }
        Ok(())
    }

    /// Runs a workload, after starting a cluster if necessary. Also returns the server version.
    async fn measure<C: Cluster>(
        &self,
        servers: &mut Servers<C>,
        workload: Workload,
        binary: Option<&Path>,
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
        let (version, figures) =
            (cluster.version(), load::run(&cluster, workload, self.amount).await);
        // The leftovers of a failed run must not disturb the next one.
        if figures.is_ok() {
            *servers = Servers::Running(cluster);
        }
        (version, figures)
    }

    async fn start<C: Cluster>(&self, is_cold: bool, binary: Option<&Path>) -> Result<C> {
        let cluster =
            C::start(Launch { system: self.system, programs: self.programs, is_cold, binary })
                .await;
        let cluster = cluster.with_context(|| format!("starting {}", self.system.name()))?;
        if !is_cold {
            load::warm_up(&cluster, self.amount).await?;
        }
        Ok(cluster)
    }
}
