//! `consume --exec`: runs a shell command for each message, and paces the retries of one that
//! fails.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bellwether_client::{Delivery, HandlerLimit};
use rustix::process::Signal;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use super::error_tail::ErrorTail;
use crate::descendants::Family;
use crate::outcome::Failure;
use crate::values::DurationArg;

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
    limit: HandlerLimit,
    failures: u32,
}

impl<'a> Worker<'a> {
    pub fn new(command: &'a str, follow: bool, limit: HandlerLimit) -> Worker<'a> {
        Worker { command, follow, limit, failures: 0 }
    }

    /// Runs the command on one message, and returns whether it succeeded. The delivery gets the
    /// reason of a failure. A failure returns only after a pause, because the requeued message comes
    /// back at once.
    ///
    /// # Errors
    /// If the command cannot start or keeps failing. The caller must requeue the message.
    pub async fn process(&mut self, delivery: &Delivery, input: &[u8]) -> Result<bool, Failure> {
        let errors = ErrorTail::default();
        let ending = run(self.command, input, &self.limit, &errors).await.map_err(|error| {
            Failure::NotDone(format!("cannot run the --exec command with /bin/sh: {error}"))
        })?;
        let (code, status) = match ending {
            Ending::Exited(status) if status.success() => {
                self.failures = 0;
                return Ok(true);
            }
            Ending::Exited(status) => match status.code() {
                Some(code) => (Some(code), format!("exit code {code}")),
                None => (None, status.to_string()),
            },
            Ending::TimedOut(limit) => (None, format!("killed after {}", DurationArg(limit))),
        };
        match errors.last_line() {
            Some(line) => delivery.set_failure_reason(format_args!("{status}: {line}")),
            None => delivery.set_failure_reason(&status),
        }
        self.failures = self.failures.saturating_add(1);
        if code.is_some_and(|code| CANNOT_START.contains(&code)) {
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

enum Ending {
    Exited(ExitStatus),
    TimedOut(Duration),
}

/// Runs `command` with `input` on its standard input. Dropping the future kills the shell.
async fn run(
    command: &str,
    input: &[u8],
    limit: &HandlerLimit,
    errors: &ErrorTail,
) -> io::Result<Ending> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let (mut child, mut family) = Family::spawn(&mut shell)?;
    let forwarded = errors.forward(child.stderr.take().expect("standard error is piped"));
    let ending = tokio::select! {
        status = feed(&mut child, input) => Ending::Exited(status?),
        limit = limit.reached() => Ending::TimedOut(limit),
    };
    if let Ending::TimedOut(_) = ending {
        // What hangs is usually a program that the shell has started.
        family.refresh();
        family.send(Signal::KILL, |_| true);
        child.wait().await?;
    }
    forwarded.await;
    Ok(ending)
}

/// Writes `input` to the child, and waits for its end.
async fn feed(child: &mut Child, input: &[u8]) -> io::Result<ExitStatus> {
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
