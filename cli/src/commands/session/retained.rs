//! `bellwether retained`: lists and deletes MQTT's retained messages.

use bellwether_client::admin::RetainedMessage;
use bellwether_management::operations::sessions::retained_json;
use bellwether_management::operations::text::{size, time};
use clap::{Args, Subcommand};
use serde_json::json;

use super::paging::{self, PageArgs};
use crate::commands::ClientArgs;
use crate::commands::browse::body_preview;
use crate::commands::table::{counted, print_json, print_line};
use crate::outcome::Failure;

const COLUMNS: [&str; 5] = ["topic", "qos", "size", "expires", "body"];

/// Flags of `retained`.
#[derive(Args, Debug)]
pub struct RetainedArgs {
    #[command(subcommand)]
    command: RetainedCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum RetainedCommand {
    /// List the retained messages of a virtual host, by topic
    List {
        /// A topic, or an MQTT filter with + and #
        #[arg(default_value = "#")]
        filter: String,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Delete the retained messages that match a filter; subscribers are not told
    Delete {
        /// A topic, or an MQTT filter with + and #
        filter: String,
    },
}

/// Runs a `retained` subcommand.
pub async fn run(args: RetainedArgs) -> Result<(), Failure> {
    let (client, json) = (args.client.client_in_existing_vhost().await?, args.client.json);
    match args.command {
        RetainedCommand::List { filter, page } => {
            let listed = client.retained_messages(page.query(filter)).await;
            paging::print(listed, json.then_some(retained_json), COLUMNS, row)
        }
        RetainedCommand::Delete { filter } => {
            let deleted = client.delete_retained(&filter).await?;
            if json {
                return print_json(&json!({ "filter": filter, "deleted": deleted }));
            }
            print_line(&format!(
                "deleted {}",
                counted(deleted, "retained message", "retained messages")
            ))
        }
    }
}

fn row(message: &RetainedMessage) -> [String; 5] {
    [
        message.topic.clone(),
        message.qos.to_string(),
        size(message.bytes),
        message.expires_ms.map_or_else(|| "never".to_owned(), time),
        body_preview(&message.preview),
    ]
}
