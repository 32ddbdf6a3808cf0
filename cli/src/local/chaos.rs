//! `dev --chaos`: one fault at a time, with a full recovery in between, so that every guarantee
//! holds and whatever an application loses is its own doing.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bellwether_client::Client;
use clap::{Args, ValueEnum};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::dev::{print_json, print_json_line, supervise};
use super::observed::{Observed, Sample};
use super::{LocalCluster, SESSION_TIMEOUT};
use crate::commands::table::{print_line, print_warning};
use crate::outcome::Failure;

/// Long enough for the queues to fail over.
const DOWN_FOR: Duration = SESSION_TIMEOUT.saturating_mul(2);
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RECOVERY_WARNING_AFTER: Duration = Duration::from_secs(30);

/// The flags of `dev --chaos`.
#[derive(Args, Debug)]
#[command(next_help_heading = "Testing a failover")]
pub struct ChaosArgs {
    /// Keep breaking the cluster, and report at the end what the brokers saw of your application
    #[arg(long)]
    pub chaos: bool,
    /// Faults to draw from [default: all]
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',', requires = "chaos")]
    faults: Vec<Fault>,
    /// Time without a fault, before each one
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = humantime::parse_duration, requires = "chaos")]
    interval: Duration,
    /// Time after which no fault begins, counted from a command's first connection. Without a
    /// command, the cluster then stops [default: none]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, requires = "chaos")]
    pub duration: Option<Duration>,
    /// The same seed gives the same order of faults [default: random]
    #[arg(long, value_name = "N", requires = "chaos")]
    seed: Option<u64>,
    /// Succeed although no fault has met the command's connections or queues, instead of exiting
    /// with 125
    #[arg(long, requires = "chaos")]
    pub allow_untested: bool,
}

/// How many faults were injected, and how many of them an application could notice.
#[derive(Clone, Copy, Default)]
pub struct FaultCount {
    pub all: u64,
    pub noticed: u64,
    /// Those that have closed a connection.
    pub disconnecting: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// SIGKILL, and a start after 4 s
    Kill,
    /// SIGSTOP for 4 s
    Freeze,
    /// SIGTERM, and a start at once
    Restart,
    /// Close a broker's client connections
    Disconnect,
}

pub struct Chaos<'a> {
    pub args: &'a ChaosArgs,
    pub json: bool,
    pub client: &'a Client,
    pub observed: &'a RefCell<Observed>,
    /// Heals the current fault early, and begins no other.
    pub stop: CancellationToken,
}

impl Chaos<'_> {
    pub async fn run(&self, cluster: &mut LocalCluster) -> Result<FaultCount, Failure> {
        let seed = self.args.seed.unwrap_or_else(|| rand::random::<u32>().into());
        eprintln!("Injecting faults with --seed {seed}.");
        let mut random = StdRng::seed_from_u64(seed);
        let began = Instant::now();
        let mut round = Vec::new();
        let mut count = FaultCount::default();
        loop {
            let rest = self.stop.run_until_cancelled(self.rest());
            let Some(sample) = supervise(cluster, self.json, rest).await? else { return Ok(count) };
            // Each fault has its turn before any repeats, so that short runs see them all.
            if round.is_empty() {
                round = match self.args.faults.is_empty() {
                    true => Fault::value_variants().to_vec(),
                    false => self.args.faults.clone(),
                };
                round.shuffle(&mut random);
            }
            let fault = round.remove(0);
            let targets = targets(cluster, fault, &sample);
            let broker = targets[random.random::<u32>() as usize % targets.len()];
            self.print(began.elapsed(), fault, broker, &sample)?;
            self.inject(cluster, fault, broker, &sample).await?;
            count.all += 1;
            count.noticed += u64::from(is_met(fault, broker, &sample));
            let has_connections = sample.connections_of(broker).next().is_some();
            count.disconnecting += u64::from(has_connections && fault != Fault::Freeze);
        }
    }

    /// Waits for the interval and for a recovered cluster, and returns its last sample.
    async fn rest(&self) -> Sample {
        sleep(self.args.interval).await;
        let mut warn_at = Some(Instant::now() + RECOVERY_WARNING_AFTER);
        loop {
            match Observed::sample(self.observed, self.client).await {
                Ok(sample) if sample.is_recovered() => return sample,
                Ok(_) | Err(_) => sleep(RECOVERY_CHECK_INTERVAL).await,
            }
            if warn_at.take_if(|at| *at < Instant::now()).is_some() {
                print_warning(
                    "the next fault waits for the cluster; see `bellwether cluster status`",
                );
            }
        }
    }

    async fn inject(
        &self,
        cluster: &mut LocalCluster,
        fault: Fault,
        broker: u32,
        sample: &Sample,
    ) -> Result<(), Failure> {
        let stay_down = async || self.stop.run_until_cancelled(sleep(DOWN_FOR)).await;
        match fault {
            Fault::Kill => {
                cluster.kill(broker).await?;
                stay_down().await;
            }
            Fault::Restart => cluster.process(broker)?.stop().await,
            Fault::Freeze => {
                cluster.process(broker)?.signal(Signal::STOP);
                stay_down().await;
                cluster.process(broker)?.signal(Signal::CONT);
                return Ok(());
            }
            Fault::Disconnect => {
                for name in sample.connections_of(broker) {
                    if let Err(error) = self.client.close_connection(name, "dev --chaos").await {
                        print_warning(&format!("could not close {name}: {error}"));
                    }
                }
                return Ok(());
            }
        }
        cluster.restart(broker).await?;
        if self.json { print_json(cluster) } else { Ok(()) }
    }

    fn print(
        &self,
        at: Duration,
        fault: Fault,
        broker: u32,
        sample: &Sample,
    ) -> Result<(), Failure> {
        let fault = format!("{fault:?}").to_lowercase();
        let seconds = at.as_secs();
        let queues = sample.busy_queues_of(broker);
        let clients = sample.connections_of(broker).count();
        if self.json {
            return print_json_line(&json!({
                "fault": fault,
                "broker": broker,
                "seconds": seconds,
                "busy_queues": queues,
                "connections": clients,
            }));
        }
        print_line(&format!(
            "{seconds:>4} s  {fault} broker {broker} (busy queues led: {queues}, connections: \
             {clients})"
        ))
    }
}

/// Whether a fault on `broker` meets one of the application's connections or queues.
fn is_met(fault: Fault, broker: u32, sample: &Sample) -> bool {
    sample.connections_of(broker).next().is_some()
        || fault != Fault::Disconnect && sample.queues_of(broker).next().is_some()
}

/// The brokers with connections or busy queues, or else those with any queue, or else all.
fn targets(cluster: &LocalCluster, fault: Fault, sample: &Sample) -> Vec<u32> {
    let all = || cluster.brokers().map(|(spec, _)| spec.id);
    let met = || all().filter(|broker| is_met(fault, *broker, sample));
    let is_busy = |broker: &u32| {
        sample.busy_queues_of(*broker) > 0 || sample.connections_of(*broker).next().is_some()
    };
    let choices: [Vec<u32>; 2] = [met().filter(is_busy).collect(), met().collect()];
    choices.into_iter().find(|brokers| !brokers.is_empty()).unwrap_or_else(|| all().collect())
}
