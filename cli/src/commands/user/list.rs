//! `user list`: prints the accounts.

use std::time::{Duration, SystemTime};

use bellwether_client::admin::{Account, Permissions};
use serde_json::{Value, json};

use crate::commands::table::{listed, print_json, print_line, print_table, table};
use crate::outcome::Failure;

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
    print_table(&rows)?;
    for account in accounts {
        if let Some(left) = old_password_time_left(account) {
            let (user, left) = (&account.user, humantime::format_duration(left));
            print_line(&format!("the old password of user {user} works for another {left}"))?;
        }
    }
    Ok(())
}

/// In whole seconds, by this machine's clock.
fn old_password_time_left(account: &Account) -> Option<Duration> {
    let until = Duration::from_millis(account.old_password_until_ms?);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Some(Duration::from_secs(until.checked_sub(now)?.as_secs()))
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
        "old_password_until_ms": account.old_password_until_ms,
    })
}
