//! The fault that forces an unclean election on a stream with readers.

use anyhow::Result;
use bellwether_integration_tests::checker::Violation;
use bellwether_integration_tests::recorder::Impairment;
use bellwether_integration_tests::unclean_stream::{self, STREAM};

use super::Injector;

impl Injector {
    pub(super) async fn force_a_stream_leader(&mut self) -> Result<()> {
        if self.cluster.brokers().len() < 3 {
            self.missed("fewer than three brokers cannot move on without one".to_owned());
            return Ok(());
        }
        self.whole().await?;
        self.record_impaired(Impairment::Delayed, |_| true);
        for what in unclean_stream::run(&mut self.cluster).await? {
            self.recorder.broken(Violation::Stream { queue: STREAM.to_owned(), what });
        }
        Ok(())
    }
}
