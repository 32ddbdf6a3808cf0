//! Delayed wills. A will can outlast the connection that follows its user's permissions, so the
//! steward checks it again when a stored user changes.

use std::sync::Arc;

use bellwether_cluster::auth::{Access, User, Users};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::{ExchangeName, RoutingKey, UserName};
use bellwether_protocol::topic_log::EXCHANGE;
use bellwether_topics::{Command, DelayedWill};
use futures::future::try_join_all;

use super::hub::Hub;

/// Discards the wills whose users may no longer publish them. `checked` holds the users of the last
/// successful check, and is `None` before this steward's first one.
pub(super) async fn recheck(hub: &Hub, checked: &mut Option<Arc<Users>>) -> Result<(), ErrorBody> {
    let catalog = &hub.service.catalog;
    if let Some(users) = checked.as_deref() {
        if users.version == catalog.users_version() {
            return Ok(());
        }
        // The state must hold every will that was accepted before the change.
        hub.commands.ask(&Command::Tick).await?;
    }
    let wills: Vec<_> = hub.machine().delayed_wills().collect();
    // The users are read after the wills, so that no will is checked against older permissions.
    let are_current = catalog.check_users_are_current();
    let users = catalog.users()?;
    let mut revocations = Vec::new();
    for will in wills {
        if is_revoked(&will, hub, checked.as_deref(), &users) {
            are_current.clone()?;
            let commit = hub.commands.ask(&Command::RevokeWill(Box::new(will)));
            revocations.push(commit);
        }
        tokio::task::coop::consume_budget().await;
    }
    try_join_all(revocations).await?;
    *checked = Some(users);
    Ok(())
}

/// Whether the will's user was deleted, or has lost the permission for it since `before`.
fn is_revoked(will: &DelayedWill, hub: &Hub, before: Option<&Users>, now: &Users) -> bool {
    // The guest of a development cluster has no name, and has full access.
    let Ok(name) = UserName::new(&will.user) else { return false };
    let earlier = before.and_then(|users| users.get(&name));
    let Some(user) = now.get(&name) else {
        // An outside user was never stored, so its absence does not mean that it was deleted.
        return earlier.is_some() || !will.has_outside_user();
    };
    let is_unchanged = earlier.is_some_and(|earlier| Arc::ptr_eq(earlier, user));
    !is_unchanged && !may_publish(user, hub, will)
}

fn may_publish(user: &Arc<User>, hub: &Hub, will: &DelayedWill) -> bool {
    let client_id = Arc::<str>::from(will.client_id.as_str());
    let access = Access::with_client_id(Some(Arc::clone(user)), hub.host.clone(), Some(client_id))
        .with_catalog(&hub.service.catalog);
    let exchange = ExchangeName::new(EXCHANGE).expect("the name is valid");
    let key = RoutingKey::for_matching(&will.routing_key).expect("it came from a routing key");
    access.rights().may_publish(&exchange, &key).is_ok()
}
