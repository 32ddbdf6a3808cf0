//! Finalizing an upgrade. An upgrade alone leaves the cluster format as it is, so that a downgrade
//! stays possible. Finalizing raises it, which enables the log records that release 0.1.0 cannot
//! read.

use bellwether_coordinator::records::{FEATURE_LEVEL, FORMAT};
use bellwether_protocol::client::Response;
use bellwether_protocol::error::{ErrorBody, Outcome};
use tokio::time::Instant;

use super::FeatureGates;
use crate::cache::refresh::REQUEST_TIMEOUT;

impl FeatureGates {
    /// Raises the cluster format to the newest one that this version supports. Idempotent.
    ///
    /// # Errors
    /// An older broker is live, or the coordinator is unreachable.
    pub async fn finalize_upgrade(&self) -> Result<Response, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        // The step cannot be undone, so a stale list of brokers must not decide it.
        self.catalog.catch_up(deadline).await?;
        let what = format!("metadata format {FORMAT}");
        self.catalog.check_live_feature_level(FEATURE_LEVEL, &what)?;
        let previous = self.catalog.tree().format.current();
        // This can fail after the format was raised (G11).
        let raised = self.require_level(FEATURE_LEVEL, &what, deadline).await;
        raised.map_err(|error| ErrorBody { outcome: Outcome::Unknown, ..error })?;
        Ok(Response::UpgradeFinalized { previous, format: FORMAT.max(previous) })
    }
}
