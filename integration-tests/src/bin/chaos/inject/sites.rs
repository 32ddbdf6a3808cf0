//! The loss of a site, and a site that is cut off (G27).

use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::faults::{FaultKind, Injection};
use bellwether_integration_tests::recorder::Impairment;
use bellwether_integration_tests::sites::set_min_racks;

use super::{FLOWING_WITHIN, Injector};

impl Injector {
    /// Requires progress while the site is away. Only if one site is left does it act as the
    /// operator, who lifts the rack floor and later restores it.
    pub(super) async fn lose_a_site(
        &mut self,
        injection: Injection,
        lasts: Duration,
    ) -> Result<()> {
        let sites = self.cluster.sites()?;
        let site = injection.victim;
        self.whole().await?;
        let operator = sites.driver_outside(&mut self.cluster, site).await?;
        let inside = sites.brokers_in(&mut self.cluster, site);
        self.record_impaired(Impairment::Partitioned, |broker| inside.contains(&broker));
        // The site's server may lead the ensemble.
        self.record_impaired(Impairment::Delayed, |_| true);
        if injection.kind == FaultKind::SiteLoss {
            sites.destroy(&mut self.cluster, site)?;
        } else {
            sites.cut_off(&self.cluster, site)?;
        }
        if sites.pauses_without(site) {
            set_min_racks(&operator, 1).await?;
            self.recorder.note("the rack floor is lifted");
        }
        // What was on its way when the site went must not count as progress.
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.recorder.healed();
        let flowing = eventually("progress", FLOWING_WITHIN, async || self.flowing()).await;
        if let Err(error) = flowing {
            self.stuck("all", &format!("during {injection}: {error:#}"));
        }
        tokio::time::sleep(lasts).await;
        sites.restore(&mut self.cluster).await?;
        self.recorder.impairment_ended(Impairment::Partitioned);
        self.whole().await?;
        if sites.pauses_without(site) {
            set_min_racks(&operator, 2).await?;
        }
        Ok(())
    }
}
