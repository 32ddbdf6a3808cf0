//! `backup --all --keep`: a directory of backups that are named after their start time.
//!
//! *Invariant:* only a complete backup displaces complete ones, or becomes `latest`. A backup is
//! written under its incomplete name and renamed, so that a crash cannot make it look complete.

use std::fs::{self, File, TryLockError};
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const LATEST: &str = "latest";
const INCOMPLETE: &str = ".incomplete";
/// Starts the suffix of a backup that is being written or deleted.
const PART: &str = ".incomplete.part-";
/// The form of a backup's name, with 0 for any digit.
const NAME_PATTERN: &str = "0000-00-00T000000Z";

/// The directory, locked while one backup is added to it.
pub struct Series {
    dir: PathBuf,
    /// The name of the new backup.
    name: String,
    lock: File,
}

impl Series {
    /// Also removes what a killed backup has left.
    pub fn open(dir: &Path, now: SystemTime) -> io::Result<Series> {
        fs::create_dir_all(dir)?;
        let lock = File::create(dir.join(".lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another backup is writing there"),
            TryLockError::Error(error) => error,
        })?;
        let name = humantime::format_rfc3339_seconds(now).to_string().replace(':', "");
        let series = Series { dir: dir.to_owned(), name, lock };
        if series.complete_path().exists() {
            return Err(io::Error::other("it already has a backup of this second; try again"));
        }
        for name in series.others(|suffix| suffix.starts_with(PART))? {
            fs::remove_dir_all(dir.join(name))?;
        }
        Ok(series)
    }

    /// Where to write the new backup.
    pub fn incomplete_path(&self) -> PathBuf {
        self.dir.join(format!("{}{INCOMPLETE}", self.name))
    }

    pub fn complete_path(&self) -> PathBuf {
        self.dir.join(&self.name)
    }

    /// Leaves `keep` complete backups, and an incomplete one only if it is the newest. Returns a
    /// warning if the link `latest` could not be made.
    pub fn finish(self, is_complete: bool, keep: NonZeroUsize) -> io::Result<Option<String>> {
        if !self.incomplete_path().exists() {
            return Ok(None);
        }
        let mut warning = None;
        let mut outdated = self.others(|suffix| suffix == INCOMPLETE)?;
        if is_complete {
            fs::rename(self.incomplete_path(), self.complete_path())?;
            let link = self.part_path(&self.name);
            match std::os::unix::fs::symlink(&self.name, &link) {
                Ok(()) => fs::rename(link, self.dir.join(LATEST))?,
                Err(error) => {
                    warning = Some(format!(
                        "cannot make the symbolic link {LATEST} ({error}). The latest backup is \
                         the last one by name"
                    ));
                }
            }
            File::open(&self.dir)?.sync_all()?;
            outdated.extend(self.others(str::is_empty)?.into_iter().rev().skip(keep.get() - 1));
        }
        for name in outdated {
            let part = self.part_path(&name);
            fs::rename(self.dir.join(name), &part)?;
            fs::remove_dir_all(part)?;
        }
        self.lock.unlock()?;
        Ok(warning)
    }

    fn part_path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{}{PART}0", &name[..NAME_PATTERN.len()]))
    }

    /// The names of the other backups with such a suffix, oldest first.
    fn others(&self, is_wanted: fn(&str) -> bool) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let Ok(name) = entry?.file_name().into_string() else { continue };
            let Some((time, suffix)) = name.split_at_checked(NAME_PATTERN.len()) else { continue };
            let is_backup = time.replace(|c: char| c.is_ascii_digit(), "0") == NAME_PATTERN;
            if is_backup && time != self.name && is_wanted(suffix) {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// Adds a backup and keeps two. Returns the directory's entries without the date and minute.
    fn add(dir: &Path, second: u64, is_complete: bool) -> String {
        let series = Series::open(dir, UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        assert!(Series::open(dir, UNIX_EPOCH).is_err(), "two backups run at once");
        fs::create_dir(series.incomplete_path()).unwrap();
        series.finish(is_complete, NonZeroUsize::new(2).unwrap()).unwrap();
        let entries = fs::read_dir(dir).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
        names.sort_unstable();
        names.join(" ").replace("1970-01-01T0000", "")
    }

    #[test]
    fn only_a_complete_backup_displaces_a_complete_one() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        add(dir, 1, true);
        add(dir, 2, true);
        add(dir, 3, false);
        assert_eq!(add(dir, 4, false), ".lock 01Z 02Z 04Z.incomplete latest");
        assert_eq!(fs::read_link(dir.join(LATEST)).unwrap(), Path::new("1970-01-01T000002Z"));
        assert_eq!(add(dir, 5, true), ".lock 02Z 05Z latest");
    }

    #[test]
    fn old_backups_are_removed_although_the_link_cannot_be_made() {
        let dir = tempfile::tempdir().unwrap();
        add(dir.path(), 1, true);
        let series = Series::open(dir.path(), UNIX_EPOCH + Duration::from_secs(2)).unwrap();
        fs::create_dir(series.incomplete_path()).unwrap();
        fs::create_dir(series.part_path(&series.name)).unwrap();
        let warning = series.finish(true, NonZeroUsize::MIN).unwrap();
        assert!(warning.unwrap().contains("symbolic link"));
        assert!(!dir.path().join("1970-01-01T000001Z").exists());
    }

    #[test]
    fn the_new_backup_stays_after_the_clock_went_back() {
        let dir = tempfile::tempdir().unwrap();
        add(dir.path(), 8, true);
        add(dir.path(), 9, true);
        assert_eq!(add(dir.path(), 1, true), ".lock 01Z 09Z latest");
    }

    #[test]
    fn a_killed_backup_is_removed_and_other_entries_stay() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["1970-01-01T000001Z.incomplete.part-x", "1970-01-01T000002Z.kept", "notes"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        assert_eq!(add(dir.path(), 3, true), ".lock 02Z.kept 03Z latest notes");
    }
}
