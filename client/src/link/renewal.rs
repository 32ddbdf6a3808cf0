//! Passes each new token to a connection's broker. The broker answers how long the token is valid,
//! so the client neither parses tokens nor depends on its own wall clock.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{AccountRequest, AccountResponse, LoginData, Request, Response};
use tokio::sync::watch;

use super::{Answer, Link};
use crate::token::{RETRY_INTERVAL, Schedule};

/// Runs until the connection closes.
pub(super) async fn run(
    link: Arc<Link>,
    mut token: watch::Receiver<LoginData>,
    schedule: Arc<Schedule>,
) {
    schedule.record_login();
    loop {
        let request = AccountRequest::RenewToken(token.borrow_and_update().clone());
        match link.call_without_slot(Request::Accounts(request)).await {
            Answer::Response(Response::Accounts(AccountResponse::TokenRenewed { valid_ms })) => {
                schedule.renew_within(Duration::from_millis(valid_ms / 2));
            }
            Answer::Response(_) => return link.fail("it sent the wrong response to a new token"),
            Answer::Failure(error) => {
                let reason = error.message;
                tracing::warn!(broker.address = link.address(), reason, "new token was refused");
                schedule.renew_within(RETRY_INTERVAL);
            }
            Answer::Lost { .. } => return,
        }
        tokio::select! {
            Ok(()) = token.changed() => {}
            () = link.closed() => return,
        }
    }
}
