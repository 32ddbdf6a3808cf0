//! The workload of a stream with an age limit: one producer, and a poll of the oldest offset.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Runner;
use crate::checker::{AgeLimit, Outcome};

/// The age limit that the stream must be declared with. Many messages live through a whole fault.
pub const STREAM_AGE: Duration = Duration::from_secs(10);

/// The pause between publishes and between polls, and so the resolution of the check.
const INTERVAL: Duration = Duration::from_millis(50);

struct AgingStream {
    runner: Runner,
    name: String,
    limit: Mutex<AgeLimit>,
}

impl Runner {
    pub(super) async fn run_aging_stream(self, name: String) -> Result<()> {
        let limit = Mutex::new(AgeLimit::new(&name, STREAM_AGE));
        let stream = AgingStream { runner: self, name, limit };
        tokio::join!(stream.publish(), stream.watch()).0?;
        stream.check_old_messages_leave().await;
        stream.runner.recorder.checked(&stream.name, stream.limit().checked());
        Ok(())
    }
}

impl AgingStream {
    async fn publish(&self) -> Result<()> {
        let Runner { other, recorder, stop, .. } = &self.runner;
        let producer = other.producer(&self.name, "", &self.name, 1).await?;
        while !stop.is_cancelled() {
            self.limit().publish(recorder.elapsed());
            if let Err(failure) = producer.confirm(Bytes::from_static(b"event")).await {
                recorder.event(&self.name, &format!("a publish failed: {failure}"));
                if failure.outcome == Outcome::NotDone {
                    self.limit().refused();
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
        Ok(())
    }

    async fn watch(&self) {
        while !self.runner.stop.is_cancelled() {
            if let Err(error) = self.check_removals().await {
                self.runner.recorder.event(&self.name, &format!("a poll failed: {error:#}"));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns the number of retained messages.
    async fn check_removals(&self) -> Result<u64> {
        let Runner { driver, recorder, .. } = &self.runner;
        let report = driver.client().describe_stream(&self.name).await?;
        if let Some(violation) = self.limit().removed_below(report.first, recorder.elapsed()) {
            recorder.broken(violation);
        }
        Ok(report.end - report.first)
    }

    /// A stream whose time stands still would never remove anything early.
    async fn check_old_messages_leave(&self) {
        let expired = self.runner.recorder.elapsed().saturating_sub(STREAM_AGE);
        let have_left = || async {
            let retained = self.check_removals().await?;
            let limit = self.limit();
            let is_overdue = limit.checked() == 0 || limit.retains_from_before(expired);
            ensure!(retained == 0 || !is_overdue, "{retained} messages are retained");
            anyhow::Ok(())
        };
        let what = "the check that old messages leave";
        self.runner.retry_until_done(&self.name, what, have_left).await;
    }

    fn limit(&self) -> MutexGuard<'_, AgeLimit> {
        self.limit.lock()
    }
}
