//! Asking a broker whether it would refuse an operation.

use bellwether_protocol::client::{DryRun, QuotaUsage, Request, Response};

use crate::client::Client;
use crate::error::{CallError, QueryError, unexpected};

/// A broker's answer to [`Client::dry_run`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DryRunAnswer {
    /// The broker would accept the operation. Holds the quotas that apply to it but that
    /// [`Client::count_objects`] does not list.
    Accepted(Vec<QuotaUsage>),
    /// The broker would refuse the operation, for this reason.
    Refused(String),
    /// The broker runs a version without dry runs.
    Unsupported,
}

/// # Administration: dry runs
impl Client {
    /// Asks whether a broker would refuse `operation` from this user. Changes nothing.
    ///
    /// # Errors
    /// Returns [`QueryError`] if no broker answered.
    pub async fn dry_run(&self, operation: DryRun) -> Result<DryRunAnswer, QueryError> {
        match self.call_if_supported(Request::DryRun(operation)).await {
            Ok(Some(Response::Counted(quotas))) => Ok(DryRunAnswer::Accepted(quotas)),
            Ok(Some(other)) => Err(unexpected(&other).into()),
            Ok(None) => Ok(DryRunAnswer::Unsupported),
            Err(CallError::Refused(error)) => Ok(DryRunAnswer::Refused(error.message)),
            Err(error) => Err(error.into()),
        }
    }
}
