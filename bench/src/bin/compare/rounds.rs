//! One system's turn in a round: its cluster, every workload on it, and what became of each.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use bellwether_bench::load::{self, Amount};
use bellwether_bench::result::{Outcome, Run};
use bellwether_bench::system::{Cluster, System};
use bellwether_bench::workload::{Course, WORKLOADS, Workload};
use bellwether_bench::{churn, files};
use serde_json::Value;

use super::bellwether::Bellwether;
use super::bellwether_amqp::BellwetherAmqp;
use super::nats::Nats;
use super::rabbitmq::RabbitMq;

/// Installs what the system needs, if it is not there.
pub fn bring(system: System, programs: &Path) -> Result<()> {
    let name = match system {
        System::Bellwether | System::BellwetherAmqp => "bellwether",
        System::RabbitMq => "rabbitmq",
        System::NatsSyncing | System::Nats => "nats",
        System::Files => return Ok(()),
    };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("install.sh");
    let installed = Command::new(script).arg(programs).arg(name).status()?;
    ensure!(
        installed.success(),
        "{} cannot be measured: what it needs is not there. --systems leaves it out",
        system.name()
    );
    Ok(())
}

/// Every workload on one system, which runs only as long. What fails is a run like others: an error is only that of `take`.
pub async fn turn(
    system: System,
    workloads: &[Workload],
    amount: Amount,
    programs: &Path,
    take: &mut impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    match system {
        System::Bellwether => {
            servers::<Bellwether>(system, workloads, amount, programs, take).await
        }
        System::BellwetherAmqp => {
            servers::<BellwetherAmqp>(system, workloads, amount, programs, take).await
        }
        System::RabbitMq => servers::<RabbitMq>(system, workloads, amount, programs, take).await,
        System::NatsSyncing | System::Nats => {
            servers::<Nats>(system, workloads, amount, programs, take).await
        }
        System::Files => plain_files(workloads, amount, take),
    }
}

/// Measures churn on a fresh cluster. Returns `None` for a system that does not speak AMQP.
pub async fn churn(system: System, amount: Amount, programs: &Path) -> Result<Option<Value>> {
    match system {
        System::BellwetherAmqp => {
            let cluster = BellwetherAmqp::start(system, programs).await?;
            churn::measure(system, &cluster.servers, amount).await.map(Some)
        }
        System::RabbitMq => {
            let cluster = RabbitMq::start(system, programs).await?;
            churn::measure(system, &cluster.servers, amount).await.map(Some)
        }
        System::Bellwether | System::NatsSyncing | System::Nats | System::Files => Ok(None),
    }
}

async fn servers<C: Cluster>(
    system: System,
    workloads: &[Workload],
    amount: Amount,
    programs: &Path,
    take: &mut impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    let mut running: Option<C> = None;
    for (at, workload) in workloads.iter().enumerate() {
        let cluster = match &running {
            Some(cluster) => cluster,
            None => match started(system, programs, amount).await {
                Ok(cluster) => running.insert(cluster),
                // Nor will it for the next workload: the others have their turn, and this one its next round.
                Err(error) => {
                    let failed = Outcome::Failed(format!("{error:#}"));
                    return workloads[at..].iter().try_for_each(|workload| {
                        take(Run::new(
                            *workload,
                            amount.warm_up,
                            system,
                            String::new(),
                            failed.clone(),
                        ))
                    });
                }
            },
        };
        let version = cluster.version();
        let outcome = match load::run(cluster, *workload, amount).await {
            Ok(figures) => Outcome::Figures(figures),
            Err(error) => {
                // What a failed run has left behind is not to disturb the next one.
                running = None;
                Outcome::Failed(format!("{error:#}"))
            }
        };
        take(Run::new(*workload, amount.warm_up, system, version, outcome))?;
    }
    Ok(())
}

/// A cluster that is warmed up.
async fn started<C: Cluster>(system: System, programs: &Path, amount: Amount) -> Result<C> {
    let cluster = C::start(system, programs).await;
    let cluster = cluster.with_context(|| format!("starting {}", system.name()))?;
    let warmed = load::run(&cluster, WORKLOADS[0], Amount { time: amount.warm_up, ..amount }).await;
    warmed.with_context(|| format!("warming {} up", system.name()))?;
    Ok(cluster)
}

/// What the disk gives where payloads are large enough to ask it, and how long it takes for a single message.
fn plain_files(
    workloads: &[Workload],
    amount: Amount,
    take: &mut impl FnMut(Run) -> Result<()>,
) -> Result<()> {
    let asks_the_disk = |workload: &&Workload| {
        workload.payload >= 1024 && workload.queues == 1 && workload.course != Course::FillThenDrain
    };
    for workload in workloads.iter().filter(asks_the_disk) {
        let outcome = match files::write(*workload, amount.time) {
            Ok(figures) => Outcome::Figures(figures),
            Err(error) => Outcome::Failed(format!("{error:#}")),
        };
        take(Run::new(*workload, amount.warm_up, System::Files, String::new(), outcome))?;
    }
    Ok(())
}
