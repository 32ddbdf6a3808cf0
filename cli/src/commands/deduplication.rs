//! The flags that turn on deduplication by key, for queues, streams, exchanges and policies.

use bellwether_client::Deduplication;
use bellwether_management::operations::deduplication::MESSAGE_ID_CONDITION;
use bellwether_options::{BY_MESSAGE_ID, key};
use clap::Args;
use serde_json::{Map, Value, json};

use super::table::print_notice;
use crate::outcome::Failure;
use crate::values::DurationArg;

#[derive(Args, Debug)]
pub struct DeduplicationArgs {
    /// Drop duplicates by their header x-deduplication-header (header), by another header
    /// (header:NAME), or drop resends (message-id)
    #[arg(long, value_name = "SOURCE", value_parser = source)]
    deduplicate_by: Option<Source>,
    /// Also keep a deduplication key for this long after its message was stored, such as 10m
    #[arg(long, value_name = "TIME")]
    cache_ttl: Option<DurationArg>,
    /// Keep at most this many deduplication keys after their messages have left
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    cache_size: Option<u32>,
}

#[derive(Clone, Debug)]
enum Source {
    DefaultHeader,
    Header(String),
    MessageId,
}

impl DeduplicationArgs {
    /// The options for a queue or a stream, if it is to deduplicate.
    pub fn for_queues(&self) -> Result<Option<Deduplication>, Failure> {
        let mut options = match &self.deduplicate_by {
            None if !self.are_given() => return Ok(None),
            None => {
                return Err(Failure::usage("--cache-ttl and --cache-size need --deduplicate-by"));
            }
            Some(Source::DefaultHeader) => Deduplication::default(),
            Some(Source::Header(name)) => Deduplication::by_header(name),
            Some(Source::MessageId) => Deduplication::by_message_id(),
        };
        if let Some(ttl) = self.cache_ttl {
            options = options.cache_ttl(ttl.0);
        }
        match (self.cache_size, self.cache_ttl) {
            (None, _) => Ok(Some(options)),
            (Some(keys), Some(_)) => Ok(Some(options.cache_size(keys.into()))),
            (Some(_), None) => Err(Failure::usage("--cache-size needs --cache-ttl")),
        }
    }

    /// States the condition under which keys by message id lose no job.
    pub fn warn_of_second_connections(&self) {
        if matches!(self.deduplicate_by, Some(Source::MessageId)) {
            print_notice(MESSAGE_ID_CONDITION);
        }
    }

    pub fn are_given(&self) -> bool {
        self.deduplicate_by.is_some() || self.cache_ttl.is_some() || self.cache_size.is_some()
    }

    /// The keys for a policy's definition. Empty without any of the flags.
    pub fn policy_keys(&self) -> Result<Map<String, Value>, Failure> {
        let mut keys = self.entries("");
        if self.for_queues()?.is_some() {
            keys.insert(key::DEDUPLICATION.to_owned(), true.into());
        }
        Ok(keys)
    }

    /// The flags' values, each under `prefix` and its policy key.
    pub fn entries(&self, prefix: &str) -> Map<String, Value> {
        let source = match &self.deduplicate_by {
            Some(Source::Header(name)) => Some((key::DEDUPLICATION_HEADER, json!(name))),
            Some(Source::MessageId) => Some((key::DEDUPLICATE_BY, json!(BY_MESSAGE_ID))),
            Some(Source::DefaultHeader) | None => None,
        };
        let ttl = self.cache_ttl.map(|ttl| (key::CACHE_TTL, json!(ttl.as_millis())));
        let size = self.cache_size.map(|keys| (key::CACHE_SIZE, json!(keys)));
        let given = [source, ttl, size].into_iter().flatten();
        given.map(|(key, value)| (format!("{prefix}{key}"), value)).collect()
    }
}

fn source(text: &str) -> Result<Source, String> {
    match text.strip_prefix("header:") {
        None if text == "header" => Ok(Source::DefaultHeader),
        None if text == BY_MESSAGE_ID => Ok(Source::MessageId),
        Some(name) if !name.is_empty() => Ok(Source::Header(name.to_owned())),
        None | Some(_) => Err("use header, header:NAME or message-id".to_owned()),
    }
}
