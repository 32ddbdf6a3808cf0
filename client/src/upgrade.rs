//! Finalizing the upgrade of a cluster.

use bellwether_protocol::client::{Request, Response};

use crate::client::Client;
use crate::error::{UpgradeError, unexpected};

/// The result of [`Client::finalize_upgrade`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinalizedUpgrade {
    /// The cluster's metadata format before the request.
    pub previous_format: u32,
    /// The format now. It equals `previous_format` if there was nothing to do.
    pub format: u32,
}

/// # Administration: upgrades
impl Client {
    /// Raises the cluster's metadata format to the newest one that its brokers support. Older
    /// brokers can then no longer join, so the cluster cannot be downgraded. Idempotent. Needs the
    /// administrator tag.
    ///
    /// # Errors
    /// Returns [`UpgradeError::OlderBroker`] while a live broker runs an older version.
    pub async fn finalize_upgrade(&self) -> Result<FinalizedUpgrade, UpgradeError> {
        match self.call(Request::FinalizeUpgrade).await? {
            Response::UpgradeFinalized { previous, format } => {
                Ok(FinalizedUpgrade { previous_format: previous, format })
            }
            other => Err(unexpected(&other).into()),
        }
    }
}
