//! `bellwether queue browse`: prints a queue's messages without consuming them.

use bellwether_client::admin::BrowsedMessage;
use bellwether_client::{Client, QueueName};
use bellwether_management::operations::message_state;
use clap::Args;
use serde_json::{Value, json};

use super::consume::header_json;
use super::output::Output;
use super::table::{Table, grouped, print_line, print_table, table};
use super::waiting;
use crate::outcome::Failure;

/// Maximum number of body characters shown in the table.
const SHOWN_CHARACTERS: usize = 60;

/// Flags of `queue browse`.
#[derive(Args, Debug)]
pub struct BrowseArgs {
    /// Queue name
    pub name: QueueName,
    /// Offset to start from
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    from: u64,
    /// Maximum number of messages to show
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Prints ready and unacknowledged messages in offset order. Browsing does not count as a delivery.
pub async fn run(client: &Client, args: &BrowseArgs, json: bool) -> Result<(), Failure> {
    let browser = client.browse(args.name.as_str())?.starting_at(args.from);
    let mut browser = browser.page_messages(args.limit);
    let mut left = args.limit as usize;
    let mut rows = message_table();
    while left > 0 {
        let next = waiting::for_the_queue(&args.name, browser.next_page()).await?;
        let Some(mut page) = next else { break };
        page.truncate(left);
        left -= page.len();
        message_state::identify_holders(client, args.name.as_str(), &mut page).await;
        if json {
            write_json(&args.name, &page)?;
            continue;
        }
        for message in &page {
            add_row(&mut rows, message);
        }
    }
    if json {
        return Ok(());
    }
    if left == args.limit as usize {
        let counts = client.describe(&args.name).await?.counts;
        return print_line(&empty_result_message(
            &args.name,
            args.from,
            counts.high_watermark.0,
            counts.ready,
        ));
    }
    print_table(&rows)
}

pub(super) fn message_table() -> Table {
    table(&["offset", "bytes", "returns", "state", "exchange", "key", "failure", "body"])
}

pub(super) fn add_row(rows: &mut Table, message: &BrowsedMessage) {
    rows.add_row([
        message.offset().to_string(),
        message.body().len().to_string(),
        message.requeue_count().to_string(),
        message_state::text(message),
        message.exchange().to_owned(),
        message.routing_key().to_owned(),
        body_preview(message.failure_reason().unwrap_or_default().as_bytes()),
        match super::body::decoded(message.body(), || message.decode()) {
            Some(value) => body_preview(value.to_string().as_bytes()),
            None => body_preview(message.body()),
        },
    ]);
}

/// Explains why there are no messages at or after `from`.
fn empty_result_message(queue: &QueueName, from: u64, end: u64, ready: u64) -> String {
    match (from, ready) {
        (0, _) => format!("no messages in queue {queue}"),
        (_, 0) => format!("no messages in queue {queue}, which ends at offset {end}"),
        (from, _) if from >= end => format!(
            "no messages in queue {queue} from offset {from} on: it ends at offset {end}, and {} \
             ready before that",
            if ready == 1 {
                "1 message is".to_owned()
            } else {
                format!("{} messages are", grouped(ready))
            }
        ),
        (from, _) => format!(
            "no messages in queue {queue} from offset {from} to its end at offset {end}: all of \
             them are settled"
        ),
    }
}

/// Writes one JSON object per line, so that large results can be streamed.
fn write_json(queue: &QueueName, page: &[BrowsedMessage]) -> Result<(), Failure> {
    let mut out = Output::lock();
    for message in page {
        out.json(&as_json(queue, message))?;
    }
    out.finish()
}

pub(super) fn as_json(queue: &QueueName, message: &BrowsedMessage) -> Value {
    let mut value = json!({
        "queue": queue.as_str(),
        "offset": message.offset(),
        "redelivered": message.redelivered(),
        "returns": message.requeue_count(),
        "time_ms": message.time_ms(),
        "exchange": message.exchange(),
        "routing_key": message.routing_key(),
    });
    if let Some(reason) = message.failure_reason() {
        value["failure_reason"] = reason.into();
    }
    message_state::add_to_json(&mut value, message);
    if let Some(due_ms) = message.due_ms() {
        value["due_ms"] = due_ms.into();
    }
    if let Ok(headers) = message.headers()
        && !headers.0.is_empty()
    {
        value["headers"] =
            headers.0.iter().map(|(name, header)| (name.clone(), header_json(header))).collect();
    }
    super::body::add_to_json(&mut value, message.body(), || message.decode());
    value
}

/// The start of a body on one line. Control characters are replaced to prevent terminal escape
/// injection.
pub(super) fn body_preview(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(4 * SHOWN_CHARACTERS)]).into_owned();
    let plain = |letter: char| if letter.is_control() { '\u{fffd}' } else { letter };
    let mut line: String = text.chars().take(SHOWN_CHARACTERS).map(plain).collect();
    if line.len() < body.len() {
        line.push('…');
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsing_past_the_end_reports_the_end_offset() {
        let queue = QueueName::new("orders").unwrap();
        assert_eq!(empty_result_message(&queue, 0, 0, 0), "no messages in queue orders");
        assert_eq!(
            empty_result_message(&queue, 900, 120, 7),
            "no messages in queue orders from offset 900 on: it ends at offset 120, and 7 \
             messages are ready before that"
        );
        assert_eq!(
            empty_result_message(&queue, 900, 120, 0),
            "no messages in queue orders, which ends at offset 120"
        );
        assert!(empty_result_message(&queue, 100, 120, 7).contains("all of them are settled"));
    }

    #[test]
    fn a_body_preview_is_one_line_without_control_characters() {
        assert_eq!(body_preview(b"42 apples"), "42 apples");
        assert_eq!(body_preview(b"\x1b[2Ja\nb"), "\u{fffd}[2Ja\u{fffd}b");
        assert_eq!(body_preview(&[b'x'; 100]).chars().count(), SHOWN_CHARACTERS + 1);
        assert_eq!(body_preview(b""), "");
    }
}
