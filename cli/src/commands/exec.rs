//! `consume --exec`: runs a shell command for each message, and paces the retries of one that
//! fails.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bellwether_client::{Delivery, HandlerLimit};
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bytes::Bytes;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStdout, Command};

use super::error_tail::ErrorTail;
use crate::descendants::Family;
use crate::outcome::Failure;
use crate::values::DurationArg;

/// The pause after a failure. It doubles with each further failure in a row, up to [`PAUSE_MAX`].
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(100);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Failures in a row that end `consume`, unless it has `--follow`.
const FAILURES_MAX: u32 = 5;
/// The shell's exit codes for a command that is not executable or not found.
const CANNOT_START: [i32; 2] = [126, 127];

/// The command of `--exec`, and how often it has failed in a row.
pub struct Worker<'a> {
    command: &'a str,
    follow: bool,
    limit: HandlerLimit,
    captures_output: bool,
    failures: u32,
}

impl<'a> Worker<'a> {
    pub fn new(command: &'a str, follow: bool, limit: HandlerLimit) -> Worker<'a> {
        Worker { command, follow, limit, captures_output: false, failures: 0 }
    }

    /// Makes [`Worker::process`] return the command's standard output, instead of passing it on.
    pub fn capture_output(&mut self) {
        self.captures_output = true;
    }

    /// Runs the command on one message. Returns its captured output, or `None` if it failed. The
    /// delivery gets the reason of a failure. A failure returns only after a pause, because the
    /// requeued message comes back at once.
    ///
    /// # Errors
    /// If the command cannot start or keeps failing. The caller must requeue the message.
    pub async fn process(
        &mut self,
        delivery: &Delivery,
        input: &[u8],
    ) -> Result<Option<Bytes>, Failure> {
        let errors = ErrorTail::default();
        let ending = run(self, input, &errors).await.map_err(|error| {
            Failure::NotDone(format!("cannot run the --exec command with /bin/sh: {error}"))
        })?;
        let (code, status) = match ending {
            Ending::Exited(_, output) if output.len() > MESSAGE_BYTES_MAX => {
                (None, format!("more than {MESSAGE_BYTES_MAX} bytes of output"))
            }
            Ending::Exited(status, output) if status.success() => {
                self.failures = 0;
                return Ok(Some(output));
            }
            Ending::Exited(status, _) => match status.code() {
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
        Ok(None)
    }
}

enum Ending {
    Exited(ExitStatus, Bytes),
    TimedOut(Duration),
}

/// Runs the command with `input` on its standard input. Dropping the future kills the shell.
async fn run(worker: &Worker<'_>, input: &[u8], errors: &ErrorTail) -> io::Result<Ending> {
    let Worker { command, limit, .. } = worker;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", *command]).stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    if worker.captures_output {
        shell.stdout(Stdio::piped());
    }
    let (mut child, mut family) = Family::spawn(&mut shell)?;
    let output = read_output(child.stdout.take());
    let forwarded = errors.forward(child.stderr.take().expect("standard error is piped"));
    let ending = tokio::select! {
        ended = futures::future::try_join(feed(&mut child, input), output) => {
            let (status, output) = ended?;
            Ending::Exited(status, output)
        }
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

/// Reads to the end, or to one byte beyond the limit. The closed pipe then ends the writer.
async fn read_output(stdout: Option<ChildStdout>) -> io::Result<Bytes> {
    let mut output = Vec::new();
    if let Some(stdout) = stdout {
        stdout.take(MESSAGE_BYTES_MAX as u64 + 1).read_to_end(&mut output).await?;
    }
    Ok(output.into())
}
