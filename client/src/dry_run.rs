//! Asking a broker whether it would refuse an operation.

use bellwether_protocol::client::{DryRun, QuotaUsage, Request, Response};

use crate::client::Client;
use crate::error::{CallError, ErrorCode, QueryError, unexpected};
use crate::queue_arguments::{needs_arguments, refuse_arguments, take_declaration};

/// A broker's answer to [`Client::dry_run`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DryRunAnswer {
    /// The broker would accept the operation. Holds the quotas that apply to it but that
    /// [`Client::count_objects`] does not list.
    Accepted(Vec<QuotaUsage>),
    /// The broker would refuse the operation, for this reason.
    Refused(String),
    /// The broker does not know this kind of operation.
    Unsupported,
}

/// # Administration: dry runs
impl Client {
    /// Asks whether a broker would refuse `operation` from this user. Changes nothing.
    ///
    /// # Errors
    /// Returns [`QueryError`] if no broker answered.
    pub async fn dry_run(&self, mut operation: DryRun) -> Result<DryRunAnswer, QueryError> {
        if let DryRun::DeclareQueue { options, amqp, .. } = &mut operation {
            if amqp.is_none() && needs_arguments(options) {
                *amqp = Some(take_declaration(options));
            }
            refuse_arguments(options, "a declaration with its own arguments")?;
        }
        match self.call(Request::DryRun(operation)).await {
            Ok(Response::Counted(quotas)) => Ok(DryRunAnswer::Accepted(quotas)),
            Ok(other) => Err(unexpected(&other).into()),
            Err(CallError::Refused(error)) if error.code == ErrorCode::MalformedFrame => {
                Ok(DryRunAnswer::Unsupported)
            }
            Err(CallError::Refused(error)) => Ok(DryRunAnswer::Refused(error.message)),
            Err(error) => Err(error.into()),
        }
    }
}
