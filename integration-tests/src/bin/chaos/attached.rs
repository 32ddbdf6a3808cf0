//! A run against an existing cluster, with load, the checker and only the requested faults. Even
//! when interrupted, it heals its faults, drains and checks its messages, and deletes its queues.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bellwether_client::admin::{ClusterStatus, Drain};
use bellwether_client::{BrokerId, Client};
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::faults::FaultKind;
use bellwether_integration_tests::load::Load;
use bellwether_integration_tests::recorder::Recorder;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio_util::sync::CancellationToken;

use crate::command::{self, HealGuard};
use crate::leaders::Leaders;
use crate::options::Options;
use crate::own::make;
use crate::progress::Faults;
use crate::report::Failover;
use crate::scenario::Scenario;
use crate::summary::{Summary, report_aborted};
use crate::target::{Target, Terms};

/// After a fault has ended, flows that do not resume within this time are stuck (G10).
const FLOWING_WITHIN: Duration = Duration::from_mins(1);
const RECOVERED_WITHIN: Duration = Duration::from_mins(10);
/// How long a drain waits for its first handover.
const HANDOVER_WITHIN: Duration = Duration::from_secs(30);
/// A shorter freeze would end before a failover.
const COMMAND_LASTS_MIN: Duration = Duration::from_secs(5);
/// A fault that changes no leader, such as one of ZooKeeper, has had an effect if it pauses the flow
/// for this long.
const NOTICEABLE_PAUSE_MS: u64 = 2_000;
/// The default of `--rate`.
const FULL_RATE: usize = 200;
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
    let status = driver.client().cluster_status().await?;
    let brokers = status.brokers.len();
    let is_safe = status.queues_under_replicated == 0 || options.fault_command.is_empty();
    ensure!(
        is_safe || options.attach.allow_degraded,
        "queues are already under-replicated, so a fault could stop them; repair the cluster, or \
         add --allow-degraded"
    );
    let replicas =
        options.attach.replicas.unwrap_or(REPLICAS.min(brokers.try_into().unwrap_or(REPLICAS)));
    let prefix = format!("chaos-{seed}");
    check_unused(driver.client(), &prefix).await?;
    let dir = make(dir)?;
    println!("seed {seed}, {} minutes, attached to {brokers} brokers", options.minutes);
    println!("evidence in {}", dir.display());
    announce(driver.client(), &hooks, &prefix).await?;

    let recorder = Arc::new(Recorder::new(Some(&dir.join("history.txt")))?);
    // Scheduled messages and groups would raise the cluster's metadata format for good.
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
        pipeline: None,
    };
    scenario.declare(&driver).await?;
    let mut producers = scenario.producers(options.rate, options.size);
    // The large messages are most of the load, so they must shrink with the rate.
    for (large, _) in producers.iter_mut().filter(|(spec, _)| spec.bytes > options.size) {
        large.bytes = large.bytes * FULL_RATE.min(options.rate as usize) / FULL_RATE;
    }
    let load = Load::start(&reach, Arc::clone(&recorder), &scenario.queues(), producers).await?;
    let load = scenario.background(load, (options.rate, options.size), reach.is_plain()).await?;
    let addresses = reach.addresses.clone();
    let leaders = Leaders::watch(reach, scenario.queue_names(), Arc::clone(&recorder));
    let begun = Instant::now();
    let judged = async {
        flows(&recorder).await.context("before any fault")?;
        let at_start = driver.client().cluster_status().await?;
        let queues = scenario.permanent_queues();
        let faults = Attached {
            at_start,
            queues,
            driver: &driver,
            addresses: &addresses,
            recorder: &recorder,
            interrupted,
        }
        .inject(&hooks, options, seed)
        .await?;

        println!("{:6.1} s  consuming the rest", begun.elapsed().as_secs_f64());
        anyhow::Ok((faults, load.finish().await?))
    };
    let (faults, verdict) = match judged.await {
        Ok(judged) => judged,
        Err(error) => {
            name_leftovers(&scenario);
            return report_aborted(error, &recorder, &dir);
        }
    };
    let clean = verdict.is_clean();
    if clean {
        scenario.delete(&driver).await.context("deleting the queues of this run")?;
    } else {
        name_leftovers(&scenario);
    }
    if faults.failovers.iter().all(|it| it.leader_changes == 0) {
        println!("NO FAILOVER WAS TESTED: no fault has changed a leader");
    }
    let has_effect = |it: &Failover| {
        it.leader_changes > 0
            || it.confirm_pause_ms.max(it.delivery_pause_ms) >= NOTICEABLE_PAUSE_MS
    };
    let is_untested = !hooks.is_empty()
        && !options.attach.allow_untested
        && !faults.failovers.iter().any(has_effect);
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
        is_untested,
        kept: kept.then_some(dir.clone()),
    };
    summary.print_results(options.report.as_deref())?;
    if !kept {
        std::fs::remove_dir_all(&dir)?;
    }
    ensure!(
        !clean || !is_untested,
        "no fault has changed a leader or paused the load. Check the fault command, raise \
         --minutes, or add --allow-untested"
    );
    Ok(clean)
}

fn name_leftovers(scenario: &Scenario) {
    println!("the queues, exchanges and policies {}-… are left for you to delete", scenario.prefix);
}

/// The run consumes from its queues and deletes them, so none may be somebody else's.
async fn check_unused(client: &Client, prefix: &str) -> Result<()> {
    let queues = client.queues().await?.into_iter().map(|it| it.name.to_string());
    let exchanges = client.exchanges().await?.into_iter().map(|it| it.name.to_string());
    match queues.chain(exchanges).find(|name| name.starts_with(&format!("{prefix}-"))) {
        Some(name) => bail!("{name:?} exists already, and is left alone; use another --seed"),
        None => Ok(()),
    }
}

async fn announce(client: &Client, hooks: &[Hook], prefix: &str) -> Result<()> {
    println!("creates, loads and deletes queues, exchanges and policies named {prefix}-…");
    if hooks.is_empty() {
        println!("injects NO FAULT; to test a failover, add --faults drain or --fault-command");
        return Ok(());
    }
    for hook in hooks {
        println!("will run: {hook}");
    }
    for target in Target::all(client).await? {
        println!("may hit: {target}");
    }
    println!("all queues and clients of a broker fail over with it; Ctrl-C heals and ends the run");
    Ok(())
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

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hook::Drain => f.write_str("drain"),
            Hook::Command(line) => f.write_str(line),
        }
    }
}

struct Attached<'a> {
    at_start: ClusterStatus,
    queues: Vec<String>,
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
            let Some(before) = self.interrupted.run_until_cancelled(self.recovered()).await else {
                break;
            };
            let before = before?;
            let draw = random.random();
            let target = before.target(self.driver.client(), draw).await?;
            let description = format!("{hook} on {target}");
            let mut begun = faults.begin(self.recorder, &description);
            self.recorder.watch();
            self.execute(hook, &target, &before, lasts, draw).await?;
            self.recorder.healed();
            if let Err(error) = flows(self.recorder).await {
                let what = format!("after {description}: {error:#}");
                self.recorder.broken(Violation::Stuck { queue: "all".to_owned(), what });
            }
            let gaps = self.recorder.gaps();
            let failover = Failover {
                fault: hook.to_string(),
                broker: target.id,
                leader_changes: before.ended_on(target.id, &self.recovered().await?),
                confirm_pause_ms: gaps.confirms.as_millis() as u64,
                delivery_pause_ms: gaps.deliveries.as_millis() as u64,
            };
            println!("{:10}{failover}", "");
            begun.description = format!("{description}: {failover}");
            faults.failovers.push(failover);
            let name = match hook {
                Hook::Drain => "drain",
                Hook::Command(_) => "command",
            };
            faults.end(self.recorder, begun, name.to_owned(), gaps);
        }
        Ok(faults)
    }

    /// A fault must not meet the last one's effects, on the operator's own queues either.
    async fn recovered(&self) -> Result<Terms> {
        let client = self.driver.client();
        eventually("all brokers and replicas to be back", RECOVERED_WITHIN, async || {
            let status = client.cluster_status().await?;
            ensure!(status.brokers.len() >= self.at_start.brokers.len(), "a broker is not live");
            let is_replicated =
                status.queues_under_replicated <= self.at_start.queues_under_replicated;
            ensure!(is_replicated, "queues are under-replicated");
            Terms::of(client, &self.queues).await
        })
        .await
    }

    async fn execute(
        &self,
        hook: &Hook,
        target: &Target,
        before: &Terms,
        lasts: Duration,
        draw: u32,
    ) -> Result<()> {
        match hook {
            Hook::Drain => {
                let (client, id) = (self.driver.client(), BrokerId(target.id));
                let brokers = client.cluster_status().await?.brokers;
                // Leave alone any broker that is already being drained.
                if brokers.iter().any(|it| it.address.broker == id && it.drain.is_some()) {
                    return Ok(());
                }
                client.drain(id, Some(Drain::Leaderships)).await?;
                tokio::join!(self.rest(lasts), self.await_handover(target, before));
                eventually("the drain to be cancelled", FLOWING_WITHIN, async || {
                    Ok(client.drain(id, None).await?)
                })
                .await
            }
            Hook::Command(line) => {
                let mut environment = target.environment();
                environment.push(("CHAOS_DRAW".to_owned(), draw.to_string()));
                environment.push(("CHAOS_CLIENTS".to_owned(), self.addresses.join(",")));
                let guard = HealGuard::new(line, &environment);
                command::call(line, "begin", &environment).await?;
                self.rest(lasts.max(COMMAND_LASTS_MIN)).await;
                guard.heal().await
            }
        }
    }

    /// A drain that ends before the controller has acted on it would test nothing.
    async fn await_handover(&self, target: &Target, before: &Terms) {
        let handover = eventually("a handover", HANDOVER_WITHIN, async || {
            let now = Terms::of(self.driver.client(), &self.queues).await?;
            ensure!(before.ended_on(target.id, &now) > 0, "{target} still leads its queues");
            Ok(())
        });
        if let Some(Err(error)) = self.interrupted.run_until_cancelled(handover).await {
            tracing::warn!("ending the drain: {error:#}");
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
