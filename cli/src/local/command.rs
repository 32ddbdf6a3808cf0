//! The command that `dev` runs, and how a signal ends it with all its descendants. It stays in the
//! process group of `dev`, so that it can read the terminal.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use bellwether_cluster::config::PortProtocol;
use rustix::process::{Signal, getpgid, getpgrp};
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;
use tokio::time::{Instant, sleep, timeout};

use super::LocalCluster;
use super::child::BrokerSpec;
use crate::descendants::Family;
use crate::outcome::Failure;
use crate::signals::Signals;

/// How long the command and its descendants may take to end after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long the witness may take to die of a signal that `dev` has already seen.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(500);

pub struct RunningCommand {
    child: Child,
    family: Family,
    /// An idle process of the same group. If a signal ends it, the whole group got that signal, as
    /// after Ctrl-C. A second one would abort the command's clean-up.
    witness: Option<(Child, tokio::process::ChildStdin)>,
}

impl RunningCommand {
    pub fn start(words: &[OsString], cluster: &LocalCluster) -> Result<Option<Self>, Failure> {
        let Some((program, arguments)) = words.split_first() else { return Ok(None) };
        let mut command = Command::new(program);
        command.args(arguments).kill_on_drop(true);
        command.env("BELLWETHER_CONNECT", cluster.addresses().join(","));
        let mut set_urls = |name: &str, url: &dyn Fn(&BrokerSpec) -> Option<String>| {
            let urls: Vec<String> = cluster.brokers().filter_map(|(spec, _)| url(spec)).collect();
            if let Some(first) = urls.first() {
                command
                    .env(format!("{name}_URL"), first)
                    .env(format!("{name}_URLS"), urls.join(","));
            }
        };
        set_urls("AMQP", &BrokerSpec::amqp_url);
        set_urls("MANAGEMENT", &BrokerSpec::http_url);
        set_urls("MQTT", &|spec| spec.url(PortProtocol::Mqtt));
        set_urls("STOMP", &|spec| spec.url(PortProtocol::Stomp));
        set_urls("WEBSOCKET", &|spec| spec.url(PortProtocol::WebSocket));
        set_urls("STREAM", &|spec| spec.url(PortProtocol::Stream));
        // Without `cat`, every signal is passed on.
        let cat = Command::new("/bin/cat").stdin(Stdio::piped()).kill_on_drop(true).spawn().ok();
        let witness = cat.and_then(|mut cat| cat.stdin.take().map(|input| (cat, input)));
        let cannot = |error| Failure::usage(format!("cannot run {}: {error}", program.display()));
        let (child, family) = Family::spawn(&mut command).map_err(cannot)?;
        Ok(Some(RunningCommand { child, family, witness }))
    }

    /// Waits for the command or a signal, which it passes on. Returns the exit code.
    pub async fn wait(mut self, signals: &mut Signals) -> Result<u8, Failure> {
        tokio::select! {
            biased;
            kind = signals.next_kind() => {
                let is_interrupt = kind == SignalKind::interrupt();
                self.stop(if is_interrupt { Signal::INT } else { Signal::TERM }).await;
            }
            _ = self.child.wait() => {}
        }
        let status = self.child.wait().await?;
        let as_in_a_shell = status.code().or(status.signal().map(|signal| 128 + signal));
        Ok(as_in_a_shell.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
    }

    async fn stop(&mut self, signal: Signal) {
        let family = &mut self.family;
        family.refresh();
        let group_has_it = match &mut self.witness {
            Some((witness, _)) => timeout(WITNESS_TIMEOUT, witness.wait()).await.is_ok(),
            None => false,
        };
        let until = Instant::now() + STOP_TIMEOUT;
        family.refresh();
        family.send(signal, |pid| !group_has_it || getpgid(Some(pid)) != Ok(getpgrp()));
        while !family.is_empty() && Instant::now() < until {
            sleep(STOP_CHECK_INTERVAL).await;
            family.refresh();
        }
        family.send(Signal::KILL, |_| true);
    }
}
