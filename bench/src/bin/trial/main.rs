//! Benchmarks ("trials") of a local cluster: three `serve` processes, three ZooKeeper servers, 2 s
//! sessions and a load. Each trial ends with one line of JSON.

mod amqp;
mod amqp10;
mod backlog;
mod bit_flips;
mod degraded;
mod failover;
mod feature_costs;
mod groups;
mod large_stream;
mod management;
mod many_queues;
mod memory;
mod mqtt;
mod outage;
mod phases;
mod pipeline;
mod rolling;
mod scheduled;
mod stream_protocol;
mod streams;
mod throughput;
mod transactions;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::recorder::Recorder;
use clap::{Parser, Subcommand};

/// The exit code when a message was lost or another guarantee was violated.
const VIOLATED: u8 = 2;

/// Measures a cluster of three brokers on this machine. Each trial ends with one line of JSON.
#[derive(Debug, Parser)]
#[command(name = "trial")]
struct Options {
    /// Keep data, logs and history in this directory; by default they are deleted
    #[arg(long, global = true)]
    folder: Option<PathBuf>,
    #[command(subcommand)]
    trial: Trial,
}

#[derive(Debug, Subcommand)]
enum Trial {
    /// Repeatedly kills the leader (SIGKILL) under load
    KillLeader(failover::Options),
    /// Repeatedly kills a follower (SIGKILL) under load
    KillFollower(failover::Options),
    /// Repeatedly freezes the leader (SIGSTOP) under load
    FreezeLeader(failover::Options),
    /// Repeatedly freezes a follower (SIGSTOP) under load
    FreezeFollower(failover::Options),
    /// Slows one broker's disk, CPU and links in turn, and freezes it, under clients of the others
    Degraded(degraded::Options),
    /// Flips bits in synced data, and checks that each flip is reported and repaired
    BitFlips(bit_flips::Options),
    /// Stops (SIGTERM) and starts one broker after the other under load
    RollingRestart(rolling::Options),
    /// Kills the whole ensemble for a while under load
    EnsembleDown(outage::Options),
    /// Measures the idle cost of thousands of queues, then kills the broker that leads them
    ManyQueues(many_queues::Options),
    /// The throughput of each queue and exchange feature, relative to a plain queue
    Prices(feature_costs::Options),
    /// Messages per second from a producer to a consumer
    Throughput(throughput::Options),
    /// Memory and restart time with many messages waiting
    Backlog(backlog::Options),
    /// Scheduled messages: memory, another queue's throughput, the publish rate and lateness
    Scheduled(scheduled::Options),
    /// Message groups: throughput, and memory and failover time with a backlog in many groups
    Groups(groups::Options),
    /// A pipeline stage: in steps, by publish, confirm and ack, and that way on RabbitMQ
    Pipeline(pipeline::Options),
    /// Streams: publish and read rates, and memory, restart and seek time at ten times the size
    Streams(streams::Options),
    /// Publish and replay rates over the stream protocol, beside RabbitMQ
    StreamProtocol(stream_protocol::Options),
    /// Memory, the longest turn and the failover pause with 1 and 10 million batches in a stream
    LargeStream(large_stream::Options),
    /// Kills or freezes the leader under AMQP clients that are connected to a follower
    AmqpFailover(amqp::FailoverOptions),
    /// AMQP 1.0 fill and drain rates and memory per connection, beside RabbitMQ
    Amqp10(amqp10::Options),
    /// The time of a queue list page among thousands of queues, and the cost of an open web UI
    Management(management::Options),
    /// MQTT sessions, their failover, fan-out and fan-in, beside RabbitMQ and Mosquitto
    Mqtt(mqtt::Options),
    /// A child process of the MQTT trial
    #[command(hide = true)]
    MqttFleet,
}

fn main() -> Result<ExitCode> {
    // Client logs are optional. RUST_LOG=bellwether_client=debug shows what happened during a gap.
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_writer(std::io::stderr)
        .init();
    let options = Options::parse();
    // One client, or thousands of small ones, cost the least CPU time on one thread.
    let mut builder = match options.trial {
        Trial::Amqp10(_)
        | Trial::Mqtt(_)
        | Trial::MqttFleet
        | Trial::Pipeline(_)
        | Trial::StreamProtocol(_) => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = builder.enable_all().build()?;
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

/// Returns `false` if a guarantee was violated.
async fn run(Options { folder: dir, trial }: Options) -> Result<bool> {
    match &trial {
        Trial::Degraded(options) => return degraded::run(options, dir.as_deref()).await,
        Trial::Amqp10(options) => return amqp10::run(options, dir.as_deref()).await,
        Trial::StreamProtocol(options) => {
            return stream_protocol::run(options, dir.as_deref()).await;
        }
        Trial::Pipeline(options) => return pipeline::run(options, dir.as_deref()).await,
        Trial::Mqtt(options) => return mqtt::run(options, dir.as_deref()).await,
        Trial::MqttFleet => return mqtt::fleet::run().await.map(|()| true),
        _ => {}
    }
    let mut setup = Setup { folder: dir.clone(), ..Setup::default() };
    if let Trial::BitFlips(_) = trial {
        setup.options.arguments.extend(bit_flips::BROKER_FLAGS.map(str::to_owned));
    }
    if let Trial::LargeStream(_) = trial {
        setup.options.arguments.extend(large_stream::BROKER_FLAGS.map(str::to_owned));
    }
    setup.options.amqp = matches!(trial, Trial::AmqpFailover(_) | Trial::LargeStream(_));
    setup.options.http = matches!(trial, Trial::Management(_));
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
        Trial::Amqp10(_)
        | Trial::Degraded(_)
        | Trial::Pipeline(_)
        | Trial::StreamProtocol(_)
        | Trial::Mqtt(_)
        | Trial::MqttFleet => {
            unreachable!("it starts its own clusters")
        }
        Trial::BitFlips(options) => bit_flips::run(cluster, &options).await,
        Trial::RollingRestart(options) => rolling::run(cluster, recorder, &options).await,
        Trial::EnsembleDown(options) => outage::run(cluster, recorder, &options).await,
        Trial::ManyQueues(options) => many_queues::run(cluster, &options, dir.as_deref()).await,
        Trial::Prices(options) => feature_costs::run(cluster, &options).await,
        Trial::Throughput(options) => throughput::run(cluster, &options).await,
        Trial::Backlog(options) => backlog::run(cluster, &options).await,
        Trial::Scheduled(options) => scheduled::run(cluster, &options).await,
        Trial::Groups(options) => groups::run(cluster, &options).await,
        Trial::Streams(options) => streams::run(cluster, &options).await,
        Trial::LargeStream(options) => large_stream::run(cluster, &options).await,
        Trial::AmqpFailover(options) => amqp::failover(cluster, &options).await,
        Trial::Management(options) => management::run(cluster, &options).await,
    }
}
