//! `bellwether request`: request-reply (RPC). Sends a message to a queue and writes the reply to
//! standard output.

use std::path::PathBuf;

use bellwether_client::{Message, QueueName, RequestError};
use clap::Args;
use serde_json::json;

use super::output::Output;
use super::table::print_json;
use super::{ClientArgs, bodies, outage};
use crate::outcome::Failure;

/// Flags of `request`.
#[derive(Args, Debug)]
#[command(
    after_help = "--timeout sets how long to wait for the reply; a request that is still undelivered then \
         expires.\n\
         The consumer replies to the queue named in the reply-to header: use `bellwether consume \
         --reply TEXT`, or `Delivery::reply` in Rust."
)]
pub struct RequestArgs {
    /// Queue to send the request to
    queue: QueueName,
    /// Request body
    #[arg(value_name = "MESSAGE", required_unless_present = "file")]
    body: Option<String>,
    /// Send a whole file, unchanged, as the request body; - is standard input
    #[arg(long, value_name = "PATH", conflicts_with = "body")]
    file: Option<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Sends the request and prints the reply.
pub async fn run(args: RequestArgs) -> Result<(), Failure> {
    bodies::warn_if_dash(args.body.as_slice());
    let message = match &args.file {
        Some(path) => {
            bodies::check_stdin_readers(bodies::is_stdin(path).into(), &args.client)?;
            bodies::check_file(path)?;
            Message::new(bodies::read_file(path).await?)
        }
        None => Message::new(args.body.unwrap_or_default()),
    };
    let client = args.client.client().await?;
    let reply = match client.request(&args.queue, message, args.client.timeout.0).await {
        Err(error @ RequestError::NoReply { .. }) => {
            let summary = error.to_string();
            return Err(outage::with_cause(&client, &args.queue, error.into(), &summary).await);
        }
        reply => reply?,
    };
    if args.client.json {
        return print_json(&match std::str::from_utf8(reply.body()) {
            Ok(text) => json!({ "reply": text }),
            Err(_) => json!({ "reply_hex": super::consume::hex(reply.body()) }),
        });
    }
    let mut out = Output::lock();
    out.body(reply.body())?;
    out.finish()
}
