//! Adds SCRAM keys to users that have only a RabbitMQ password hash, so that native clients can log
//! in as them. The keys can be derived only from the password, which a PLAIN login provides.

use std::time::Duration;

use bellwether_coordinator::users::UserChange;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::scram::Credentials;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::Declarations;
use crate::users::VerifiedPassword;

/// Passwords waiting for their derivation. If more arrive, a later login offers them again.
pub const WAITING_MAX: usize = 256;

/// How often storing the keys is tried, and the pause between two attempts.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Derives and stores one user's keys at a time, so that many first logins take one CPU at most.
pub async fn run(declarations: Declarations, mut verified: mpsc::Receiver<VerifiedPassword>) {
    while let Some(login) = verified.recv().await {
        let user = &login.user.name;
        match store_with_retries(&declarations, &login).await {
            Ok(()) => info!(%user, "added SCRAM keys to an imported user"),
            Err(error) => {
                warn!(
                    %user, error = %error.message,
                    "could not add SCRAM keys to an imported user; its next login tries again"
                );
                login.user.forget_offered_password();
            }
        }
    }
}

/// A connection may last for months, so the next login is no remedy for a brief failure.
async fn store_with_retries(
    declarations: &Declarations,
    login: &VerifiedPassword,
) -> Result<(), ErrorBody> {
    for _ in 1..ATTEMPTS_MAX {
        match store(declarations, login).await {
            Err(error) if error.code.is_worth_retrying() => tokio::time::sleep(RETRY_DELAY).await,
            stored => return stored,
        }
    }
    store(declarations, login).await
}

async fn store(declarations: &Declarations, login: &VerifiedPassword) -> Result<(), ErrorBody> {
    let password = login.password.clone();
    let keys = tokio::task::spawn_blocking(move || Credentials::derive(&password, rand::random()))
        .await
        .map_err(|error| ErrorBody::not_done(ErrorCode::Internal, error.to_string()))?;
    let change = UserChange::AddScramKeys { hash: login.hash.clone(), keys };
    declarations.change_user(&login.user.name, &change, false).await
}
