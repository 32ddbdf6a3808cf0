//! Reports the queues that a backup left out because they had stopped or no leader answered.

use crate::Failure;

/// The start of the error for a backup that holds everything else.
pub const INCOMPLETE: &str = "the backup was written, but it is incomplete";

/// The most queues that one message names. The manifest and `--json` name all of them.
const NAMED_MAX: usize = 20;

/// Fails if any queue, given as its virtual host and name, was left out. A script must not
/// mistake the backup for a complete one.
pub fn check(result: &str, queues: &[(&str, &str)]) -> Result<(), Failure> {
    if queues.is_empty() {
        return Ok(());
    }
    Err(Failure::NotDone(format!(
        "{result}, because these queues are unavailable or have stopped: {}. \
         `bellwether queue explain` says how to recover a queue",
        names(queues)
    )))
}

pub(crate) fn names(queues: &[(&str, &str)]) -> String {
    let named = queues.iter().take(NAMED_MAX);
    let mut names =
        Vec::from_iter(named.map(|(host, queue)| format!("{queue} in virtual host {host}")));
    if queues.len() > NAMED_MAX {
        names.push(format!("and {} more", queues.len() - NAMED_MAX));
    }
    names.join(", ")
}
