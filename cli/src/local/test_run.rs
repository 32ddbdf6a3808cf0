//! `dev` with `--chaos` or a command: runs both until they end, and then reports.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use bellwether_client::Client;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::LocalCluster;
use super::chaos::{Chaos, FaultCount};
use super::command::RunningCommand;
use super::dev::{DevArgs, print_json_line, supervise};
use super::observed::{OBSERVER, Observed};
use crate::commands::table::print_warning;
use crate::outcome::Failure;
use crate::signals::Signals;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The brokers' statistics are up to a second old.
const STATISTICS_AGE: Duration = Duration::from_millis(1_200);
const LAST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The exit code if the command has succeeded without a failover. Few commands use it themselves.
const UNTESTED: u8 = 125;

/// Returns the command's exit code, or 0 without one.
pub async fn run(
    args: &DevArgs,
    cluster: &mut LocalCluster,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let client = Client::builder().name(OBSERVER).connect(cluster.addresses()).await?;
    let command = RunningCommand::start(&args.command, cluster)?;
    let has_command = command.is_some();
    let observed = RefCell::default();
    let ended = CancellationToken::new();
    let stop = if has_command { ended.child_token() } else { ended.clone() };
    let chaos =
        Chaos { args: &args.chaos, json: args.json, client: &client, observed: &observed, stop };
    let clients = cluster.clients.clone();
    // A command may first build its application.
    let start = async || {
        if has_command {
            clients.first_connection().await;
        }
    };
    let brokers = async {
        let mut faults = FaultCount::default();
        let starting = ended.run_until_cancelled(start());
        if args.chaos.chaos && supervise(cluster, args.json, starting).await?.is_some() {
            faults = chaos.run(cluster).await?;
        }
        supervise(cluster, args.json, ended.cancelled()).await?;
        Ok(faults)
    };
    let application = async {
        let code = ended.run_until_cancelled(wait_for_end(command, signals)).await;
        ended.cancel();
        code.unwrap_or(Ok(0))
    };
    let (faults, code) = tokio::select! {
        both = futures::future::try_join(brokers, application) => both?,
        never = keep_sampling(&chaos, start()) => match never {},
    };
    if timeout(LAST_SAMPLE_TIMEOUT, take_last_sample(&chaos)).await.is_err() {
        print_warning("not every queue has answered, so the summary may be outdated");
    }
    match args.json {
        true => print_json_line(&observed.borrow().to_json(faults, &clients))?,
        false => observed.borrow().print(faults, &clients)?,
    }
    if faults.noticed > 0 && faults.disconnecting == 0 {
        print_warning(
            "no fault has closed a connection, so reconnecting was not tested; run longer",
        );
    }
    if !args.chaos.chaos || faults.noticed > 0 || !has_command && faults.all > 0 {
        return Ok(code);
    }
    print_warning(untested_advice(faults, clients.has_connected() || !has_command));
    if has_command && code == 0 && !args.chaos.allow_untested {
        print_warning(&format!("exiting with {UNTESTED}; --allow-untested accepts such a run"));
        return Ok(UNTESTED);
    }
    Ok(code)
}

fn untested_advice(faults: FaultCount, has_connected: bool) -> &'static str {
    if !has_connected {
        "no failover was tested: the command never connected. Let it take the brokers' addresses \
         from AMQP_URLS, BELLWETHER_CONNECT or the variable of its protocol"
    } else if faults.all == 0 {
        "no failover was tested: the run ended before its first fault. Lower --interval, or let \
         the run last longer"
    } else {
        "no failover was tested: no fault met one of the command's connections or queues. Keep \
         them open for longer than --interval, or raise --duration"
    }
}

/// Returns the command's exit code, or 0 after a signal without one.
async fn wait_for_end(
    command: Option<RunningCommand>,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    match command {
        Some(command) => command.wait(signals).await,
        None => {
            signals.next().await;
            Ok(0)
        }
    }
}

/// Also ends the faults once `--duration` has passed since their `start`.
async fn keep_sampling(chaos: &Chaos<'_>, start: impl Future<Output = ()>) -> Infallible {
    let end_faults = async {
        if let Some(duration) = chaos.args.duration {
            start.await;
            sleep(duration).await;
            chaos.stop.cancel();
        }
    };
    let sample = async {
        loop {
            sleep(SAMPLE_INTERVAL).await;
            // A fault makes samples fail, and the next one covers the gap.
            let _during_a_fault = Observed::sample(chaos.observed, chaos.client).await;
        }
    };
    futures::future::join(sample, end_faults).await.0
}

async fn take_last_sample(chaos: &Chaos<'_>) {
    sleep(STATISTICS_AGE).await;
    while !Observed::sample(chaos.observed, chaos.client).await.is_ok_and(|it| it.is_recovered()) {
        sleep(SAMPLE_INTERVAL).await;
    }
}
