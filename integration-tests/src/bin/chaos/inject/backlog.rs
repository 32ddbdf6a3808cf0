//! A backlog fills one broker's disk, and is then purged or deleted. The disk gets no larger, so the
//! broker must free the space and rejoin by itself (G18).

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::faults::Injection;
use bytes::Bytes;

use super::disks::REPORTED_WITHIN;
use super::{FLOWING_WITHIN, Injector};

const QUEUE: &str = "chaos-backlog";
/// What fits on the disk. Once freed, it must hold `disk-free-min`, the journal's spare segments and
/// dead bytes, and what the other queues gain meanwhile.
const FITTING_MIB: usize = 320;
/// What follows, to use up the space that the journal had already allocated.
const EXCESS_MIB: usize = 128;
const WINDOW: usize = 4;

impl Injector {
    pub(super) async fn overfill_a_disk(
        &mut self,
        injection: Injection,
        lasts: Duration,
    ) -> Result<()> {
        let (id, brokers) = (self.id(injection.victim), self.cluster.brokers().len());
        if brokers < 3 {
            self.missed("one full disk is a minority only among three or more".to_owned());
            return Ok(());
        }
        self.whole().await?;
        let driver = self.cluster.driver().await?;
        driver.declare_queue(QUEUE, 3, None).await?;
        self.cluster.whole(&[QUEUE]).await?;
        // The balancer would otherwise move the backlog to a broker with space.
        let mut pin = bellwether_client::admin::PlacementChange::default();
        pin.pin = Some(true);
        driver.client().place_queue(QUEUE, pin).await?;
        let replicas = driver.describe(QUEUE).await?.replicas;
        let id = if replicas.contains(&id) { id } else { replicas[0] };
        self.fill_with_backlog(&driver, id).await?;

        let (restarts, purges) = (injection.draw & 1 == 0, injection.draw & 2 == 0);
        self.recorder.note(&format!("broker {id} is full; restart: {restarts}, purge: {purges}"));
        if restarts {
            self.cluster.broker(id).kill()?;
            self.cluster.broker(id).start()?;
        }
        tokio::time::sleep(lasts).await;
        if purges {
            let purge = async || Ok(driver.client().purge(QUEUE).await?);
            eventually("the backlog to be purged", FLOWING_WITHIN, purge).await?;
            self.check_space_is_freed(id).await?;
            self.cluster.whole(&[QUEUE]).await?;
            delete(&driver).await?;
        } else {
            delete(&driver).await?;
            self.check_space_is_freed(id).await?;
        }
        self.cluster.broker(id).disk_is_mended()?;
        self.cluster.start_brokers().await
    }

    async fn fill_with_backlog(&mut self, driver: &Driver, id: u32) -> Result<()> {
        publish(driver, FITTING_MIB).await?;
        // The broker can free only what it has stored.
        self.cluster.whole(&[QUEUE]).await?;
        self.cluster.broker(id).limit_disk_to_its_files()?;
        publish(driver, EXCESS_MIB).await?;
        if let Err(error) = self.wait_for_disk_full(id, true, REPORTED_WITHIN).await {
            // The other queues may have freed more than the excess.
            self.missed(format!("the disk of broker {id} did not stay full: {error:#}"));
        }
        Ok(())
    }

    async fn check_space_is_freed(&mut self, id: u32) -> Result<()> {
        if let Err(error) = self.wait_for_disk_full(id, false, FLOWING_WITHIN).await {
            self.stuck("all", &format!("broker {id} did not free its disk: {error:#}"));
            return Ok(());
        }
        self.whole().await
    }

    async fn wait_for_disk_full(&mut self, id: u32, is_full: bool, within: Duration) -> Result<()> {
        let (broker, name) = (self.cluster.broker(id), "bellwether_disk_full");
        eventually(name, within, async || {
            let value = broker.metric(name).await?;
            ensure!(value == f64::from(is_full), "it is {value}");
            Ok(())
        })
        .await
    }
}

async fn publish(driver: &Driver, mib: usize) -> Result<()> {
    let producer = driver.client().producer().to_queue(QUEUE).window(WINDOW).start().await?;
    let mut receipts = Vec::new();
    for body in std::iter::repeat_n(Bytes::from(vec![b'x'; 1 << 20]), mib) {
        receipts.push(producer.send(body).await?);
    }
    futures::future::try_join_all(receipts).await?;
    Ok(producer.close().await?)
}

async fn delete(driver: &Driver) -> Result<()> {
    let delete = async || Ok(driver.client().delete(QUEUE).await?);
    eventually("the backlog to be deleted", FLOWING_WITHIN, delete).await
}
