//! A run that starts its own cluster, and so supports every fault.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::faults::{FaultKind, Plan};
use bellwether_integration_tests::load::{Load, MqttSpec, PartitionsSpec, Workload};
use bellwether_integration_tests::preload::Syncs;
use bellwether_integration_tests::rebuild;
use bellwether_integration_tests::recorder::Recorder;
use bellwether_integration_tests::sites::Sites;

use crate::command::Commands;
use crate::inject::{Injector, busy_processes};
use crate::leaders::Leaders;
use crate::options::{Only, Options};
use crate::progress::{Faults, report_misses};
use crate::scenario::Scenario;
use crate::summary::{Summary, report_aborted};

/// After this many syncs, a broker has started and is writing client data.
const STARTUP_SYNCS: u32 = 30;
/// Replicas per queue.
const REPLICAS: u8 = 3;
/// Relapses make a probation up to 60 times as long, which must fit the minute allowed for recovery.
const PROBATION: &str = "250ms";

pub async fn run(options: &Options, seed: u64, dir: &Path) -> Result<bool> {
    let kinds = options.kinds();
    let needs_sites = kinds.0.iter().any(|kind| !FaultKind::ALL.contains(kind));
    ensure!(options.sites.is_some() || !needs_sites, "site-loss and site-cut need --sites");
    let dir = make(dir)?;
    println!("seed {seed}, {} minutes, faults {}", options.minutes, kinds.names());
    println!("binary {}", binary::bellwether()?.display());
    println!("evidence in {}", dir.display());

    let recorder = Arc::new(Recorder::new(Some(&dir.join("history.txt")))?);
    let summary = match execute(options, seed, &dir, Arc::clone(&recorder)).await {
        Ok(summary) => summary,
        Err(error) => return report_aborted(error, &recorder, &dir),
    };
    summary.print_results(options.report.as_deref())?;
    if summary.kept.is_none() {
        std::fs::remove_dir_all(&dir)?;
        options.disks.as_deref().map_or(Ok(()), clear)?;
    }
    Ok(summary.verdict.is_clean())
}

/// Runs everything from the cluster's start to the verdict.
async fn execute(
    options: &Options,
    seed: u64,
    dir: &Path,
    recorder: Arc<Recorder>,
) -> Result<Summary> {
    let mut scenario = Scenario {
        prefix: "chaos".to_owned(),
        seed,
        replicas: REPLICAS,
        amqp: options.has_amqp(),
        amqp10: options.has_amqp() && !options.without_amqp10,
        mqtt: options.has_mqtt(),
        only_mqtt: options.only_mqtt,
        only: options.only,
        resends: options.has_amqp() && !options.without_resends,
        partitions: options.has_partitions(),
        small: options.small && !options.only_mqtt,
        held: Vec::new(),
        streams: None,
        pipeline: None,
    };
    let cluster = start_cluster(options, dir).await?;
    let load = start_load(&cluster, &mut scenario, options, Arc::clone(&recorder)).await?;
    let leaders = Leaders::watch(cluster.reach(), scenario.queue_names(), Arc::clone(&recorder));
    let begun = Instant::now();
    let mut injector = Injector::new(cluster, Arc::clone(&recorder), &scenario).await?;
    let judged = async {
        let _busy = busy_processes(options.busy, dir)?;
        let faults = inject_faults(&mut injector, options, seed, &recorder).await?;

        println!("{:6.1} s  healing and draining", begun.elapsed().as_secs_f64());
        injector.heal().await?;
        let counts = load.drain().await?;
        injector.report_crashes()?;
        anyhow::Ok((faults, recorder.finish(&counts)?))
    };
    let judged = judged.await;
    let kept = options.keep || !judged.as_ref().is_ok_and(|(_, verdict)| verdict.is_clean());
    if kept && let Err(error) = injector.keep_logs(dir) {
        eprintln!("the logs of the ensemble are not kept: {error:#}");
    }
    let (faults, verdict) = judged?;
    drop(injector);
    Ok(Summary {
        facts: format!(
            "seed {seed}, {} brokers, {} replicas, faults: {}",
            options.brokers,
            options.sites.map_or(REPLICAS.into(), |_| options.brokers),
            options.kinds().names().replace(',', ", ")
        ),
        seed,
        took: begun.elapsed(),
        queues: scenario.queue_names(),
        leaderships: leaders.leaderships(),
        timeline: recorder.timeline(),
        faults,
        is_untested: false,
        verdict,
        kept: kept.then(|| dir.to_owned()),
    })
}

async fn start_load(
    cluster: &Cluster,
    scenario: &mut Scenario,
    &Options { rate, size, lagging_subscribers, without_pipeline, .. }: &Options,
    recorder: Arc<Recorder>,
) -> Result<Load> {
    let (reach, endpoints) = (cluster.reach(), cluster.mqtt_endpoints());
    // Each message has four subscribers, so a quarter of the rate gives as many deliveries.
    let mqtt = MqttSpec {
        endpoints,
        per_second: rate.div_ceil(4),
        bytes: size,
        seed: scenario.seed,
        lagging: lagging_subscribers,
    };
    if scenario.only_mqtt {
        return Load::start(&reach, recorder, &[], Vec::new()).await?.and_mqtt(&mqtt).await;
    }
    let resent = scenario.resent_queues();
    let partitions = PartitionsSpec {
        name: scenario.partitioned_stream(),
        amqp: cluster.amqp_endpoints(),
        stream_protocol: cluster.stream_endpoints(),
        seed: scenario.seed,
    };
    if let Some(only) = scenario.only {
        let load = Load::start(&reach, recorder, &[], Vec::new()).await?;
        return match only {
            Only::Pipeline => {
                scenario.add_pipeline(&cluster.driver().await?).await?;
                let pipeline = scenario.pipeline.clone().context("this binary has no steps")?;
                load.and(Workload::Pipeline(pipeline), scenario.seed).await
            }
            Only::Partitions => load.and_partitions(partitions).await,
            Only::Resends => load.and_resends(cluster.amqp_endpoints(), &resent, rate, size).await,
        };
    }
    scenario.declare(&cluster.driver().await?).await?;
    if scenario.small {
        let producers = scenario.producers(rate, size);
        return Load::start(&reach, recorder, &scenario.queues(), producers).await;
    }
    scenario.add_held_messages(&cluster.driver().await?).await?;
    scenario.add_streams(&cluster.driver().await?).await?;
    if !without_pipeline {
        scenario.add_pipeline(&cluster.driver().await?).await?;
    }
    let producers = scenario.producers(rate, size);
    let mut load = Load::start(&reach, recorder, &scenario.queues(), producers).await?;
    if scenario.mqtt {
        load = load.and_mqtt(&mqtt).await?;
    }
    load = scenario.background(load, (rate, size), reach.is_plain()).await?;
    if scenario.amqp {
        load =
            load.and_amqp(cluster.amqp_endpoints(), scenario.amqp_load(rate, size, false)).await?;
    }
    if scenario.resends {
        load = load.and_resends(cluster.amqp_endpoints(), &resent, rate.div_ceil(4), size).await?;
    }
    if scenario.partitions {
        load = load.and_partitions(partitions).await?;
    }
    if scenario.amqp10 {
        let spec = scenario.amqp_load(rate.div_ceil(2), size, true);
        load = load.and_amqp(cluster.amqp_endpoints(), spec).await?;
    }
    Ok(load)
}

/// Removes the brokers' data from the `--disks` directory.
fn clear(disks: &Path) -> Result<()> {
    for entry in std::fs::read_dir(disks)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("broker-") {
            std::fs::remove_dir_all(entry.path().join("data"))?;
            // This fails for a mount point, which is left for the user to unmount.
            std::fs::remove_dir(entry.path()).ok();
        }
    }
    Ok(())
}

/// Creates the run's directory, which must not exist yet.
pub fn make(dir: &Path) -> Result<PathBuf> {
    std::fs::create_dir(dir).with_context(|| format!("creating {}", dir.display()))?;
    Ok(dir.canonicalize()?)
}

async fn start_cluster(options: &Options, dir: &Path) -> Result<Cluster> {
    println!("starting an ensemble of 3 and {} brokers", options.brokers);
    let syncs =
        if options.without_syncs { Syncs::IgnoredAfter(STARTUP_SYNCS) } else { Syncs::Kept };
    let kinds = options.kinds();
    // Corruption and sync errors also need the power-loss shim. Otherwise the kernel would write
    // unsynced data anyway, and hide their effect.
    let power_loss = kinds
        .draw(&[FaultKind::PowerLoss, FaultKind::Corrupt, FaultKind::FsyncError])
        .then_some(syncs);
    let outages = [FaultKind::ZkStaggered, FaultKind::ZkCut, FaultKind::ZkSlow];
    let needs_outage_probe = outages.iter().any(|kind| kinds.0.contains(kind));
    let setup = Setup {
        brokers: options.brokers,
        options: BrokerOptions {
            power_loss,
            amqp: options.has_amqp() || needs_outage_probe,
            stream: options.has_partitions(),
            mqtt_and_stomp: options.has_mqtt(),
            slow_disk: kinds.draw(&[
                FaultKind::DiskSlow,
                FaultKind::DegradedDisk,
                FaultKind::HungReads,
            ]),
            bad_disk: kinds.draw(&[
                FaultKind::DiskFull,
                FaultKind::DiskBacklog,
                FaultKind::FsyncError,
            ]),
            wrong_clock: kinds.draw(&[FaultKind::ClockJump, FaultKind::WrongClock]),
            environment: vec![("BELLWETHER_SLOW_BROKER_PROBATION", PROBATION), rebuild::SECRET],
            arguments: accelerated_flags(kinds.draw(&[FaultKind::CorruptLive])),
            ..BrokerOptions::default()
        },
        folder: Some(dir.to_owned()),
        disks: options.disks.clone(),
        network: kinds.draw(&[
            FaultKind::Partition,
            FaultKind::SlowLink,
            FaultKind::DegradedLinks,
            FaultKind::BlackHole,
            FaultKind::ZkCut,
            FaultKind::ZkSlow,
        ]),
        sites: options.sites.map(|layout| Sites {
            layout,
            round_trip: Duration::from_millis(options.round_trip_ms.into()),
        }),
        ..Setup::default()
    };
    Cluster::start_with(setup).await
}

/// Broker flags that speed up rare events. Small segments and a small cache cause compaction and
/// disk reads within minutes, and leaders rebalance quickly. With `scrubs`, the scrub is faster
/// too.
fn accelerated_flags(scrubs: bool) -> Vec<String> {
    let scrub = if scrubs { "256MiB" } else { "8MiB" };
    [
        "--segment-bytes",
        "34MiB",
        "--dead-bytes-max",
        "34MiB",
        "--disk-free-min",
        "68MiB",
        "--cache-bytes",
        "1MiB",
        "--leader-settle",
        "1s",
        "--scrub-bytes-per-second",
        scrub,
        "--scrub-period",
        "15s",
    ]
    .map(str::to_owned)
    .to_vec()
}

async fn inject_faults(
    injector: &mut Injector,
    options: &Options,
    seed: u64,
    recorder: &Recorder,
) -> Result<Faults> {
    let until = Duration::from_secs_f64(options.minutes * 60.0);
    let mut faults = Faults::until(until);
    let kinds = options.kinds().0;
    let (brokers, servers) = (options.brokers as usize, injector.servers());
    let mut plan = (!kinds.is_empty()).then(|| Plan::new(seed, &kinds, brokers, servers));
    // A combo is counted as the two faults that it draws.
    faults.never_ran.extend(kinds.iter().filter(|kind| **kind != FaultKind::Combo));
    let mut commands = Commands::new(seed, &options.fault_command);
    while !faults.are_over(recorder) {
        if let Some(drawn) = commands.draw(kinds.len()) {
            tokio::time::sleep(drawn.after).await;
            let begun = faults.begin(recorder, &drawn.line);
            let gaps = injector.command(&drawn).await?;
            faults.end(recorder, begun, "command".to_owned(), gaps);
        } else if let Some(fault) = plan.as_mut().and_then(Iterator::next) {
            tokio::time::sleep(fault.after).await;
            if faults.are_over(recorder) {
                break;
            }
            let begun = faults.begin(recorder, &fault.to_string());
            let gaps = injector.inject(&fault).await?;
            faults.never_ran.retain(|kind| fault.injections().all(|one| one.kind != *kind));
            let name = report_misses(fault.name(), &injector.take_misses());
            faults.end(recorder, begun, name, gaps);
        } else {
            tokio::time::sleep(until).await;
        }
    }
    Ok(faults)
}
