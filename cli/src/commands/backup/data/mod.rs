//! Data backups: copies queued messages to a file without consuming them, and restores them.

mod browse;
mod contents;
mod export;
mod format;
mod import;
mod outline;
mod pauses;
mod preflight;
mod progress;
mod publish;
mod read;
mod republish;
mod restore;
mod save;
#[cfg(test)]
mod tests;
mod unreadable;
mod verify;
mod write;

pub use contents::Contents;
pub use format::End;
pub use progress::Progress;
pub use read::{Reader, is_data};
pub use restore::{Restore, expiry_note, restore};
pub use save::{backup, save};
pub use write::{already_exists, sync_parent_dir};

use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a `String` cannot fail.
        let _written = write!(text, "{byte:02x}");
        text
    })
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
