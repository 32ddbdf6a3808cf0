//! The source end: sets up the queue to consume from, starts and cancels the consumer, and turns
//! deliveries into the window's entries.

use std::collections::VecDeque;
use std::time::Duration;

use bellwether_amqp::{Field, LINK_CAPABILITY, Method, Table};
use tokio::time::Instant;

use crate::client::{AmqpError, Connection, Delivery, Event};
use crate::dial::{Context, ensure_queue};
use crate::mirror::{Mirror, ensure_exchange, unknown_exchange};
use crate::rewrite::Rewrite;
use crate::stream::{Bookmark, Probe, STREAM_OFFSET};
use crate::window::{Entry, Position, Stage, Window};
use crate::{Kind, QueueEnd, ShovelSource, Uri};

/// The default prefetch, which bounds the duplicates after a failure.
const PREFETCH: u16 = 1_000;
/// The default between native ends, where a failure repeats nothing. It fills a long round trip.
const PREFETCH_NATIVE: u16 = 16_384;
/// Requests that are sent without waiting for their replies.
const REQUESTS_MAX: usize = 64;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Intake {
    Closed,
    Opening,
    Open,
    Closing,
}

pub(crate) struct Source {
    pub connection: Connection,
    pub is_native: bool,
    /// It is a stream that does not keep the shovel's position.
    pub needs_stream_offset: bool,
    /// The queue's ready messages, as last seen.
    pub backlog: u64,
    /// The first requests are answered, so the consumer and its bindings exist.
    pub is_ready: bool,
    /// Set while the broker may lack bindings, until the source confirms that no other runner has
    /// copied any. Meanwhile no message may be routed.
    pub marker_check: Option<Method>,
    /// Whether the consumer may run before the mirror does.
    has_marker: bool,
    consumer: Consumer,
    intake: Intake,
    /// Bounded by twice the local exchange's bindings.
    requests: VecDeque<Method>,
    unanswered: usize,
    count_at: Instant,
    mirror: Option<Mirror>,
    rewrite: Rewrite,
    /// The next delivery's position.
    position: Option<Position>,
    acked: u64,
}

struct Consumer {
    queue: QueueEnd,
    tag: String,
    arguments: Table,
    prefetch: u16,
    exclusive: bool,
}

impl Source {
    /// Connects, and takes no message yet.
    pub async fn open(
        cx: &Context<'_>,
        source_uri: &Uri,
        target_uri: &Uri,
        is_target_native: bool,
    ) -> Result<Source, AmqpError> {
        let mut connection = cx.connect(source_uri).await?;
        let mut consumer = Consumer::of(cx);
        let marker_check = match &cx.link.kind {
            Kind::Exchange(federated) => ensure_exchange(cx, &mut connection, federated).await?,
            Kind::Shovel(_) | Kind::Queue(_) => None,
        };
        let backlog = ensure_queue(&mut connection, &consumer.queue).await?;
        // On a link's channel, the probe would read with the link's cursor.
        if connection.server.has_capability(LINK_CAPABILITY)
            && let Some(bookmark) = cx.host.bookmark()
            && consumer.probe(&mut connection, backlog).is_stream().await?
        {
            // This applies only if the cursor is missing: after a restore, or in a replaced stream.
            consumer.start_at(&mut connection, bookmark).await?;
        }
        let is_native = cx.select_link(&mut connection).await?;
        consumer.adapt(cx, is_native, is_target_native);
        let needs_stream_offset = !is_native
            && matches!(cx.link.kind, Kind::Shovel(_))
            && consumer.probe(&mut connection, backlog).is_stream().await?;
        let upstream = connection.server.cluster_name().unwrap_or_default();
        let rewrite = Rewrite::new(cx, source_uri, target_uri, upstream);
        Ok(Source {
            rewrite,
            connection,
            is_native,
            needs_stream_offset,
            backlog,
            is_ready: false,
            has_marker: marker_check.is_some(),
            marker_check,
            consumer,
            intake: Intake::Closed,
            requests: VecDeque::new(),
            unanswered: 0,
            count_at: Instant::now() + COUNT_INTERVAL,
            mirror: None,
            position: None,
            acked: 0,
        })
    }

    /// Continues a stream at `bookmark`, or without one starts as the definition says. Returns the
    /// position for the next connection.
    pub async fn seek(
        &mut self,
        bookmark: Option<Bookmark>,
    ) -> Result<Option<Bookmark>, AmqpError> {
        if !self.needs_stream_offset {
            return Ok(bookmark);
        }
        match bookmark {
            Some(at) => self.consumer.start_at(&mut self.connection, at).await.map(Some),
            None => self.consumer.probe(&mut self.connection, self.backlog).pin_start().await,
        }
    }

    /// Whether no more messages arrive.
    pub fn is_closed(&self) -> bool {
        self.intake == Intake::Closed
    }

    /// Whether the window may take more. The count matters if messages are acked early.
    pub fn has_room(&self, window: &Window) -> bool {
        window.entries().len() <= self.consumer.prefetch.into()
    }

    /// Consumes while more than 0 messages are `wanted`, and sends the waiting requests.
    pub fn regulate(&mut self, wanted: u64, window: &Window) {
        match self.intake {
            // A native source serves the next consumer only when the last one holds nothing.
            Intake::Closed if wanted > 0 && window.is_empty() => self.start_consumer(wanted),
            Intake::Open if wanted == 0 => {
                let consumer_tag = self.consumer.tag.clone();
                self.request(&Method::BasicCancel { consumer_tag, nowait: false });
                self.intake = Intake::Closing;
            }
            Intake::Closed | Intake::Opening | Intake::Open | Intake::Closing => {}
        }
        while self.intake == Intake::Open
            && self.unanswered < REQUESTS_MAX
            && let Some(request) = self.requests.pop_front()
        {
            self.request(&request);
        }
        self.is_ready |= self.unanswered == 0;
    }

    fn start_consumer(&mut self, wanted: u64) {
        let prefetch_count = wanted.min(self.consumer.prefetch.into()) as u16;
        self.request(&Method::BasicQos { prefetch_size: 0, prefetch_count, global: false });
        // Only a native source lets a consumer wait for another runner. RabbitMQ could fill the
        // window before it answers a check that comes second.
        let consume = self.consumer.consume();
        if self.is_native {
            self.request(&consume);
            self.request_marker_check();
        } else {
            self.request_marker_check();
            self.request(&consume);
        }
        self.intake = Intake::Opening;
    }

    fn request_marker_check(&mut self) {
        if let Some(check) = self.marker_check.clone() {
            self.request(&check);
        }
    }

    pub fn tick(&mut self, cx: &Context<'_>, now: Instant) {
        if self.intake == Intake::Open {
            self.start_mirror(cx);
        }
        if self.unanswered > 0 || !self.requests.is_empty() {
            return;
        }
        if let Some(mirror) = &mut self.mirror {
            self.requests.extend(mirror.changes(cx, now));
        }
        if now >= self.count_at {
            let queue = &self.consumer.queue.name;
            if self.is_native {
                self.connection.send(&Method::LinkInspect { queue: queue.clone() });
            } else {
                self.connection.request_counts(queue);
            }
            self.unanswered = 1;
            self.count_at = now + COUNT_INTERVAL;
        }
    }

    pub fn ack_up_to(&mut self, delivery_tag: u64) {
        if delivery_tag > self.acked {
            self.connection.send(&Method::BasicAck { delivery_tag, multiple: true });
            self.acked = delivery_tag;
        }
    }

    /// Acks finished messages behind an unfinished one, and waits until the source has all acks.
    pub async fn close_channel(&mut self, window: &Window) -> Result<(), AmqpError> {
        for entry in window.entries() {
            let delivery_tag = entry.message.tag;
            if entry.is_finished() && delivery_tag > self.acked {
                self.connection.send(&Method::BasicAck { delivery_tag, multiple: false });
            }
        }
        self.connection.close_channel().await
    }

    pub fn handle(&mut self, cx: &Context<'_>, event: Event) -> Result<Option<Entry>, AmqpError> {
        let method = match event {
            Event::Delivery(delivery) => return Ok(Some(self.entry(cx, delivery))),
            Event::Method(method) => method,
        };
        match method {
            Method::LinkPosition { origin, session, stored_s, id, resent } => {
                self.position =
                    Some(Position { origin: origin.into(), session, stored_s, id, resent });
                return Ok(None);
            }
            Method::BasicCancel { .. } => {
                return Err(AmqpError::Lost("the consumer was cancelled".to_owned()));
            }
            _ if self.unanswered == 0 => return Err(AmqpError::unexpected(&method)),
            Method::BasicConsumeOk { .. } => {
                self.intake = Intake::Open;
                self.start_mirror(cx);
                let is_covered = self.mirror.is_some() || self.has_marker;
                if !is_covered && cx.link.source_exchange().is_some() {
                    return Err(unknown_exchange());
                }
            }
            Method::ExchangeDeclareOk => self.marker_check = None,
            Method::BasicCancelOk { .. } => self.intake = Intake::Closed,
            Method::QueueDeclareOk { message_count, .. } => self.backlog = message_count.into(),
            Method::LinkInspectOk { backlog, .. } => self.backlog = backlog,
            _ => {}
        }
        self.unanswered -= 1;
        Ok(None)
    }

    /// Reads the bindings only once the consumer exists. Until then another runner can add one
    /// upstream, which an older list would remove.
    fn start_mirror(&mut self, cx: &Context<'_>) {
        if self.mirror.is_none()
            && let Some(exchange) = cx.link.source_exchange()
            && let Some((mirror, requests)) = Mirror::start(cx, exchange, self.is_native)
        {
            self.mirror = Some(mirror);
            self.requests = requests.into();
            self.marker_check = None;
        }
    }

    fn entry(&mut self, cx: &Context<'_>, mut message: Delivery) -> Entry {
        let position = self.position.clone();
        let bookmark = self.bookmark(cx, &message);
        if let Some(next) = &mut self.position {
            next.id = next.id.wrapping_add(1);
        }
        self.backlog = self.backlog.saturating_sub(1);
        let size = message.body_size;
        let max = self.connection.body_bytes_max;
        let stage = match self.rewrite.apply(cx.link, &mut message) {
            Ok(false) => Stage::Skipped,
            Ok(true) if size == message.body.len() as u64 => Stage::New,
            Ok(true) => Stage::Unsendable(format!("a message has {size} bytes; {max} are allowed")),
            Err(error) => Stage::Unsendable(format!("a message is malformed: {}", error.text)),
        };
        Entry { may_repeat: message.redelivered, message, position, bookmark, stage }
    }

    fn bookmark(&self, cx: &Context<'_>, message: &Delivery) -> Option<Bookmark> {
        if self.needs_stream_offset {
            return Bookmark::behind(message);
        }
        let position = self.position.as_ref()?;
        // Only a stream marks a first delivery as resent. Its ids are its offsets plus 1.
        let is_from_stream = position.resent && !message.redelivered;
        let is_shovel = matches!(cx.link.kind, Kind::Shovel(_));
        if !is_from_stream || !is_shovel {
            return None;
        }
        Some(Bookmark::new(position.id.cast_signed(), message))
    }

    fn request(&mut self, method: &Method) {
        self.connection.send(method);
        self.unanswered += 1;
    }
}

impl Consumer {
    fn of(cx: &Context<'_>) -> Consumer {
        let mut queue = QueueEnd { name: cx.identity.clone(), ..QueueEnd::default() };
        let mut tag = cx.identity.clone();
        let mut arguments = Table::default();
        match &cx.link.kind {
            Kind::Shovel(shovel) => {
                arguments.clone_from(&shovel.consumer_arguments);
                if let ShovelSource::Queue(named) = &shovel.from {
                    queue.clone_from(named);
                }
            }
            Kind::Exchange(federated) => queue.arguments.clone_from(&federated.buffer_arguments),
            Kind::Queue(federated) => {
                queue.name.clone_from(&federated.upstream_queue);
                queue.arguments = cx.host.queue_arguments(&federated.queue).unwrap_or_default();
                if let Some(configured) = &federated.consumer_tag
                    && !configured.is_empty()
                {
                    tag.clone_from(configured);
                }
                arguments.set("x-priority", Field::I32(-1));
            }
        }
        Consumer { queue, tag, arguments, prefetch: PREFETCH, exclusive: false }
    }

    fn adapt(&mut self, cx: &Context<'_>, is_native: bool, is_target_native: bool) {
        // A federated queue should take little more than its consumers need.
        if is_native && is_target_native && !matches!(cx.link.kind, Kind::Queue(_)) {
            self.prefetch = PREFETCH_NATIVE;
        }
        if let Some(configured) = cx.link.prefetch
            && configured > 0
        {
            self.prefetch = configured;
        }
        // A native source keeps other runners away by itself.
        self.exclusive = !is_native && cx.link.source_exchange().is_some();
        if is_native {
            self.arguments.set("x-consumer-timeout", Field::I64(0));
        }
    }

    async fn start_at(
        &mut self,
        connection: &mut Connection,
        bookmark: Bookmark,
    ) -> Result<Bookmark, AmqpError> {
        let bookmark = self.probe(connection, 0).check(bookmark).await?;
        self.arguments.set(STREAM_OFFSET, Field::I64(bookmark.next));
        Ok(bookmark)
    }

    fn probe<'a>(&'a self, connection: &'a mut Connection, backlog: u64) -> Probe<'a> {
        let start = self.arguments.get(STREAM_OFFSET);
        Probe { connection, queue: &self.queue.name, start, backlog }
    }

    fn consume(&self) -> Method {
        Method::BasicConsume {
            queue: self.queue.name.clone(),
            consumer_tag: self.tag.clone(),
            no_local: false,
            no_ack: false,
            exclusive: self.exclusive,
            nowait: false,
            arguments: self.arguments.clone(),
        }
    }
}
