//! Finds the copies in a target stream, which may also hold messages of publishers that have moved.
//!
//! Copies are numbered without gaps. A copy's number is its sequence number too, so a message of a
//! killed run that is committed late is not stored twice. The producer's name includes the *shift*,
//! which is the source offset minus the number. Equal sequence numbers therefore always stand for
//! the same source offset, wherever a run has resumed (guarantee G1).

use std::hash::{DefaultHasher, Hasher};

use bellwether_amqp::{Field, Table};
use bellwether_amqp10::message::copy::Origin;
use bellwether_client::admin::{BrowsedMessage, StreamReport};
use bellwether_client::{Client, HeaderValue, QueueName};
use bellwether_protocol::client::PLACEHOLDER_EXCHANGE;
use bellwether_protocol::headers::find_header;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::publishing_ids::PublisherName;
use bellwether_protocol::stream::{SOURCE_COPY_HEADER, SOURCE_OFFSET_HEADER};

use super::STREAM_OFFSET;
use crate::target::Problem;

/// The most messages that one step of the search for the last copy reads.
const SEARCH_STEP_MAX: u64 = 10_000;
const REDECLARED: &str =
    "if the stream was deleted and declared again, copy it into a new stream with --rename";
pub(super) const MORE_ROOM: &str = "Copies take more room than their originals; to keep them all, \
    copy into an empty stream with a larger size limit";

/// Identifies the copies from one stream into another. A copy that an application publishes to
/// another stream is not mistaken for one of that stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lineage(u64);

/// What identifies a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub offset: u64,
    pub source_offset: u64,
    pub number: u64,
    body_hash: u64,
}

/// How far a stream has been copied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copied {
    lineage: Lineage,
    /// The number of the next copy.
    pub next_number: u64,
    /// The source offset of the last copy, if one was found.
    pub last: Option<u64>,
    last_body_hash: Option<u64>,
    /// Retention has removed the target's start and no copy is left, so earlier copies are unknown.
    pub may_repeat: bool,
    /// The target's end when it was searched.
    searched_end: u64,
}

/// The retained messages of a target stream.
pub(super) struct Copies<'a> {
    pub client: &'a Client,
    pub stream: &'a QueueName,
    pub lineage: Lineage,
    pub report: &'a StreamReport,
}

impl Lineage {
    pub fn of(virtual_host: &str, source: &QueueName, target: &QueueName) -> Lineage {
        Lineage(PublisherName::of(&format!("{virtual_host}\0{source}\0{target}")).0 as u64)
    }

    /// The name under which every run publishes the copy `number` of the message at `offset`.
    pub fn producer(self, offset: u64, number: u64) -> String {
        format!("bellwether-migrate-{:x}-{:x}", self.0, offset.wrapping_sub(number))
    }

    fn mark_of(self, message: &BrowsedMessage) -> Option<Mark> {
        let headers = message.encoded_headers()?;
        let HeaderValue::UInt(source_offset) = find_header(headers, SOURCE_OFFSET_HEADER)? else {
            return None;
        };
        let number = match find_header(headers, SOURCE_COPY_HEADER) {
            Some(HeaderValue::Text(text)) => self.number_in(&text)?,
            Some(_) => return None,
            // Copies without this header are only in a stream that has no other messages.
            None => message.offset(),
        };
        Some(Mark {
            offset: message.offset(),
            source_offset,
            number,
            body_hash: hash_of(message.body()),
        })
    }

    fn number_in(self, header: &str) -> Option<u64> {
        let (number, lineage) = header.split_once('@')?;
        number.parse().ok().filter(|_| u64::from_str_radix(lineage, 16) == Ok(self.0))
    }
}

impl Copied {
    /// Searches the target backward for its last copy, but not what an `earlier` search covered.
    pub async fn find(
        client: &Client,
        (stream, lineage): (&QueueName, Lineage),
        earlier: Option<Copied>,
    ) -> Result<Copied, Problem> {
        let report = client.describe_stream(stream).await?;
        let earlier = earlier.filter(|earlier| earlier.searched_end <= report.end);
        let floor = earlier.map_or(0, |earlier| earlier.searched_end).max(report.first);
        let copies = Copies { client, stream, lineage, report: &report };
        let found = copies.last_from(floor).await?;
        let (next_number, last) = match (found, earlier) {
            (Some(mark), _) => (mark.number + 1, Some(mark.source_offset)),
            (None, Some(earlier)) if earlier.searched_end >= report.first => {
                (earlier.next_number, earlier.last)
            }
            (None, _) if report.first == 0 => (0, None),
            // Retention may have removed copies, whose numbers were below the end.
            (None, _) => (report.end, earlier.and_then(|earlier| earlier.last)),
        };
        let earlier_hash = earlier.filter(|it| it.last == last).and_then(|it| it.last_body_hash);
        Ok(Copied {
            lineage,
            next_number,
            last,
            last_body_hash: found.map(|mark| mark.body_hash).or(earlier_hash),
            may_repeat: last.is_none() && earlier.is_none() && report.first > 0,
            searched_end: report.end,
        })
    }

    /// Whether the target has never had a message.
    pub fn is_target_unused(self) -> bool {
        self.searched_end == 0
    }

    /// Notes that the unused target now begins at `first`, which is not the work of its retention.
    pub fn skip_to(&mut self, first: u64) {
        self.searched_end = first;
    }

    /// Whether the last copy, if it was found, has another body than `body`.
    pub fn last_differs_from(self, body: &[u8]) -> bool {
        self.last_body_hash.is_some_and(|hash| hash != hash_of(body))
    }

    /// The source has another message at the offset of the last copy.
    pub fn differs_at(last: u64) -> Problem {
        Problem::Fatal(format!(
            "the source's message at offset {last} is not the one that was copied from there; \
             {REDECLARED}"
        ))
    }

    /// The source has nothing from the offset of the last copy on.
    pub fn ends_before(last: u64) -> Problem {
        Problem::Fatal(format!(
            "offset {last} was copied earlier, but the source now ends before it; {REDECLARED}"
        ))
    }

    /// The origin of the message at `offset`, which follows `earlier` other new copies.
    pub fn origin(self, earlier: u64, offset: u64) -> Origin {
        Origin { offset, copy: format!("{}@{:x}", self.next_number + earlier, self.lineage.0) }
    }

    /// The arguments of an AMQP consumer that reads the last copied message and the rest.
    pub fn consumer_arguments(self) -> Table {
        let next = self.last.map(|last| Field::I64(last.cast_signed()));
        [(STREAM_OFFSET, next.unwrap_or_else(|| Field::text("first")))].into_iter().collect()
    }
}

impl Copies<'_> {
    pub async fn last_from(&self, floor: u64) -> Result<Option<Mark>, Problem> {
        let (mut end, mut step) = (self.report.end, 1);
        while end > floor {
            let start = end.saturating_sub(step).max(floor);
            if let Some(mark) = self.last_within(start, end).await? {
                return Ok(Some(mark));
            }
            (end, step) = (start, (10 * step).min(SEARCH_STEP_MAX));
        }
        Ok(None)
    }

    async fn last_within(&self, start: u64, end: u64) -> Result<Option<Mark>, Problem> {
        let browser = self.client.browse(self.stream)?.starting_at(start);
        let mut browser = browser.page_messages((end - start) as u32);
        let mut last = None;
        while browser.next_offset() < end
            && let Some(page) = browser.next_page().await?
        {
            let mut within = page.iter().rev().filter(|message| message.offset() < end);
            last = within.find_map(|message| self.lineage.mark_of(message)).or(last);
        }
        Ok(last)
    }

    pub async fn mark_at(&self, offset: u64) -> Result<Option<Mark>, Problem> {
        let message = self.client.peek(self.stream, Offset(offset)).await?;
        Ok(message.and_then(|message| self.lineage.mark_of(&message)))
    }

    /// The offset of the first message that a consumer has not read, if it has read the source up
    /// to `source_offset`. That is a later copy, or a message that was published to the target.
    pub async fn first_unread(&self, source_offset: u64) -> Result<u64, Problem> {
        let (mut low, mut high) = (self.report.first, self.report.end);
        let Some(first) = self.mark_at(low).await? else { return Ok(low) };
        while low < high {
            let middle = low + (high - low) / 2;
            // The numbers fall behind the offsets after any message that is no copy.
            let number = first.number + (middle - self.report.first);
            let is_read = |mark: Mark| mark.number == number && mark.source_offset <= source_offset;
            match self.mark_at(middle).await?.is_some_and(is_read) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        Ok(low)
    }

    /// The copies from the offset `start` on that were at or before `source_offset`.
    pub async fn count_read(&self, start: u64, source_offset: u64) -> Result<u64, Problem> {
        let mut browser = self.client.browse(self.stream)?.starting_at(start);
        let mut count = 0;
        while browser.next_offset() < self.report.end
            && let Some(page) = browser.next_page().await?
        {
            let messages = page.iter().filter(|it| it.exchange() != PLACEHOLDER_EXCHANGE);
            for mark in messages.filter_map(|message| self.lineage.mark_of(message)) {
                // A consumer that has read nothing has stored -1.
                if mark.source_offset >= source_offset.wrapping_add(1) {
                    return Ok(count);
                }
                count += 1;
            }
        }
        Ok(count)
    }

    /// Whether retention may have removed copies that come after `source_offset`.
    pub async fn has_removed_unread(&self, source_offset: u64) -> Result<bool, Problem> {
        if self.report.first == 0 {
            return Ok(false);
        }
        let first = self.mark_at(self.report.first).await?;
        // A consumer that has read nothing has stored -1.
        Ok(first.is_none_or(|first| {
            first.number > 0 && first.source_offset > source_offset.wrapping_add(1)
        }))
    }

    /// Whether some publisher has moved to the target.
    pub async fn has_other_messages(&self) -> Result<bool, Problem> {
        Ok(self.first_unread(u64::MAX).await? < self.report.end)
    }
}

fn hash_of(body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    hasher.finish()
}
