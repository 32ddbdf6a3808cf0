//! `bellwether session`: counts, lists and deletes MQTT sessions.

mod paging;
pub mod retained;

use bellwether_client::Client;
use bellwether_client::admin::SessionSummary;
use bellwether_management::operations::sessions::{session_json, totals_json};
use bellwether_management::operations::text::{size, time};
use clap::{Args, Subcommand};
use serde_json::json;

use super::ClientArgs;
use super::table::{counted, grouped, print_json, print_line, print_table, table};
use crate::outcome::Failure;
use crate::values::DurationArg;
use paging::PageArgs;

/// The topic filters that a row of the table shows.
const FILTERS_SHOWN: usize = 3;

const COLUMNS: [&str; 7] =
    ["client id", "user", "broker", "ends", "pending", "dropped", "subscriptions"];

/// Flags of `session`.
#[derive(Args, Debug)]
pub struct SessionArgs {
    #[command(subcommand)]
    command: SessionCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum SessionCommand {
    /// List the MQTT sessions of a virtual host, by client id
    List {
        /// Only sessions whose client id or user contains this text
        #[arg(long, value_name = "TEXT")]
        filter: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Count the sessions and retained messages of every virtual host
    Totals,
    /// Delete a session with its subscriptions and messages, and close its connection
    Delete {
        /// The session's client id
        client_id: String,
    },
    /// Delete the sessions whose clients have stayed away, with their messages
    Prune {
        /// Only sessions that have had no connection for this long, such as 30d or 0s
        #[arg(long, value_name = "TIME")]
        offline_for: DurationArg,
        /// Only sessions whose client id or user contains this text
        #[arg(long, value_name = "TEXT")]
        filter: Option<String>,
        /// Count the sessions, and delete nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs a `session` subcommand.
pub async fn run(args: SessionArgs) -> Result<(), Failure> {
    let (client, json) = (args.client.client_in_existing_vhost().await?, args.client.json);
    match args.command {
        SessionCommand::List { filter, page } => {
            let listed = client.sessions(page.query(filter.unwrap_or_default())).await;
            paging::print(listed, json.then_some(session_json), COLUMNS, row)
        }
        SessionCommand::Prune { offline_for, filter, dry_run } => {
            let filter = filter.unwrap_or_default();
            let count = client.delete_offline_sessions(&filter, offline_for.0, dry_run).await?;
            if json {
                return print_json(&json!({ "deleted": count, "dry_run": dry_run }));
            }
            let verb = if dry_run { "would delete" } else { "deleted" };
            print_line(&format!("{verb} {}", counted(count, "session", "sessions")))
        }
        SessionCommand::Totals => totals(&client, json).await,
        SessionCommand::Delete { client_id } => match client.delete_session(&client_id).await? {
            true if json => print_json(&json!({ "client_id": client_id, "deleted": true })),
            true => print_line(&format!("session {client_id:?} is deleted")),
            false => Err(Failure::NotDone(format!(
                "there is no session {client_id:?}; see `bellwether session list`"
            ))),
        },
    }
}

fn row(session: &SessionSummary) -> [String; 7] {
    // Of a clean session's messages, the brokers count only those that wait on disk.
    let known = |figure: u64| {
        if session.is_persistent || figure > 0 { grouped(figure) } else { "-".to_owned() }
    };
    let ends = match (session.is_persistent, session.expires_ms, session.broker) {
        (false, ..) => "on disconnect".to_owned(),
        (true, Some(at), _) => time(at),
        (true, None, Some(_)) => "-".to_owned(),
        (true, None, None) => "never".to_owned(),
    };
    let mut filters: Vec<_> =
        session.filters.iter().take(FILTERS_SHOWN).map(|(filter, _)| filter.clone()).collect();
    let more = (session.subscriptions as usize).saturating_sub(filters.len());
    filters.extend((more > 0).then(|| format!("and {more} more")));
    [
        session.client_id.clone(),
        if session.user.is_empty() { "-".to_owned() } else { session.user.clone() },
        session.broker.map_or_else(|| "offline".to_owned(), |broker| broker.to_string()),
        ends,
        known(session.pending),
        known(session.dropped),
        filters.join(", "),
    ]
}

async fn totals(client: &Client, json: bool) -> Result<(), Failure> {
    let hosts = client.topic_totals().await.map_err(Failure::not_done)?;
    if json {
        return print_json(&hosts.iter().map(totals_json).collect());
    }
    let mut rows =
        table(&["vhost", "sessions", "connected", "pending", "retained", "memory", "disk"]);
    for host in hosts {
        let counts = [host.sessions, host.connected, host.pending, host.retained].map(grouped);
        let used = format!("{} of {}", size(host.bytes), size(host.bytes_max));
        let on_disk = match host.disk_bytes_max {
            0 => "-".to_owned(),
            limit => format!("{} of {}", size(host.disk_bytes), size(limit)),
        };
        rows.add_row(
            [host.virtual_host.to_string()].into_iter().chain(counts).chain([used, on_disk]),
        );
    }
    print_table(&rows)
}
