//! The scenario's streams.

use anyhow::Result;
use bellwether_client::{ErrorCode, QueryError, StreamOptions};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::load::{STREAM_AGE, STREAM_BYTES};

use super::Scenario;

impl Scenario {
    /// Declares the streams and adds them to the scenario, unless the brokers are too old.
    pub async fn add_streams(&mut self, driver: &Driver) -> Result<()> {
        let (client, stream) = (driver.client(), format!("{}-stream", self.prefix));
        if let Err(QueryError::Refused { code: ErrorCode::MalformedFrame, .. }) =
            client.describe_stream(&stream).await
        {
            println!("NOT CHECKED: this binary has no streams");
            return Ok(());
        }
        let options = StreamOptions::default().replicas(self.replicas).max_bytes(STREAM_BYTES);
        client.declare_stream(&stream, options).await?;
        let aging = format!("{}-aging", self.prefix);
        let options = StreamOptions::default().replicas(self.replicas).max_age(STREAM_AGE);
        client.declare_stream(&aging, options).await?;
        self.streams = Some([stream, aging]);
        Ok(())
    }
}
