//! `bellwether limit`: sets, clears and lists the limits of a virtual host and of users.

use bellwether_client::{Client, ManageError, UserName, limit};
use bellwether_definitions::limits;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::limits::parse_unsigned;
use super::table::{print_json, print_line, print_table, table};
use super::{ClientArgs, vhost};
use crate::outcome::Failure;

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
        /// The most that may exist on all brokers together; 0 allows none
        #[arg(allow_negative_numbers = true, value_parser = parse_unsigned::<u32>)]
        max: u32,
    },
    /// Remove a limit
    Clear(Named),
    /// List the limits of the virtual host (--vhost) and of the users
    List,
}

#[derive(Args, Debug)]
struct Named {
    /// The limit. Only a virtual host has max-queues, and only a user has max-channels
    #[arg(value_parser = [limit::CONNECTIONS, limit::QUEUES, limit::CHANNELS])]
    limit: String,
    /// Change this user's limit instead of the virtual host's (--vhost)
    #[arg(long, value_name = "NAME")]
    for_user: Option<UserName>,
}

/// Runs a `limit` subcommand.
pub async fn run(args: TenantLimitArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let json = args.client.json;
    // A put would bring a mistyped virtual host into existence.
    vhost::existing(&client, client.virtual_host()).await?;
    match args.command {
        LimitCommand::Set { named, max } => change(&client, named, Some(max.into()), json).await,
        LimitCommand::Clear(named) => change(&client, named, None, json).await,
        LimitCommand::List => list(&client, json).await,
    }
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
        Some(user) => {
            limits::change_user(client, user.clone(), changes).await?;
            ("user", user.as_str())
        }
        None if key == limit::CHANNELS => {
            return Err(Failure::usage("only a user has max-channels; pass --for-user NAME"));
        }
        None => {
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

    let mut rows = table(&["kind", "name", "limit", "value"]);
    let mut values = Vec::new();
    for (kind, name, set) in tenants {
        for (key, max) in set {
            rows.add_row([kind, name, key.as_str(), max.to_string().as_str()]);
            values.push(limit_json(kind, name, &key, &max));
        }
    }
    if json { print_json(&values.into()) } else { print_table(&rows) }
}

fn limit_json(kind: &str, name: &str, key: &str, max: &Value) -> Value {
    json!({ "kind": kind, "name": name, "limit": key, "value": max })
}
