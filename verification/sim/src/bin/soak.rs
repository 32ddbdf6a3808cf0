//! `sim-soak`: runs histories with new seeds until a time or count limit, and stops at the first
//! guarantee violation.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bellwether_sim::Outcome;
use bellwether_sim::counts::Counts;
use bellwether_sim::minority::MinorityHistory;
use bellwether_sim::mode::Mode;
use bellwether_sim::workload::{self, Workload};
use bellwether_sim::{large_logs, outage, sites, wall_clocks};
use clap::{Parser, ValueEnum};

/// Simulates clusters under faults, one history per seed.
#[derive(Parser)]
struct Arguments {
    /// How long to run, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The first seed; later histories use consecutive seeds. Default: derived from the clock.
    #[arg(long)]
    seed: Option<u64>,
    /// Stop after this many histories.
    #[arg(long)]
    histories: Option<u64>,
    /// Simulate full brokers, with the production shards and journals. Slower, but more realistic.
    #[arg(long)]
    whole: bool,
    /// Run only the seeds whose histories use scheduled messages or groups. Seeds below 100,000,000
    /// have none, and are skipped.
    #[arg(long, requires = "whole")]
    schedules_and_groups: bool,
    /// Run only the seeds whose histories use a stream. Seeds below 200,000,000 have none, and are
    /// skipped.
    #[arg(long, requires = "whole", conflicts_with = "schedules_and_groups")]
    streams: bool,
    /// Run only the seeds whose histories have wrong wall clocks. Seeds below 1,000,000,000 have
    /// none, and are skipped.
    #[arg(long, requires = "whole")]
    clocks: bool,
    /// Run only the seeds whose histories have large logs, slow snapshots and disks that stay full.
    /// Seeds below 1,500,000,000 have none, and are skipped.
    #[arg(long, requires = "whole")]
    large_logs: bool,
    /// Run only the seeds whose histories stop all brokers and damage any number of disks. Seeds
    /// below 2,000,000,000 do not, and are skipped.
    #[arg(long)]
    outages: bool,
    /// Run only the seeds whose histories have distant racks, and lose whole racks. Seeds below
    /// 5,000,000,000 do not, so that number is added to them.
    #[arg(long, conflicts_with_all = ["outages", "minority"])]
    sites: bool,
    /// Simulate queue deletions instead: tombstones, with disks that are swapped, restored and
    /// lost.
    #[arg(long, conflicts_with_all = ["whole", "mode", "tell", "cover"])]
    deletions: bool,
    /// Simulate declarations and publishes instead, while brokers stall or lose the coordinator.
    #[arg(long, conflicts_with_all = ["whole", "mode", "tell", "cover", "deletions", "topics", "minority"])]
    freshness: bool,
    /// Simulate a topic log instead: MQTT sessions on brokers that lag, crash and reload.
    #[arg(long, conflicts_with_all = ["whole", "mode", "tell", "cover", "deletions"])]
    topics: bool,
    /// Simulate a pipeline of three stages instead, whose workers and brokers are killed.
    #[arg(long, conflicts_with_all = ["whole", "mode", "tell", "cover", "deletions", "topics", "freshness", "minority"])]
    pipelines: bool,
    /// Give one broker a lasting fault instead, and require progress while it lasts.
    #[arg(long, conflicts_with_all = ["mode", "tell", "cover", "deletions", "topics"])]
    minority: bool,
    /// Inject faults until the end (safety), or stop them and require recovery within a bound
    /// (liveness). Default: alternate by seed.
    #[arg(long)]
    mode: Option<Kind>,
    /// Print the trace of the first history, even if it violates no guarantee.
    #[arg(long)]
    tell: bool,
    /// Print a small set of seeds that together reach every guard and fault that this run reached.
    #[arg(long)]
    cover: bool,
    /// Maximum number of trace lines to print.
    #[arg(long, default_value_t = 200)]
    story_lines: usize,
}

type RunFn = fn(u64, Mode) -> Outcome;
type TraceFn = fn(u64, Mode, usize) -> Vec<String>;

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    Safety,
    Liveness,
}

impl Arguments {
    /// The seeds from `first` on, limited by `--seconds` and `--histories`.
    fn seeds(&self, first: u64) -> impl Iterator<Item = u64> {
        let (begun, limit) = (Instant::now(), Duration::from_secs(self.seconds));
        let (lowest, is_wanted): (u64, fn(Workload) -> bool) = match self {
            Arguments { schedules_and_groups: true, .. } => {
                (workload::FIRST_SEED, |workload| !workload.is_basic())
            }
            Arguments { streams: true, .. } => {
                (workload::FIRST_STREAM_SEED, |workload| workload.is_stream)
            }
            _ => (0, |_| true),
        };
        let clocks = self.clocks;
        let first = first.max(if clocks { wall_clocks::FIRST_SEED } else { lowest });
        let large_logs = self.large_logs;
        let first = first.max(if large_logs { large_logs::FIRST_SEED } else { 0 });
        let outages = self.outages;
        let first = first.max(if outages { outage::FIRST_SEED } else { 0 });
        let with_sites = self.sites;
        let has_no_sites = with_sites && first < sites::FIRST_SEED;
        let first = first + if has_no_sites { sites::FIRST_SEED } else { 0 };
        let seeds = (first..u64::MAX)
            .filter(move |seed| !with_sites || sites::is_used(*seed))
            .filter(move |seed| !outages || outage::is_used(*seed))
            .filter(move |seed| !large_logs || large_logs::is_used(*seed))
            .filter(move |seed| is_wanted(Workload::of(*seed)))
            .filter(move |seed| !clocks || wall_clocks::is_used(*seed))
            .take(self.histories.map_or(usize::MAX, |histories| histories as usize));
        println!("simulating from seed {first} on");
        seeds.take_while(move |_| begun.elapsed() < limit)
    }

    fn mode(&self, seed: u64) -> Mode {
        match self.mode {
            Some(Kind::Safety) => Mode::Safety,
            Some(Kind::Liveness) => Mode::Liveness,
            None => Mode::of(seed),
        }
    }
}

/// Sums over all histories.
#[derive(Default)]
struct Totals {
    histories: u64,
    short: u64,
    confirmed: u64,
    epochs: u64,
    forced: u64,
    lost: u64,
    settled_after_us: Vec<u64>,
    counts: Counts,
    /// The digest: a CRC of the `Debug` form of every outcome, which includes the disk checksums.
    all: u32,
    /// Seeds that were the first to reach some guard or fault, each with everything that it
    /// reached.
    first: Vec<(u64, BTreeSet<String>)>,
}

impl Totals {
    fn add(&mut self, outcome: &Outcome) {
        self.histories += 1;
        self.short += u64::from(outcome.is_short());
        self.confirmed += outcome.confirmed;
        self.epochs += outcome.epochs;
        self.forced += outcome.forced;
        self.lost += outcome.lost;
        self.settled_after_us.extend(outcome.settled_after_us);
        self.counts.add(&outcome.counts);
        self.all = crc32c::crc32c_append(self.all, format!("{outcome:?}").as_bytes());
        let reached: BTreeSet<String> = outcome.counts.reached().collect();
        if reached.iter().any(|name| !self.first.iter().any(|(_, known)| known.contains(name))) {
            self.first.push((outcome.seed, reached));
        }
    }

    /// The seeds in `first`, without those that later seeds make redundant.
    fn cover(&self) -> Vec<u64> {
        let (mut seeds, mut covered) = (Vec::new(), BTreeSet::new());
        for (seed, reached) in self.first.iter().rev() {
            let before = covered.len();
            covered.extend(reached);
            if covered.len() > before {
                seeds.push(*seed);
            }
        }
        seeds
    }

    fn print(&mut self, took: Duration) {
        let Totals { histories, short, confirmed, epochs, forced, lost, .. } = self;
        println!("{}", self.counts);
        let each = (*histories).max(1);
        println!(
            "Per history: {} operations, {} faults, {} leader changes. {short} of {histories} \
             missed the minimum of {}, {} or {}.",
            self.counts.operations / each,
            self.counts.faults() / each,
            self.counts.leader_changes / each,
            bellwether_sim::OPERATIONS_MIN,
            bellwether_sim::FAULTS_MIN,
            bellwether_sim::LEADER_CHANGES_MIN,
        );
        let settled = &mut self.settled_after_us;
        settled.sort_unstable();
        if let (Some(half), Some(longest)) = (settled.get(settled.len() / 2), settled.last()) {
            println!(
                "Recovery time after the last fault, over {} histories: median {:.1} s, maximum {:.1} s.",
                settled.len(),
                *half as f64 / 1e6,
                *longest as f64 / 1e6
            );
        }
        println!("{:.0} histories a minute.", *histories as f64 * 60.0 / took.as_secs_f64());
        println!(
            "Digest of all outcomes and disk contents, in one number: {:08x}. The same --seed and \
             --histories {histories} reproduce it.",
            self.all
        );
        println!(
            "{histories} histories, {epochs} epochs, {confirmed} messages confirmed, {lost} of \
             them lost in {forced} unclean elections: every guarantee held"
        );
    }
}

/// Prints the command that replays a history if production code panics during it.
struct ReplayCommand(String);

impl Drop for ReplayCommand {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("again: {}", self.0);
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let clock = || std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let first = arguments
        .seed
        .unwrap_or_else(|| clock().map_or(1, |since| since.as_nanos() as u64 & 0xffff_ffff));
    if arguments.topics {
        run_topics(arguments.seeds(first));
        return ExitCode::SUCCESS;
    }
    if arguments.pipelines {
        run_pipelines(arguments.seeds(first));
        return ExitCode::SUCCESS;
    }
    if arguments.minority {
        return run_minority_faults(&arguments, first);
    }
    if arguments.freshness {
        declare(arguments.seeds(first));
        return ExitCode::SUCCESS;
    }
    if arguments.deletions {
        delete(arguments.seeds(first));
        return ExitCode::SUCCESS;
    }
    let (run_history, trace): (RunFn, TraceFn) = match arguments.whole {
        true => (bellwether_sim::full_broker::run_history, bellwether_sim::full_broker::trace),
        false => (bellwether_sim::run_history, bellwether_sim::trace),
    };
    if arguments.tell {
        let mode = arguments.mode(first);
        for line in trace(first, mode, arguments.story_lines) {
            println!("{line}");
        }
        return ExitCode::SUCCESS;
    }
    let (begun, mut totals) = (Instant::now(), Totals::default());
    for seed in arguments.seeds(first) {
        let mode = arguments.mode(seed);
        let whole = if arguments.whole { " --whole" } else { "" };
        let again =
            ReplayCommand(format!("sim-soak{whole} --seed {seed} --mode {mode} --histories 1"));
        let outcome = run_history(seed, mode);
        if let Some(violation) = &outcome.violation {
            for line in trace(seed, outcome.mode, arguments.story_lines) {
                println!("{line}");
            }
            println!("guarantee {} was violated: {}", violation.guarantee, violation.what);
            println!("again: {}", again.0);
            return ExitCode::FAILURE;
        }
        totals.add(&outcome);
    }
    totals.print(begun.elapsed());
    if arguments.cover {
        println!("Seeds that cover these guards and faults: {:?}", totals.cover());
    }
    ExitCode::SUCCESS
}

/// Runs histories with one faulty broker, up to the first that violates a guarantee.
fn run_minority_faults(arguments: &Arguments, first: u64) -> ExitCode {
    let full_broker = arguments.whole;
    let whole = if full_broker { " --whole" } else { "" };
    let mut histories = 0_u64;
    for history in arguments.seeds(first).filter_map(|seed| MinorityHistory::of(seed, full_broker))
    {
        let seed = history.seed;
        let again =
            ReplayCommand(format!("sim-soak --minority{whole} --seed {seed} --histories 1"));
        if let Err(violation) = history.run() {
            println!("{history:?}");
            for line in history.trace(arguments.story_lines) {
                println!("{line}");
            }
            println!("guarantee {} was violated: {}", violation.guarantee, violation.what);
            println!("again: {}", again.0);
            return ExitCode::FAILURE;
        }
        histories += 1;
    }
    println!("{histories} histories with one faulty broker: every guarantee held");
    ExitCode::SUCCESS
}

/// Runs topic log histories. Panics at the first that violates a guarantee.
fn run_topics(seeds: impl Iterator<Item = u64>) {
    let (mut histories, mut deliveries) = (0_u64, 0);
    for seed in seeds {
        let _again = ReplayCommand(format!("sim-soak --topics --seed {seed} --histories 1"));
        deliveries += bellwether_sim::topics::run_and_check(seed).deliveries;
        histories += 1;
    }
    println!("{histories} histories, {deliveries} deliveries: every guarantee held");
}

/// Runs pipeline histories. Panics at the first that violates the guarantee.
fn run_pipelines(seeds: impl Iterator<Item = u64>) {
    let (mut histories, mut results) = (0_u64, 0);
    for seed in seeds {
        let _again = ReplayCommand(format!("sim-soak --pipelines --seed {seed} --histories 1"));
        results += bellwether_sim::pipeline::run_and_check(seed).results;
        histories += 1;
    }
    println!("{histories} histories, {results} results stored once: every guarantee held");
}

/// Runs freshness histories. Panics at the first that violates the guarantee.
fn declare(seeds: impl Iterator<Item = u64>) {
    let (mut histories, mut declarations) = (0_u64, 0);
    for seed in seeds {
        let _again = ReplayCommand(format!("sim-soak --freshness --seed {seed} --histories 1"));
        declarations += bellwether_sim::freshness::run_freshness_and_check(seed).declarations;
        histories += 1;
    }
    println!("{histories} histories, {declarations} declarations: every guarantee held");
}

/// Runs deletion histories. Panics with the trace of the first that violates a guarantee.
fn delete(seeds: impl Iterator<Item = u64>) {
    let (mut histories, mut deleted) = (0_u64, 0);
    for seed in seeds {
        let _again = ReplayCommand(format!("sim-soak --deletions --seed {seed} --histories 1"));
        deleted += bellwether_sim::deletion::run_deletions_and_check(seed).deleted;
        histories += 1;
    }
    println!("{histories} histories, {deleted} queues deleted: every guarantee held");
}
