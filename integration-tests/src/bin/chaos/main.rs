//! The chaos test: runs brokers and ZooKeeper under load and injects faults drawn from a printed
//! seed. It then heals the faults, drains the queues and checks the history against the guarantees.

mod attached;
mod command;
mod inject;
mod leaders;
mod options;
mod own;
mod page;
mod progress;
mod report;
mod scenario;
mod summary;
mod target;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use options::Options;

/// The exit code for a violated guarantee. A run that could not complete exits with 1.
const VIOLATED: u8 = 2;
/// Exit code after Ctrl-C.
const INTERRUPTED: u8 = 130;

fn main() -> Result<ExitCode> {
    let options = match Options::try_parse() {
        Ok(options) => options,
        // clap's own exit code is that of a violation.
        Err(error) if error.use_stderr() => {
            error.print()?;
            return Ok(ExitCode::FAILURE);
        }
        Err(help) => help.exit(),
    };
    command::set_timeout(options.fault_command_timeout);
    let seed = options.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    let dir = options.folder.clone().unwrap_or_else(|| PathBuf::from(format!("chaos-{seed}")));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let clean = runtime.block_on(async {
        if options.attach.attach.is_empty() {
            on_own_cluster(&options, seed, &dir).await
        } else {
            attached(&options, seed, &dir).await
        }
    })?;
    Ok(match clean {
        Some(true) => ExitCode::SUCCESS,
        Some(false) => ExitCode::from(VIOLATED),
        None => ExitCode::from(INTERRUPTED),
    })
}

/// Runs on a new cluster. Returns whether every guarantee held, or `None` if interrupted.
async fn on_own_cluster(options: &Options, seed: u64, dir: &Path) -> Result<Option<bool>> {
    tokio::select! {
        ended = own::run(options, seed, dir) => ended.map(Some).with_context(|| failed(dir)),
        interrupted = tokio::signal::ctrl_c() => {
            interrupted?;
            // Dropping the run ends every child that it started.
            eprintln!("interrupted; the run's files are in {}", dir.display());
            Ok(None)
        }
    }
}

/// Runs on an existing cluster. The first signal ends the run cleanly, and a second aborts it.
async fn attached(options: &Options, seed: u64, dir: &Path) -> Result<Option<bool>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut next_signal = async || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    };
    let interrupted = CancellationToken::new();
    let run = attached::run(options, seed, dir, interrupted.clone());
    tokio::pin!(run);
    tokio::select! {
        ended = &mut run => return ended.map(Some).with_context(|| failed(dir)),
        () = next_signal() => {}
    }
    eprintln!(
        "interrupted: healing and checking first; interrupt again to exit without cleaning up"
    );
    interrupted.cancel();
    tokio::select! {
        ended = &mut run => ended.map(Some).with_context(|| failed(dir)),
        () = next_signal() => Ok(None),
    }
}

fn failed(dir: &Path) -> String {
    if !dir.exists() {
        return "the run failed".to_owned();
    }
    format!("the run failed; its files are in {}", dir.display())
}
