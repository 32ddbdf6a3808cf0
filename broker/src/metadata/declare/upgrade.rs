//! Finalizing an upgrade. An upgrade alone leaves the cluster format as it is, so that a downgrade
//! stays possible. Finalizing raises it, which enables the log records that release 0.1.0 cannot
//! read.

use std::sync::atomic::Ordering;

use bellwether_coordinator::records::{FEATURE_LEVEL, FORMAT};
use bellwether_protocol::client::Response;
use bellwether_protocol::error::{ErrorBody, Outcome};
use tokio::time::Instant;

use super::writes::REQUEST_TIMEOUT;
use crate::metadata::Catalog;

impl Catalog {
    /// Whether messages with different routing keys may share a forward and a log record: no broker
    /// of release 0.1.0 is a member or can become one. Each broker learns this separately, so
    /// another broker, or a shard of this one, may not know it yet.
    #[must_use]
    pub fn allows_keyed_records(&self) -> bool {
        self.shared.keyed_records.load(Ordering::Acquire)
    }

    /// Raises the cluster format to the newest one that this version supports. Idempotent.
    ///
    /// # Errors
    /// An older broker is live, or the coordinator is unreachable.
    pub async fn finalize_upgrade(&self) -> Result<Response, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        // The step cannot be undone, so a stale list of brokers must not decide it.
        self.catch_up(deadline).await?;
        let what = format!("metadata format {FORMAT}");
        self.check_live_feature_level(FEATURE_LEVEL, &what)?;
        let previous = self.shared.tree().format.current();
        // This can fail after the format was raised (G11).
        let raised = self.require_feature_level(FEATURE_LEVEL, &what, deadline).await;
        raised.map_err(|error| ErrorBody { outcome: Outcome::Unknown, ..error })?;
        Ok(Response::UpgradeFinalized { previous, format: FORMAT.max(previous) })
    }
}
