//! A broker child process of a local cluster. It exits when its parent does, even if the parent is
//! killed.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bellwether_cluster::config::PortProtocol;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::clients::Clients;
use super::coordinator::CoordinatorAddress;
use crate::outcome::Failure;
use crate::serve::ready::Ready;

/// Startup timeout. Allows for journal recovery and for the previous session to expire.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// How many bytes of a broker's log are shown when it fails to start.
const TAIL_BYTES: u64 = 4_000;
/// Drain timeout of a local broker. Half of it is for its clients' requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The parameters for starting or restarting a broker.
#[derive(Clone, Debug)]
pub struct BrokerSpec {
    pub id: u32,
    pub listen: String,
    pub peer_listen: String,
    pub admin_listen: String,
    /// The AMQP address, which accepts guest/guest. `None` disables AMQP.
    pub amqp_listen: Option<String>,
    /// The management address, which accepts guest/guest. `None` disables it.
    pub http_listen: Option<String>,
    /// The MQTT, STOMP, WebSocket and stream protocol addresses, which accept guest/guest.
    pub protocols: Vec<(PortProtocol, String)>,
    pub data: PathBuf,
    pub log: PathBuf,
    pub coordinator: CoordinatorAddress,
    pub session_timeout: Duration,
    /// Where the broker reports its clients, if it does.
    pub clients: Option<Clients>,
}

impl BrokerSpec {
    pub fn amqp_url(&self) -> Option<String> {
        self.amqp_listen.as_ref().map(|address| format!("amqp://guest:guest@{address}"))
    }

    pub fn http_url(&self) -> Option<String> {
        self.http_listen.as_ref().map(|address| format!("http://{address}"))
    }

    /// The URL of one of `protocols`.
    pub fn url(&self, protocol: PortProtocol) -> Option<String> {
        let (_, address) = self.protocols.iter().find(|(open, _)| *open == protocol)?;
        let path = if protocol == PortProtocol::WebSocket { "/ws" } else { "" };
        Some(format!("{}://{address}{path}", protocol.scheme(false)))
    }
}

/// A running broker process. Dropping it kills the process.
#[derive(Debug)]
pub struct BrokerProcess {
    child: Child,
    /// The child's standard input. The broker exits when this pipe closes.
    _lifeline: ChildStdin,
    ready: oneshot::Receiver<Ready>,
}

impl BrokerProcess {
    /// Starts a broker.
    pub fn start(spec: &BrokerSpec) -> Result<BrokerProcess, Failure> {
        let cannot = |error: std::io::Error| {
            Failure::NotDone(format!("cannot start broker {}: {error}", spec.id))
        };
        let mut options = OpenOptions::new();
        let log = options.create(true).append(true).mode(0o600).open(&spec.log).map_err(cannot)?;
        let mut child = command(spec, log).map_err(cannot)?.spawn().map_err(cannot)?;
        let lifeline = child.stdin.take().expect("its standard input is piped");
        let output = child.stdout.take().expect("its standard output is piped");
        let (announce, ready) = oneshot::channel();
        tokio::spawn(read_output(output, announce, spec.clients.clone()));
        Ok(BrokerProcess { child, _lifeline: lifeline, ready })
    }

    /// Waits for the broker's ready line and returns its addresses.
    pub async fn ready(&mut self, spec: &BrokerSpec) -> Result<Ready, Failure> {
        let why = match timeout(READY_TIMEOUT, &mut self.ready).await {
            Ok(Ok(ready)) => return Ok(ready),
            Ok(Err(_)) => format!("it exited with {}", self.wait_for_exit().await),
            Err(_) => format!("it was not ready within {READY_TIMEOUT:?}"),
        };
        let (id, log, tail) = (spec.id, spec.log.display(), tail(&spec.log));
        Err(Failure::NotDone(format!(
            "broker {id} did not start: {why}. End of its log, {log}:\n{tail}"
        )))
    }

    /// The process id.
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) -> std::io::Result<()> {
        self.child.kill().await
    }

    /// Sends SIGTERM, then SIGKILL if the broker does not exit in time.
    pub async fn stop(&mut self) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        // Allow time for the handover, closing files and closing the coordinator session.
        if timeout(DRAIN_TIMEOUT + Duration::from_secs(4), self.child.wait()).await.is_err()
            && let Err(error) = self.child.kill().await
        {
            eprintln!("warning: a broker could not be killed: {error}");
        }
    }

    pub fn signal(&self, signal: Signal) {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        // Ignore the error: the process may have exited already.
        let _gone = pid.map(|pid| kill_process(pid, signal));
    }

    /// Waits for the process to exit and returns its status as text.
    pub async fn wait_for_exit(&mut self) -> String {
        match self.child.wait().await {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        }
    }
}

/// Reads a broker's standard output until it exits: its ready line, and its reports of clients.
async fn read_output(
    output: ChildStdout,
    announce: oneshot::Sender<Ready>,
    clients: Option<Clients>,
) {
    let (mut lines, mut announce) = (BufReader::new(output).lines(), Some(announce));
    while let Ok(Some(line)) = lines.next_line().await {
        if let Ok(ready) = line.parse()
            && let Some(announce) = announce.take()
        {
            let _start_was_given_up = announce.send(ready);
        } else if let Some(clients) = &clients {
            clients.add_line(&line);
        }
    }
}

fn command(spec: &BrokerSpec, log: File) -> std::io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    // Do not inherit settings that the user intended for another broker.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("BELLWETHER_") {
            command.env_remove(name);
        }
    }
    command
        .args(["serve", "--exit-with-stdin", "--id", &spec.id.to_string()])
        .args([
            "--listen",
            &spec.listen,
            "--peer-listen",
            &spec.peer_listen,
            "--admin-listen",
            &spec.admin_listen,
        ])
        .args(match &spec.coordinator {
            CoordinatorAddress::Embedded(address) => ["--embedded-coordinator", address.as_str()],
            CoordinatorAddress::ZooKeeper(ensemble) => ["--zookeeper", ensemble.as_str()],
        })
        .args(["--session-timeout-ms", &spec.session_timeout.as_millis().to_string()])
        .args(["--drain-timeout", &format!("{}ms", DRAIN_TIMEOUT.as_millis())])
        // A development cluster is often short-lived, so it should not write gigabytes up front.
        .args(["--prepare-bytes", "0"])
        .arg("--data")
        .arg(&spec.data)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log)
        // Use a separate process group so that Ctrl-C reaches only the parent, which then stops the
        // brokers.
        .process_group(0)
        .kill_on_drop(true);
    if spec.clients.is_some() {
        command.arg("--report-clients");
    }
    if let Some(address) = &spec.amqp_listen {
        command.args(["--amqp-guest", "--amqp-listen", address]);
    }
    if let Some(address) = &spec.http_listen {
        command.args(["--http-listen", address]);
    }
    for (protocol, address) in &spec.protocols {
        command.arg(format!("--{}-listen", protocol.key())).arg(address);
    }
    Ok(command)
}

/// The end of a log file.
pub(super) fn tail(log: &Path) -> String {
    let read = || -> std::io::Result<String> {
        let mut file = File::open(log)?;
        let bytes = file.metadata()?.len();
        file.seek(SeekFrom::Start(bytes.saturating_sub(TAIL_BYTES)))?;
        let mut end = Vec::new();
        file.read_to_end(&mut end)?;
        Ok(String::from_utf8_lossy(&end).into_owned())
    };
    read().unwrap_or_else(|error| format!("(cannot be read: {error})"))
}
