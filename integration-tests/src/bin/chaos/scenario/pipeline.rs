//! The scenario's pipeline of steps.

use anyhow::{Context, Result};
use bellwether_client::{ErrorCode, SettleError, Step};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::load::Pipeline;

use super::Scenario;

impl Scenario {
    /// Declares the pipeline and adds it to the scenario, unless the brokers are too old.
    pub async fn add_pipeline(&mut self, driver: &Driver) -> Result<()> {
        if !self.has_steps(driver).await? {
            println!("NOT CHECKED: this binary has no steps");
            return Ok(());
        }
        let pipeline = Pipeline { name: format!("{}-pipeline", self.prefix) };
        pipeline.declare(driver, self.replicas).await?;
        self.pipeline = Some(pipeline);
        Ok(())
    }

    /// Tries a step whose message no binding matches.
    async fn has_steps(&self, driver: &Driver) -> Result<bool> {
        let (client, name) = (driver.client(), format!("{}-step-probe", self.prefix));
        driver.declare_queue(&name, self.replicas, None).await?;
        driver.declare_fanout(&name).await?;
        client.producer().to_queue(&name).start().await?.send_and_confirm("probe").await?;
        let mut consumer = client.consumer(&name).start().await?;
        let delivery = consumer.next().await.context("the consumer has ended")??;
        let tried = delivery.finish(Step::ack().publish(&name, "", "").allow_unroutable()).await;
        consumer.close().await;
        client.delete_exchange(&name).await?;
        client.delete(&name).await?;
        match tried {
            Ok(()) => Ok(true),
            Err(SettleError::Refused { code: ErrorCode::UnsupportedVersion, .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
