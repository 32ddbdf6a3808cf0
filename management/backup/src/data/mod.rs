//! Data backups: copies queued messages to a file without consuming them, and restores them.

mod contents;
mod cut;
mod early_pause;
mod export;
mod format;
mod import;
mod link_cursors;
mod live_publishers;
mod outline;
mod pauses;
mod preflight;
mod progress;
mod publish;
mod read;
mod republish;
mod restore;
mod save;
mod still_kept;
#[cfg(test)]
mod tests;
mod unreadable;
mod verify;
mod write;

pub use contents::{Contents, SavedQueue};
pub(crate) use early_pause::EarlyPause;
pub use format::{End, QueueEnd};
pub(crate) use preflight::check_existing_queues;
pub(crate) use progress::Progress;
pub use read::Reader;
pub(crate) use read::is_data;
pub use restore::Restore;
pub(crate) use save::save_after;
pub use save::{Saved, save};
pub use verify::Verdict;
pub(crate) use write::{already_exists, sync_parent_dir};

use std::time::{SystemTime, UNIX_EPOCH};

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
