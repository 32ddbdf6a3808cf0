//! Applying one step.

use std::time::Duration;

use bellwether_client::admin::{ManageError, PolicyError, SettingError, UserError};
use bellwether_client::{
    BindError, Client, DeclareError, DeleteError, ErrorCode, Outcome, UpdateError,
};
use tokio::time::Instant;

use super::{Operation, Step};

/// The pause before a refused step is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Which refusals are repeated, because a broker may not have learned of an earlier step yet.
#[derive(Clone, Copy)]
pub enum Retry {
    Never,
    /// After permissions were granted.
    RefusedAccessUntil(Instant),
    /// After a setting was changed, which may have raised any limit.
    RefusedUntil(Instant),
}

/// Why a step has failed.
pub struct Failed {
    pub why: String,
    /// Whether the step may have taken effect.
    pub is_unknown: bool,
    is_access_refused: bool,
    /// The connection has as many open requests as the broker allows.
    pub(crate) is_busy: bool,
}

impl Step {
    /// Returns the broker's warning about the new object, if it has one.
    ///
    /// # Errors
    /// [`Failed`], whose text names the object.
    pub async fn apply(&self, client: &Client, retry: Retry) -> Result<Option<String>, Failed> {
        loop {
            match execute(client, &self.operation).await {
                Ok(warning) => return Ok(warning),
                Err(failed) if retry.covers(&failed) => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(failed) => {
                    return Err(Failed {
                        why: format!("{}: {}", self.object, failed.why),
                        ..failed
                    });
                }
            }
        }
    }
}

impl Retry {
    fn covers(self, failed: &Failed) -> bool {
        match self {
            Retry::Never => false,
            Retry::RefusedAccessUntil(end) => failed.is_access_refused && Instant::now() < end,
            Retry::RefusedUntil(end) => !failed.is_unknown && Instant::now() < end,
        }
    }
}

async fn execute(client: &Client, operation: &Operation) -> Result<Option<String>, Failed> {
    match operation {
        Operation::Put(put) => client.put(put.clone()).await.map(drop)?,
        Operation::SetPolicy(policy) => client.set_policy(policy.clone()).await?,
        Operation::Exchange { name, options, amqp: Some(amqp) } => {
            client.declare_amqp_exchange(name, options.clone(), amqp.clone()).await?;
        }
        Operation::Exchange { name, options, amqp: None } => {
            client.declare_exchange(name, options.clone()).await?;
        }
        Operation::DeleteExchange(name) => client.delete_exchange(name).await?,
        Operation::Queue { name, options, amqp, update } => {
            let mut warning = None;
            match amqp {
                Some(amqp) => {
                    client.declare_amqp_queue(name, options.clone(), amqp.clone()).await?
                }
                None => warning = client.declare_with(name, options.clone()).await?.warning,
            }
            if let Some(update) = update {
                client.update_queue(name, (**update).clone()).await?;
            }
            return Ok(warning);
        }
        Operation::Bind(binding) => client.bind_with(binding.clone()).await?,
        Operation::Setting { key, value } => client.change_setting(key, Some(value)).await?,
        Operation::Parameter(parameter) => {
            client.put_parameter(parameter.clone()).await.map(drop)?;
        }
    }
    Ok(None)
}

impl From<String> for Failed {
    fn from(why: String) -> Failed {
        Failed { why, is_unknown: false, is_access_refused: false, is_busy: false }
    }
}

macro_rules! failures {
    ($($name:ident),*) => {$(
        impl From<$name> for Failed {
            fn from(error: $name) -> Failed {
                Failed {
                    why: error.to_string(),
                    is_unknown: error.outcome() == Outcome::Unknown,
                    is_access_refused:
                        matches!(error, $name::Refused { code: ErrorCode::AccessRefused, .. }),
                    is_busy:
                        matches!(error, $name::Refused { code: ErrorCode::ConnectionLimit, .. }),
                }
            }
        }
    )*};
}

failures!(
    BindError,
    DeclareError,
    DeleteError,
    ManageError,
    PolicyError,
    SettingError,
    UpdateError,
    UserError
);
