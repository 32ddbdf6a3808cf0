//! A run against an existing cluster, with load, the checker and only the requested faults. Even
//! when interrupted, it heals its faults, drains and checks its messages, and deletes its queues.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_client::{BrokerId, Drain};
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::faults::FaultKind;
use bellwether_integration_tests::load::Load;
use bellwether_integration_tests::recorder::Recorder;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio_util::sync::CancellationToken;

use crate::command::{self, Environment};
use crate::leaders::Leaders;
use crate::options::Options;
use crate::own::make;
use crate::progress::Faults;
use crate::scenario::Scenario;
use crate::summary::{Summary, report_aborted};

/// After a fault has ended, flows that do not resume within this time are stuck (G10).
const FLOWING_WITHIN: Duration = Duration::from_secs(60);
/// Replicas per queue, if there are enough brokers.
const REPLICAS: u8 = 3;

pub async fn run(
    options: &Options,
    seed: u64,
    dir: &Path,
    interrupted: CancellationToken,
) -> Result<bool> {
    let hooks = Hook::all(options)?;
    let reach = options.attach.reach()?;
    let driver = Driver::connect(&reach, "chaos").await.context("connecting to your cluster")?;
    let brokers = driver.client().cluster_status().await?.brokers.len();
    let replicas =
        options.attach.replicas.unwrap_or(REPLICAS.min(brokers.try_into().unwrap_or(REPLICAS)));
    let dir = make(dir)?;
    println!("seed {seed}, {} minutes, attached to {brokers} brokers", options.minutes);
    println!("evidence in {}", dir.display());

    let recorder = Arc::new(Recorder::new(Some(&dir.join("history.txt")))?);
    // Scheduled messages and groups would raise the cluster's metadata format for good.
    let prefix = format!("chaos-{seed}");
    let scenario = Scenario {
        prefix,
        seed,
        replicas,
        amqp: false,
        amqp10: false,
        mqtt: false,
        only_mqtt: false,
        only: None,
        resends: false,
        partitions: false,
        small: false,
        held: Vec::new(),
        streams: None,
    };
    scenario.declare(&driver).await?;
    let producers = scenario.producers(options.rate, options.size);
    let load = Load::start(&reach, Arc::clone(&recorder), &scenario.queues(), producers).await?;
    let load = scenario.background(load, (options.rate, options.size), reach.is_plain()).await?;
    let leaders = Leaders::watch(reach, scenario.queue_names(), Arc::clone(&recorder));
    let begun = Instant::now();
    let judged = async {
        flows(&recorder).await.context("before any fault")?;
        let addresses = &options.attach.attach;
        let faults = Attached { driver: &driver, addresses, recorder: &recorder, interrupted }
            .inject(&hooks, options, seed)
            .await?;

        println!("{:6.1} s  draining", begun.elapsed().as_secs_f64());
        anyhow::Ok((faults, load.finish().await?))
    };
    let (faults, verdict) = match judged.await {
        Ok(judged) => judged,
        Err(error) => return report_aborted(error, &recorder, &dir),
    };
    let clean = verdict.is_clean();
    if clean {
        scenario.delete(&driver).await.context("deleting the queues of this run")?;
    } else {
        println!("the queues {}-… are left as they are", scenario.prefix);
    }
    let kept = !clean || options.keep;
    let summary = Summary {
        facts: format!("seed {seed}, attached to {brokers} brokers, {replicas} replicas"),
        seed,
        took: begun.elapsed(),
        queues: scenario.queue_names(),
        leaderships: leaders.leaderships(),
        timeline: recorder.timeline(),
        faults,
        verdict,
        kept: kept.then_some(dir.clone()),
    };
    summary.print_results(options.report.as_deref())?;
    if !kept {
        std::fs::remove_dir_all(&dir)?;
    }
    Ok(clean)
}

/// A fault that this run may inject.
#[derive(Clone, Debug)]
enum Hook {
    /// Drains a broker's leaderships for a while.
    Drain,
    Command(String),
}

impl Hook {
    fn all(options: &Options) -> Result<Vec<Hook>> {
        let kinds = options.kinds().0;
        ensure!(
            kinds.iter().all(|kind| *kind == FaultKind::Drain),
            "with --attach, --faults supports only drain; use --fault-command for other faults"
        );
        let drains = kinds.iter().map(|_| Hook::Drain);
        let commands = options.fault_command.iter().cloned().map(Hook::Command);
        Ok(drains.chain(commands).collect())
    }
}

struct Attached<'a> {
    driver: &'a Driver,
    addresses: &'a [String],
    recorder: &'a Recorder,
    interrupted: CancellationToken,
}

impl Attached<'_> {
    async fn inject(&self, hooks: &[Hook], options: &Options, seed: u64) -> Result<Faults> {
        let mut random = StdRng::seed_from_u64(seed);
        let until = Duration::from_secs_f64(options.minutes * 60.0);
        let mut faults = Faults::until(until);
        while !faults.are_over(self.recorder) && !self.interrupted.is_cancelled() {
            let Some(hook) = hooks.choose(&mut random) else {
                self.rest(until).await;
                break;
            };
            self.rest(Duration::from_millis(random.random_range(1_000..=4_000))).await;
            let lasts = Duration::from_millis(random.random_range(1_000..=8_000));
            let begun = faults.begin(self.recorder, &self.description(hook));
            self.recorder.watch();
            self.execute(hook, lasts, &mut random).await?;
            self.recorder.healed();
            if let Err(error) = flows(self.recorder).await {
                let what = format!("after {}: {error:#}", self.description(hook));
                self.recorder.broken(Violation::Stuck { queue: "all".to_owned(), what });
            }
            let name = match hook {
                Hook::Drain => "drain",
                Hook::Command(_) => "command",
            };
            faults.end(self.recorder, begun, name.to_owned(), self.recorder.gaps());
        }
        Ok(faults)
    }

    async fn execute(&self, hook: &Hook, lasts: Duration, random: &mut StdRng) -> Result<()> {
        match hook {
            Hook::Drain => {
                let client = self.driver.client();
                let mut brokers = client.cluster_status().await?.brokers;
                // Leave alone any broker that is already being drained.
                brokers.retain(|broker| broker.drain.is_none());
                let Some(broker) = brokers.choose(random) else { return Ok(()) };
                let id: BrokerId = broker.address.broker;
                client.drain(id, Some(Drain::Leaderships)).await?;
                self.rest(lasts).await;
                eventually("the drain to be cancelled", FLOWING_WITHIN, async || {
                    Ok(client.drain(id, None).await?)
                })
                .await
            }
            Hook::Command(line) => {
                let environment: Environment = vec![
                    ("CHAOS_DRAW".to_owned(), random.random::<u32>().to_string()),
                    ("CHAOS_CLIENTS".to_owned(), self.addresses.join(",")),
                ];
                let begun = command::call(line, "begin", &environment).await;
                if begun.is_ok() {
                    self.rest(lasts).await;
                }
                // Heal even if `begin` failed halfway.
                command::call(line, "heal", &environment).await?;
                begun
            }
        }
    }

    fn description(&self, hook: &Hook) -> String {
        match hook {
            Hook::Drain => "drain".to_owned(),
            Hook::Command(command) => command.clone(),
        }
    }

    async fn rest(&self, time: Duration) {
        tokio::select! {
            () = tokio::time::sleep(time) => {}
            () = self.interrupted.cancelled() => {}
        }
    }
}

async fn flows(recorder: &Recorder) -> Result<()> {
    eventually("confirms and deliveries to resume", FLOWING_WITHIN, async || {
        ensure!(recorder.all_flow(), "a producer or queue is making no progress");
        Ok(())
    })
    .await
}
