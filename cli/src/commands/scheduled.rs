//! The `scheduled`, `cancel` and `release` subcommands of `queue` and `exchange`. For a delayed
//! exchange they work on its delay queue.

use bellwether_client::admin::Offset;
use bellwether_client::{Client, ExchangeName, PurgeError, QueryError, QueueName, Selection};
use bellwether_management::operations::scheduled;
use bellwether_management::operations::text::time;
use bellwether_protocol::delayed_exchange::delay_queue_of;
use clap::Args;
use serde_json::json;

use super::browse::body_preview;
use super::table::{counted, print_json, print_line, print_table, table};
use super::waiting;
use crate::outcome::Failure;

/// Flags of `scheduled`.
#[derive(Args, Debug)]
pub struct ListArgs {
    /// Maximum number of messages to show, up to 500; 0 only counts them
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=500))]
    limit: u32,
}

/// Flags of `cancel` and `release`.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct SelectionArgs {
    /// The messages with this message id; finding them reads the whole queue
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// The message at this offset, as `scheduled` lists it. Repeatable
    #[arg(long = "offset", value_name = "OFFSET")]
    offsets: Vec<u64>,
    /// All scheduled messages and, for a release from a queue, all that wait for a retry
    #[arg(long)]
    all: bool,
}

/// What holds the scheduled messages.
pub enum Holder {
    Queue(QueueName),
    Exchange(ExchangeName),
}

/// What to do with the selected messages.
#[derive(Clone, Copy)]
pub enum Change {
    Cancel,
    Release,
}

/// Prints the number of scheduled messages, and the earliest ones.
pub async fn list(
    client: &Client,
    holder: &Holder,
    args: &ListArgs,
    json: bool,
) -> Result<(), Failure> {
    let (queue, (kind, name)) = (holder.queue()?, holder.kind_and_name());
    let listing = scheduled::list(client, &queue, None, args.limit);
    let page = match waiting::for_the_queue(&queue, listing).await {
        Err(QueryError::NoSuchQueue { .. }) if holder.is_exchange() => {
            return Err(not_delayed(name));
        }
        listed => listed?,
    };
    if json {
        return print_json(
            &json!({ kind: name, "scheduled": page.total, "messages": page.entries }),
        );
    }
    let total = counted(page.total, "scheduled message", "scheduled messages");
    let shown = page.next.map(|_| format!("; showing the earliest {}", page.entries.len()));
    print_line(&format!("{kind} {name} has {total}{}", shown.unwrap_or_default()))?;
    if page.entries.is_empty() {
        return Ok(());
    }
    let mut rows = table(&["due", "offset", "message id", "key", "body"]);
    for entry in page.entries {
        rows.add_row([
            time(entry.due_ms),
            entry.offset.to_string(),
            entry.message_id.unwrap_or_else(|| "-".to_owned()),
            entry.routing_key,
            body_preview(entry.preview.as_bytes()),
        ]);
    }
    print_table(&rows)
}

/// Cancels or releases the selected messages, and prints their number.
pub async fn change(
    client: &Client,
    holder: &Holder,
    change: Change,
    selection: SelectionArgs,
    json: bool,
) -> Result<(), Failure> {
    let (queue, (kind, name)) = (holder.queue()?, holder.kind_and_name());
    let selection = Selection::from(selection);
    let (changed, verb) = match change {
        Change::Cancel => (client.cancel_scheduled(&queue, &selection).await, "cancelled"),
        Change::Release => (client.release_scheduled(&queue, &selection).await, "released"),
    };
    let changed = match changed {
        Err(PurgeError::NoSuchQueue { .. }) if holder.is_exchange() => {
            return Err(not_delayed(name));
        }
        changed => changed?,
    };
    // Cancelling is a delete, and may be repeated.
    if changed == 0 && matches!(change, Change::Release) && !matches!(selection, Selection::All) {
        return Err(Failure::NotDone(format!("no scheduled message of {kind} {name} matches")));
    }
    if json {
        return print_json(&json!({ kind: name, verb: changed }));
    }
    let messages = match (change, holder) {
        (Change::Release, Holder::Queue(_)) => {
            counted(changed, "waiting message", "waiting messages")
        }
        _ => counted(changed, "scheduled message", "scheduled messages"),
    };
    print_line(&format!("{verb} {messages} of {kind} {name}"))
}

impl Holder {
    fn queue(&self) -> Result<QueueName, Failure> {
        match self {
            Holder::Queue(name) => Ok(name.clone()),
            Holder::Exchange(name) => {
                delay_queue_of(name).ok_or_else(|| not_delayed(name.as_str()))
            }
        }
    }

    fn kind_and_name(&self) -> (&'static str, &str) {
        match self {
            Holder::Queue(name) => ("queue", name.as_str()),
            Holder::Exchange(name) => ("exchange", name.as_str()),
        }
    }

    fn is_exchange(&self) -> bool {
        matches!(self, Holder::Exchange(_))
    }
}

impl From<SelectionArgs> for Selection {
    fn from(SelectionArgs { message_id, offsets, all }: SelectionArgs) -> Selection {
        match message_id {
            Some(id) => Selection::MessageId(id),
            None if all => Selection::All,
            None => Selection::Offsets(offsets.into_iter().map(Offset).collect()),
        }
    }
}

fn not_delayed(exchange: &str) -> Failure {
    Failure::NotDone(format!(
        "there is no x-delayed-message exchange {exchange}; see `bellwether exchange list`"
    ))
}
