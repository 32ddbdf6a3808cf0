//! The size of the data directory's file system, which some defaults follow.

use std::path::Path;

/// `None` if the file system reports no size. The directory need not exist yet.
#[must_use]
pub fn file_system_bytes(data: &Path) -> Option<u64> {
    let data = std::path::absolute(data).ok()?;
    let disk = data.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
    Some(disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|bytes| *bytes > 0)
}
