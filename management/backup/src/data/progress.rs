//! Restore progress file, stored next to the backup so that an interrupted restore can resume.
//!
//! Resuming creates no duplicates because the restore uses idempotent producers (guarantee G7).
//! This file preserves the producer names, and records the confirmed counts to avoid resending
//! everything. A restore that imports needs only its id, because the queues count its messages.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bellwether_protocol::deduplication::RESTORE_PRODUCER_PREFIX;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::still_kept::StillKept;
use super::write::sync_parent_dir;
use crate::Failure;

/// The format of a restore that publishes.
const FORMAT_BASIC: u32 = 1;
/// The format of a restore that imports, and the newest that this build reads.
const FORMAT: u32 = 2;
/// Maximum age of a resumable restore: 6 days. Queues keep a producer's deduplication state for 7
/// days, after which resent messages could be stored twice.
const AGE_MS_MAX: u64 = 6 * 24 * 60 * 60 * 1000;

/// The contents of the progress file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    format: u32,
    /// Unique id of this restore, used in the producer names.
    pub restore: Uuid,
    pub backup: Uuid,
    pub cluster: String,
    pub virtual_host: String,
    /// Start time of the restore, in milliseconds since the Unix epoch.
    begun_at_ms: u64,
    pub queues: BTreeMap<String, QueueProgress>,
    /// Whether the restore imports the messages with their state.
    #[serde(default)]
    pub imports: bool,
    #[serde(skip)]
    path: PathBuf,
}

/// Restore progress of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueProgress {
    pub id: String,
    /// All restored messages are at or after this offset.
    pub from: u64,
    /// Number of messages enqueued before the restore started.
    pub enqueued_before: u64,
    /// How many of those had already been settled or purged.
    pub gone_before: u64,
    /// Lower bound on the number of backup messages confirmed.
    pub confirmed: u64,
    /// Whether all messages are confirmed and verified. Files from older versions lack this field.
    #[serde(default)]
    pub finished: bool,
    /// Whether the queue is a stream that gets its saved offsets and cursors.
    #[serde(default)]
    pub keeps_offsets: bool,
    /// The saved messages that an import leaves out.
    #[serde(default, skip_serializing_if = "StillKept::is_empty")]
    pub still_kept: StillKept,
}

impl Progress {
    /// Loads the progress of an interrupted restore, or starts a new one. The flag is `true` when
    /// resuming.
    pub fn load_or_new(
        backup_file: &Path,
        backup: Uuid,
        cluster: &str,
        virtual_host: &str,
        now_ms: u64,
    ) -> Result<(Progress, bool), Failure> {
        let mut path = backup_file.as_os_str().to_owned();
        path.push(".restoring");
        let path = PathBuf::from(path);
        let failed = |why: String| Failure::Usage(format!("{}: {why}", path.display()));
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let progress = Progress {
                    format: FORMAT_BASIC,
                    imports: false,
                    restore: Uuid::new_v4(),
                    backup,
                    cluster: cluster.to_owned(),
                    virtual_host: virtual_host.to_owned(),
                    begun_at_ms: now_ms,
                    queues: BTreeMap::new(),
                    path,
                };
                return Ok((progress, false));
            }
            Err(error) => return Err(failed(error.to_string())),
        };
        let mut progress: Progress = serde_json::from_slice(&text)
            .map_err(|error| failed(format!("not a restore progress file: {error}")))?;
        progress.path.clone_from(&path);
        progress.check(backup, cluster, virtual_host, now_ms).map_err(failed)?;
        Ok((progress, true))
    }

    fn check(
        &self,
        backup: Uuid,
        cluster: &str,
        virtual_host: &str,
        now_ms: u64,
    ) -> Result<(), String> {
        let anew = "To start over, purge the messages restored so far and delete this file.";
        if self.format > FORMAT {
            return Err(format!(
                "the file has format {}, but this version of Bellwether supports formats up to \
                 {FORMAT}: resume with a newer version",
                self.format
            ));
        }
        if self.backup != backup {
            return Err(format!(
                "the file belongs to a restore of another backup, {}. {anew}",
                self.backup
            ));
        }
        if self.cluster != cluster || self.virtual_host != virtual_host {
            return Err(format!(
                "the file belongs to a restore into virtual host {} of cluster {}, but this is \
                 virtual host {virtual_host} of cluster {cluster}. {anew}",
                self.virtual_host, self.cluster
            ));
        }
        if now_ms.saturating_sub(self.begun_at_ms) > AGE_MS_MAX {
            return Err(format!(
                "the restore started more than 6 days ago, so the queues may no longer \
                 deduplicate its messages. {anew}"
            ));
        }
        Ok(())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn use_imports(&mut self) {
        (self.format, self.imports) = (FORMAT, true);
    }

    /// The id under which queues count the imported messages.
    pub fn import_id(&self) -> u64 {
        self.restore.as_u64_pair().1
    }

    /// The name of the idempotent producer that restores `queue`.
    pub fn producer(&self, queue: &QueueProgress) -> String {
        format!("{RESTORE_PRODUCER_PREFIX}{}-{}", self.restore, queue.id)
    }

    /// Checks that the file can be created, without creating it.
    pub fn check_writable(&self) -> Result<(), Failure> {
        let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
        rustix::fs::access(dir.unwrap_or(Path::new(".")), rustix::fs::Access::WRITE_OK).map_err(|error| {
            Failure::NotDone(format!(
                "nothing was published: cannot write {}: {error}. Copy or link the backup into a \
                 writable directory",
                self.path.display()
            ))
        })
    }

    /// Replaces the file atomically and syncs it, so that the restore can rely on it after a crash.
    pub fn save(&self) -> Result<(), Failure> {
        let failed =
            |error: std::io::Error| Failure::NotDone(format!("{}: {error}", self.path.display()));
        let text = serde_json::to_vec_pretty(self).map_err(Failure::not_done)?;
        let mut new = self.path.as_os_str().to_owned();
        new.push(".new");
        let new = PathBuf::from(new);
        std::fs::write(&new, text).map_err(failed)?;
        std::fs::File::open(&new).and_then(|file| file.sync_all()).map_err(failed)?;
        std::fs::rename(&new, &self.path).map_err(failed)?;
        sync_parent_dir(&self.path)
    }

    pub fn mark_finished<'a>(&mut self, restored: impl IntoIterator<Item = &'a String>) {
        for name in restored {
            if let Some(queue) = self.queues.get_mut(name) {
                queue.finished = true;
            }
        }
    }

    /// Returns the names of the queues that are still unfinished.
    ///
    /// The file is deleted only when none remain. Without it, a partly restored queue would have to
    /// start over, which would duplicate the messages that it already holds.
    pub fn finish(&self) -> Result<Vec<String>, Failure> {
        let unfinished = self.queues.iter().filter(|(_, queue)| !queue.finished);
        let unfinished: Vec<String> = unfinished.map(|(name, _)| name.clone()).collect();
        if !unfinished.is_empty() {
            self.save()?;
            return Ok(unfinished);
        }
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Failure::NotDone(format!("{}: {error}", self.path.display())))
            }
            _ => Ok(unfinished),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    fn load(
        file: &Path,
        backup: Uuid,
        cluster: &str,
        now_ms: u64,
    ) -> Result<(Progress, bool), String> {
        Progress::load_or_new(file, backup, cluster, "/", now_ms).map_err(|failure| match failure {
            Failure::Usage(text) => text,
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn an_interrupted_restore_resumes_with_the_same_producer_names() {
        let dir = tempfile::tempdir().unwrap();
        let (file, backup) = (dir.path().join("b"), Uuid::from_u128(7));
        let (mut first, resumed) = load(&file, backup, "c", NOW).unwrap();
        assert!(!resumed);
        let queue = QueueProgress {
            id: "q".into(),
            from: 3,
            enqueued_before: 2,
            gone_before: 2,
            confirmed: 100,
            finished: false,
            keeps_offsets: false,
            still_kept: StillKept::default(),
        };
        first.queues.insert("orders".into(), queue.clone());
        first.save().unwrap();
        let (mut again, resumed) = load(&file, backup, "c", NOW + 1).unwrap();
        assert!(resumed);
        assert_eq!(again, first);
        assert_eq!(again.producer(&queue), first.producer(&queue));
        again.mark_finished([&"orders".to_owned()]);
        assert!(again.finish().unwrap().is_empty());
        let (another, resumed) = load(&file, backup, "c", NOW).unwrap();
        assert!(!resumed && another.restore != first.restore);
    }

    /// A restore is interrupted in `b`, and then `--queue a` is restored alone. If that run deleted
    /// the progress file, the first half of `b` would be published again under another producer
    /// name.
    #[test]
    fn restoring_one_queue_keeps_the_progress_of_another() {
        let dir = tempfile::tempdir().unwrap();
        let (file, backup) = (dir.path().join("backup"), Uuid::from_u128(7));
        let (mut first, _) = load(&file, backup, "c", NOW).unwrap();
        let (a, b) = ("a".to_owned(), "b".to_owned());
        let half = QueueProgress {
            id: "q".into(),
            from: 0,
            enqueued_before: 0,
            gone_before: 0,
            confirmed: 50,
            finished: false,
            keeps_offsets: false,
            still_kept: StillKept::default(),
        };
        first.queues.insert(a.clone(), half.clone());
        first.queues.insert(b.clone(), half.clone());
        let restore = first.restore;
        first.mark_finished([&a]);
        assert_eq!(first.finish().unwrap(), [b.as_str()]);
        let (mut again, resumed) = load(&file, backup, "c", NOW).unwrap();
        assert!(resumed && again.restore == restore, "the producer names must not change");
        assert_eq!(again.queues[&b], half);
        assert!(again.queues[&a].finished);
        again.mark_finished([&b]);
        assert!(again.finish().unwrap().is_empty());
        assert!(!load(&file, backup, "c", NOW).unwrap().1);
    }

    #[test]
    fn a_stored_file_of_format_2_resumes_its_import() {
        let file = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/progress-format-2"));
        let (progress, resumed) = load(file, Uuid::from_u128(7), "c", NOW).unwrap();
        assert!(resumed && progress.imports && progress.queues["events"].keeps_offsets);
        assert_eq!(progress.import_id(), 9);
    }

    #[test]
    fn a_foreign_outdated_or_malformed_progress_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (file, backup) = (dir.path().join("b"), Uuid::from_u128(7));
        load(&file, backup, "c", NOW).unwrap().0.save().unwrap();
        for (backup, cluster, now_ms, part) in [
            (Uuid::from_u128(8), "c", NOW, "another backup"),
            (backup, "d", NOW, "cluster c"),
            (backup, "c", NOW + AGE_MS_MAX + 1, "6 days"),
        ] {
            let error = load(&file, backup, cluster, now_ms).unwrap_err();
            assert!(error.contains(part) && error.contains("b.restoring"), "{error}");
        }
        std::fs::write(dir.path().join("b.restoring"), "{\"format\": 1}").unwrap();
        assert!(load(&file, backup, "c", NOW).unwrap_err().contains("not a restore progress file"));
    }
}
