//! The scenario's scheduled messages, delayed exchange and grouped queue.

use anyhow::Result;
use bellwether_client::{ErrorCode, GroupBy, QueryError, QueueOptions};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::load::{GROUP_HEADER, HeldBy};

use super::Scenario;

impl Scenario {
    /// Declares these workloads and adds them to the scenario, unless the brokers are too old.
    /// Call it after [`Scenario::declare`].
    pub async fn add_held_messages(&mut self, driver: &Driver) -> Result<()> {
        match driver.client().scheduled(&self.permanent_queues()[0], None, 0).await {
            Ok(_) => {}
            Err(QueryError::Refused { code: ErrorCode::MalformedFrame, .. }) => {
                println!("NOT CHECKED: this binary has no scheduled messages or groups");
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let name = |of: &str| format!("{}-{of}", self.prefix);
        let (scheduled, exchange, grouped) = (name("scheduled"), name("delayed"), name("grouped"));
        let queues = vec![name("delayed-1"), name("delayed-2")];
        driver.declare_queue(&scheduled, self.replicas, None).await?;
        driver.declare_delayed_fanout(&exchange).await?;
        for queue in &queues {
            driver.declare_queue(queue, self.replicas, None).await?;
            driver.bind(&exchange, queue, "").await?;
        }
        let options = QueueOptions { replicas: self.replicas, ..QueueOptions::default() };
        let group_by = GroupBy::Header(GROUP_HEADER.to_owned());
        driver.client().declare_grouped(&grouped, &group_by, options).await?;
        self.held = vec![
            HeldBy::Delay { queue: scheduled },
            HeldBy::DelayedExchange { exchange, queues },
            HeldBy::Group { queue: grouped },
        ];
        Ok(())
    }
}
