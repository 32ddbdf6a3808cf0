//! Disks that are full, or whose syncs fail: and whether the broker says so, and believes nothing that is not true.

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::broker::Failing;
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::eventually::eventually;

use super::Injector;

/// What a broker has to say it says within this, on a machine that is busy.
pub(super) const SAID_WITHIN: Duration = Duration::from_secs(15);
/// 1 when a store was given up.
const GIVEN_UP: &str = "bellwether_journal_failed";
/// What a broker says of a folder of which a sync has failed.
const NOT_TRUSTED: &str = "cannot be trusted";

impl Injector {
    /// Really, if it has one of its own.
    pub(super) fn fill_the_disk(&mut self, id: u32) -> Result<()> {
        if let Some(disk) = self.cluster.own_disk(id)? {
            return disk.fill();
        }
        self.cluster.broker(id).disk_fails(Failing::Full)
    }

    /// There is room again: the broker goes on by itself, unless it has given the store up, which only a restart heals.
    pub(super) async fn empty_the_disk(&mut self, id: u32) -> Result<()> {
        match self.cluster.own_disk(id)? {
            Some(disk) => disk.make_room()?,
            None => self.cluster.broker(id).disk_is_mended()?,
        }
        let broker = self.cluster.broker(id);
        if broker.metric(GIVEN_UP).await? == 0.0 {
            return Ok(());
        }
        broker.kill()?;
        broker.start()?;
        self.stuck("all", &format!("broker {id} gave its store up when the disk was full"));
        Ok(())
    }

    pub(super) fn let_syncs_fail(&mut self, id: u32) -> Result<()> {
        let broker = self.cluster.broker(id);
        broker.failed_syncs()?;
        broker.disk_fails(Failing::Syncs)
    }

    /// What the failed syncs did not carry is lost with the process.
    pub(super) async fn replace_the_failed(&mut self, id: u32) -> Result<()> {
        let recorder = self.recorder.clone();
        let broker = self.cluster.broker(id);
        broker.disk_is_mended()?;
        let syncs = broker.failed_syncs()?;
        recorder.note(&format!("syncs of broker {id} that failed: {:?}", syncs.failed));
        if !syncs.failed.is_empty() {
            let said = eventually("a store to be given up", SAID_WITHIN, async || {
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
            let what = format!("broker {id} synced again what it could not sync: {again:?}");
            recorder.broken(Violation::SyncRetried { what });
        }
        broker.kill()?;
        broker.start()?;
        if syncs.failed.is_empty() {
            self.missed(format!("broker {id} made no sync that could have failed"));
        } else {
            self.is_not_trusted(id).await?;
        }
        Ok(())
    }

    /// What the system holds in memory of a file whose sync failed is not what lies on the disk: the broker must not start with it, and
    /// starts with an empty folder.
    async fn is_not_trusted(&mut self, id: u32) -> Result<()> {
        let broker = self.cluster.broker(id);
        match broker.end(SAID_WITHIN).await {
            Ok(status) => {
                ensure!(
                    !status.success(),
                    "broker {id} ended well with a folder that cannot be trusted"
                );
                ensure!(broker.tail().contains(NOT_TRUSTED), "broker {id}:\n{}", broker.tail());
            }
            Err(_) => {
                broker.kill()?;
                let what = format!("broker {id} started with a folder of which a sync had failed");
                self.recorder.broken(Violation::Unsaid { what });
            }
        }
        let broker = self.cluster.broker(id);
        broker.wipe()?;
        broker.start()
    }
}
