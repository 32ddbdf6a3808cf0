//! One subscription: its credit, and its reader. A single active consumer has a reader only while
//! its group has activated it and it has chosen an offset.

use std::time::{Duration, Instant};

use bellwether_cluster::relay::{MemberUpdate, Membership};
use bellwether_cluster::stats::Registration;
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::topology::Client;
use bellwether_protocol::client::StreamReport;
use bellwether_protocol::client::stats::{ConsumerStats, StreamSubscriptionStats};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::CursorName;
use bellwether_protocol::stream::{ReadTerms, StreamPosition, UNKNOWN_FILTER_VALUE};
use bellwether_stream::{Code, Properties};
use futures::future::BoxFuture;

use crate::committed::Committed;
use crate::failure::Failure;
use crate::reader::{Reader, Waker};
use crate::streams::{Stream, shortened};

/// The most properties in a subscription's statistics.
const SHOWN_PROPERTIES_MAX: usize = 16;

/// How long a client may take to answer a `ConsumerUpdate`, as on RabbitMQ. Its group waits.
pub const UPDATE_TIMEOUT: Duration = Duration::from_mins(1);

/// What a client asks for in `Subscribe`.
pub struct Options {
    pub id: u8,
    pub stream: String,
    pub start: StreamPosition,
    pub credit: u16,
    pub properties: Properties,
    pub wants_committed: bool,
}

pub struct Subscription {
    stream: Stream,
    terms: ReadTerms,
    /// The name under which its client stores offsets.
    name: Option<CursorName>,
    /// Holds its credit too.
    stats: StreamSubscriptionStats,
    reader: Option<Reader>,
    committed: Option<Committed>,
    membership: Option<Membership>,
    /// The correlation id of a `ConsumerUpdate` that is not complete, and what it waits for.
    update: Option<(u32, Update)>,
    /// When the client must have answered that update.
    answer_deadline: Option<Instant>,
}

#[derive(Clone, Copy)]
enum Update {
    Activation,
    Deactivation,
    /// The client has answered an activation.
    Reader,
}

impl Options {
    fn property(&self, name: &str) -> Option<&str> {
        self.properties.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Python's clients write `True`.
    fn flag(&self, name: &str) -> bool {
        self.property(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn terms(&self) -> Result<ReadTerms, Failure> {
        let mut terms =
            ReadTerms { reader: rand::random(), start: self.start, ..Default::default() };
        let filters = self.properties.iter().filter(|(key, _)| key.starts_with("filter."));
        terms.filter.values = filters.map(|(_, value)| value.clone()).collect();
        terms.filter.match_unfiltered = self.flag("match-unfiltered");
        terms.filter.check()?;
        // This protocol's filters may deliver too much, so its clients filter again.
        if !terms.filter.values.is_empty() {
            terms.filter.values.push(UNKNOWN_FILTER_VALUE.to_owned());
        }
        Ok(terms)
    }

    fn stats(&self) -> StreamSubscriptionStats {
        let mut stats = StreamSubscriptionStats::new(self.id);
        let shown = self.properties.iter().take(SHOWN_PROPERTIES_MAX);
        stats.properties = shown.map(|(key, value)| (shortened(key), shortened(value))).collect();
        stats.credit = self.credit.into();
        stats
    }

    fn group(&self) -> Result<Option<CursorName>, Failure> {
        if !self.flag("single-active-consumer") {
            return Ok(None);
        }
        let text = "a single active consumer needs the property `name`";
        let name = self.property("name");
        let name = name.ok_or_else(|| Failure::refused(Code::PRECONDITION_FAILED, text))?;
        Ok(Some(CursorName::new(name)?))
    }
}

impl Subscription {
    pub async fn open(
        client: Client,
        options: Options,
        waker: Waker,
    ) -> Result<Subscription, Failure> {
        let stream = Stream::readable(&client, &options.stream).await?;
        let terms = options.terms()?;
        let name = options.property("name").and_then(|name| CursorName::new(name).ok());
        let mut report = None;
        if options.wants_committed {
            report = Some(client.describe_stream(stream.key(), name.as_ref()).await?);
        }
        let committed = report.as_ref().map(|report| Committed::new(report.end));
        let (membership, reader) = match options.group()? {
            Some(name) => (Some(client.join_group(stream.key(), name, waker).await?), None),
            None => {
                let attach =
                    attach(client, stream.clone(), (terms.clone(), name.clone()), report, waker);
                (None, Some(attach.await?))
            }
        };
        let stats = options.stats();
        Ok(Subscription {
            stream,
            terms,
            name,
            stats,
            reader,
            committed,
            membership,
            update: None,
            answer_deadline: None,
        })
    }

    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    pub fn add_credit(&mut self, chunks: u16) {
        self.stats.credit = self.stats.credit.saturating_add(chunks.into());
    }

    /// If the client must be sent a `ConsumerUpdate` under `correlation`, whether that activates.
    pub fn begin_update(&mut self, correlation: u32, now: Instant) -> Option<bool> {
        let membership = self.membership.as_mut().filter(|_| self.update.is_none())?;
        let is_active = matches!(membership.poll()?, MemberUpdate::Activate);
        self.reader = None;
        let update = if is_active { Update::Activation } else { Update::Deactivation };
        self.update = Some((correlation, update));
        self.answer_deadline = Some(now + UPDATE_TIMEOUT);
        Some(is_active)
    }

    pub fn answer_deadline(&self) -> Option<Instant> {
        self.answer_deadline
    }

    pub fn awaits(&self, correlation: u32) -> bool {
        self.update.is_some_and(|(awaited, _)| awaited == correlation)
    }

    /// Handles the client's answer to an update. An activation needs the returned reader.
    pub fn answer_update(
        &mut self,
        client: Client,
        start: Option<StreamPosition>,
        waker: Waker,
    ) -> Option<BoxFuture<'static, Result<Reader, Failure>>> {
        self.answer_deadline = None;
        match self.update? {
            (correlation, Update::Activation) => {
                self.update = Some((correlation, Update::Reader));
                let terms =
                    ReadTerms { start: start.unwrap_or(self.terms.start), ..self.terms.clone() };
                let (stream, name) = (self.stream.clone(), self.name.clone());
                Some(Box::pin(attach(client, stream, (terms, name), None, waker)))
            }
            (_, Update::Deactivation) => {
                self.update = None;
                self.membership.as_mut()?.deactivated();
                None
            }
            (_, Update::Reader) => None,
        }
    }

    pub fn activate(&mut self, reader: Reader) {
        self.update = None;
        self.reader = Some(reader);
    }

    /// Writes the next chunk, and returns whether there was one.
    pub fn deliver(&mut self, id: u8, frame_max: usize, connection: &mut Connection) -> bool {
        let Some(reader) = &mut self.reader else { return false };
        if self.stats.credit == 0 || self.membership.as_ref().is_some_and(|it| !it.may_deliver()) {
            return false;
        }
        let committed = self.committed.as_mut().map(Committed::offset);
        let Some(offsets) = reader.deliver(id, committed, frame_max, connection) else {
            return false;
        };
        self.stats.credit -= 1;
        self.stats.consumed += offsets.end - offsets.start;
        self.stats.offset = offsets.end.checked_sub(1);
        if let Some(committed) = &mut self.committed {
            committed.refresh_if_due(&self.stream, connection);
        }
        true
    }

    pub fn ended(&self) -> Option<ErrorBody> {
        let of_reader = self.reader.as_ref().and_then(Reader::ended);
        of_reader.or_else(|| self.membership.as_ref()?.ended())
    }

    /// Its row in the list of consumers, under the tag that RabbitMQ would give it.
    pub fn row(&self, id: u8, registration: &Registration) -> ConsumerStats {
        let mut row = registration.consumer(self.stream.name.clone(), format!("stream.subid-{id}"));
        row.handle = self.reader.as_ref().and_then(Reader::handle);
        row.active = self.reader.is_some();
        row.is_single_active = row.active && self.membership.is_some();
        row.ack_required = false;
        row.unacked = Some(0);
        row.stream_subscription = Some(self.stats.clone());
        row
    }
}

/// Attaches a reader, with two corrections to its start. An offset beyond the end means the end, as
/// in RabbitMQ. And a consumer whose cursor was reset to offset 0 starts there: its client would
/// add one to any stored offset, so it was told that there is none.
async fn attach(
    client: Client,
    stream: Stream,
    (mut terms, name): (ReadTerms, Option<CursorName>),
    known: Option<StreamReport>,
    waker: Waker,
) -> Result<Reader, Failure> {
    let report = async || match known {
        Some(report) => Ok(report),
        None => client.describe_stream(stream.key(), name.as_ref()).await,
    };
    match (terms.start, &name) {
        (StreamPosition::Offset(at @ 1..), _) => {
            terms.start = StreamPosition::Offset(at.min(report().await?.end));
        }
        (StreamPosition::Next | StreamPosition::Last, Some(name)) => {
            let cursors = report().await?.cursors;
            if cursors.iter().any(|cursor| cursor.name == *name && cursor.replays) {
                terms.start = StreamPosition::First;
            }
        }
        (StreamPosition::Next | StreamPosition::Last, None)
            if client.has_queried_replay(stream.key()).await? =>
        {
            terms.start = StreamPosition::First;
        }
        _ => {}
    }
    Reader::attach(client, stream, terms, waker).await
}
