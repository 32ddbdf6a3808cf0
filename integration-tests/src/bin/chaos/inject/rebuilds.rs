//! Faults that lose ZooKeeper's data or put an old copy back. Each ends with `cluster rebuild` or
//! `cluster rejoin`.

use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::faults::Injection;
use bellwether_integration_tests::rebuild;
use bellwether_integration_tests::recorder::Impairment;

use super::Injector;

const BACKUP: &str = "older";
const NEWER: &str = "newer";

impl Injector {
    /// The brokers keep confirming for `outage` before ZooKeeper returns empty.
    pub(super) async fn wipe_zookeeper(&mut self, outage: Duration) -> Result<()> {
        self.record_impaired(Impairment::Delayed, |_| true);
        self.cluster.ensemble().kill_all()?;
        tokio::time::sleep(outage).await;
        self.cluster.wipe_zookeeper().await?;
        self.rebuild().await
    }

    /// The victim is down while the others move on for `lasts`. In half of the draws the others are
    /// then killed too, so that all start together on the old copy.
    pub(super) async fn roll_zookeeper_back(
        &mut self,
        injection: Injection,
        lasts: Duration,
    ) -> Result<()> {
        self.move_on_from_a_backup(injection, lasts).await?;
        if injection.draw.is_multiple_of(2) {
            self.cluster.kill_all()?;
        }
        self.cluster.restore_zookeeper(BACKUP).await?;
        self.rebuild().await
    }

    /// The victim runs alone on the old copy for `lasts`. The others must then serve from the newer
    /// data without a rebuild, and its return must need no `--force`. In half of the draws it meets
    /// the newer data before they do.
    pub(super) async fn return_to_newer_zookeeper(
        &mut self,
        injection: Injection,
        lasts: Duration,
    ) -> Result<()> {
        if self.cluster.brokers().len() < 3 {
            self.missed("fewer than three brokers cannot move on without one".to_owned());
            return Ok(());
        }
        let victim = self.move_on_from_a_backup(injection, lasts).await?;
        self.cluster.kill_all()?;
        self.cluster.back_up_zookeeper(NEWER).await?;
        self.cluster.restore_zookeeper(BACKUP).await?;
        self.cluster.run_unannounced(victim, lasts).await?;
        self.cluster.restore_zookeeper(NEWER).await?;
        self.cluster.broker(victim).start()?;
        if injection.draw.is_multiple_of(2) {
            self.cluster.broker(victim).awaits_rejoin().await?;
        }
        for broker in self.cluster.brokers().iter_mut().filter(|broker| broker.id() != victim) {
            broker.start()?;
        }
        self.cluster.broker(victim).awaits_rejoin().await?;
        let outcome = rebuild::rejoin(&self.cluster.zookeeper(), victim, &["--yes"]).await?;
        self.recorder.note(&format!("the stray broker rejoined: {outcome}"));
        self.cluster.start_brokers().await
    }

    /// Copies ZooKeeper's data, and lets the others go on without the victim, which it returns.
    async fn move_on_from_a_backup(
        &mut self,
        injection: Injection,
        lasts: Duration,
    ) -> Result<u32> {
        self.whole().await?;
        self.record_impaired(Impairment::Delayed, |_| true);
        let victim = self.id(injection.victim);
        let has_peers = self.cluster.brokers().len() > 1;
        self.cluster.ensemble().kill_all()?;
        if has_peers {
            self.cluster.broker(victim).kill()?;
        }
        self.cluster.back_up_zookeeper(BACKUP).await?;
        // This write makes the copy outdated even if nothing else changes.
        self.drain(victim, Some(bellwether_client::admin::Drain::Leaderships)).await?;
        self.drain(victim, None).await?;
        // A change in the last second before everything fails together may go unnoticed.
        tokio::time::sleep(lasts + Duration::from_secs(1)).await;
        Ok(victim)
    }

    async fn rebuild(&mut self) -> Result<()> {
        let outcome = self.cluster.rebuild().await?;
        self.recorder.note(&format!("rebuilt ZooKeeper: {outcome}"));
        Ok(())
    }
}
