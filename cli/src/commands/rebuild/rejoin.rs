//! `bellwether cluster rejoin`: lets a broker that ran on another copy of ZooKeeper join again.

use std::time::{Duration, Instant};

use bellwether_client::BrokerId;
use bellwether_coordinator::coordinator::Coordinator;
use bellwether_coordinator::rebuild::RebuildError;
use bellwether_coordinator::rebuild::rejoin::{Fate, Rejoin, StrayLog};
use clap::Args;
use serde_json::json;

use super::{ARRIVAL_TIME, POLL_INTERVAL, interrupted, unchanged};
use crate::commands::ClientArgs;
use crate::commands::ensemble::{self, EnsembleArgs};
use crate::commands::table::{print_json, print_line};
use crate::outcome::Failure;

/// Flags of `cluster rejoin`.
#[derive(Args, Debug)]
pub struct RejoinArgs {
    /// Id of the stray broker
    #[arg(value_name = "ID")]
    broker: u32,
    #[command(flatten)]
    ensemble: EnsembleArgs,
    /// Give up the messages that the broker may have confirmed on the other copy
    #[arg(long)]
    force: bool,
    /// Let the broker join. Without this flag the command only shows a preview
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub async fn run(args: &RejoinArgs, client: &ClientArgs) -> Result<(), Failure> {
    let session = args.ensemble.connect(client).await?;
    let outcome = rejoin(&*session, args, client).await;
    ensemble::close(&*session).await;
    outcome
}

async fn rejoin(
    session: &dyn Coordinator,
    args: &RejoinArgs,
    client: &ClientArgs,
) -> Result<(), Failure> {
    let broker = BrokerId(args.broker);
    let timeout = client.timeout.0;
    let rejoin = prepare(session, broker, timeout).await.map_err(unchanged)?;
    if !client.json {
        print_line(&format!("Broker {broker} gives up the metadata changes of the other copy."))?;
        rejoin.logs.iter().try_for_each(|log| print_line(&line(log)))?;
    }
    let needs_force = rejoin.needs_force();
    if args.yes && needs_force && !args.force {
        let hint = if client.json { " (omit --yes to see it)" } else { "" };
        return Err(unchanged(format!(
            "the preview{hint} shows risks: to accept them, add --force"
        )));
    }
    if args.yes {
        rejoin.apply(session, timeout).await.map_err(|error| interrupted("rejoin", error))?;
    }
    if client.json {
        let queue = |StrayLog { virtual_host, name, fate }: &StrayLog| {
            let vhost = virtual_host.as_str();
            let name = name.as_str();
            let log = describe(*fate).0;
            json!({"vhost": vhost, "name": name, "log": log, "at_risk": fate.is_risk()})
        };
        let queues = Vec::from_iter(rejoin.logs.iter().map(queue));
        return print_json(&json!({
            "broker": broker.0, "rejoined": args.yes, "needs_force": needs_force, "queues": queues,
        }));
    }
    print_line(match (args.yes, needs_force) {
        (true, _) => "The broker is joining.",
        (false, false) => "Nothing was changed. To let it join, repeat this command with --yes.",
        (false, true) => "Nothing was changed. To accept these risks, add --force and --yes.",
    })
}

/// Plans once the broker has had time to arrive and to report.
async fn prepare(
    session: &dyn Coordinator,
    broker: BrokerId,
    timeout: Duration,
) -> Result<Rejoin, RebuildError> {
    let began = Instant::now();
    loop {
        let prepared = Rejoin::prepare(session, broker).await;
        let wait = match &prepared {
            Err(RebuildError::NotWaiting(_)) => ARRIVAL_TIME,
            Err(RebuildError::Silent(_)) => timeout,
            Ok(_) | Err(_) => Duration::ZERO,
        };
        if began.elapsed() >= wait.min(timeout) {
            return prepared;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn line(StrayLog { virtual_host, name, fate }: &StrayLog) -> String {
    let label = if fate.is_risk() { "At risk:" } else { "Note:   " };
    format!("{label} queue {name} in virtual host {virtual_host}: {}", describe(*fate).1)
}

/// The fate's name in JSON, and its explanation.
fn describe(fate: Fate) -> (&'static str, &'static str) {
    match fate {
        Fate::Kept => ("kept", "its log is kept, because this broker is its only in-sync replica"),
        Fate::Replaced => ("replaced", "its log is fetched again from the leader"),
        Fate::ReplacedWithRecords => (
            "replaced",
            "its log is fetched again, and messages that were confirmed on the other copy are lost",
        ),
        Fate::ReplacedInSync => (
            "replaced",
            "its log is fetched again although it is in sync, so another in-sync replica must be intact",
        ),
        Fate::Unserved => {
            ("unserved", "it exists only on the other copy, so its log is kept but not served")
        }
    }
}
