//! Full disks and failing syncs: checks that the broker reports them and never trusts a failed
//! sync.

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::broker::Failing;
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::eventually::eventually;

use super::Injector;

/// The time within which a broker must report a failure on a busy machine.
pub(super) const REPORTED_WITHIN: Duration = Duration::from_secs(15);
/// The metric that is 1 once the broker has abandoned its store.
const GIVEN_UP: &str = "bellwether_journal_failed";
/// The broker's message about a directory in which a sync has failed.
const VERIFYING: &str = "verifying the whole journal";

impl Injector {
    /// Fills the broker's file system if it has its own, and otherwise simulates a full disk.
    pub(super) fn fill_the_disk(&mut self, id: u32) -> Result<()> {
        if let Some(disk) = self.cluster.own_disk(id)? {
            return disk.fill();
        }
        self.cluster.broker(id).disk_fails(Failing::Full)
    }

    /// Frees the space. The broker must resume unaided. If it has abandoned its store, this
    /// restarts it and reports a violation.
    pub(super) async fn empty_the_disk(&mut self, id: u32) -> Result<()> {
        match self.cluster.own_disk(id)? {
            Some(disk) => disk.free_space()?,
            None => self.cluster.broker(id).disk_is_mended()?,
        }
        let broker = self.cluster.broker(id);
        if broker.metric(GIVEN_UP).await? == 0.0 {
            return Ok(());
        }
        broker.kill()?;
        broker.start()?;
        self.stuck("all", &format!("broker {id} abandoned its store when the disk was full"));
        Ok(())
    }

    pub(super) fn let_syncs_fail(&mut self, id: u32) -> Result<()> {
        let broker = self.cluster.broker(id);
        broker.failed_syncs()?;
        broker.disk_fails(Failing::Syncs)
    }

    /// Ends the sync failures and kills the broker, which loses the data of the failed syncs.
    pub(super) async fn recover_from_sync_errors(&mut self, id: u32) -> Result<()> {
        let recorder = self.recorder.clone();
        let broker = self.cluster.broker(id);
        broker.disk_is_mended()?;
        let syncs = broker.failed_syncs()?;
        recorder.note(&format!("syncs of broker {id} that failed: {:?}", syncs.failed));
        if !syncs.failed.is_empty() {
            let said = eventually("the broker to abandon its store", REPORTED_WITHIN, async || {
                let given_up = broker.metric(GIVEN_UP).await?;
                ensure!(given_up == 1.0, "{GIVEN_UP} is {given_up}");
                Ok(())
            });
            if let Err(error) = said.await {
                let what = format!("a sync of broker {id} failed ({:?}): {error:#}", syncs.failed);
                recorder.broken(Violation::Unsaid { what });
            }
        }
        let again = [syncs.again, broker.failed_syncs()?.again].concat();
        if !again.is_empty() {
            let what = format!("broker {id} retried a failed sync: {again:?}");
            recorder.broken(Violation::SyncRetried { what });
        }
        broker.kill()?;
        let earlier = broker.logged()?.matches(VERIFYING).count();
        broker.start()?;
        if syncs.failed.is_empty() {
            self.missed(format!("broker {id} made no sync that could have failed"));
        } else {
            self.check_start_verifies(id, earlier).await;
        }
        Ok(())
    }

    /// After a failed sync, the page cache differs from the disk. Checks that the broker verifies its
    /// journal, which it has done `earlier` times before.
    async fn check_start_verifies(&mut self, id: u32, earlier: usize) {
        let broker = self.cluster.broker(id);
        let verifies = eventually("the journal's verification", REPORTED_WITHIN, async || {
            ensure!(broker.logged()?.matches(VERIFYING).count() > earlier, "{}", broker.tail());
            Ok(())
        });
        if let Err(error) = verifies.await {
            let what = format!("broker {id} trusted a directory in which a sync failed: {error:#}");
            self.recorder.broken(Violation::Unsaid { what });
        }
    }
}
