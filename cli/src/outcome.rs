//! The exit codes of commands, which distinguish "not done" from "unknown" (guarantee G11).

use std::process::ExitCode;

pub use bellwether_management::operations::failure::Failure;

use crate::escape::escaped_lines;
use crate::secrets::redact;
use crate::serve::logs;
use crate::suggestions;

/// Shown at the end of `--help`.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  done
  1  not done, or partly done: refused, timed out or interrupted; anything not reported as done \
will not happen
  2  invalid usage or configuration: nothing was attempted
  3  unknown: the connection or the leader was lost, and the operation may or may not have happened";

/// Prints any failure to standard error and returns the exit code.
pub fn report(ended: Result<(), Failure>) -> ExitCode {
    let (code, text) = match ended {
        Ok(()) => return ExitCode::SUCCESS,
        // Behave like a process killed by SIGPIPE: exit non-zero without a message.
        Err(Failure::OutputClosed) => return ExitCode::FAILURE,
        Err(Failure::NotDone(why)) => (1, why),
        Err(Failure::Interrupted) => {
            (1, "interrupted by a signal; nothing more will be done".to_owned())
        }
        Err(Failure::Usage(why)) => (2, why),
        Err(Failure::Unknown(why)) => {
            (3, format!("{why}\nIt is unknown whether the operation took effect."))
        }
    };
    logs::print(&format!("error: {}", escaped_lines(&suggestions::with_flags(&redact(&text)))));
    ExitCode::from(code)
}
