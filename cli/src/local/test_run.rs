//! `dev` with `--chaos` or a command: runs both until they end, and then reports.

use std::cell::RefCell;
use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use bellwether_client::Client;
use bellwether_cluster::config::PortProtocol;
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::LocalCluster;
use super::chaos::Chaos;
use super::child::{BrokerSpec, send_signal};
use super::dev::{DevArgs, print_json_line, supervise};
use super::observed::{OBSERVER, Observed};
use crate::commands::table::print_warning;
use crate::outcome::Failure;
use crate::signals::Signals;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The brokers' statistics are up to a second old.
const STATISTICS_AGE: Duration = Duration::from_millis(1_200);
const LAST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the command may take to end after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the command's exit code, or 0 without one.
pub async fn run(
    args: &DevArgs,
    cluster: &mut LocalCluster,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let client = Client::builder().name(OBSERVER).connect(cluster.addresses()).await?;
    let command = start_command(&args.command, cluster)?;
    let has_command = command.is_some();
    let observed = RefCell::default();
    let ended = CancellationToken::new();
    let stop = if has_command { ended.child_token() } else { ended.clone() };
    let chaos =
        Chaos { args: &args.chaos, json: args.json, client: &client, observed: &observed, stop };
    let brokers = async {
        let faults = if args.chaos.chaos { chaos.run(cluster).await? } else { 0 };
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
        never = keep_sampling(&chaos) => match never {},
    };
    if args.chaos.chaos && faults == 0 {
        print_warning("the run ended before its first fault; lower --interval");
    }
    if timeout(LAST_SAMPLE_TIMEOUT, take_last_sample(&chaos)).await.is_err() {
        print_warning("not every queue has answered, so the summary may be outdated");
    }
    match args.json {
        true => print_json_line(&observed.borrow().to_json(faults))?,
        false => observed.borrow().print(faults)?,
    }
    Ok(code)
}

fn start_command(words: &[OsString], cluster: &LocalCluster) -> Result<Option<Child>, Failure> {
    let Some((program, arguments)) = words.split_first() else { return Ok(None) };
    let mut command = Command::new(program);
    command.args(arguments).kill_on_drop(true);
    command.env("BELLWETHER_CONNECT", cluster.addresses().join(","));
    let mut set_urls = |name: &str, url: &dyn Fn(&BrokerSpec) -> Option<String>| {
        let urls: Vec<String> = cluster.brokers().filter_map(|(spec, _)| url(spec)).collect();
        if let Some(first) = urls.first() {
            command.env(format!("{name}_URL"), first).env(format!("{name}_URLS"), urls.join(","));
        }
    };
    set_urls("AMQP", &BrokerSpec::amqp_url);
    set_urls("MANAGEMENT", &BrokerSpec::http_url);
    set_urls("MQTT", &|spec| spec.url(PortProtocol::Mqtt));
    set_urls("STOMP", &|spec| spec.url(PortProtocol::Stomp));
    set_urls("WEBSOCKET", &|spec| spec.url(PortProtocol::WebSocket));
    set_urls("STREAM", &|spec| spec.url(PortProtocol::Stream));
    let cannot = |error| Failure::usage(format!("cannot run {}: {error}", program.display()));
    command.spawn().map(Some).map_err(cannot)
}

/// Waits for the command or a signal, which it passes on.
async fn wait_for_end(command: Option<Child>, signals: &mut Signals) -> Result<u8, Failure> {
    let Some(mut command) = command else {
        signals.next().await;
        return Ok(0);
    };
    tokio::select! {
        _ = command.wait() => {}
        kind = signals.next_kind() => {
            // Ctrl-C has reached the command too, and a second signal would abort its clean-up.
            if kind != SignalKind::interrupt() {
                send_signal(&command, Signal::TERM);
            }
            if timeout(STOP_TIMEOUT, command.wait()).await.is_err() {
                command.kill().await?;
            }
        }
    }
    let status = command.wait().await?;
    let as_in_a_shell = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(as_in_a_shell.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// Also ends the faults after `--duration`.
async fn keep_sampling(chaos: &Chaos<'_>) -> Infallible {
    let end_faults = async {
        if let Some(duration) = chaos.args.duration {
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
