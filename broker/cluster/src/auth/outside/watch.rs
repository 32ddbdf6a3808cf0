//! Follows the outside login of an open connection: its expiry and changes in the directory. A task
//! of its own asks the provider, so that the connection never waits for one.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Outside, OutsideLogins};
use crate::auth::{PasswordError, User};

pub(super) const WITHDRAWN: &str = "the directory no longer accepts this user or its password";

/// The pause after the directory was unavailable.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The shortest time between two rechecks, whatever the provider asks for.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// How often a wait for the expiry reads the wall clock, which may jump.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);

/// The present user, or why its login has ended.
type State = Result<Arc<User>, String>;

/// The connection's end. Dropping it ends the task.
#[derive(Clone)]
pub struct LoginWatch(watch::Receiver<State>);

impl LoginWatch {
    pub(super) fn start(logins: &Arc<OutsideLogins>, user: &Arc<User>) -> LoginWatch {
        let (state, receiver) = watch::channel(Ok(Arc::clone(user)));
        let logins = Arc::clone(logins);
        let user = Arc::clone(user);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                why = follow(&logins, user, &state) => {
                    logins.metrics.logins_expired.increment();
                    state.send_modify(|state| *state = Err(why));
                }
                () = state.closed() => {}
            }
        });
        LoginWatch(receiver)
    }

    /// Reads the clock too, because after a pause of the process the task may not have run yet.
    pub(in crate::auth) fn has_changed(&self) -> bool {
        self.0.has_changed().unwrap_or(true) || unexpired(&self.0.borrow()).is_err()
    }

    pub(in crate::auth) async fn changed(mut self) {
        // The end of the task is a change too.
        let _ended = self.0.changed().await;
    }

    pub(in crate::auth) fn current(&mut self) -> State {
        let has_ended = self.0.has_changed().is_err();
        let user = Arc::clone(unexpired(&self.0.borrow_and_update())?);
        if has_ended { Err("the login could not be checked again".to_owned()) } else { Ok(user) }
    }
}

fn unexpired(state: &State) -> Result<&Arc<User>, &str> {
    let user = state.as_ref().map_err(String::as_str)?;
    if let Some(outside) = user.outside_login()
        && outside.time_left().is_zero()
    {
        return Err(outside.expiry_reason());
    }
    Ok(user)
}

/// Returns why the login has ended.
async fn follow(
    logins: &OutsideLogins,
    mut user: Arc<User>,
    state: &watch::Sender<State>,
) -> String {
    while let Some(service) = user.service() {
        tokio::select! {
            () = service.write_permissions_expired() => state.send_modify(|_same_user| {}),
            reason = service.ended() => return reason,
        }
    }
    while let Some(before) = user.outside_login() {
        let rechecked = tokio::select! {
            () = expiry(before) => return before.expiry_reason().to_owned(),
            rechecked = recheck(logins, &user, before.identity.recheck_at) => rechecked,
        };
        let Some(next) = rechecked else { break };
        let differs =
            next.outside_login().is_none_or(|now| now.identity.grants != before.identity.grants);
        state.send_if_modified(|state| {
            *state = Ok(Arc::clone(&next));
            differs
        });
        user = next;
    }
    WITHDRAWN.to_owned()
}

async fn expiry(outside: &Outside) {
    while !outside.time_left().is_zero() {
        sleep(outside.time_left().min(CLOCK_INTERVAL)).await;
    }
}

/// Asks from `due` on until the provider answers. `None` is a refusal.
async fn recheck(
    logins: &OutsideLogins,
    user: &Arc<User>,
    due: Option<Instant>,
) -> Option<Arc<User>> {
    let Some(due) = due else { return std::future::pending().await };
    sleep_until(due.max(Instant::now() + RECHECK_INTERVAL_MIN)).await;
    loop {
        let turn = logins.rechecks.acquire().await;
        let answer = logins.recheck(user).await;
        drop(turn);
        match answer {
            Err(PasswordError::ProviderDown(_)) => sleep(RETRY_INTERVAL).await,
            answer => return answer.ok(),
        }
    }
}
