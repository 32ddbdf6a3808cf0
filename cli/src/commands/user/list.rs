//! `user list`: reads the accounts from a broker and prints them.

use std::collections::BTreeMap;

use bellwether_client::{Account, Client, Grant, ManageError, Permissions, UserSummary};
use serde_json::{Value, json};

use crate::commands::table::{listed, print_json, print_table, table};
use crate::outcome::Failure;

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

fn from_summary(summary: UserSummary) -> Account {
    let mut account = Account::new(summary.user);
    account.tags = summary.tags.iter().map(|tag| tag.name().to_owned()).collect();
    account.grants =
        summary.permissions.into_iter().map(|(host, may)| Grant::new(host, may)).collect();
    account.has_password = true;
    account
}

pub fn print(accounts: &[Account], json: bool) -> Result<(), Failure> {
    if json {
        return print_json(&accounts.iter().map(account_json).collect());
    }
    let mut rows = table(&["user", "tags", "vhost", "configure", "write", "read"]);
    for account in accounts {
        let tags = listed(account.tags.iter().map(String::as_str));
        let user = match account.loopback_only {
            true => format!("{} (loopback only)", account.user),
            false => account.user.to_string(),
        };
        if account.grants.is_empty() {
            rows.add_row([user.as_str(), &tags, "-", "-", "-", "-"]);
        }
        for grant in &account.grants {
            let Permissions { configure, write, read } = &grant.permissions;
            let [configure, write, read] = [configure, write, read].map(|text| format!("{text:?}"));
            let host = grant.virtual_host.as_str();
            rows.add_row([user.as_str(), &tags, host, &configure, &write, &read]);
        }
    }
    print_table(&rows)
}

fn account_json(account: &Account) -> Value {
    let patterns = |Permissions { configure, write, read }: &Permissions| json!({ "configure": configure, "write": write, "read": read });
    let grants = account.grants.iter().map(|grant| {
        let mut value = patterns(&grant.permissions);
        value["vhost"] = grant.virtual_host.as_str().into();
        if let Some(original) = &grant.rabbitmq {
            value["rabbitmq"] = patterns(original);
        }
        value
    });
    json!({
        "user": account.user.as_str(), "tags": account.tags, "permissions": grants.collect::<Value>(),
        "loopback_only": account.loopback_only, "has_password": account.has_password,
    })
}
