//! The permissions that an administrator grants itself for the time of a restore. The first user of
//! a new cluster has none, and the backup's users are restored last.

use bellwether_client::Client;
use bellwether_client::admin::{Grant, Permissions, Put, UserName};
use bellwether_coordinator::users::UserRecord;

use crate::{Console, Failure};

/// An administrator that lacks some permissions in its client's virtual host.
pub struct Lacking {
    user: UserName,
    before: Option<Grant>,
}

/// `None` if the client has every permission already, or could not grant itself any.
pub async fn lacking(client: &Client) -> Result<Option<Lacking>, Failure> {
    let Some(account) = client.whoami().await? else { return Ok(None) };
    let (user, record): (_, UserRecord) = (account.user.clone(), account.into());
    let before = record.grants.get(client.virtual_host()).cloned();
    let is_full = |grant: &Grant| *grant.rabbitmq.as_ref().unwrap_or(&grant.permissions) == all();
    let is_lacking = record.is_administrator() && !before.as_ref().is_some_and(is_full);
    Ok(is_lacking.then_some(Lacking { user, before }))
}

/// Runs `work` with every permission, and then puts the earlier ones back, also after a failure.
pub async fn with_all<T>(
    client: &Client,
    lacking: Option<Lacking>,
    console: &dyn Console,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let Some(Lacking { user, before }) = lacking else { return work.await };
    let host = client.virtual_host();
    console.notice(&format!(
        "user {user} has all permissions in virtual host {host} during the restore"
    ));
    client.set_permissions(&user, host, Some(all())).await?;
    let result = work.await;
    let put_back = match before {
        Some(grant) if grant.rabbitmq.is_some() => {
            client.put(Put::Grant(user.clone(), grant)).await.map(drop).map_err(Failure::from)
        }
        before => client
            .set_permissions(&user, host, before.map(|it| it.permissions))
            .await
            .map_err(Failure::from),
    };
    if put_back.is_err() {
        console
            .warning(&format!("user {user} may still have all permissions in virtual host {host}"));
    }
    result.and_then(|value| put_back.map(|()| value))
}

fn all() -> Permissions {
    let any = || ".*".to_owned();
    Permissions { configure: any(), write: any(), read: any() }
}
