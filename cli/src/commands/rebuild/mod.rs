//! `bellwether cluster rebuild`: restores an empty or outdated ZooKeeper from the brokers' copies.

mod preview;
pub mod rejoin;

use std::time::{Duration, Instant, SystemTime};

use bellwether_coordinator::coordinator::{Coordinator, WriteError};
use bellwether_coordinator::rebuild::RebuildError;
use bellwether_coordinator::rebuild::generation::Mark;
use bellwether_coordinator::rebuild::install::Rebuild;
use clap::Args;

use super::ClientArgs;
use super::ensemble::{self, EnsembleArgs};
use super::table::{print_json, print_line};
use crate::outcome::Failure;

/// How long brokers get to reach ZooKeeper before they count as missing.
const ARRIVAL_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Flags of `cluster rebuild`.
#[derive(Args, Debug)]
pub struct RebuildArgs {
    #[command(flatten)]
    ensemble: EnsembleArgs,
    /// When moving a cluster, its former ensemble and chroot, which are marked as outdated. The
    /// same login must work there
    #[arg(long, value_name = "ENSEMBLE")]
    from: Option<String>,
    /// Accept the risks in the preview, and assert that every missing broker is stopped
    #[arg(long)]
    force: bool,
    /// Rebuild. Without this flag the command only shows a preview
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub async fn run(args: &RebuildArgs, client: &ClientArgs) -> Result<(), Failure> {
    let session = args.ensemble.connect(client).await?;
    let outcome = rebuild(&*session, args, client).await;
    ensemble::close(&*session).await;
    outcome
}

async fn rebuild(
    session: &dyn Coordinator,
    args: &RebuildArgs,
    client: &ClientArgs,
) -> Result<(), Failure> {
    let rebuild = prepare(session, client.timeout.0).await.map_err(unchanged)?;
    if !client.json {
        preview::lines(&rebuild).iter().try_for_each(|line| print_line(line))?;
    }
    let needs_force = rebuild.plan.needs_force();
    if args.yes && needs_force && !args.force {
        let hint = if client.json { " (omit --yes to see it)" } else { "" };
        let remedy = match rebuild.plan.missing.is_empty() {
            true => "to accept them, add --force",
            false => {
                "start the missing brokers, or make sure that they are stopped and add --force"
            }
        };
        return Err(unchanged(format!("the preview{hint} shows risks: {remedy}")));
    }
    if let Some(from) = &args.from {
        let former = args.ensemble.connect_to("--from", from, client).await?;
        let outcome = leave(&*former, &rebuild, args.yes).await;
        ensemble::close(&*former).await;
        outcome.map_err(|error| Failure::NotDone(format!("--from: {error}")))?;
    }
    if args.yes {
        rebuild
            .install(session, client.timeout.0)
            .await
            .map_err(|error| interrupted("rebuild", error))?;
    }
    if client.json {
        return print_json(&preview::json(&rebuild, args.yes));
    }
    print_line(match (args.yes, needs_force) {
        (true, _) => "ZooKeeper was rebuilt, and the brokers are joining.",
        (false, false) => "Nothing was changed. To rebuild, repeat this command with --yes.",
        (false, true) => "Nothing was changed. To accept these risks, add --force and --yes.",
    })
}

/// Plans the rebuild once the brokers have had time to arrive and to report.
async fn prepare(session: &dyn Coordinator, timeout: Duration) -> Result<Rebuild, RebuildError> {
    let began = Instant::now();
    loop {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let prepared = Rebuild::prepare(session, now.as_millis() as u64).await;
        let wait = match &prepared {
            Ok(rebuild) if !rebuild.plan.missing.is_empty() => ARRIVAL_TIME,
            Err(RebuildError::Current | RebuildError::NobodyWaits | RebuildError::NoCopy) => {
                ARRIVAL_TIME
            }
            Err(RebuildError::Silent(_) | RebuildError::StillLive(_)) => timeout,
            Ok(_) | Err(_) => Duration::ZERO,
        };
        if began.elapsed() >= wait.min(timeout) {
            return prepared;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn leave(former: &dyn Coordinator, rebuild: &Rebuild, yes: bool) -> Result<(), RebuildError> {
    let head = rebuild.check_former(former).await?;
    if yes && head.cluster.is_some() && head.mark.is_none() {
        head.set_mark(former, &Mark::default()).await?;
    }
    Ok(())
}

fn unchanged(why: impl std::fmt::Display) -> Failure {
    Failure::NotDone(format!("{why}. Nothing was changed"))
}

fn interrupted(what: &str, error: RebuildError) -> Failure {
    let text = format!("the {what} was interrupted: {error}. Repeat the command");
    match error {
        RebuildError::Write(WriteError::Undecided(_) | WriteError::SessionOver) => {
            Failure::Unknown(text)
        }
        _ => Failure::NotDone(text),
    }
}
