//! Compares Bellwether with its peers: the same workloads on three local servers of each system.
//! `bench/compare.sh` builds and starts this program.

mod bellwether_amqp;
mod charts;
mod nats;
mod records;
mod rounds;
mod shovel;
mod show;
mod trials;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use bellwether_bench::earlier::Pairs;
use bellwether_bench::load::Amount;
use bellwether_bench::result::Run;
use bellwether_bench::schedule::Selection;
use bellwether_bench::system::System;
use bellwether_bench::trials::Trial;
use bellwether_bench::workload::{WORKLOADS, Workload};
use bellwether_integration_tests::binary;
use clap::{Parser, ValueEnum};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::{EnvFilter, LevelFilter};

use records::Records;

/// Marks every result of `--in-memory`, so that none is mistaken for a real one.
const IN_MEMORY: &str = " (DATA IN MEMORY: nothing reached a disk)";

/// Runs the same workloads on Bellwether, RabbitMQ and NATS JetStream, one system at a time, and
/// reports the medians and their ratios.
///
/// Each system has three local servers and three replicas of every queue. Their data is stored in
/// TMPDIR, which must be on a disk.
#[derive(Debug, Parser)]
#[command(name = "compare.sh", after_help = workloads())]
struct Options {
    /// Systems, separated by commas
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "NAMES",
        default_value = "bellwether,bellwether-amqp,rabbitmq,rabbitmq-classic,nats-syncing,nats,files"
    )]
    systems: Vec<System>,
    /// Workloads, separated by commas. They run in this order and may repeat. A system skips those
    /// that it cannot run [default: all, with --baselines]
    #[arg(long, value_parser = Workload::named, value_delimiter = ',', value_name = "NAMES")]
    workloads: Vec<Workload>,
    /// Runs each workload's baseline directly before or after it, for more precise ratios
    #[arg(long)]
    baselines: bool,
    /// An earlier build of `bellwether`, on which each workload also runs, directly before or after
    /// the current build
    #[arg(long, value_name = "FILE")]
    earlier: Option<PathBuf>,
    /// Repeats each workload on both builds, with samples of half the length, until their ratio is
    /// clearly above or below 0.9, or N seconds of a round have passed
    #[arg(long, value_name = "N", default_value_t = 0, requires = "earlier")]
    pair_seconds: u64,
    /// Rounds, in each of which every system has a turn. 0 reports the stored results, and adds any
    /// trials to them
    #[arg(long, value_name = "N", default_value_t = 3)]
    rounds: u32,
    /// How long producers send in each run
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Seconds of load on a new cluster before it counts as warm
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=3600))]
    warm_up: u64,
    /// Keeps all data in /dev/shm, where a sync is free, to show which workloads the disk limits
    #[arg(long, conflicts_with_all = ["add", "trials"])]
    in_memory: bool,
    /// Puts each server into a site of its own, with this round trip between them. Clients stay
    /// next to their server. Only for Bellwether and RabbitMQ
    #[arg(long, value_name = "MS", conflicts_with_all = ["add", "trials", "churn", "shovel", "earlier"])]
    round_trip_ms: Option<u64>,
    /// Messages with which `backlog` fills its queue, for at most 20 seconds
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    messages: u64,
    /// After the rounds, runs the Bellwether-only trials: all, or `--trials=NAMES` with commas
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "NAMES",
        num_args = 0..=1,
        require_equals = true,
        default_missing_values = Trial::value_variants().iter().filter_map(flag_value)
    )]
    trials: Vec<Trial>,
    /// After the rounds, measures AMQP churn on bellwether-amqp and rabbitmq: connect-publish-close
    /// cycles, declarations and redeclares, and the memory of an idle connection
    #[arg(long, conflicts_with = "in_memory")]
    churn: bool,
    /// After the rounds, measures a shovel between two clusters of bellwether-amqp and of rabbitmq,
    /// with a backlog of --messages
    #[arg(long, conflicts_with = "in_memory")]
    shovel: bool,
    /// The directory for results: runs.jsonl, summary.jsonl, the tables in report.md, and charts
    #[arg(long, value_name = "FOLDER", default_value = "target/bench")]
    results: PathBuf,
    /// Keeps the stored runs and trials, and includes them in the report
    #[arg(long)]
    add: bool,
}

impl Options {
    fn selection(&self) -> Selection<'_> {
        Selection { systems: &self.systems, workloads: &self.workloads, baselines: self.baselines }
    }

    fn amount(&self) -> Amount {
        Amount {
            warm_up: Duration::from_secs(self.warm_up),
            time: Duration::from_secs(self.seconds),
            backlog: self.messages,
        }
    }
}

/// The trial's name on the command line.
fn flag_value(trial: &Trial) -> Option<String> {
    Some(trial.to_possible_value()?.get_name().to_owned())
}

/// The list of workloads for `--help`.
fn workloads() -> String {
    let lines =
        WORKLOADS.iter().map(|workload| format!("  {:17} {}\n", workload.name, workload.what));
    format!("Workloads (1 KiB unless stated):\n{}", lines.collect::<String>())
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    // Client logs are off by default, because clients log an error whenever their servers are
    // stopped.
    let logged = EnvFilter::builder().with_default_directive(LevelFilter::OFF.into());
    tracing_subscriber::fmt()
        .with_env_filter(logged.from_env_lossy())
        .with_writer(std::io::stderr)
        .init();
    let options = Options::parse();
    let (mut terminate, mut hang_up) =
        (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    // Whichever branch finishes first, dropping the comparison stops its servers.
    let clean = tokio::select! {
        ended = compare(&options) => ended?,
        interrupted = tokio::signal::ctrl_c() => {
            interrupted?;
            bail!("interrupted");
        }
        _ = terminate.recv() => bail!("terminated by SIGTERM"),
        _ = hang_up.recv() => bail!("terminated by SIGHUP"),
    };
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the comparison and prints the report. Returns `false` if anything failed.
async fn compare(options: &Options) -> Result<bool> {
    let programs = binary::target_folder().join("peers");
    let mut needed = if options.rounds > 0 || options.churn || options.shovel {
        options.systems.clone()
    } else {
        Vec::new()
    };
    if !options.trials.is_empty() {
        needed.push(System::Bellwether);
    }
    let has_no_sites =
        |system: &System| matches!(system, System::Nats | System::NatsSyncing | System::Files);
    if options.round_trip_ms.is_some() && needed.iter().any(has_no_sites) {
        anyhow::bail!("--round-trip-ms needs --systems without NATS and plain files");
    }
    needed.into_iter().try_for_each(|system| rounds::install(system, &programs))?;
    let keep = options.add || options.rounds == 0;
    let mut runs: Records<Run> = Records::open(&options.results.join("runs.jsonl"), keep)?;
    let mut reports: Records<Value> = Records::open(&options.results.join("trials.jsonl"), keep)?;
    let mut clean = true;
    for round in 1..=options.rounds {
        for system in &options.systems {
            eprintln!("Round {round} of {}: {}", options.rounds, system.name());
            let prior_reports = reports.all().to_vec();
            let mut record = |mut run: Run, took: Duration, pairs: Option<Pairs>| {
                if options.in_memory {
                    run.version += IN_MEMORY;
                }
                if let Some(round_trip_ms) = options.round_trip_ms {
                    run.version += &format!(", round trip {round_trip_ms} ms");
                }
                eprintln!("  {} [{} s]", show::progress(&run), took.as_secs());
                clean &= run.figures().is_some();
                if let Some(pairs) = pairs {
                    let report = pairs.report(run.system, &run.workload);
                    eprintln!("  {:17} speed ÷ the earlier build: {}", "", report["speedup"]);
                    for failure in pairs.failures() {
                        eprintln!("  {:17} FAILED on the {failure}", "");
                        clean = false;
                    }
                    reports.add(report)?;
                }
                runs.add(run)
            };
            let turn = rounds::Turn {
                system: *system,
                round,
                rounds: options.rounds,
                reports: &prior_reports,
                schedule: &options.selection().turn(*system),
                amount: options.amount(),
                programs: &programs,
                earlier: options.earlier.as_deref(),
                pair_time: Duration::from_secs(options.pair_seconds),
                round_trip: options.round_trip_ms.map(Duration::from_millis),
            };
            rounds::turn(turn, &mut record).await?;
        }
    }
    for system in options.systems.iter().filter(|_| options.shovel) {
        if let Some(report) = shovel::run(*system, options.messages, &programs).await? {
            println!("{report}");
            reports.add(report)?;
        }
    }
    for trial in &options.trials {
        eprintln!("Trial: {}", trial.name());
        match trials::run(*trial, &options.results).await {
            Ok(report) => reports.add(report)?,
            Err(error) => {
                eprintln!("  FAILED: {error:#}");
                clean = false;
            }
        }
    }
    if options.churn {
        clean &= measure_churn(options, &programs, &mut reports).await?;
    }
    show::show(runs.all(), reports.all(), &options.results)?;
    Ok(clean)
}

/// Adds a churn report for each system that speaks AMQP. Returns `false` if one failed.
async fn measure_churn(
    options: &Options,
    programs: &Path,
    reports: &mut Records<Value>,
) -> Result<bool> {
    let mut clean = true;
    for system in &options.systems {
        match rounds::churn(*system, options.amount(), programs).await {
            Ok(Some(report)) => {
                eprintln!("Churn on {}: {report}", system.name());
                reports.add(report)?;
            }
            Ok(None) => {}
            Err(error) => {
                eprintln!("Churn on {} FAILED: {error:#}", system.name());
                clean = false;
            }
        }
    }
    Ok(clean)
}
