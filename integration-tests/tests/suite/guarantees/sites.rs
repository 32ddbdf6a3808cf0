//! The two layouts that survive the loss of a site (G27), under load. `SITES_ROUND_TRIP_MS` sets
//! another round trip than 20 ms.

use std::time::Duration;

use bellwether_client::BrokerId;
use bellwether_client::admin::PlacementChange;
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::network::Station;
use bellwether_integration_tests::sites::{Layout, Sites, set_min_racks};

use super::degraded::wait_for_status;
use super::scenario::{RunningLoad, Scenario, TIMEOUT};

const BUSY: &str = "orders";
const BACKLOG: &str = "backlog";
const SURVIVES: &str = "Every queue would survive the loss of any one rack.";

/// A cluster with a busy queue, and a backlog whose leader is in the same site.
struct Fixture {
    scenario: Scenario,
    sites: Sites,
    load: RunningLoad,
    backlog: Vec<u64>,
}

impl Fixture {
    async fn start(layout: Layout) -> Fixture {
        let milliseconds =
            std::env::var("SITES_ROUND_TRIP_MS").map_or(20, |ms| ms.parse().unwrap());
        let sites = Sites { layout, round_trip: Duration::from_millis(milliseconds) };
        let mut setup = Setup::default().in_sites(sites);
        setup.options.session_timeout = Duration::from_secs(6);
        setup.options.environment = vec![("BELLWETHER_LEADER_SETTLE", "500ms")];
        let scenario = Scenario::set_up(setup).await;
        scenario.queue(BACKLOG).await;
        let backlog = scenario.publish(BACKLOG, 500).await;
        let load = scenario.start_load(BUSY, 400).await;
        let fixture = Fixture { scenario, sites, load, backlog };
        fixture.lead_from(1).await;
        wait_for_status(&fixture.scenario, SURVIVES, true).await;
        fixture
    }

    /// Moves both leaderships to `broker`, and waits until all replicas are in sync.
    async fn lead_from(&self, broker: u32) {
        let mut change = PlacementChange::default();
        change.leader = Some(BrokerId(broker));
        change.pin = Some(true);
        let replicas = self.sites.brokers() as usize;
        for queue in [BUSY, BACKLOG] {
            self.scenario.driver.client().place_queue(queue, change.clone()).await.unwrap();
            let leads =
                |seen: &QueueView| seen.leader == Some(broker) && seen.in_sync.len() == replicas;
            self.scenario.cluster.until(queue, "led as planned", leads).await.unwrap();
        }
    }

    /// Requires confirms without `site`, and then full redundancy once it is back.
    async fn go_on_without(&mut self, site: usize) {
        let cluster = &mut self.scenario.cluster;
        let operator = self.sites.driver_outside(cluster, site).await.unwrap();
        let pauses = self.sites.pauses_without(site);
        if pauses {
            self.expect_pause(site).await;
            set_min_racks(&operator, 1).await.unwrap();
        }
        self.load.wait_for_confirms(400).await;

        self.sites.restore(&mut self.scenario.cluster).await.unwrap();
        self.scenario.cluster.whole(&[BUSY, BACKLOG]).await.unwrap();
        if pauses {
            set_min_racks(&operator, 2).await.unwrap();
        }
        wait_for_status(&self.scenario, SURVIVES, true).await;
    }

    /// Waits until the other site reports the pause. Confirms must stay paused meanwhile.
    async fn expect_pause(&mut self, lost_site: usize) {
        let operator = self.sites.driver_outside(&mut self.scenario.cluster, lost_site).await;
        let operator = operator.unwrap();
        let survivors = self.sites.brokers() as usize / 2;
        let reports_pause = async || {
            let conditions = operator.client().broker_conditions(None, 10).await?;
            anyhow::ensure!(conditions.racks.below_min_racks.count == 2, "{conditions:?}");
            // Leaders report the pause before the lost site's registrations end.
            let live = operator.client().cluster_status().await?.brokers.len();
            anyhow::ensure!(live == survivors, "{live} brokers are live");
            Ok(())
        };
        eventually("the pause", TIMEOUT, reports_pause).await.unwrap();
        let confirmed = self.load.recorder.progress().confirmed;
        let refusal = operator.client().change_setting("min-racks", Some("2")).await.unwrap_err();
        assert!(refusal.to_string().contains("in one rack"), "{refusal}");
        assert_eq!(self.load.recorder.progress().confirmed, confirmed);
    }

    async fn lose_the_leaders_site_and_then_cut_off_the_next(&mut self) {
        let first = self.sites.site_of(Station::Broker(1));
        self.sites.destroy(&mut self.scenario.cluster, first).unwrap();
        self.go_on_without(first).await;

        self.lead_from(2).await;
        let second = self.sites.site_of(Station::Broker(2));
        self.sites.cut_off(&self.scenario.cluster, second).unwrap();
        self.go_on_without(second).await;
    }

    async fn finish(self) {
        self.load.finish_clean().await;
        assert_eq!(self.scenario.drain(BACKLOG).await, self.backlog);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_sites_lose_nothing_and_need_no_operator() {
    let mut fixture = Fixture::start(Layout::Three).await;
    fixture.lose_the_leaders_site_and_then_cut_off_the_next().await;
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_sites_lose_nothing_and_pause_until_the_floor_is_lifted() {
    let mut fixture = Fixture::start(Layout::Two).await;
    fixture.lose_the_leaders_site_and_then_cut_off_the_next().await;

    let without_brokers = 2;
    fixture.sites.destroy(&mut fixture.scenario.cluster, without_brokers).unwrap();
    fixture.go_on_without(without_brokers).await;
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_link_between_two_sites_is_reported() {
    let mut fixture = Fixture::start(Layout::Two).await;
    let sites = fixture.sites;
    let crosses = |from, to| {
        matches!((from, to), (Station::Broker(_), Station::Broker(_)))
            && sites.site_of(from) != sites.site_of(to)
    };
    fixture.scenario.cluster.network().unwrap().change_between(crosses, |lane| lane.held = true);
    wait_for_status(&fixture.scenario, "stop the brokers of one rack", true).await;
    sites.restore(&mut fixture.scenario.cluster).await.unwrap();
    wait_for_status(&fixture.scenario, SURVIVES, true).await;
    fixture.finish().await;
}
