//! The state of backups and restores in a checkpoint:
//!
//! ```text
//! | version: u8 = 13 | BackupV13 in postcard | a checkpoint of version 1 to 12 |
//! ```

use bellwether_log::BackupRecord;
use bellwether_protocol::ids::POSITION_MAX;
use serde::{Deserialize, Serialize};

use crate::backup_state::{BackupState, LastRestored, RestoreProgress};
use crate::offset_set::OffsetSet;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct BackupV13 {
    pauses: Vec<u64>,
    skipped: u64,
    /// (Restore id, message count).
    restores: Vec<(u64, u64)>,
    /// (Enqueued messages, time).
    last_restored: (u64, u64),
    /// The payload of an `Import` record with the remaining states.
    import: Option<Vec<u8>>,
}

/// `None` if there is nothing to store.
pub(super) fn encode(state: &BackupState) -> Option<BackupV13> {
    if *state == BackupState::default() {
        return None;
    }
    // The redelivered messages have a section of their own.
    let BackupState { pauses, skipped, restores, last_restored, import, redelivered: _ } =
        state.clone();
    Some(BackupV13 {
        pauses: pauses.into_iter().collect(),
        skipped,
        restores: restores.iter().map(|restore| (restore.id, restore.messages)).collect(),
        last_restored: (last_restored.enqueued, last_restored.time_ms),
        import: import.map(|import| BackupRecord::Import(*import).to_bytes().to_vec()),
    })
}

/// The inverse of [`encode`]. `None` if the input is invalid.
pub(super) fn decode(stored: BackupV13, redelivered: OffsetSet) -> Option<BackupState> {
    let BackupV13 { pauses, skipped, restores, last_restored, import } = stored;
    let import = match import.map(BackupRecord::from_bytes) {
        None => None,
        Some(Ok(BackupRecord::Import(import))) => Some(Box::new(import)),
        Some(_) => return None,
    };
    if skipped > POSITION_MAX {
        return None;
    }
    let restores = restores.into_iter().map(|(id, messages)| RestoreProgress { id, messages });
    let (enqueued, time_ms) = last_restored;
    Some(BackupState {
        pauses: pauses.into_iter().collect(),
        skipped,
        restores: restores.collect(),
        last_restored: LastRestored { enqueued, time_ms },
        import,
        redelivered,
    })
}
