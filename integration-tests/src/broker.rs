//! One broker process: its ports, data directory and log, and the faults that a test can inject.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::amqp::{self, Endpoint};
use crate::eventually::eventually;
use crate::network::{Network, Station};
use crate::ports::Port;
use crate::preload::{Syncs, bad_disk, detour, power_loss, slow_disk, under, wrong_clock};
use crate::process::{Process, tail};
use crate::{binary, http};

/// The startup timeout, which covers connecting to the ensemble, stale sessions and recovery.
pub const READY_WITHIN: Duration = Duration::from_mins(1);

/// Longer than any test.
const FOREVER: Duration = Duration::from_hours(24);

/// How the brokers of a cluster are started.
#[derive(Clone, Debug)]
pub struct BrokerOptions {
    /// The ZooKeeper session timeout to request.
    pub session_timeout: Duration,
    /// Whether killing the process loses what it had not synced.
    pub power_loss: Option<Syncs>,
    /// Whether [`Broker::disk_takes`] can slow the disk at run time.
    pub slow_disk: bool,
    /// Whether [`Broker::disk_fails`] can make the disk full or faulty at run time.
    pub bad_disk: bool,
    /// Whether [`Broker::set_clock_offset`] can shift the wall clock at run time.
    pub wrong_clock: bool,
    /// Whether outgoing connections go through the proxies of a [`Network`].
    pub detours: bool,
    /// Whether it listens for AMQP clients.
    pub amqp: bool,
    /// Whether it listens for MQTT, STOMP and WebSocket clients.
    pub mqtt_and_stomp: bool,
    /// Whether it serves the stream protocol.
    pub stream: bool,
    /// Whether it serves the management API.
    pub http: bool,
    /// Whether it prepares journal segments, as `serve` does by default. That writes 640 MiB.
    pub prepare_segments: bool,
    /// The binary to run, or `None` for the one under test.
    pub binary: Option<PathBuf>,
    /// The directory of the cgroup to run in.
    pub control_group: Option<PathBuf>,
    /// Extra arguments for `serve`. `{id}` is replaced by the broker's id.
    pub arguments: Vec<String>,
    /// Settings as environment variables. Unlike a flag, an unknown one does not stop a broker.
    pub environment: Vec<(&'static str, &'static str)>,
    /// The log filter, as in `RUST_LOG`. The variable `BROKER_LOG` overrides the default.
    pub log: String,
}

impl Default for BrokerOptions {
    fn default() -> BrokerOptions {
        BrokerOptions {
            session_timeout: Duration::from_secs(2),
            power_loss: None,
            slow_disk: false,
            bad_disk: false,
            wrong_clock: false,
            detours: false,
            amqp: false,
            mqtt_and_stomp: false,
            stream: false,
            http: false,
            prepare_segments: false,
            binary: None,
            control_group: None,
            arguments: Vec::new(),
            environment: Vec::new(),
            log: std::env::var("BROKER_LOG").unwrap_or_else(|_| "info".to_owned()),
        }
    }
}

/// How a disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failing {
    /// Allocation fails.
    Full,
    /// The first sync of each file fails. Later ones do nothing and report success.
    Syncs,
}

/// The paths whose sync failed, and those that the broker synced again afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailedSyncs {
    pub failed: Vec<String>,
    pub again: Vec<String>,
}

/// A broker, running or not.
#[derive(Debug)]
pub struct Broker {
    id: u32,
    data: PathBuf,
    log: PathBuf,
    client: Port,
    peer: Port,
    admin: Port,
    amqp: Port,
    mqtt: Port,
    stomp: Port,
    stream: Port,
    websocket: Port,
    http: Port,
    zookeeper: String,
    options: BrokerOptions,
    process: Option<Process>,
}

impl Broker {
    /// A broker that is not started yet, with its data and log under `dir`.
    pub fn new(id: u32, dir: &Path, zookeeper: &str, options: BrokerOptions) -> Result<Broker> {
        let data = dir.join(format!("broker-{id}"));
        std::fs::create_dir_all(&data)?;
        Ok(Broker {
            id,
            data,
            log: dir.join(format!("broker-{id}.log")),
            client: Port::take()?,
            peer: Port::take()?,
            admin: Port::take()?,
            amqp: Port::take()?,
            mqtt: Port::take()?,
            stomp: Port::take()?,
            stream: Port::take()?,
            websocket: Port::take()?,
            http: Port::take()?,
            zookeeper: zookeeper.to_owned(),
            options,
            process: None,
        })
    }

    /// The broker's id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The address of its client port.
    #[must_use]
    pub fn address(&self) -> String {
        self.client.address()
    }

    /// Its AMQP port, with the login of the cluster's test user.
    #[must_use]
    pub fn amqp_endpoint(&self) -> Endpoint {
        Endpoint::new(&self.amqp.address(), amqp::USER, amqp::PASSWORD)
    }

    /// Its MQTT port, with the same login.
    #[must_use]
    pub fn mqtt_endpoint(&self) -> Endpoint {
        Endpoint { address: self.mqtt.address(), ..self.amqp_endpoint() }
    }

    /// Its STOMP port, with the same login.
    #[must_use]
    pub fn stomp_endpoint(&self) -> Endpoint {
        Endpoint { address: self.stomp.address(), ..self.amqp_endpoint() }
    }

    /// Its port for the stream protocol, with the same login.
    #[must_use]
    pub fn stream_endpoint(&self) -> Endpoint {
        Endpoint { address: self.stream.address(), ..self.amqp_endpoint() }
    }

    /// The address of its WebSocket port.
    #[must_use]
    pub fn websocket_address(&self) -> String {
        self.websocket.address()
    }

    /// The address of its management API.
    #[must_use]
    pub fn http_address(&self) -> String {
        self.http.address()
    }

    /// The port where other brokers reach it.
    #[must_use]
    pub fn peer_port(&self) -> u16 {
        self.peer.number()
    }

    /// Its data directory.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// All its ports, with their names.
    #[must_use]
    pub fn ports(&self) -> [(&'static str, u16); 4] {
        [
            ("CLIENT_PORT", self.client.number()),
            ("PEER_PORT", self.peer.number()),
            ("ADMIN_PORT", self.admin.number()),
            ("AMQP_PORT", self.amqp.number()),
        ]
    }

    /// Forgets the process if something else has ended it, so that it can be started again.
    pub fn forget_ended(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process
            && process.ended()?.is_some()
        {
            self.process = None;
        }
        Ok(())
    }

    /// Writes a note to the broker's log if the process has exited unexpectedly.
    pub fn note_if_ended(&mut self) -> Result<()> {
        self.process.as_mut().map_or(Ok(()), Process::note_if_ended)
    }

    /// Whether the process exists, paused or not.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// The options for the next start.
    pub fn options(&mut self) -> &mut BrokerOptions {
        &mut self.options
    }

    /// Sets the data directory for the next start.
    pub fn use_data(&mut self, data: &Path) {
        self.data = data.to_owned();
    }

    /// Sets the ensemble and chroot for the next start.
    pub fn use_zookeeper(&mut self, zookeeper: &str) {
        zookeeper.clone_into(&mut self.zookeeper);
    }

    /// Starts the process on its data directory.
    pub fn start(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "broker {} is running", self.id);
        self.process =
            Some(Process::start(&format!("broker {}", self.id), &self.command()?, &self.log)?);
        Ok(())
    }

    /// The command line it is started with.
    pub fn command(&self) -> Result<Command> {
        let binary = self.options.binary.clone().map_or_else(binary::bellwether, Ok)?;
        let mut command = match &self.options.control_group {
            None => Command::new(binary),
            Some(dir) => {
                // Join the cgroup before the exec, so that all of the broker's memory is counted.
                let mut command = Command::new("sh");
                command
                    .args(["-c", "echo $$ > \"$0/cgroup.procs\" && exec \"$@\""])
                    .arg(dir)
                    .arg(binary);
                command
            }
        };
        command
            .args(["serve", "--id", &self.id.to_string()])
            .args(["--listen", &self.client.address()])
            .args(["--peer-listen", &self.peer.address()])
            .args(["--admin-listen", &self.admin.address()])
            .args(["--zookeeper", &self.zookeeper])
            .args(["--session-timeout-ms", &self.options.session_timeout.as_millis().to_string()])
            .arg("--data")
            .arg(&self.data)
            .args(
                self.options
                    .arguments
                    .iter()
                    .map(|argument| argument.replace("{id}", &self.id.to_string())),
            )
            .envs(self.options.environment.iter().copied())
            .env("RUST_LOG", &self.options.log)
            // These are for the tests only. The broker would treat them as misspelt settings.
            .env_remove("BELLWETHER_BIN")
            .env_remove("BELLWETHER_OLD_BIN");
        if !self.options.prepare_segments {
            command.env("BELLWETHER_PREPARE_BYTES", "0");
        }
        if self.options.amqp {
            command.args(["--amqp-listen", &self.amqp.address()]);
        }
        if self.options.stream {
            command.args(["--stream-listen", &self.stream.address()]);
        }
        if self.options.mqtt_and_stomp {
            command.args(["--mqtt-listen", &self.mqtt.address()]);
            command.args(["--stomp-listen", &self.stomp.address()]);
            command.args(["--websocket-listen", &self.websocket.address()]);
        }
        if self.options.http {
            command.args(["--http-listen", &self.http.address()]);
        }
        let mut shims = Vec::new();
        if self.options.slow_disk {
            shims.push(slow_disk(&self.slow_disk_file(), &self.hung_reads_file())?);
        }
        if self.options.bad_disk {
            shims.push(bad_disk(&self.data.canonicalize()?, &self.bad_disk_file())?);
        }
        if self.options.wrong_clock {
            shims.push(wrong_clock(&self.clock_file())?);
        }
        if self.options.detours {
            let dir = self.log.parent().context("the log path has no parent directory")?;
            shims.push(detour(&Network::detours(dir, Station::Broker(self.id)))?);
        }
        if let Some(syncs) = self.options.power_loss {
            // The shim compares paths as the kernel names them.
            shims.push(power_loss(&self.data.canonicalize()?, syncs)?);
        }
        if !shims.is_empty() {
            command.envs(under(shims));
        }
        Ok(command)
    }

    /// Waits until `/readyz` succeeds.
    pub async fn ready(&mut self) -> Result<()> {
        let admin = self.admin.address();
        let process = self.process.as_mut().context("the broker is not running")?;
        let name = format!("broker {} to be ready", self.id);
        let ready = eventually(&name, READY_WITHIN, async || {
            if let Some(status) = process.ended()? {
                return Ok(Err(status));
            }
            match http::get(&admin, "/readyz").await? {
                (200, _) => Ok(Ok(())),
                (status, why) => bail!("/readyz returned {status}: {why}"),
            }
        });
        match ready.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(status)) => {
                self.process = None;
                bail!("broker {} ended with {status}:\n{}", self.id, tail(&self.log))
            }
            Err(error) => Err(error.context(tail(&self.log))),
        }
    }

    /// Waits until all its replicas have been in sync since it started.
    pub async fn in_sync(&self) -> Result<()> {
        let name = format!("the replicas of broker {} to be in sync", self.id);
        eventually(&name, READY_WITHIN, async || {
            let (status, why) = http::get(&self.admin.address(), "/readyz/copies").await?;
            ensure!(status == 200, "{status} {why}");
            Ok(())
        })
        .await
    }

    /// Waits until `/readyz/clients` succeeds.
    pub async fn welcomes_clients(&self) -> Result<()> {
        self.until_clients_probe_answers(200, "ok").await
    }

    /// Waits until `/readyz/clients` fails with a text that contains `reason`.
    pub async fn turns_clients_away(&self, reason: &str) -> Result<()> {
        self.until_clients_probe_answers(503, reason).await
    }

    async fn until_clients_probe_answers(&self, wanted: u16, text: &str) -> Result<()> {
        let name = format!("/readyz/clients of broker {} to answer {wanted} {text}", self.id);
        eventually(&name, READY_WITHIN, async || {
            let (status, why) = http::get(&self.admin.address(), "/readyz/clients").await?;
            ensure!(status == wanted && why.contains(text), "{status} {why}");
            Ok(())
        })
        .await
    }

    /// Waits until `/readyz` asks for a rebuild of ZooKeeper.
    pub async fn awaits_rebuild(&self) -> Result<()> {
        self.awaits("cluster rebuild").await
    }

    /// Waits until the broker reports that it is stray.
    pub async fn awaits_rejoin(&self) -> Result<()> {
        self.awaits("cluster rejoin").await
    }

    async fn awaits(&self, command: &str) -> Result<()> {
        let name = format!("broker {} to wait for `{command}`", self.id);
        let waits = eventually(&name, READY_WITHIN, async || {
            let (status, why) = http::get(&self.admin.address(), "/readyz").await?;
            ensure!(status == 503 && why.contains(command), "{status} {why}");
            Ok(())
        });
        waits.await.with_context(|| self.tail())
    }

    /// SIGKILL. With the power-loss shim, unsynced data is lost.
    pub fn kill(&mut self) -> Result<()> {
        self.process.take().context("the broker is not running")?.kill()
    }

    /// SIGSTOP.
    pub fn pause(&mut self) -> Result<()> {
        self.running()?.pause()?;
        Ok(())
    }

    /// SIGCONT.
    pub fn resume(&mut self) -> Result<()> {
        self.running()?.resume()?;
        Ok(())
    }

    /// Adds `longer` to every sync, including those in progress.
    pub fn disk_takes(&mut self, longer: Duration) -> Result<()> {
        ensure!(self.options.slow_disk, "broker {} was started without slow_disk", self.id);
        put(&self.slow_disk_file(), &longer.as_millis().to_string())
    }

    /// Makes the disk fail in this way.
    pub fn disk_fails(&mut self, how: Failing) -> Result<()> {
        ensure!(self.options.bad_disk, "broker {} was started without bad_disk", self.id);
        let word = match how {
            Failing::Full => "full",
            Failing::Syncs => "sync",
        };
        put(&self.bad_disk_file(), word)
    }

    /// Makes the disk exactly as large as the broker's files, so it is full until some are deleted.
    pub fn limit_disk_to_its_files(&mut self) -> Result<()> {
        ensure!(self.options.bad_disk, "broker {} was started without bad_disk", self.id);
        put(&self.bad_disk_file(), &format!("full {}", self.disk_bytes()?))
    }

    /// Undoes [`Broker::disk_fails`] and [`Broker::limit_disk_to_its_files`].
    pub fn disk_is_mended(&mut self) -> Result<()> {
        remove_if_present(&self.bad_disk_file())
    }

    /// Returns the failed and retried syncs since the previous call.
    pub fn failed_syncs(&mut self) -> Result<FailedSyncs> {
        let lines = |ending: &str| -> Result<Vec<String>> {
            let file = self.bad_disk_file().with_extension(format!("bad-disk.{ending}"));
            let contents = match std::fs::read_to_string(&file) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
                contents => contents?,
            };
            remove_if_present(&file)?;
            Ok(contents.lines().map(str::to_owned).collect())
        };
        Ok(FailedSyncs { failed: lines("failed")?, again: lines("again")? })
    }

    /// Sets the wall clock ahead by `milliseconds`, or behind if that is negative.
    pub fn set_clock_offset(&mut self, milliseconds: i64) -> Result<()> {
        ensure!(self.options.wrong_clock, "broker {} was started without wrong_clock", self.id);
        put(&self.clock_file(), &milliseconds.to_string())
    }

    /// Restores the wall clock.
    pub fn reset_clock(&mut self) -> Result<()> {
        remove_if_present(&self.clock_file())
    }

    /// No sync returns until [`Broker::disk_is_well`].
    pub fn disk_stalls(&mut self) -> Result<()> {
        self.disk_takes(FOREVER)
    }

    /// Removes the sync delay, which also releases waiting syncs.
    pub fn disk_is_well(&mut self) -> Result<()> {
        remove_if_present(&self.slow_disk_file())
    }

    /// Makes every positioned disk read wait until [`Broker::reads_return`].
    pub fn reads_hang(&mut self) -> Result<()> {
        ensure!(self.options.slow_disk, "broker {} was started without slow_disk", self.id);
        put(&self.hung_reads_file(), "")
    }

    /// Releases the reads that hang.
    pub fn reads_return(&mut self) -> Result<()> {
        remove_if_present(&self.hung_reads_file())
    }

    fn hung_reads_file(&self) -> PathBuf {
        self.log.with_extension("hung-reads")
    }

    fn slow_disk_file(&self) -> PathBuf {
        self.log.with_extension("slow")
    }

    fn bad_disk_file(&self) -> PathBuf {
        self.log.with_extension("bad-disk")
    }

    fn clock_file(&self) -> PathBuf {
        self.log.with_extension("clock")
    }

    /// SIGTERM: asks the broker to hand over its leaderships and stop.
    pub fn terminate(&mut self) -> Result<()> {
        self.running()?.terminate()
    }

    /// Waits for the process to exit.
    pub async fn end(&mut self, within: Duration) -> Result<ExitStatus> {
        let status = self.running()?.end(within).await.with_context(|| tail(&self.log))?;
        self.process = None;
        Ok(status)
    }

    /// Empties the data directory, as a disk replacement would.
    pub fn wipe(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "broker {} is running", self.id);
        std::fs::remove_dir_all(&self.data)?;
        std::fs::create_dir_all(&self.data)?;
        Ok(())
    }

    /// Flips a bit of `text` where the journal stores it. The broker may be running.
    pub fn turn_a_bit_of(&self, text: &[u8]) -> Result<()> {
        let Some((path, at)) = self.find_in_journal(text)? else {
            bail!("broker {} has no such text in its journal", self.id)
        };
        let file = std::fs::OpenOptions::new().write(true).open(path)?;
        Ok(file.write_all_at(&[text[0] ^ 1], at)?)
    }

    /// A segment that stores `text`, and the position in it.
    pub fn find_in_journal(&self, text: &[u8]) -> Result<Option<(PathBuf, u64)>> {
        for entry in std::fs::read_dir(&self.data)? {
            let path = entry?.path();
            let is_segment =
                path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("segment-"));
            if !is_segment {
                continue;
            }
            let stored = std::fs::read(&path)?;
            // Unoptimized code takes seconds for one segment, which uses up its caller's deadlines.
            let found = memchr::memmem::find(&stored, text);
            if let Some(at) = found {
                return Ok(Some((path, at as u64)));
            }
        }
        Ok(None)
    }

    /// The body of `/metrics`.
    pub async fn page(&self) -> Result<String> {
        let (status, page) = http::get(&self.admin.address(), "/metrics").await?;
        ensure!(status == 200, "broker {} answers {status}: {page}", self.id);
        Ok(page)
    }

    /// The value of one of its metrics.
    pub async fn metric(&self, name: &str) -> Result<f64> {
        let page = self.page().await?;
        http::metric(&page, name).with_context(|| format!("no metric {name}"))
    }

    /// Its process id.
    pub fn process_id(&self) -> Result<u32> {
        Ok(self.process.as_ref().context("the broker is not running")?.id())
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        let id = self.process_id()?;
        let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
        let line =
            status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
        let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
        Ok(kib * 1024)
    }

    /// The disk space that its data directory occupies, in bytes.
    pub fn disk_bytes(&self) -> Result<u64> {
        occupied(&self.data)
    }

    /// The CPU time used since the process started.
    pub fn cpu_time(&self) -> Result<Duration> {
        let id = self.process_id()?;
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
        // Skip the parenthesised name, which may contain anything. User and system time are fields
        // 14 and 15 of the line.
        let behind = stat.rsplit_once(')').context("no name in stat")?.1;
        let ticks = behind.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
        let ticks = ticks.sum::<Result<u64, _>>()?;
        // Linux reports these in hundredths of a second, whatever the kernel's tick rate.
        Ok(Duration::from_millis(ticks * 10))
    }

    /// The end of its log.
    #[must_use]
    pub fn tail(&self) -> String {
        tail(&self.log)
    }

    /// Everything it has logged.
    pub fn logged(&self) -> Result<String> {
        Ok(std::fs::read_to_string(&self.log)?)
    }

    fn running(&mut self) -> Result<&mut Process> {
        self.process.as_mut().with_context(|| format!("broker {} is not running", self.id))
    }
}

/// Replaces a shim's control file atomically.
fn put(file: &Path, text: &str) -> Result<()> {
    let mut aside = file.as_os_str().to_owned();
    aside.push("-aside");
    std::fs::write(&aside, text)?;
    Ok(std::fs::rename(aside, file)?)
}

fn remove_if_present(file: &Path) -> Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

fn occupied(dir: &Path) -> Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        // The broker may delete a file meanwhile.
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() { occupied(&entry.path())? } else { metadata.blocks() * 512 };
    }
    Ok(bytes)
}
