//! One subscription: its credit, and its reader. A single active consumer has a reader only while
//! its group has activated it and it has chosen an offset.

use bellwether_cluster::relay::{MemberUpdate, Membership};
use bellwether_cluster::stats::Registration;
use bellwether_frontends::common::Connection;
use bellwether_frontends::common::topology::Client;
use bellwether_protocol::client::stats::ConsumerStats;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::CursorName;
use bellwether_protocol::stream::{ReadTerms, StreamPosition};
use bellwether_stream::{Code, Properties};

use crate::committed::Committed;
use crate::failure::Failure;
use crate::reader::{Reader, Waker};
use crate::streams::Stream;

/// What a client asks for in `Subscribe`.
pub struct Options {
    pub stream: String,
    pub start: StreamPosition,
    pub credit: u16,
    pub properties: Properties,
    pub wants_committed: bool,
}

pub struct Subscription {
    stream: Stream,
    terms: ReadTerms,
    /// The chunks that may be sent.
    credit: u32,
    reader: Option<Reader>,
    committed: Option<Committed>,
    membership: Option<Membership>,
    /// The correlation id of an unanswered `ConsumerUpdate`, and whether that activates.
    update: Option<(u32, bool)>,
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
        Ok(terms)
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
        let committed = match options.wants_committed {
            true => Some(Committed::load(client.clone(), stream.clone()).await?),
            false => None,
        };
        let (membership, reader) = match options.group()? {
            Some(name) => (Some(client.join_group(stream.key(), name, waker).await?), None),
            None => {
                (None, Some(Reader::attach(client, stream.clone(), terms.clone(), waker).await?))
            }
        };
        let credit = options.credit.into();
        Ok(Subscription { stream, terms, credit, reader, committed, membership, update: None })
    }

    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    pub fn add_credit(&mut self, chunks: u16) {
        self.credit = self.credit.saturating_add(chunks.into());
    }

    /// If the client must be sent a `ConsumerUpdate` under `correlation`, whether that activates.
    pub fn begin_update(&mut self, correlation: u32) -> Option<bool> {
        let membership = self.membership.as_mut().filter(|_| self.update.is_none())?;
        let is_active = matches!(membership.poll()?, MemberUpdate::Activate);
        self.reader = None;
        self.update = Some((correlation, is_active));
        Some(is_active)
    }

    pub fn awaits(&self, correlation: u32) -> bool {
        self.update.is_some_and(|(awaited, _)| awaited == correlation)
    }

    /// The terms of the reader that an activation needs, from the client's answer.
    pub fn terms_after_update(&self, start: Option<StreamPosition>) -> Option<ReadTerms> {
        let (_, is_active) = self.update?;
        let start = start.unwrap_or(self.terms.start);
        is_active.then(|| ReadTerms { start, ..self.terms.clone() })
    }

    /// Completes an activation with its reader, or a deactivation without one.
    pub fn finish_update(&mut self, reader: Option<Reader>) {
        if let Some(membership) = self.membership.as_mut().filter(|_| reader.is_none()) {
            membership.deactivated();
        }
        self.update = None;
        self.reader = reader;
    }

    /// Writes the next chunk, and returns whether there was one.
    pub fn deliver(&mut self, id: u8, frame_max: usize, connection: &mut Connection) -> bool {
        let Some(reader) = &mut self.reader else { return false };
        if self.credit == 0 || self.membership.as_ref().is_some_and(|it| !it.may_deliver()) {
            return false;
        }
        let committed = self.committed.as_mut().map(Committed::offset);
        if !reader.deliver(id, committed, frame_max, connection) {
            return false;
        }
        self.credit -= 1;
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
        row.ack_required = false;
        row.unacked = Some(0);
        row
    }
}
