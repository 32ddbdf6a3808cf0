//! `queue delete`, `purge`, `pause` and `resume`, on one queue or on several.

use std::time::Duration;

use bellwether_client::{Client, QueueName};
use clap::Args;
use serde_json::{Value, json};

use super::outage;
use super::stream::partitioned;
use super::table::{counted, grouped, print_json, print_line};
use crate::outcome::Failure;

/// A queue without a leader has no counts, which must not hold up its deletion.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub enum Action {
    Delete { if_unused: bool, if_empty: bool },
    Purge,
    Pause,
    Resume,
}

#[derive(Args, Debug)]
pub struct QueueNames {
    /// Queue names; a failure on one queue does not stop the others
    #[arg(required = true, value_name = "NAME")]
    names: Vec<QueueName>,
}

/// With several queues, the JSON is an array, and one unknown outcome makes the command's unknown.
pub async fn run(
    client: &Client,
    action: Action,
    queues: QueueNames,
    json: bool,
) -> Result<(), Failure> {
    if let [name] = queues.names.as_slice() {
        let (value, text) = apply(client, action, name).await?;
        return if json { print_json(&value) } else { print_line(&text) };
    }
    let mut done = Vec::new();
    let mut failures = Vec::new();
    let mut is_unknown = false;
    for name in &queues.names {
        match apply(client, action, name).await {
            Ok((value, _)) if json => done.push(value),
            Ok((_, text)) => print_line(&text)?,
            Err(Failure::NotDone(why) | Failure::Usage(why)) => {
                failures.push(format!("{name} (not done): {why}"));
            }
            Err(Failure::Unknown(why)) => {
                is_unknown = true;
                failures.push(format!("{name} (unknown): {why}"));
            }
            Err(ended @ (Failure::OutputClosed | Failure::Interrupted)) => return Err(ended),
        }
    }
    if json {
        print_json(&Value::Array(done))?;
    }
    if failures.is_empty() {
        return Ok(());
    }
    let count = format!("{} of {}", failures.len(), queues.names.len());
    let text = format!("the command failed for {count} queues:\n{}", failures.join("\n"));
    Err(if is_unknown { Failure::Unknown(text) } else { Failure::NotDone(text) })
}

/// Returns the result as JSON and as text.
async fn apply(
    client: &Client,
    action: Action,
    name: &QueueName,
) -> Result<(Value, String), Failure> {
    let queue = name.as_str();
    Ok(match action {
        Action::Delete { if_unused, if_empty } => {
            partitioned::refuse(client, queue, "`bellwether stream delete` deletes all partitions")
                .await?;
            partitioned::warn_if_partition(client, name).await?;
            let stranded = if if_empty { 0 } else { pending_dead_letters(client, name).await };
            client.delete_with(name, if_unused, if_empty).await?;
            if stranded > 0 {
                eprintln!(
                    "warning: queue {name} had not passed on {}",
                    counted(stranded, "dead letter or step result", "dead letters or step results")
                );
            }
            (json!({ "queue": queue, "deleted": true }), format!("queue {name} is deleted"))
        }
        Action::Purge => {
            let purged = outage::purge(client, name).await?;
            let text = match purged {
                1 => format!("1 message was removed from queue {name}"),
                many => format!("{} messages were removed from queue {name}", grouped(many)),
            };
            (json!({ "queue": queue, "purged": purged }), text)
        }
        Action::Pause => {
            client.pause(name).await?;
            let text =
                format!("queue {name} is paused; consumers keep the messages that they hold");
            (json!({ "queue": queue, "paused": true }), text)
        }
        Action::Resume => {
            client.resume(name).await?;
            (json!({ "queue": queue, "paused": false }), format!("queue {name} is resumed"))
        }
    })
}

/// The messages that a delete takes with it, although the queue lists them as neither ready nor
/// unacked. It is 0 if the leader does not answer.
async fn pending_dead_letters(client: &Client, name: &QueueName) -> u64 {
    match tokio::time::timeout(COUNTS_TIMEOUT, client.describe(name)).await {
        Ok(Ok(described)) => described.counts.pending_dead_letters(),
        Ok(Err(_)) | Err(_) => 0,
    }
}
