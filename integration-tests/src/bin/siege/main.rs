//! The abuse test: loads a broker with idle and silent connections, incomplete and oversized
//! frames, clients that never read, and reconnect storms. It measures a well-behaved client's
//! latency and the broker's memory, prints tables, and reports whether both stayed within their
//! limits.

mod amqp10;
mod attack_runner;
mod attacks;
mod devices;
mod gateways;
mod idle;
mod latency;
mod reconnect;
mod streams;
mod target;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use target::Target;

/// The exit code when a limit was exceeded.
const LIMIT_EXCEEDED: u8 = 1;

/// Measures a broker under abusive clients. Starts a broker and ZooKeeper, or uses a running
/// broker.
#[derive(Debug, Parser)]
#[command(name = "siege")]
struct Options {
    /// Client address of a running broker to use instead of starting one
    #[arg(long, value_name = "HOST:PORT", requires = "pid")]
    connect: Option<String>,
    /// Process id of that broker, for reading its memory use
    #[arg(long, value_name = "PID", requires = "connect")]
    pid: Option<u32>,
    /// Memory limit of the started broker's cgroup, in bytes or with the suffix K, M or G
    #[arg(long, value_name = "SIZE", value_parser = size, conflicts_with = "connect")]
    memory: Option<u64>,
    /// Attackers of each kind; 0: no attacks
    #[arg(long, default_value_t = 100)]
    attackers: usize,
    /// Duration of each attack and of each baseline measurement, in seconds
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Only attacks whose names contain this, or one of several as in 'MQTT|STOMP|WebSocket'
    #[arg(long, value_name = "WORDS", default_value = "")]
    only: String,
    /// Idle connections, all made at once; 0: none
    #[arg(long, default_value_t = 0)]
    idle: usize,
    /// Use TLS for the idle connections
    #[arg(long, requires = "idle", conflicts_with = "connect")]
    tls: bool,
    /// Run only the reconnect test with this many clients, whose broker (one of two) is killed and
    /// restarted; 0: skip it
    #[arg(long, default_value_t = 0, conflicts_with = "connect")]
    reconnect: usize,
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    // Client logs from a broker outage are expected in this test.
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_writer(std::io::stderr)
        .init();
    raise_open_files();
    let options = Options::parse();
    let kept = tokio::select! {
        kept = run(&options) => kept?,
        interrupted = tokio::signal::ctrl_c() => {
            interrupted?;
            anyhow::bail!("interrupted");
        }
    };
    println!("{}", if kept { "Within bounds." } else { "BEYOND BOUNDS." });
    Ok(if kept { ExitCode::SUCCESS } else { ExitCode::from(LIMIT_EXCEEDED) })
}

async fn run(options: &Options) -> Result<bool> {
    let time = Duration::from_secs(options.seconds);
    if options.reconnect > 0 {
        return reconnect::run(options.reconnect, time).await;
    }
    let mut target = match (&options.connect, options.pid) {
        (Some(address), Some(pid)) => Target::running(address, pid),
        _ => Target::start(options.memory, options.idle, options.tls).await?,
    };
    let mut kept = true;
    if options.idle > 0 {
        kept &= idle::run(&target, options.idle, time).await?;
    }
    if options.attackers > 0 {
        kept &= attack_runner::run(&mut target, options.attackers, time, &options.only).await?;
    }
    target.end().await?;
    Ok(kept)
}

fn size(text: &str) -> Result<u64, String> {
    let (digits, unit) = match text.strip_suffix(['K', 'M', 'G']) {
        Some(digits) => (digits, text.as_bytes()[text.len() - 1]),
        None => (text, b' '),
    };
    let number: u64 =
        digits.parse().map_err(|_| "expected a number with an optional K, M or G".to_owned())?;
    Ok(number
        << match unit {
            b'K' => 10,
            b'M' => 20,
            b'G' => 30,
            _ => 0,
        })
}

/// Raises the open-file limit, because each connection needs a descriptor.
fn raise_open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "could not raise the open-file limit");
    }
}
