//! The publishers of a connection: converts and admits their messages, and writes the confirms.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_admission::{AddressPermit, MessageOutline, Refusal};
use bellwether_amqp10::message::{Imported, verbatim};
use bellwether_frontends_common::errors::queue_name;
use bellwether_frontends_common::topology::Client;
use bellwether_frontends_common::{Connection, Message, OwnPublisher, Route};
use bellwether_protocol::client::stats::StreamPublisherStats;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::publishing_ids::PublisherName;
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_stream::{Batch, Code, Entry, Error, Published, ServerFrame};
use bytes::{Bytes, BytesMut};

use crate::failure::{Failure, code_of};
use crate::passes::Passes;
use crate::reader::Waker;
use crate::streams::{Stream, shortened};
use crate::unconfirmed::Unconfirmed;

/// The work after which the session checks its budget and lets other tasks run. Work is measured in
/// stored bytes, to which each message and each decompression adds a fixed amount.
const WORK_MAX: usize = 1024 * 1024;
const MESSAGE_WORK: usize = 64;
const BATCH_WORK: usize = 16 * 1024;

/// The most bytes that a batch is decompressed to on a thread that serves other connections.
const INLINE_BATCH_BYTES_MAX: usize = 256 * 1024;

/// The most bytes that surround a message's headers and body when it is stored.
const MESSAGE_OVERHEAD_BYTES: usize = 20;

/// The size of a `PublishError` without ids, and of each id in it. A `Confirm` is smaller.
const ANSWER_FRAME_BYTES: usize = 13;
const ANSWER_BYTES: usize = 10;

/// How long the messages for an unavailable stream may keep their connection from being read.
const BLOCKING_MAX: Duration = Duration::from_secs(10);

pub struct Publishers {
    by_id: BTreeMap<u8, Publisher>,
    /// `None` until a publisher is declared.
    outbound: Option<Box<OwnPublisher>>,
    declared: u64,
    ids_per_frame: usize,
    /// The work since the last [`Publishers::advance`].
    work: usize,
}

struct Publisher {
    /// Unlike its id, this is never reused, so a late confirm cannot reach a successor.
    sender: u64,
    stream: Stream,
    /// `None` without a name.
    passes: Option<Passes>,
    route: Arc<Route>,
    unconfirmed: Unconfirmed,
    stats: StreamPublisherStats,
}

/// A publisher whose stream has been found.
pub struct Declaration {
    stream: Stream,
    permit: AddressPermit,
    passes: Option<Passes>,
    stats: StreamPublisherStats,
}

/// An entry that must be decompressed and published before the rest of its frame.
pub struct LargeBatch {
    pub id: u64,
    pub filter_value: String,
    pub batch: Batch,
}

/// The answers to one publisher that have not been written.
#[derive(Default)]
struct Answers {
    confirmed: Vec<u64>,
    refused: Vec<(u64, Code)>,
}

impl Declaration {
    pub async fn load(
        client: Client,
        (id, name): (u8, String),
        stream: String,
        waker: Waker,
    ) -> Result<Declaration, Failure> {
        let permit = client.admission.stream(&queue_name(&stream)?)?;
        let stream = Stream::find(&client, &stream).await?;
        let mut passes = None;
        if !name.is_empty() {
            passes = Some(Passes::load(&client, stream.id, PublisherName::of(&name), waker).await?);
        }
        let mut stats = StreamPublisherStats::new(id, stream.name.clone());
        stats.name = shortened(&name);
        Ok(Declaration { stream, permit, passes, stats })
    }
}

impl Publishers {
    pub fn new(frame_max: usize) -> Publishers {
        let ids_per_frame = (frame_max.saturating_sub(ANSWER_FRAME_BYTES) / ANSWER_BYTES).max(1);
        Publishers { by_id: BTreeMap::new(), outbound: None, declared: 0, ids_per_frame, work: 0 }
    }

    pub fn declare(
        &mut self,
        Declaration { stream, permit, passes, stats }: Declaration,
        connection: &Connection,
    ) -> Result<(), Failure> {
        let (id, name) = (stats.id, passes.as_ref().map(Passes::name));
        let is_namesake = |other: &Publisher| {
            name.is_some()
                && other.passes.as_ref().map(Passes::name) == name
                && other.stream.id == stream.id
        };
        if self.by_id.contains_key(&id) || self.by_id.values().any(is_namesake) {
            let text = "the connection already has a publisher with this id or name";
            return Err(Failure::refused(Code::PRECONDITION_FAILED, text));
        }
        let client = &connection.client;
        client.admission.one_more_producer(self.by_id.len())?;
        let key = RoutingKey::new(stream.name.as_str())?;
        let route = Arc::new(Route::new(permit, ExchangeName::default(), key, vec![stream.id]));
        self.outbound.get_or_insert_with(|| Box::new(OwnPublisher::new(&client.service)));
        if let Some(registration) = connection.registration() {
            registration.published_to(&route.queues);
        }
        self.declared += 1;
        let (sender, unconfirmed) = (self.declared, Unconfirmed::default());
        self.by_id.insert(id, Publisher { sender, stream, passes, route, unconfirmed, stats });
        Ok(())
    }

    /// Its messages are still stored, but no longer confirmed.
    pub fn delete(&mut self, id: u8) -> Result<(), Failure> {
        let unknown = || Failure::refused(Code::NO_PUBLISHER, format!("no publisher has id {id}"));
        self.by_id.remove(&id).map(drop).ok_or_else(unknown)
    }

    /// Whether [`Publishers::advance`] must be called before more is published.
    pub fn needs_pause(&self) -> bool {
        self.work >= WORK_MAX
    }

    /// Publishes `entries` until they end, a pause is needed or one is a large compressed batch.
    pub fn publish(
        &mut self,
        publisher_id: u8,
        entries: &mut impl Iterator<Item = Published>,
        connection: &mut Connection,
    ) -> Result<Option<LargeBatch>, Error> {
        let mut large = None;
        let mut answers = Answers::default();
        let mut target = self.by_id.get_mut(&publisher_id).zip(self.outbound.as_deref_mut());
        if let Some((publisher, _)) = &mut target {
            publisher.follow_policy(&connection.client);
        }
        while self.work < WORK_MAX
            && let Some(Published { id, filter_value, entry }) = entries.next()
        {
            let Some((publisher, outbound)) = &mut target else {
                self.work += MESSAGE_WORK;
                answers.add(id, Code::NO_PUBLISHER);
                continue;
            };
            let messages: &[Imported] = match entry {
                Entry::Message(payload) => &[verbatim::import(payload, &filter_value)],
                Entry::Batch(batch) => {
                    self.work += BATCH_WORK;
                    let Some(plain) = batch.decompress_within(INLINE_BATCH_BYTES_MAX)? else {
                        large = Some(LargeBatch { id, filter_value, batch });
                        break;
                    };
                    &import_batch(&plain, &filter_value)?
                }
            };
            publisher.stats.published += 1;
            self.work += messages.iter().map(|one| MESSAGE_WORK + stored_bytes(one)).sum::<usize>();
            if messages.is_empty() {
                answers.add(id, Code::OK);
            } else if let Err(Refusal { error, .. }) =
                publisher.publish(id, messages, outbound, connection)
            {
                connection.client.service.metrics.refused_messages.add(messages.len() as u64);
                connection.log_refusal(&error.message);
                answers.add(id, code_of(&error));
            }
        }
        if let Some((publisher, _)) = target {
            answers.count(&mut publisher.stats);
        }
        answers.write(publisher_id, self.ids_per_frame, &mut connection.output);
        Ok(large)
    }

    /// Sends what is due and writes the answers. Returns the streams whose publishers must end.
    pub fn advance(&mut self, connection: &mut Connection) -> Result<Vec<Stream>, Failure> {
        self.work = 0;
        let mut ended = self.give_up_blocking(connection);
        let Some(outbound) = &mut self.outbound else { return Ok(ended) };
        let answered = outbound.pump(connection);
        let mut refusals = answered.iter().filter_map(|range| range.refusal.as_ref());
        // A client that is still there resends on its next connection, in order.
        if let Some(fenced) = refusals.find(|error| error.code == ErrorCode::InUse) {
            return Err(Failure::Interrupted(fenced.message.clone()));
        }
        for (id, publisher) in &mut self.by_id {
            // This follows the pump, which refuses nothing for a deleted stream.
            if connection.client.service.catalog.leader(publisher.stream.id) == Leadership::Deleted
            {
                ended.push(publisher.stream.clone());
                continue;
            }
            let mut answers = Answers::default();
            for range in answered.iter().filter(|range| range.sender == publisher.sender) {
                let code = range.refusal.as_ref().map_or(Code::OK, code_of);
                let numbers = range.numbers.clone();
                publisher.unconfirmed.answer(numbers, code, |id, code| answers.add(id, code));
            }
            answers.count(&mut publisher.stats);
            answers.write(*id, self.ids_per_frame, &mut connection.output);
            if let Some(passes) = &mut publisher.passes {
                passes.advance(connection.empty_reads(), &publisher.unconfirmed);
            }
        }
        outbound.check_leaders_reachable().map_err(|reason| Failure::Interrupted(reason.text))?;
        Ok(ended)
    }

    /// Whether [`Publishers::advance`] must be called again soon, even without an event.
    pub fn awaits_empty_read(&self) -> bool {
        self.by_id.values().filter_map(|one| one.passes.as_ref()).any(Passes::awaits_empty_read)
    }

    pub fn stats(&self) -> Vec<StreamPublisherStats> {
        self.by_id.values().map(|publisher| publisher.stats.clone()).collect()
    }

    /// Refuses the messages for streams without a leader once they have used up the connection's
    /// budget, so that its other streams go on. Returns those streams.
    fn give_up_blocking(&mut self, connection: &Connection) -> Vec<Stream> {
        let Some(outbound) = self.outbound.as_mut().filter(|_| connection.is_blocked()) else {
            return Vec::new();
        };
        let stalled = outbound.give_up_stalled(connection.now, BLOCKING_MAX);
        self.streams().filter(|stream| stalled.contains(&stream.id)).cloned().collect()
    }

    /// Removes the publishers of a stream, and returns whether there were any. Their unconfirmed
    /// messages may have been stored and read (G11).
    pub fn end(&mut self, stream: QueueId, output: &mut BytesMut) -> bool {
        let before = self.by_id.len();
        for (id, publisher) in std::mem::take(&mut self.by_id) {
            if publisher.stream.id != stream {
                self.by_id.insert(id, publisher);
                continue;
            }
            let refused = publisher.unconfirmed.into_ids().map(|id| (id, Code::INTERNAL_ERROR));
            let answers = Answers { confirmed: Vec::new(), refused: refused.collect() };
            answers.write(id, self.ids_per_frame, output);
        }
        self.by_id.len() < before
    }

    pub fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.by_id.values().map(|publisher| &publisher.stream)
    }

    /// Waits until [`Publishers::advance`] has work. Cancel-safe.
    pub async fn progress(&mut self) {
        match &mut self.outbound {
            Some(outbound) => outbound.progress().await,
            None => std::future::pending().await,
        }
    }

    /// Sends the last messages of a closing connection, ahead of those of the client's next one.
    pub fn flush(&mut self, connection: &mut Connection) {
        if let Some(outbound) = &mut self.outbound {
            outbound.pump(connection);
        }
    }

    /// Stores what a closed connection has published.
    pub async fn finish(&mut self, connection: &mut Connection) {
        if let Some(outbound) = &mut self.outbound {
            outbound.finish(connection).await;
        }
    }
}

impl Publisher {
    /// A policy can turn the stream's deduplication by key on or off at any time.
    fn follow_policy(&mut self, client: &Client) {
        let deduplicating = client.deduplicating(&self.route.queues);
        if deduplicating != self.route.deduplicating {
            Arc::make_mut(&mut self.route).deduplicating = deduplicating;
        }
    }

    /// Publishes all messages of an entry, or none.
    fn publish(
        &mut self,
        id: u64,
        messages: &[Imported],
        outbound: &mut OwnPublisher,
        connection: &Connection,
    ) -> Result<(), Refusal> {
        let admission = &connection.client.admission;
        let admit = |one: &Imported| {
            let outline = MessageOutline {
                headers: one.headers.as_ref(),
                user_id: one.user_id.as_ref(),
                body_bytes: one.body.len() as u64,
            };
            admission.message(outline, &self.route.queues)
        };
        let permit = admit(&messages[0])?;
        for message in &messages[1..] {
            admit(message)?;
        }
        if messages.len() > 1 {
            // A batch is stored in one record, so the size limit of a message applies to it.
            let body_bytes = messages.iter().map(stored_bytes).sum::<usize>() as u64;
            admission.message(MessageOutline { headers: None, user_id: None, body_bytes }, &[])?;
        }
        // The messages of an entry share a record, so one retry among them spares all.
        let is_retry =
            |one: &Imported| connection.client.is_retry(&self.route, one.headers.as_deref());
        let retrying = messages.iter().any(is_retry).then(|| Arc::new(self.route.retrying()));
        let route = retrying.as_ref().unwrap_or(&self.route);
        let numbers = self.unconfirmed.push(id, messages.len());
        for (number, one) in numbers.clone().zip(messages) {
            let marked = connection.client.inbox_budget.recall_marks(one.headers.as_deref());
            let headers = marked.as_deref().or(one.headers.as_deref());
            let message = Message { headers, properties: one.properties, body: &one.body, permit };
            let continues = number > numbers.start;
            let id = self.passes.as_ref().map(|passes| passes.id(id, continues));
            outbound.publish(connection.now, (self.sender, number), route, &message, id);
        }
        Ok(())
    }
}

impl Answers {
    fn add(&mut self, id: u64, code: Code) {
        if code == Code::OK { self.confirmed.push(id) } else { self.refused.push((id, code)) }
    }

    fn count(&self, stats: &mut StreamPublisherStats) {
        stats.confirmed += self.confirmed.len() as u64;
        stats.refused += self.refused.len() as u64;
    }

    fn write(self, publisher: u8, ids_per_frame: usize, output: &mut BytesMut) {
        for ids in self.confirmed.chunks(ids_per_frame) {
            ServerFrame::Confirm { publisher, ids: ids.to_vec() }.encode(output);
        }
        for errors in self.refused.chunks(ids_per_frame) {
            ServerFrame::PublishError { publisher, errors: errors.to_vec() }.encode(output);
        }
    }
}

/// Each message gets a copy of the filter value, so the result needs a limit of its own.
fn import_batch(batch: &Batch, filter_value: &str) -> Result<Vec<Imported>, Error> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    for payload in batch.unpack()? {
        let message = verbatim::import(payload, filter_value);
        bytes += stored_bytes(&message);
        if bytes > MESSAGE_BYTES_MAX {
            let text = format!(
                "a batch would take more than {MESSAGE_BYTES_MAX} bytes; lower the sub-entry size"
            );
            return Err(Error::new(Code::FRAME_TOO_LARGE, text));
        }
        messages.push(message);
    }
    Ok(messages)
}

fn stored_bytes(message: &Imported) -> usize {
    MESSAGE_OVERHEAD_BYTES + message.headers.as_ref().map_or(0, Bytes::len) + message.body.len()
}
