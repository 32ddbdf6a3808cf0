//! The flags that select messages, for every command that searches.

use bellwether_client::admin::{Basis, Search};
use bellwether_client::{Client, MessageFilter, QueueName};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use crate::outcome::Failure;

/// The conditions that a message must all meet.
#[derive(Args, Debug, Default, PartialEq, Eq)]
pub struct FilterArgs {
    /// Only messages with this message id
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// Only messages whose header NAME equals TEXT. Repeatable; all must match
    #[arg(long = "header", value_name = "NAME=TEXT", value_parser = header)]
    headers: Vec<(String, String)>,
    /// Only messages with this routing key
    #[arg(long, visible_alias = "routing-key", value_name = "KEY")]
    key: Option<String>,
    /// Only messages whose body contains this text, in the same case
    // An unset shell variable must not select every message.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    body: Option<String>,
    /// Only messages with exactly this failure reason
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    failure_reason: Option<String>,
    /// Only messages whose failure reason contains this text, in the same case
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    failure_contains: Option<String>,
    /// Only messages without a failure reason
    #[arg(long, conflicts_with_all = ["failure_reason", "failure_contains"])]
    no_failure_reason: bool,
    /// Only the messages that a search has listed at these offsets, such as 17,42
    #[arg(long = "offset", value_name = "OFFSETS", value_delimiter = ',', requires = "basis")]
    offsets: Vec<u64>,
    /// The basis that this search printed. It keeps --offset from hitting other messages
    #[arg(long, value_name = "BASIS", requires = "offsets")]
    basis: Option<Basis>,
}

impl FilterArgs {
    /// Refuses offsets for a partitioned stream. `has_range` says that other flags give some.
    pub fn check_for_partitions(&self, has_range: bool) -> Result<(), Failure> {
        match has_range || self.basis.is_some() {
            true => {
                Err(Failure::usage("each partition has offsets of its own; name one partition"))
            }
            false => Ok(()),
        }
    }

    /// A search whose results are only read, so that no leader checks their basis.
    pub fn search_to_read(&self, client: &Client, queue: &QueueName) -> Result<Search, Failure> {
        self.search(client, queue, Search::strictly_based_on)
    }

    /// A search whose results are removed or moved.
    pub fn search_to_change(&self, client: &Client, queue: &QueueName) -> Result<Search, Failure> {
        self.search(client, queue, Search::based_on)
    }

    fn search(
        &self,
        client: &Client,
        queue: &QueueName,
        with_basis: fn(Search, Basis) -> Search,
    ) -> Result<Search, Failure> {
        let mut filter = MessageFilter::default();
        filter.message_id.clone_from(&self.message_id);
        filter.routing_key.clone_from(&self.key);
        filter.headers.clone_from(&self.headers);
        filter.body = self.body.clone().map(Into::into);
        filter.failure_reason =
            self.no_failure_reason.then(String::new).or(self.failure_reason.clone());
        filter.failure_contains.clone_from(&self.failure_contains);
        let Some(basis) = self.basis else { return Ok(client.search(queue, filter)?) };
        filter.offsets = Some(self.offsets.iter().copied().collect());
        Ok(with_basis(client.search(queue, filter)?, basis))
    }
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!("{text:?} is not a valid header; expected NAME=TEXT")),
    }
}
