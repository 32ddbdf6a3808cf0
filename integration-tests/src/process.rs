//! A child process that cannot outlive the test, is signalled only by its own id, and logs to a
//! file.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::eventually::eventually;

/// How much of a log is shown when something fails, in bytes.
const TAIL_BYTES: u64 = 12_000;

/// A thread stops only after its current disk operation.
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

/// The marker written to the log of a child that exited unexpectedly.
pub const UNEXPECTED_EXIT: &str = "ended though nobody had asked it to";

/// A running child. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command` and appends its output to `log`. The child dies with this process, however
    /// that ends.
    pub fn start(name: &str, command: &Command, log: &Path) -> Result<Process> {
        let mut output = OpenOptions::new().create(true).append(true).open(log)?;
        writeln!(output, "---- {name}: {command:?}")?;
        let mut guarded = Command::new("setpriv");
        guarded
            .args(["--pdeathsig", "KILL", "--"])
            .arg(command.get_program())
            .args(command.get_args());
        for (key, value) in command.get_envs() {
            match value {
                Some(value) => guarded.env(key, value),
                None => guarded.env_remove(key),
            };
        }
        if let Some(dir) = command.get_current_dir() {
            guarded.current_dir(dir);
        }
        guarded.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        // Use a separate process group, so that Ctrl-C reaches only the test, which then stops its
        // children.
        guarded.process_group(0);
        let child = spawn(guarded).with_context(|| format!("starting {name}"))?;
        Ok(Process { name: name.to_owned(), child, log: log.to_owned() })
    }

    /// Its process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL and waits for the exit. If the process had already exited, notes that in its
    /// log.
    pub fn kill(&mut self) -> Result<()> {
        self.note_if_ended()?;
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Writes a note to the log if the process has exited unexpectedly.
    pub fn note_if_ended(&mut self) -> Result<()> {
        if let Some(status) = self.ended()? {
            let mut log = OpenOptions::new().append(true).open(&self.log)?;
            writeln!(log, "---- {} {UNEXPECTED_EXIT}: {status}", self.name)?;
        }
        Ok(())
    }

    /// SIGSTOP: freezes the process until [`Process::resume`].
    pub fn pause(&mut self) -> Result<()> {
        self.signal(Signal::STOP)?;
        wait_until_stopped(self.id())
    }

    /// SIGCONT.
    pub fn resume(&mut self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// SIGTERM: asks it to stop.
    pub fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// How it ended, if it has.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Waits for the process to exit.
    pub async fn end(&mut self, within: Duration) -> Result<ExitStatus> {
        let what = format!("{} to exit", self.name);
        eventually(&what, within, async || self.ended()?.context("still running")).await
    }

    /// The tail of its log.
    #[must_use]
    pub fn tail(&self) -> String {
        tail(&self.log)
    }

    fn signal(&mut self, signal: Signal) -> Result<()> {
        // Once it was waited for, its id may belong to another process.
        if let Some(status) = self.child.try_wait()? {
            bail!("{} has ended: {status}", self.name);
        }
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).with_context(|| format!("signalling {}", self.name))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the child is already gone.
        self.child.kill().ok();
        self.child.wait().ok();
        if let Err(error) = keep_log(&self.log) {
            eprintln!("the log of {} is not kept: {error}", self.name);
        }
    }
}

/// Copies `log` below `TEST_LOGS`, into a directory that is named after the test. `./test.sh` removes
/// the directories of the tests that pass. A test that returns an error does not panic, so its
/// failure is not known here.
fn keep_log(log: &Path) -> std::io::Result<()> {
    let Some(kept) = std::env::var_os("TEST_LOGS").filter(|_| log.exists()) else { return Ok(()) };
    let test = Path::new(&kept).join(std::thread::current().name().unwrap_or("unnamed"));
    std::fs::create_dir_all(&test)?;
    // A test may have several clusters, each in its own directory.
    let name = log.to_string_lossy().trim_start_matches('/').replace('/', "-");
    std::fs::copy(log, test.join(name)).map(drop)
}

/// Blocks until SIGSTOP has taken effect. `kill` returns earlier: the other threads run on until
/// the one that got the signal is scheduled.
pub fn wait_until_stopped(pid: u32) -> Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while let Err(error) = check_stopped(pid) {
        ensure!(Instant::now() < deadline, "process {pid} did not stop: {error}");
        #[expect(clippy::disallowed_methods, reason = "polls for a condition")]
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn check_stopped(pid: u32) -> Result<()> {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let stat = std::fs::read_to_string(thread?.path().join("stat"))?;
        let state = stat.rsplit(") ").next().and_then(|rest| rest.chars().next());
        ensure!(matches!(state, Some('T' | 't' | 'Z')), "{stat}");
    }
    Ok(())
}

/// The end of a log.
#[must_use]
pub fn tail(log: &Path) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    match read() {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) => format!("(no log at {}: {error})", log.display()),
    }
}

type Spawn = (Command, SyncSender<std::io::Result<Child>>);

/// Spawns a child from a thread that lives as long as this process. Linux sends the parent-death
/// signal when the spawning *thread* ends, so a worker thread's child would be killed at random.
fn spawn(command: Command) -> Result<Child> {
    static SPAWNER: OnceLock<SyncSender<Spawn>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (sender, requests): (_, Receiver<Spawn>) = sync_channel(16);
        std::thread::spawn(move || {
            for (mut command, reply) in requests {
                reply.send(command.spawn()).ok();
            }
        });
        sender
    });
    let (reply, child) = sync_channel(1);
    spawner.send((command, reply)).context("the spawning thread is gone")?;
    Ok(child.recv().context("the spawning thread is gone")??)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sleeper(log: &Path) -> Process {
        let mut command = Command::new("sh");
        command.args(["-c", "echo started; exec sleep 60"]);
        Process::start("sleeper", &command, log).unwrap()
    }

    #[tokio::test]
    async fn a_terminated_child_ends_and_what_it_printed_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut process = sleeper(&log);
        let printed =
            async || process.tail().ends_with("started\n").then_some(()).context("nothing yet");
        eventually("the first line", Duration::from_secs(5), printed).await.unwrap();
        process.terminate().unwrap();
        assert!(!process.end(Duration::from_secs(5)).await.unwrap().success());
        assert!(process.terminate().is_err(), "a reaped process must not be signalled");
    }

    #[tokio::test]
    async fn a_child_started_by_a_thread_that_ends_lives_on() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let mut process = std::thread::scope(|scope| scope.spawn(|| sleeper(&log)).join().unwrap());
        process.pause().unwrap();
        process.resume().unwrap();
        assert_eq!(process.ended().unwrap(), None);
    }

    #[test]
    fn pause_returns_only_after_the_child_has_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = sleeper(&dir.path().join("log"));
        for _ in 0..100 {
            process.pause().unwrap();
            check_stopped(process.id()).unwrap();
            process.resume().unwrap();
            check_stopped(process.id()).unwrap_err();
        }
    }

    #[test]
    fn a_dropped_child_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let process = sleeper(&dir.path().join("log"));
        let id = process.id();
        drop(process);
        assert!(!Path::new(&format!("/proc/{id}")).exists());
    }
}
