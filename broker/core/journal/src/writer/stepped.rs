//! A journal driven step by step, for simulation and tests. It runs the same rounds as the journal
//! thread, but the caller decides when each sync begins and when it returns.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Writer, Written};
use crate::data_dir::DataDir;
use crate::manifest::ManifestWriter;

/// A journal without a thread.
pub struct SteppedJournal {
    writer: Writer,
    manifest: ManifestWriter,
    /// The group whose sync is in progress.
    written: Option<Written>,
    failed: bool,
    /// Keeps the data directory locked while this may write to it.
    _data_dir: Arc<DataDir>,
}

impl SteppedJournal {
    #[cfg(test)]
    pub fn waiting_bytes(&self) -> u64 {
        self.writer.shared.metrics.waiting_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    pub(crate) fn new(
        writer: Writer,
        manifest: ManifestWriter,
        dir: Arc<DataDir>,
    ) -> SteppedJournal {
        SteppedJournal { writer, manifest, written: None, failed: false, _data_dir: dir }
    }

    /// Runs the maintenance that the journal thread runs at startup.
    pub(crate) fn maintain(&mut self) -> io::Result<()> {
        self.writer.maintain()
    }

    /// Whether a write or a sync has failed, so that nothing more will be durable.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Writes the flushed entries and begins their sync, unless a sync is in progress or nothing is
    /// waiting. Returns whether a sync began. Also runs maintenance if it is due.
    pub fn begin_sync(&mut self, now: Instant) -> bool {
        if self.failed || self.written.is_some() {
            return false;
        }
        let begun = self.try_begin_sync(now);
        self.or_fail(begun).flatten().map(|written| self.written = Some(written)).is_some()
    }

    fn try_begin_sync(&mut self, now: Instant) -> io::Result<Option<Written>> {
        self.writer.now = now;
        if self.writer.maintenance_due() {
            self.writer.maintain()?;
        }
        let (work, _) = self.writer.shared.take_work(Duration::ZERO);
        let written = self.writer.accept_and_write(work)?;
        if written.is_none() {
            self.writer.segments.write_sync_marker()?;
            self.manifest.write_if_due(now)?;
        }
        Ok(written)
    }

    /// Completes the sync in progress, and tells the shards what is durable or that the journal has
    /// failed.
    pub fn finish_sync(&mut self) {
        if let Some(written) = self.written.take() {
            let synced = self.writer.sync_and_notify(written);
            let listed = synced.and_then(|()| self.manifest.write_if_due(self.writer.now));
            self.or_fail(listed);
        }
    }

    /// Runs one step of segment preparation, as the idle journal thread does. Returns whether to go
    /// on.
    pub fn prepare(&mut self) -> bool {
        if self.failed || self.written.is_some() {
            return false;
        }
        let prepared = self.writer.prepare();
        self.or_fail(prepared) == Some(true)
    }

    /// Shuts down as the journal thread does: writes and syncs all flushed entries, then a final
    /// sync marker.
    pub fn close(&mut self, now: Instant) {
        self.finish_sync();
        while self.begin_sync(now) {
            self.finish_sync();
        }
        if !self.failed {
            let closed = self.writer.close().and_then(|()| self.manifest.write_if_due(now));
            self.or_fail(closed);
        }
    }

    fn or_fail<T>(&mut self, done: io::Result<T>) -> Option<T> {
        match done {
            Ok(value) => Some(value),
            Err(error) => {
                self.failed = true;
                self.writer.report_failure(&error);
                None
            }
        }
    }
}
