//! Loses synced data from a stopped broker's directory, and leaves every checksum valid: a shortened
//! segment, a missing file, or an earlier copy of the directory.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::segment::{self, BLOCK};

/// The files that are not the journal's record of its segments and their synced ends.
const NOT_RECORDS: [&str; 6] = ["segment-", "index-", "spare-", "metadata-", "store.json", "lock"];

/// How far the journal had got at one moment.
pub struct JournalMark {
    /// The path and contents of the files that record the journal's synced ends.
    records: Vec<(PathBuf, Vec<u8>)>,
    /// The newest segment, and the end of its synced groups.
    end: Option<(PathBuf, usize)>,
}

impl JournalMark {
    /// Reads the mark of a broker, which must be paused or stopped.
    pub fn read(data: &Path) -> Result<JournalMark> {
        let mut records = Vec::new();
        for path in segment::files(data, "")? {
            if path.is_file() && !NOT_RECORDS.iter().any(|kind| name_of(&path).starts_with(kind)) {
                let bytes = std::fs::read(&path)?;
                records.push((path, bytes));
            }
        }
        let end = segment::newest(data)?.map(|(path, bytes)| (path, synced_end(&bytes)));
        Ok(JournalMark { records, end })
    }

    /// Loses what the newest segment has gained since the mark, and describes that. Returns `None`
    /// if it has gained nothing.
    ///
    /// `draw` decides whether the file gets shorter or keeps its length, and whether the journal's
    /// record goes back too, as it would with a volatile write cache.
    pub fn cut_back(&self, data: &Path, draw: u64) -> Result<Option<String>> {
        let Some((path, bytes)) = segment::newest(data)? else { return Ok(None) };
        let marked = self.end.as_ref().filter(|(marked, _)| *marked == path);
        let (at, end) = (marked.map_or(BLOCK, |(_, at)| *at), synced_end(&bytes));
        if end <= at {
            return Ok(None);
        }
        let (keeps_length, with_record) = (draw & 1 == 0, draw & 2 == 0);
        let file = std::fs::OpenOptions::new().write(true).open(&path)?;
        if keeps_length {
            let written = bytes.iter().rposition(|byte| *byte != 0).map_or(end, |last| last + 1);
            file.write_all_at(&vec![0; written - at], at as u64)?;
        } else {
            file.set_len(at as u64)?;
        }
        if with_record {
            self.records.iter().try_for_each(|(path, bytes)| std::fs::write(path, bytes))?;
        }
        Ok(Some(format!(
            "{} is {} from {at} on, although it was synced up to {end}{}",
            name_of(&path),
            if keeps_length { "zeroed" } else { "cut off" },
            if with_record { "; the journal's record goes back too" } else { "" }
        )))
    }
}

/// Removes a file and returns its name. Half of the draws pick a segment, and the others any other
/// file.
pub fn remove_one(data: &Path, draw: u64) -> Result<Option<String>> {
    let wants_segment = draw & 1 == 0;
    let mut files = segment::files(data, "")?;
    files.retain(|path| path.is_file() && name_of(path).starts_with("segment-") == wants_segment);
    if files.is_empty() {
        return Ok(None);
    }
    let path = &files[(draw >> 1) as usize % files.len()];
    std::fs::remove_file(path)?;
    Ok(Some(name_of(path)))
}

/// Makes the directory `to` a copy of `from`. A broker that uses either must be paused or stopped.
pub fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    // Unlike `std::fs::copy`, `cp` skips the unwritten parts of preallocated segments.
    let copied = Command::new("cp").args(["-R", "--sparse=always"]).arg(from).arg(to).output()?;
    ensure!(copied.status.success(), "cp: {}", String::from_utf8_lossy(&copied.stderr));
    Ok(())
}

fn synced_end(bytes: &[u8]) -> usize {
    segment::synced(bytes).last().map_or(BLOCK, |group| group.at + group.length)
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_loses_the_groups_after_the_mark_and_sometimes_the_record() {
        for draw in 0..4 {
            let dir = tempfile::tempdir().unwrap();
            let (file, record) = (dir.path().join("segment-1"), dir.path().join("record"));
            std::fs::write(&file, segment::made::segment(1, &["kept", "lost"])).unwrap();
            std::fs::write(&record, "early").unwrap();
            let mark = JournalMark::read(dir.path()).unwrap();
            assert_eq!(mark.cut_back(dir.path(), draw).unwrap(), None);

            std::fs::write(&file, segment::made::segment(1, &["kept", "lost", "last"])).unwrap();
            std::fs::write(&record, "late").unwrap();
            assert!(mark.cut_back(dir.path(), draw).unwrap().is_some());
            let left = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
            assert!(left.contains("kept") && !left.contains("lost") && !left.contains("last"));
            let expected = if draw < 2 { "early" } else { "late" };
            assert_eq!(std::fs::read_to_string(&record).unwrap(), expected);
        }
    }

    #[test]
    fn any_file_can_be_removed() {
        let names = ["segment-1", "index-1", "segment-2", "store.json"];
        for (draw, name) in (0..).zip(names) {
            let dir = tempfile::tempdir().unwrap();
            names.iter().for_each(|name| std::fs::write(dir.path().join(name), "").unwrap());
            assert_eq!(remove_one(dir.path(), draw).unwrap().as_deref(), Some(name));
            assert!(!dir.path().join(name).exists());
        }
    }
}
