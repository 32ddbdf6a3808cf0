//! Listings that also work with the brokers of earlier releases.

use std::collections::BTreeMap;

use bellwether_client::admin::{Account, Grant, ManageError, PolicyDetails, UserSummary, UserTag};
use bellwether_client::{Client, ErrorCode, QueryError};
use bellwether_protocol::partitions::PartitionedStream;

use super::failure::Failure;

/// Reads all accounts. A broker of release 0.1.0 has only the older request.
pub async fn accounts(client: &Client, secrets: bool) -> Result<Vec<Account>, Failure> {
    match client.accounts(secrets).await {
        Err(ManageError::Unsupported { .. }) => {}
        accounts => return accounts.map_err(Failure::not_done),
    }
    let mut accounts: Vec<Account> = client.users().await?.into_iter().map(from_summary).collect();
    if secrets {
        let mut keys: BTreeMap<_, _> = client.credentials().await?.into_iter().collect();
        // Skip a user that was deleted between the two requests.
        accounts.retain_mut(|account| {
            account.secret = keys.remove(&account.user).map(Into::into);
            account.secret.is_some()
        });
    }
    Ok(accounts)
}

/// The policies of the client's virtual host. A broker of release 0.1.0 has no details.
pub async fn policy_details(client: &Client) -> Result<Vec<PolicyDetails>, Failure> {
    match client.policy_details().await {
        Err(ManageError::Unsupported { .. }) => {
            Ok(client.policies().await?.into_iter().map(PolicyDetails::from).collect())
        }
        found => found.map_err(Failure::not_done),
    }
}

/// The partitioned streams. There are none for a user who may not list them, or on an old broker.
pub async fn partitioned_streams(client: &Client) -> Result<Vec<PartitionedStream>, Failure> {
    match client.partitioned_streams().await {
        Err(QueryError::Refused {
            code:
                ErrorCode::UnsupportedVersion | ErrorCode::MalformedFrame | ErrorCode::AccessRefused,
            ..
        }) => Ok(Vec::new()),
        all => Ok(all?),
    }
}

/// `tags` as [`UserTag`]s, if all of them are.
pub fn built_in_tags(tags: &[String]) -> Option<Vec<UserTag>> {
    tags.iter().map(|name| UserTag::ALL.into_iter().find(|tag| tag.name() == name)).collect()
}

fn from_summary(summary: UserSummary) -> Account {
    let mut account = Account::new(summary.user);
    account.tags = summary.tags.iter().map(|tag| tag.name().to_owned()).collect();
    account.grants =
        summary.permissions.into_iter().map(|(host, may)| Grant::new(host, may)).collect();
    account.has_password = true;
    account
}
