//! Delayed wills. A will can outlast the connection that follows its user's permissions, so the
//! steward checks it again when a stored user changes.

use std::sync::Arc;

use bellwether_cluster::auth::{Access, Users};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::{ExchangeName, RoutingKey, UserName, VirtualHost};
use bellwether_protocol::topic_log::EXCHANGE;
use bellwether_topics::{Command, DelayedWill};
use futures::future::try_join_all;

use super::hub::Hub;

/// Discards the wills that have lost their permission since the users were `checked`.
pub(super) async fn recheck(hub: &Hub, checked: &mut Option<Arc<Users>>) -> Result<(), ErrorBody> {
    let catalog = &hub.service.catalog;
    match checked {
        Some(users) if users.version == catalog.users_version() => return Ok(()),
        // The state must hold every will that was accepted before the change.
        Some(_) => hub.commands.ask(&Command::Tick).await?,
        None => {}
    }
    let wills: Vec<_> = hub.machine().delayed_wills().collect();
    // Read last, so that no will is judged by users that are older than it.
    let (users, mut revoked) = (catalog.users()?, Vec::new());
    for will in wills {
        if is_revoked(&will, &hub.host, checked.as_deref(), &users) {
            revoked.push(hub.commands.ask(&Command::RevokeWill(Box::new(will))));
        }
        tokio::task::coop::consume_budget().await;
    }
    try_join_all(revoked).await?;
    *checked = Some(users);
    Ok(())
}

fn is_revoked(will: &DelayedWill, host: &VirtualHost, before: Option<&Users>, now: &Users) -> bool {
    // The guest of a development cluster has no name, and full access.
    let Ok(name) = UserName::new(&will.user) else { return false };
    match (before.and_then(|users| users.get(&name)), now.get(&name)) {
        // The principal of an outside user has a colon, and was never stored.
        (before, None) => before.is_some() || !will.user.contains(':'),
        (Some(before), Some(user)) if Arc::ptr_eq(before, user) => false,
        (_, Some(user)) => {
            let (user, client_id) = (Arc::clone(user), will.client_id.as_str().into());
            let access = Access::with_client_id(Some(user), host.clone(), Some(client_id));
            let exchange = ExchangeName::new(EXCHANGE).expect("the name is valid");
            let key = RoutingKey::new(&will.routing_key).expect("it came from a routing key");
            access.rights().may_publish(&exchange, &key).is_err()
        }
    }
}
