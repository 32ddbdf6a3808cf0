//! Policies: options applied to queues and exchanges whose names match a pattern.

use bellwether_protocol::client::{Policy, Request, Response};
use bellwether_protocol::names::PolicyName;

use crate::client::{Client, expect_done};
use crate::error::{PolicyError, QueryError, unexpected};

/// # Administration: policies
impl Client {
    /// Creates a policy, or replaces the one with the same name. Requires an administrator. It
    /// takes effect on matching queues and exchanges shortly afterwards.
    ///
    /// ```no_run
    /// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use bellwether_client::{Policy, PolicyName, PolicyOptions, QueueLimits};
    /// let limits = QueueLimits { max_length: Some(10_000), ..QueueLimits::default() };
    /// let options = PolicyOptions { limits, ..PolicyOptions::default() };
    /// let name = PolicyName::new("short")?;
    /// client.set_policy(Policy { name, pattern: "readings-.*".into(), priority: 0, options }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`PolicyError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn set_policy(&self, policy: Policy) -> Result<(), PolicyError> {
        expect_done(&self.call(Request::SetPolicy(policy)).await?).map_err(PolicyError::from)
    }

    /// Deletes a policy. Succeeds if it does not exist. Requires an administrator.
    ///
    /// # Errors
    /// Returns [`PolicyError`]. Its `outcome` tells whether the operation definitely had no effect.
    pub async fn delete_policy(&self, policy: impl AsRef<str>) -> Result<(), PolicyError> {
        let policy = PolicyName::new(policy)?;
        expect_done(&self.call(Request::DeletePolicy { policy }).await?).map_err(PolicyError::from)
    }

    /// Lists the virtual host's policies, sorted by name.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn policies(&self) -> Result<Vec<Policy>, QueryError> {
        match self.call(Request::ListPolicies).await? {
            Response::Policies(policies) => Ok(policies),
            other => Err(unexpected(&other).into()),
        }
    }
}
