//! A standalone broker's last withdrawal: a write that changes a user, or deletes a queue or a
//! virtual host. A tree that is restored from the copy must not undo one (G8).
//!
//! The copy is therefore saved before a withdrawal is acknowledged. A damaged copy looks like an
//! older one, so a separate file holds the stamp that the copy must have reached.
//!
//! ```text
//! | length: u32 | CRC-32C: u32 | format: u8 | stamp: i32 |
//! ```

use std::io::{self, IoSlice};
use std::sync::Arc;

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::rebuild::copy::{Counter, Edits};
use bellwether_journal::disk::{Disk, DiskFile};
use parking_lot::Mutex;
use tracing::error;

use super::MetadataCopy;
use super::file::{frame, next_frame, read};

/// Only a standalone broker has this file.
pub const NAME: &str = "standalone-stamp";
const FORMAT: u8 = 1;

pub(super) struct StampFile {
    file: Arc<dyn DiskFile>,
    /// The last stamp that this process wrote.
    written: Mutex<Option<Counter>>,
}

/// The stamp of the last withdrawal, unless its file is missing or corrupt.
pub fn last_stamp(disk: &dyn Disk) -> Option<Counter> {
    let bytes = read(disk, NAME).ok()?;
    let [FORMAT, stamp @ ..] = next_frame(0, &mut &bytes[..])? else { return None };
    Some(Counter(i32::from_be_bytes(stamp.try_into().ok()?)))
}

/// Whether `edits` may take access away, or delete a queue.
pub(super) fn is_withdrawal(edits: &Edits) -> bool {
    edits.iter().any(|(path, value)| match paths::parse(&Path(path.clone())) {
        Some(PathKind::User(_) | PathKind::VirtualHostDeletion(_)) => true,
        Some(PathKind::Queue(_) | PathKind::VirtualHost(_)) => value.is_none(),
        Some(_) | None => false,
    })
}

impl MetadataCopy {
    /// Makes every later withdrawal wait for the disk. Blocks.
    pub fn guard_withdrawals(&self, disk: &dyn Disk) -> io::Result<()> {
        self.state().is_standalone = true;
        let is_intact = last_stamp(disk).is_some();
        let file = if is_intact { disk.open(NAME)? } else { disk.create(NAME)? };
        let file = StampFile { file, written: Mutex::default() };
        if !is_intact {
            file.write(self.position().unwrap_or_default().stamp)?;
            disk.sync_dir()?;
        }
        self.withdrawals.get_or_init(|| Arc::new(file));
        Ok(())
    }

    /// Saves the copy and the stamp of a withdrawal, if this broker is standalone. The tree has the
    /// write, so a failure is only reported.
    pub(super) async fn save_withdrawal(&self, stamp: Counter) {
        let Some(file) = self.withdrawals.get().cloned() else { return };
        let saved = self.save().await;
        let stamped = tokio::task::spawn_blocking(move || file.write(stamp)).await;
        if let Err(error) = saved.and(stamped.unwrap_or_else(|panic| Err(panic.into()))) {
            error!(
                %error,
                "a deletion or a user's change has not reached the metadata copy, which therefore \
                 cannot replace lost metadata files. Check the disk"
            );
        }
    }
}

impl StampFile {
    fn write(&self, stamp: Counter) -> io::Result<()> {
        let mut written = self.written.lock();
        if written.is_some_and(|written| written.compare(stamp).is_ge()) {
            return Ok(());
        }
        let payload = [&[FORMAT][..], &stamp.0.to_be_bytes()].concat();
        self.file.write_at(&[IoSlice::new(&frame(0, &payload))], 0)?;
        self.file.sync()?;
        *written = Some(stamp);
        Ok(())
    }
}
