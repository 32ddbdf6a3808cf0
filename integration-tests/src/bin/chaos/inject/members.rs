//! The membership fault: one broker joins, and another is drained, stopped and retired.

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_client::BrokerId;
use bellwether_client::admin::Drain;
use bellwether_integration_tests::eventually::eventually;

use super::{FLOWING_WITHIN, Injector};

/// The time within which replicas must leave a drained broker, or reach a new one, under load.
pub(super) const MOVED_WITHIN: Duration = Duration::from_mins(2);

impl Injector {
    pub(super) async fn swap_a_member(&mut self, place: usize, lasts: Duration) -> Result<()> {
        let joined = self.cluster.add_broker().await?;
        self.recorder.note(&format!("broker {joined} has joined"));
        tokio::time::sleep(lasts).await;
        // Never retire the first broker, which is the one address that clients can rely on.
        let others = self.cluster.brokers().len() - 1;
        let leaving = self.id(1 + place % others);
        self.drain(leaving, Some(Drain::Copies)).await?;
        if let Err(error) = self.emptied(leaving).await {
            self.stuck("all", &format!("broker {leaving} was not drained: {error:#}"));
            return self.drain(leaving, None).await;
        }
        self.retire(leaving).await?;
        self.remove(leaving).await
    }

    pub(super) async fn retire(&self, broker: u32) -> Result<()> {
        let driver = self.cluster.driver().await?;
        eventually("the retire request to be accepted", FLOWING_WITHIN, async || {
            Ok(driver.client().retire(BrokerId(broker)).await?)
        })
        .await
    }

    /// Stops a retired broker, and deletes its data.
    pub(super) async fn remove(&mut self, broker: u32) -> Result<()> {
        if self.cluster.broker(broker).is_running() {
            self.stop(broker).await?;
        }
        self.cluster.forget_broker(broker)?;
        self.recorder.note(&format!("broker {broker} is retired"));
        Ok(())
    }

    pub(super) async fn emptied(&self, broker: u32) -> Result<()> {
        let driver = self.cluster.driver().await?;
        eventually("the broker's replicas to move", MOVED_WITHIN, async || {
            for queue in &self.queues {
                let seen = driver.describe(queue).await?;
                let is_member = seen.replicas.contains(&broker) || seen.in_sync.contains(&broker);
                ensure!(!is_member, "{queue}: {seen:?}");
            }
            Ok(())
        })
        .await
    }
}
