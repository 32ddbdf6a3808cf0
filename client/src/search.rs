//! Searching a queue or a stream. A search browses page by page and compares the messages here, so
//! the leader keeps no state for it, and does no more work than for a consumer.

use std::collections::BTreeSet;

use bellwether_protocol::client::Basis;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::headers::HeaderValue;
use bellwether_protocol::ids::{Offset, POSITION_MAX};
use bytes::Bytes;

use crate::browse::{BrowsedMessage, Browser};
use crate::client::Client;
use crate::error::{CallError, QueryError};

/// The messages of a page. Comparing that many keeps no other task waiting for long.
const PAGE_MESSAGES: u32 = 1_000;

/// The conditions that a message must all meet. The default matches every message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageFilter {
    /// The `message_id` property equals this.
    pub message_id: Option<String>,
    /// The routing key equals this.
    pub routing_key: Option<String>,
    /// Each named header equals its text. Numbers and booleans are compared by value.
    pub headers: Vec<(String, String)>,
    /// The body contains these bytes.
    pub body: Option<Bytes>,
    /// The [failure reason](BrowsedMessage::failure_reason) equals this. An empty text matches the
    /// messages that have none.
    pub failure_reason: Option<String>,
    /// The failure reason contains this.
    pub failure_contains: Option<String>,
    /// The message is at one of these offsets. A search skips the pages between them.
    pub offsets: Option<BTreeSet<u64>>,
}

/// One page of a [`Search`].
#[derive(Debug)]
#[non_exhaustive]
pub struct SearchPage {
    /// The matching messages, in order. There may be none.
    pub matches: Vec<BrowsedMessage>,
    /// The number of messages that were compared.
    pub scanned: u64,
    /// The log that the offsets refer to.
    pub basis: Basis,
}

/// Finds messages without consuming them, among those that were there at its first page. Created
/// by [`Client::search`]. To cancel a search, drop it.
///
/// ```no_run
/// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut filter = bellwether_client::MessageFilter::default();
/// filter.message_id = Some("order-17".to_owned());
/// let mut search = client.search("orders", filter)?;
/// while let Some(page) = search.next_page(100).await? {
///     client.remove_messages("orders", page.basis, &page.offsets()).await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Search {
    browser: Browser,
    filter: MessageFilter,
    /// The basis of an earlier search that this one builds on.
    basis: Option<Basis>,
    needs_same_leader: bool,
    until: u64,
}

/// # Administration: searching
impl Client {
    /// Creates a search of a queue or a stream.
    ///
    /// # Errors
    /// Fails if the name is invalid. A missing queue is reported with the first page.
    pub fn search(
        &self,
        queue: impl AsRef<str>,
        filter: MessageFilter,
    ) -> Result<Search, QueryError> {
        let browser = self.browse(queue)?.page_messages(PAGE_MESSAGES);
        Ok(Search { browser, filter, basis: None, needs_same_leader: false, until: POSITION_MAX })
    }
}

impl Search {
    /// Searches only the offsets from `from` on and below `until`.
    #[must_use]
    pub fn between(mut self, from: u64, until: u64) -> Search {
        self.browser.next = Offset(from);
        self.until = until.min(POSITION_MAX);
        self
    }

    /// Builds on an earlier search. Pages carry its basis, and fail if the queue is another one.
    #[must_use]
    pub fn based_on(mut self, basis: Basis) -> Search {
        self.basis = Some(basis);
        self
    }

    /// Like [`Search::based_on`], but pages also fail after a change of leader. An offset then
    /// certainly yields the message that the earlier search found there.
    #[must_use]
    pub fn strictly_based_on(mut self, basis: Basis) -> Search {
        self.needs_same_leader = true;
        self.based_on(basis)
    }

    /// The log that the offsets refer to, once it is known.
    #[must_use]
    pub fn basis(&self) -> Option<Basis> {
        self.basis.or(self.browser.basis())
    }

    /// The offsets that are still to be searched, or `None` at the end.
    #[must_use]
    pub fn remaining(&self) -> Option<std::ops::Range<u64>> {
        let until = self.browser.until().map_or(self.until, |end| end.min(self.until));
        let next = self.browser.next_offset();
        let from = match &self.filter.offsets {
            Some(offsets) => *offsets.range(next..).next()?,
            None => next,
        };
        (from < until).then_some(from..until)
    }

    /// Compares the next messages: at most 1,000 or about 1 MiB, and only until `matches_max` have
    /// matched. Returns `None` at the end, or if `matches_max` is 0.
    ///
    /// # Errors
    /// As for [`Browser::next_page`].
    pub async fn next_page(&mut self, matches_max: u64) -> Result<Option<SearchPage>, QueryError> {
        let Some(remaining) = self.remaining().filter(|_| matches_max > 0) else { return Ok(None) };
        let from = remaining.start;
        self.browser.next = Offset(from);
        if let Some(offsets) = &self.filter.offsets {
            let last = offsets.range(from..from + u64::from(PAGE_MESSAGES)).next_back();
            self.browser.page_messages = last.map_or(1, |last| (last - from) as u32 + 1);
        }
        let messages = self.browser.read_page().await?;
        self.check_basis()?;
        let (Some(messages), Some(basis)) = (messages, self.basis()) else { return Ok(None) };
        let mut page = SearchPage { matches: Vec::new(), scanned: 0, basis };
        for message in messages {
            if message.offset() >= self.until || page.matches.len() as u64 == matches_max {
                self.browser.next = Offset(message.offset());
                break;
            }
            page.scanned += 1;
            if self.filter.matches(&message) {
                page.matches.push(message);
            }
        }
        Ok(Some(page))
    }

    fn check_basis(&self) -> Result<(), CallError> {
        let Some(basis) = self.basis else { return Ok(()) };
        let why = if self.browser.queue_id() != Some(basis.queue) {
            "is not the queue that was searched, or was deleted and declared again"
        } else if self.needs_same_leader && self.browser.last_epoch != basis.epoch {
            "has changed its leader since the search"
        } else {
            return Ok(());
        };
        let text = format!("queue {} {why}; search it again", self.browser.queue);
        Err(CallError::Refused(ErrorBody::not_done(ErrorCode::Changed, text)))
    }
}

impl SearchPage {
    /// The offsets of the matches.
    #[must_use]
    pub fn offsets(&self) -> Vec<u64> {
        self.matches.iter().map(BrowsedMessage::offset).collect()
    }
}

impl MessageFilter {
    /// Whether the message meets every condition.
    #[must_use]
    pub fn matches(&self, message: &BrowsedMessage) -> bool {
        let has_id =
            |id: &str| message.properties().is_ok_and(|all| all.message_id.as_deref() == Some(id));
        let contains = |part: &[u8]| memchr::memmem::find(message.body(), part).is_some();
        self.offsets.as_ref().is_none_or(|offsets| offsets.contains(&message.offset()))
            && self.routing_key.as_deref().is_none_or(|key| key == message.routing_key())
            && self.body.as_deref().is_none_or(contains)
            && self.message_id.as_deref().is_none_or(has_id)
            && (self.headers.is_empty() || self.matches_headers(message))
            && self.matches_failure(message)
    }

    fn matches_failure(&self, message: &BrowsedMessage) -> bool {
        let reason = || message.failure_reason().unwrap_or_default();
        self.failure_reason.as_ref().is_none_or(|whole| *whole == reason())
            && self.failure_contains.as_deref().is_none_or(|part| reason().contains(part))
    }

    fn matches_headers(&self, message: &BrowsedMessage) -> bool {
        let Ok(headers) = message.headers() else { return false };
        self.headers
            .iter()
            .all(|(name, text)| headers.0.get(name).is_some_and(|value| equals(value, text)))
    }
}

fn equals(value: &HeaderValue, text: &str) -> bool {
    match value {
        HeaderValue::Text(own) => own == text,
        HeaderValue::Binary(bytes) => &bytes[..] == text.as_bytes(),
        HeaderValue::Bool(truth) => text.parse() == Ok(*truth),
        HeaderValue::UInt(number) => text.parse() == Ok(*number),
        HeaderValue::Int(number) => text.parse() == Ok(*number),
        HeaderValue::Float(number) => text.parse() == Ok(*number),
        HeaderValue::Nil | HeaderValue::List(_) | HeaderValue::Map(_) => false,
    }
}
