//! Removes the old passwords of `user passwd --keep-old` once they have expired. A login checks the
//! time itself. The removal closes the connections that still use such a password.

use std::time::Duration;

use bellwether_coordinator::users::UserChange;
use bellwether_protocol::names::UserName;
use tracing::warn;

use super::Declarations;
use crate::users::Users;
use crate::wall_clock::now_ms;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs on every broker. The write is a compare-and-set, so only the first changes anything.
pub async fn run(declarations: Declarations) {
    let catalog = &declarations.catalog;
    let mut version = None;
    let mut ends = Vec::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !catalog.is_connected() {
            continue;
        }
        if version != Some(catalog.users_version()) {
            let Ok(users) = catalog.users() else { continue };
            version = Some(users.version);
            ends = ends_of(&users);
        }
        let now_ms = now_ms();
        for (user, _) in ends.iter().filter(|(_, until_ms)| *until_ms <= now_ms) {
            let change = UserChange::ExpireOldPassword { now_ms };
            if let Err(error) = declarations.change_user(user, &change, false).await {
                warn!(%user, error = error.message, "could not remove an expired password; retrying");
            }
        }
    }
}

/// The users with an old password, and when it expires.
fn ends_of(users: &Users) -> Vec<(UserName, u64)> {
    let ends = users.all().filter_map(|user| {
        let old = user.record.old_password.as_ref()?;
        Some((user.name.clone(), old.until_ms))
    });
    ends.collect()
}
