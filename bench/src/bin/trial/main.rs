//! Measured trials on this machine: a cluster of three `serve` processes on a real ensemble of three, 2 s sessions, and a
//! load. Each trial ends with one line of JSON.

mod amqp;
mod backlog;
mod bit_flips;
mod expiry;
mod failover;
mod goal;
mod management;
mod many;
mod outage;
mod prices;
mod rolling;
mod scale;
mod throughput;
mod topology;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::recorder::Recorder;
use clap::{Parser, Subcommand};

/// Exit code when a message was lost, or any other promise broken.
const VIOLATED: u8 = 2;

/// Measures a cluster of three brokers on this machine. Each trial ends with one line of JSON.
#[derive(Debug, Parser)]
#[command(name = "trial")]
struct Options {
    /// Keep data, logs and history in this folder; without it they go with the trial
    #[arg(long, global = true)]
    folder: Option<PathBuf>,
    #[command(subcommand)]
    trial: Trial,
}

#[derive(Debug, Subcommand)]
enum Trial {
    /// Kills the leader (SIGKILL) under load, again and again
    KillLeader(failover::Options),
    /// Kills a follower (SIGKILL) under load, again and again
    KillFollower(failover::Options),
    /// Freezes the leader (SIGSTOP) under load, again and again
    FreezeLeader(failover::Options),
    /// Freezes a follower (SIGSTOP) under load, again and again
    FreezeFollower(failover::Options),
    /// Turns bits in what followers and leaders have synced, and sees each reported and mended
    BitFlips(bit_flips::Options),
    /// Stops (SIGTERM) and starts one broker after the other under load
    RollingRestart(rolling::Options),
    /// Kills the whole ensemble for a while under load
    EnsembleDown(outage::Options),
    /// Kills a broker that leads thousands of queues, after measuring what they cost when nothing happens
    ManyQueues(many::Options),
    /// ZooKeeper load, memory, planning and failover time as a cluster grows to 50,000 queues
    Scale(scale::Options),
    /// Declares thousands of queues, exchanges and bindings, and restarts all brokers
    Topology(topology::Options),
    /// What each feature of queues and exchanges costs, beside a plain queue
    Prices(prices::Options),
    /// Messages a second from a producer to a consumer
    Throughput(throughput::Options),
    /// Memory and restart time with many messages waiting
    Backlog(backlog::Options),
    /// A million messages that expire one after the other for an hour
    Expiry(expiry::Options),
    /// Disk used while one queue keeps idle messages and another turns over many
    Churn(backlog::ChurnOptions),
    /// Kills or freezes the leader under AMQP clients that are connected to a follower
    AmqpFailover(amqp::FailoverOptions),
    /// Memory and znodes during many short-lived AMQP connections and exclusive queues
    AmqpLongChurn(amqp::ChurnOptions),
    /// The time of a queue list page among thousands of queues, and the cost of an open web UI
    Management(management::Options),
}

fn main() -> Result<ExitCode> {
    // What clients log, if it is asked for: RUST_LOG=bellwether_client=debug tells a gap's story.
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_writer(std::io::stderr)
        .init();
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let clean = runtime.block_on(async {
        tokio::select! {
            ended = run(options) => ended,
            interrupted = tokio::signal::ctrl_c() => {
                interrupted?;
                anyhow::bail!("interrupted");
            }
        }
    })?;
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::from(VIOLATED) })
}

/// `false` when a promise was broken.
async fn run(Options { folder: dir, trial }: Options) -> Result<bool> {
    let mut setup = Setup { folder: dir.clone(), ..Setup::default() };
    if let Trial::BitFlips(_) = trial {
        setup.options.arguments.extend(bit_flips::BROKER_FLAGS.map(str::to_owned));
    }
    setup.options.amqp = matches!(trial, Trial::AmqpFailover(_) | Trial::AmqpLongChurn(_));
    setup.options.http = matches!(trial, Trial::Management(_));
    if let Trial::Scale(options) = &trial {
        options.configure(&mut setup)?;
    }
    let cluster = Cluster::start_with(setup).await?;
    let recorder =
        Arc::new(Recorder::new(dir.as_ref().map(|dir| dir.join("history.txt")).as_deref())?);
    match trial {
        Trial::KillLeader(options) => {
            failover::run(cluster, recorder, failover::Case::KillLeader, &options).await
        }
        Trial::KillFollower(options) => {
            failover::run(cluster, recorder, failover::Case::KillFollower, &options).await
        }
        Trial::FreezeLeader(options) => {
            failover::run(cluster, recorder, failover::Case::FreezeLeader, &options).await
        }
        Trial::FreezeFollower(options) => {
            failover::run(cluster, recorder, failover::Case::FreezeFollower, &options).await
        }
        Trial::BitFlips(options) => bit_flips::run(cluster, &options).await,
        Trial::RollingRestart(options) => rolling::run(cluster, recorder, &options).await,
        Trial::EnsembleDown(options) => outage::run(cluster, recorder, &options).await,
        Trial::ManyQueues(options) => many::run(cluster, &options, dir.as_deref()).await,
        Trial::Scale(options) => scale::run(cluster, &options).await,
        Trial::Topology(options) => topology::run(cluster, options).await,
        Trial::Prices(options) => prices::run(cluster, &options).await,
        Trial::Throughput(options) => throughput::run(cluster, &options).await,
        Trial::Backlog(options) => backlog::run(cluster, &options).await,
        Trial::Expiry(options) => expiry::run(cluster, &options).await,
        Trial::Churn(options) => backlog::churn(cluster, &options).await,
        Trial::AmqpFailover(options) => amqp::failover(cluster, &options).await,
        Trial::AmqpLongChurn(options) => amqp::churn(cluster, &options).await,
        Trial::Management(options) => management::run(cluster, &options).await,
    }
}
