//! A cluster in three distant sites, with the rack floor on (G27). Each site has a ZooKeeper
//! server, and two or all three have brokers. Clients reach every site directly, even one that is
//! cut off.

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;

use crate::cluster::{Cluster, HEALED_WITHIN};
use crate::driver::{Driver, Reach};
use crate::eventually::eventually;
use crate::network::Station;

/// The sites that have brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layout {
    /// Two sites with two brokers each, and four replicas
    Two,
    /// Three sites with one broker each
    Three,
}

/// The layout of a cluster, and the round trip between any two sites.
#[derive(Clone, Copy, Debug)]
pub struct Sites {
    pub layout: Layout,
    pub round_trip: Duration,
}

impl Sites {
    #[must_use]
    pub fn brokers(self) -> u32 {
        match self.layout {
            Layout::Two => 4,
            Layout::Three => 3,
        }
    }

    /// The zero-based site of a process. Brokers take turns among their sites.
    #[must_use]
    pub fn site_of(self, station: Station) -> usize {
        match (station, self.layout) {
            (Station::Server(index), _) => index,
            (Station::Broker(id), Layout::Two) => (id as usize - 1) % 2,
            (Station::Broker(id), Layout::Three) => (id as usize - 1) % 3,
        }
    }

    /// Whether brokers of only one site are left without `site`, so that confirms pause.
    #[must_use]
    pub fn pauses_without(self, site: usize) -> bool {
        self.layout == Layout::Two && site < 2
    }

    /// The flags of broker `id`.
    #[must_use]
    pub fn arguments(self, id: u32) -> Vec<String> {
        vec![
            format!("--rack=site-{}", self.site_of(Station::Broker(id))),
            format!("--default-replicas={}", self.brokers()),
            "--min-racks=2".to_owned(),
        ]
    }

    /// The ids of the brokers in `site`.
    pub fn brokers_in(self, cluster: &mut Cluster, site: usize) -> Vec<u32> {
        let ids = cluster.brokers().iter().map(|broker| broker.id());
        ids.filter(|id| self.site_of(Station::Broker(*id)) == site).collect()
    }

    /// Nothing passes between `site` and the others. Its processes keep running.
    pub fn cut_off(self, cluster: &Cluster, site: usize) -> Result<()> {
        let crosses = |from, to| (self.site_of(from) == site) != (self.site_of(to) == site);
        cluster.network()?.change_between(crosses, |lane| lane.held = true);
        Ok(())
    }

    /// Ends the processes of `site` and empties their disks. As after a fire, the others get no
    /// reset and no refusal.
    pub fn destroy(self, cluster: &mut Cluster, site: usize) -> Result<()> {
        self.cut_off(cluster, site)?;
        for id in self.brokers_in(cluster, site) {
            cluster.broker(id).kill()?;
            cluster.broker(id).wipe()?;
        }
        cluster.ensemble().kill(site)?;
        cluster.ensemble().wipe(site)
    }

    /// Connects all sites, and starts what is not running.
    pub async fn restore(self, cluster: &mut Cluster) -> Result<()> {
        cluster.network()?.change_all(|lane| lane.held = false);
        cluster.ensemble().start_all().await?;
        cluster.start_brokers().await
    }

    /// Connects a client to the brokers outside `site`.
    pub async fn driver_outside(self, cluster: &mut Cluster, site: usize) -> Result<Driver> {
        let brokers = cluster.brokers().iter();
        let outside = brokers.filter(|one| self.site_of(Station::Broker(one.id())) != site);
        Driver::connect(&Reach::plain(outside.map(|one| one.address()).collect()), "test").await
    }
}

/// Sets `min-racks` as an operator does. ZooKeeper may be electing a leader, and replicas may be
/// catching up, so a refusal is retried.
pub async fn set_min_racks(driver: &Driver, racks: u8) -> Result<()> {
    eventually("min-racks to be accepted", HEALED_WITHIN, async || {
        Ok(driver.client().change_setting("min-racks", Some(&racks.to_string())).await?)
    })
    .await
}
