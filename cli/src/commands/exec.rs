//! `consume --exec`: runs a shell command for each message, and paces the retries of one that
//! fails.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::outcome::Failure;

/// The pause after a failure. It doubles with each further failure in a row, up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Failures in a row that end `consume`, unless it has `--follow`.
const FAILURES_MAX: u32 = 5;
/// The shell's exit codes for a command that is not executable or not found.
const CANNOT_START: [i32; 2] = [126, 127];

/// The command of `--exec`, and how often it has failed in a row.
pub struct Worker<'a> {
    command: &'a str,
    follow: bool,
    failures: u32,
}

impl<'a> Worker<'a> {
    pub fn new(command: &'a str, follow: bool) -> Worker<'a> {
        Worker { command, follow, failures: 0 }
    }

    /// Runs the command on one message, and returns whether it succeeded. A failure returns only
    /// after a pause, because the requeued message comes back at once.
    ///
    /// # Errors
    /// If the command cannot start or keeps failing. The caller must requeue the message.
    pub async fn process(&mut self, input: &[u8]) -> Result<bool, Failure> {
        let status = run(self.command, input).await.map_err(|error| {
            Failure::NotDone(format!("cannot run the --exec command with /bin/sh: {error}"))
        })?;
        if status.success() {
            self.failures = 0;
            return Ok(true);
        }
        self.failures = self.failures.saturating_add(1);
        if status.code().is_some_and(|code| CANNOT_START.contains(&code)) {
            return Err(Failure::NotDone(format!(
                "the --exec command was not found or is not executable ({status}); the message \
                 was requeued"
            )));
        }
        if !self.follow && self.failures >= FAILURES_MAX {
            return Err(Failure::NotDone(format!(
                "the --exec command failed {FAILURES_MAX} times in a row ({status}); the message \
                 was requeued. Pass --follow to keep retrying"
            )));
        }
        let pause =
            PAUSE_MIN.saturating_mul(2_u32.saturating_pow(self.failures - 1)).min(PAUSE_MAX);
        eprintln!("warning: the --exec command failed ({status}); requeueing in {pause:?}");
        tokio::time::sleep(pause).await;
        Ok(false)
    }
}

/// Runs `command` with `input` on its standard input. Dropping the future kills the shell.
async fn run(command: &str, input: &[u8]) -> io::Result<ExitStatus> {
    let mut shell = Command::new("/bin/sh");
    let mut child = shell.args(["-c", command]).stdin(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut stdin = child.stdin.take().expect("standard input is piped");
    let written = tokio::select! {
        written = stdin.write_all(input) => written,
        status = child.wait() => return status,
    };
    // A command need not read its input.
    if let Err(error) = written
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(error);
    }
    drop(stdin);
    child.wait().await
}
