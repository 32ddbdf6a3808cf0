//! The scenario's stream.

use anyhow::Result;
use bellwether_client::{ErrorCode, QueryError, StreamOptions};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::load::STREAM_BYTES;

use super::Scenario;

impl Scenario {
    /// Declares the stream and adds it to the scenario, unless the brokers are too old.
    pub async fn add_stream(&mut self, driver: &Driver) -> Result<()> {
        let (client, stream) = (driver.client(), format!("{}-stream", self.prefix));
        if let Err(QueryError::Refused { code: ErrorCode::MalformedFrame, .. }) =
            client.describe_stream(&stream).await
        {
            println!("NOT CHECKED: this binary has no streams");
            return Ok(());
        }
        let options = StreamOptions::default().replicas(self.replicas).max_bytes(STREAM_BYTES);
        client.declare_stream(&stream, options).await?;
        self.stream = Some(stream);
        Ok(())
    }
}
