//! Faults that run to completion in one step: restarts, power loss and membership changes.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bellwether_client::BrokerId;
use bellwether_client::admin::Drain;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::faults::{FaultKind, Injection};

use super::{FLOWING_WITHIN, Injector};

/// The time for a graceful stop: the drain timeout (30 s) plus a margin.
const STOPPED_WITHIN: Duration = Duration::from_secs(40);

impl Injector {
    pub(super) async fn run_one_step(
        &mut self,
        injection: Injection,
        lasts: Duration,
    ) -> Result<()> {
        match injection.kind {
            FaultKind::Term => {
                let id = self.id(injection.victim);
                self.stop(id).await?;
                tokio::time::sleep(lasts).await;
                self.cluster.start_brokers().await
            }
            FaultKind::RollingRestart => {
                let ids: Vec<u32> =
                    self.cluster.brokers().iter().map(|broker| broker.id()).collect();
                for id in ids {
                    self.stop(id).await?;
                    self.cluster.start_brokers().await?;
                    tokio::time::sleep(lasts / 3).await;
                }
                Ok(())
            }
            FaultKind::RestartAll => {
                for broker in self.cluster.brokers() {
                    broker.kill()?;
                    tokio::time::sleep(lasts / 10).await;
                }
                tokio::time::sleep(lasts).await;
                self.cluster.start_brokers().await
            }
            FaultKind::UncleanStream => self.force_a_stream_leader().await,
            FaultKind::PowerLoss => {
                self.cluster.kill_all()?;
                tokio::time::sleep(lasts).await;
                self.cluster.start_brokers().await
            }
            FaultKind::Membership => self.swap_a_member(injection.victim, lasts).await,
            FaultKind::Scale => self.grow_and_shrink(injection.draw, lasts).await,
            FaultKind::DiskBacklog => self.overfill_a_disk(injection, lasts).await,
            FaultKind::Files(damage) | FaultKind::FilesAllDown(damage) => {
                self.damage_files(injection, damage, lasts).await
            }
            FaultKind::ZkStaggered | FaultKind::ZkCut | FaultKind::ZkSlow => {
                self.fail_zookeeper(injection, lasts).await
            }
            FaultKind::ZkWipe => self.wipe_zookeeper(lasts).await,
            FaultKind::ZkRollback => self.roll_zookeeper_back(injection, lasts).await,
            FaultKind::ZkReturn => self.return_to_newer_zookeeper(injection, lasts).await,
            FaultKind::SiteLoss | FaultKind::SiteCut => self.lose_a_site(injection, lasts).await,
            kind => bail!("{kind} is not a one-step fault"),
        }
    }

    /// Stops a broker gracefully and waits for it to exit.
    pub(super) async fn stop(&mut self, id: u32) -> Result<()> {
        let broker = self.cluster.broker(id);
        broker.terminate()?;
        let status = broker.end(STOPPED_WITHIN).await?;
        ensure!(status.success(), "broker {id} ended with {status}:\n{}", broker.tail());
        Ok(())
    }

    /// Retries the drain request until it is accepted, because the brokers may still be
    /// reconnecting.
    pub(super) async fn drain(&mut self, broker: u32, drain: Option<Drain>) -> Result<()> {
        let driver = self.cluster.driver().await?;
        eventually("the drain request to be accepted", FLOWING_WITHIN, async || {
            Ok(driver.client().drain(BrokerId(broker), drain).await?)
        })
        .await
    }
}
