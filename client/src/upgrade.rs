//! Finalizing the upgrade of a cluster.

use std::sync::Arc;

use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::BrokerId;

use crate::client::Client;
use crate::cluster::{PrepareRequest, Target};
use crate::error::{CallError, UpgradeError, unexpected};
use crate::link::Link;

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
        let mut asked = None;
        let answer = self.cluster.call_with(Target::Anywhere, true, Finalize(&mut asked)).await;
        match (answer.map(|answer| answer.response), asked) {
            (Ok(Response::UpgradeFinalized { previous, format }), _) => {
                Ok(FinalizedUpgrade { previous_format: previous, format })
            }
            (Ok(other), _) => Err(unexpected(&other).into()),
            (Err(CallError::Refused(error)), Some(broker))
                if error.code == ErrorCode::MalformedFrame =>
            {
                let message =
                    format!("broker {broker} runs an older version; upgrade all brokers first");
                Err(UpgradeError::OlderBroker { message })
            }
            (Err(error), _) => Err(error.into()),
        }
    }
}

/// The request. It records the broker that was asked last, because one that does not know the
/// request does not name itself in its error.
struct Finalize<'a>(&'a mut Option<BrokerId>);

impl PrepareRequest for Finalize<'_> {
    fn prepare(&mut self, link: &Arc<Link>) -> Request {
        *self.0 = Some(link.broker());
        Request::FinalizeUpgrade
    }

    fn cancel(&mut self, _: &Arc<Link>, _: bool) {}
}
