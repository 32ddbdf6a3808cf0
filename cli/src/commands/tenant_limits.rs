//! `bellwether limit`: sets, clears and lists the limits of a virtual host and of users.

use bellwether_client::admin::{ManageError, UserName, limit};
use bellwether_client::stats::LimitUse;
use bellwether_client::{Client, VirtualHost};
use bellwether_definitions::limits;
use bellwether_management::operations::text::size;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::limits::parse_unsigned;
use super::table::{print_json, print_line, print_notice, print_table, table};
use super::{ClientArgs, vhost};
use crate::outcome::Failure;
use crate::values::ByteSize;

/// Flags of `limit`.
#[derive(Args, Debug)]
pub struct TenantLimitArgs {
    #[command(subcommand)]
    command: LimitCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum LimitCommand {
    /// Set a limit. What already exceeds it stays
    Set {
        #[command(flatten)]
        named: Named,
        /// The most that may exist on all brokers together; 0 allows none. max-bytes also takes a
        /// size such as 10GiB
        #[arg(allow_negative_numbers = true)]
        max: String,
    },
    /// Remove a limit
    Clear(Named),
    /// List the limits of the virtual host (--vhost) and of the users, with their current use
    List,
}

#[derive(Args, Debug)]
struct Named {
    /// The limit. Only a virtual host has max-queues and max-bytes, and only a user has
    /// max-channels
    #[arg(value_parser = [limit::CONNECTIONS, limit::QUEUES, limit::BYTES, limit::CHANNELS])]
    limit: String,
    /// Change this user's limit instead of the virtual host's (--vhost)
    #[arg(long, value_name = "NAME")]
    for_user: Option<UserName>,
}

/// Runs a `limit` subcommand.
pub async fn run(args: TenantLimitArgs) -> Result<(), Failure> {
    let max = match &args.command {
        LimitCommand::Set { named, max } => Some(parse_max(&named.limit, max)?),
        LimitCommand::Clear(_) | LimitCommand::List => None,
    };
    let client = args.client.client().await?;
    let json = args.client.json;
    // A put would bring a mistyped virtual host into existence.
    vhost::existing(&client, client.virtual_host()).await?;
    match args.command {
        LimitCommand::Set { named, .. } | LimitCommand::Clear(named) => {
            change(&client, named, max, json).await
        }
        LimitCommand::List => list(&client, json).await,
    }
}

fn parse_max(name: &str, text: &str) -> Result<u64, Failure> {
    let parsed = match name {
        limit::BYTES => text.parse().map(|ByteSize(bytes)| bytes),
        _ => parse_unsigned::<u32>(text).map(u64::from),
    };
    parsed.map_err(|why| Failure::usage(format!("invalid value {text:?} for {name}: {why}")))
}

async fn change(
    client: &Client,
    named: Named,
    max: Option<u64>,
    json: bool,
) -> Result<(), Failure> {
    let Named { limit: key, for_user } = named;
    let changes = vec![(key.clone(), max)];
    let (kind, name) = match &for_user {
        Some(_) if !limit::OF_USER.contains(&key.as_str()) => {
            return Err(Failure::usage(format!(
                "only a virtual host has {key}; remove --for-user"
            )));
        }
        Some(user) => {
            if *client.virtual_host() != VirtualHost::default() {
                print_notice("note: a user's limit applies in all virtual hosts together");
            }
            limits::change_user(client, user.clone(), changes).await?;
            ("user", user.as_str())
        }
        None if key == limit::CHANNELS => {
            return Err(Failure::usage("only a user has max-channels; pass --for-user NAME"));
        }
        None => {
            let before = limits::of_virtual_host(client).await.map_err(Failure::not_done)?;
            if let Some(old) = before.get(&key).filter(|old| **old != json!(max)) {
                print_notice(&format!("note: {key} was {old}"));
            }
            limits::change_virtual_host(client, changes).await?;
            ("vhost", client.virtual_host().as_str())
        }
    };
    if json {
        return print_json(&limit_json(kind, name, &key, &json!(max)));
    }
    print_line(&match max {
        Some(max) => format!("{key} of {kind} {name} is {max}"),
        None => format!("{kind} {name} has no {key}"),
    })
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let of_host = limits::of_virtual_host(client).await.map_err(Failure::not_done)?;
    let accounts = match client.accounts(false).await {
        // Only an administrator sees other users.
        Err(ManageError::AccessRefused { .. }) => client.whoami().await.map(Vec::from_iter),
        listed => listed,
    };
    let accounts = accounts.map_err(Failure::not_done)?;
    let mut tenants = vec![("vhost", client.virtual_host().as_str(), of_host)];
    tenants.extend(accounts.iter().map(|one| ("user", one.user.as_str(), limits::of_user(one))));

    let in_use =
        client.limit_use(Some(client.virtual_host().clone())).await.map_err(Failure::not_done)?;

    let mut rows = table(&["kind", "name", "limit", "value", "used"]);
    let mut values = Vec::new();
    for (kind, name, set) in tenants {
        for (key, max) in set {
            let is_same =
                |one: &&LimitUse| one.kind() == kind && one.name == name && one.limit == key;
            let used = in_use.iter().find(is_same).map(|one| one.used);
            let shown = |amount: Option<u64>| match amount {
                Some(bytes) if key == limit::BYTES => size(bytes),
                Some(count) => count.to_string(),
                None => "unknown".to_owned(),
            };
            rows.add_row([kind, name, &key, &shown(max.as_u64()), &shown(used)]);
            let mut value = limit_json(kind, name, &key, &max);
            value["used"] = json!(used);
            values.push(value);
        }
    }
    if json { print_json(&values.into()) } else { print_table(&rows) }
}

fn limit_json(kind: &str, name: &str, key: &str, max: &Value) -> Value {
    json!({ "kind": kind, "name": name, "limit": key, "value": max })
}
