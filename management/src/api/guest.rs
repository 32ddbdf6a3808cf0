//! The built-in guest of a development cluster, shown as RabbitMQ's `guest`. It has no record and
//! full access everywhere, until a request restricts it and so turns it into a stored user.

use bellwether_client::Client;
use bellwether_client::admin::{Account, Grant, Permissions, Put, UserName};
use bellwether_definitions::user::User;
use serde_json::json;

use crate::{ApiError, Caller};

const GUEST: &str = "guest";
const TAG: &str = "administrator";
const ANY_NAME: &str = ".*";

/// The built-in guest, if the cluster has one and `name` does not ask for another user.
pub(super) async fn account(
    caller: &Caller,
    client: &Client,
    name: Option<&UserName>,
) -> Result<Option<Account>, ApiError> {
    let guest = UserName::new(GUEST)?;
    let is_wanted = caller.admits_guest() && name.is_none_or(|name| *name == guest);
    if !is_wanted || client.account(&guest, false).await?.is_some() {
        return Ok(None);
    }
    let any = || ANY_NAME.to_owned();
    let full = Permissions { configure: any(), write: any(), read: any() };
    let mut account = Account::new(guest);
    account.tags = vec![TAG.to_owned()];
    account.loopback_only = true;
    let hosts = client.virtual_hosts().await?.into_iter();
    account.grants = hosts.map(|host| Grant::new(host.name, full.clone())).collect();
    Ok(Some(account))
}

/// Prepares a change of the user `name`, so that the built-in guest keeps its password and rights.
pub(super) async fn store_if_built_in(
    caller: &Caller,
    client: &Client,
    name: &UserName,
) -> Result<(), ApiError> {
    match account(caller, client, Some(name)).await? {
        Some(guest) => store(client, guest).await,
        None => Ok(()),
    }
}

/// Refuses to delete the built-in guest, which exists whenever no stored user has its name.
pub(super) async fn check_deletable(
    caller: &Caller,
    client: &Client,
    name: &UserName,
) -> Result<(), ApiError> {
    match account(caller, client, Some(name)).await? {
        Some(_) => Err(ApiError::bad_request(
            "guest is built into a development cluster and cannot be deleted; change its password \
             or revoke its permissions instead",
        )),
        None => Ok(()),
    }
}

/// Replaces the built-in guest with a stored user who has the same rights.
pub(super) async fn store(client: &Client, guest: Account) -> Result<(), ApiError> {
    let fields = json!({ "password": GUEST, "tags": TAG });
    let user = User::parse(GUEST, &fields)?;
    client.put(Put::Account(user.update(None).await?)).await?;
    for grant in guest.grants {
        client.put(Put::Grant(guest.user.clone(), grant)).await?;
    }
    Ok(())
}
