//! The source end: sets up the queue to consume from, starts and cancels the consumer, and turns
//! deliveries into the window's entries.

use std::collections::VecDeque;
use std::time::Duration;

use bellwether_amqp::{LINK_CAPABILITY, Method};
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use tokio::time::Instant;

use crate::client::{AmqpError, Connection, Delivery, Emptiness, Event};
use crate::consumer::Consumer;
use crate::dial::{Context, ensure_queue};
use crate::intake::{Action, Demand, Intake, Phase, Resize};
use crate::mirror::{Mirror, ensure_exchange, unknown_exchange};
use crate::prefetch::Prefetch;
use crate::rewrite::Rewrite;
use crate::stream::Bookmark;
use crate::window::{Entry, Position, Stage, Window};
use crate::{Kind, Uri};

/// Requests that are sent without waiting for their replies.
const REQUESTS_MAX: usize = 64;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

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
    pub intake: Intake,
    /// Bounded by twice the local exchange's bindings.
    requests: VecDeque<Method>,
    unanswered: usize,
    count_at: Instant,
    mirror: Option<Mirror>,
    rewrite: Rewrite,
    /// The next delivery's position.
    position: Option<Position>,
    /// The position behind the last delivery from a stream.
    read_to: Option<Bookmark>,
    /// It is a stream with a cursor for the shovel, which has stored no position yet.
    lacks_bookmark: bool,
    has_reported_gap: bool,
    /// The broker has cancelled the consumer, as it does when the queue is deleted.
    pub was_cancelled: bool,
}

impl Source {
    /// Connects. `identify`, `seek` and `adapt` must follow, in this order.
    pub async fn open(
        cx: &Context<'_>,
        source_uri: &Uri,
        target_uri: &Uri,
        targets_bellwether: bool,
    ) -> Result<Source, AmqpError> {
        let mut connection = cx.connect(source_uri).await?;
        let consumer = Consumer::of(cx);
        let marker_check = match &cx.link.kind {
            Kind::Exchange(federated) => ensure_exchange(cx, &mut connection, federated).await?,
            Kind::Shovel(_) | Kind::Queue(_) => None,
        };
        let backlog = ensure_queue(&mut connection, &consumer.queue).await?;
        let upstream = connection.server.cluster_name().unwrap_or_default();
        let rewrite = Rewrite::new(cx, source_uri, target_uri, upstream, targets_bellwether);
        Ok(Source {
            rewrite,
            connection,
            is_native: false,
            needs_stream_offset: false,
            backlog,
            is_ready: false,
            has_marker: marker_check.is_some(),
            marker_check,
            consumer,
            intake: Intake::default(),
            requests: VecDeque::new(),
            unanswered: 0,
            count_at: Instant::now() + COUNT_INTERVAL,
            mirror: None,
            position: None,
            read_to: None,
            lacks_bookmark: false,
            has_reported_gap: false,
            was_cancelled: false,
        })
    }

    /// Finds out what kind of queue it is. A shovel that has lost its cursor in a stream continues
    /// at `bookmark`: after a restore, or in a replaced stream.
    pub async fn identify(
        &mut self,
        cx: &Context<'_>,
        bookmark: Option<Bookmark>,
    ) -> Result<(), AmqpError> {
        let connection = &mut self.connection;
        // All probes precede `link.select`, after which they would read with the link's cursor.
        let is_stream = matches!(cx.link.kind, Kind::Shovel(_))
            && cx.link.source_exchange().is_none()
            && self.consumer.probe(connection, self.backlog).is_stream().await?;
        if cx.link.copy_id().is_none() && connection.server.has_capability(LINK_CAPABILITY) {
            if is_stream && let Some(bookmark) = bookmark {
                self.consumer.start_at(connection, bookmark).await?;
            }
            self.is_native = cx.select_link(connection).await?;
        }
        self.needs_stream_offset = is_stream && !self.is_native;
        self.lacks_bookmark =
            is_stream && self.is_native && bookmark.is_none() && !self.consumer.starts_at_offset();
        Ok(())
    }

    /// Makes sure that `backlog` is no false 0, with which a shovel would finish at once.
    pub async fn check_backlog(&mut self) -> Result<(), AmqpError> {
        if self.backlog > 0 || self.needs_stream_offset {
            return Ok(());
        }
        let queue = &self.consumer.queue.name;
        match self.connection.check_empty(queue).await? {
            Emptiness::Empty => {}
            // The next connection counts again.
            Emptiness::NotEmpty(_) => {
                return Err(AmqpError::Lost("it counted 0 in a queue with messages".to_owned()));
            }
            // The refusal has passed through the queue's log, so the queue has a leader now.
            Emptiness::Unknown => self.backlog = self.connection.counts(queue).await?.messages,
        }
        Ok(())
    }

    /// Continues a stream without a cursor at `bookmark`, or without one starts as the definition
    /// says. Returns the position for the next connection.
    pub async fn seek(
        &mut self,
        cx: &Context<'_>,
        bookmark: Option<Bookmark>,
    ) -> Result<Option<Bookmark>, AmqpError> {
        if !self.needs_stream_offset {
            return Ok(bookmark);
        }
        let bookmark = match bookmark {
            Some(at) => Some(self.consumer.start_at(&mut self.connection, at).await?),
            None => self.consumer.probe(&mut self.connection, self.backlog).pin_start().await?,
        };
        if cx.link.copy_id().is_some() {
            self.is_native = cx.select_link(&mut self.connection).await?;
        }
        Ok(bookmark)
    }

    /// Chooses the consumer's terms, once both ends are known.
    pub fn adapt(&mut self, cx: &Context<'_>, is_target_native: bool) {
        self.consumer.adapt(cx, self.is_native, is_target_native);
        self.intake.resize = match self.is_native {
            true => Resize::InPlace,
            false if self.consumer.exclusive || self.needs_stream_offset => Resize::Restart,
            false => Resize::Overlap,
        };
    }

    /// Whether no more messages arrive.
    pub fn is_closed(&self) -> bool {
        self.intake.phase() == Phase::Closed
    }

    /// Whether a lost connection brings its messages closer to a delivery limit.
    pub fn counts_deliveries(&self) -> bool {
        !self.is_native && !self.needs_stream_offset
    }

    /// Whether the shovel's cursor exists, and is the only record of where the shovel started.
    pub fn has_only_cursor(&self) -> bool {
        self.lacks_bookmark && self.intake.phase() == Phase::Open
    }

    pub fn is_auto_delete(&self) -> bool {
        self.consumer.queue.auto_delete
    }

    pub fn prefetch_max(&self) -> u16 {
        self.consumer.prefetch
    }

    /// Reads on without keeping the messages. They are requeued once the link has memory again.
    pub fn start_discarding(&mut self) {
        self.intake.start_discarding();
        self.connection.body_bytes_max = 0;
    }

    /// Adjusts the consumer to the demand, and sends the waiting acks and requests.
    pub fn regulate(&mut self, cx: &Context<'_>, mut demand: Demand, prefetch: &mut Prefetch) {
        let max = self.consumer.prefetch;
        demand.limit = demand.limit.min(max);
        demand.is_drained &= !self.connection.is_receiving();
        // A restart lets another runner in, which must not find the bindings half made.
        demand.is_drained &= self.requests.is_empty() || self.is_closed();
        if let Some(action) = self.intake.next_action(demand, Instant::now()) {
            self.perform(cx, action, prefetch);
        }
        self.send_ack();
        while self.intake.phase() == Phase::Open
            && self.unanswered < REQUESTS_MAX
            && let Some(request) = self.requests.pop_front()
        {
            self.request(&request);
        }
        self.is_ready |= self.unanswered == 0;
    }

    fn perform(&mut self, cx: &Context<'_>, action: Action, prefetch: &mut Prefetch) {
        let is_interim = self.intake.is_interim();
        match action {
            Action::Start => self.start_consumer(),
            Action::Cancel => self.request(&self.consumer.cancel(is_interim)),
            Action::SetPrefetch => self.request_prefetch(),
            Action::Replace => {
                self.request_prefetch();
                self.request(&self.consumer.consume(is_interim));
                self.request(&self.consumer.cancel(!is_interim));
            }
            Action::Requeue { tags, bytes_max } => {
                let messages = tags.end - tags.start;
                tracing::info!(messages, "a link requeues messages that did not fit in memory");
                prefetch.requeued(messages, bytes_max, cx.host.share_bytes());
                self.connection.body_bytes_max = MESSAGE_BYTES_MAX;
                // RabbitMQ does not keep the order in one nack for several consumers' messages.
                for delivery_tag in tags {
                    self.connection.send(&Method::BasicNack {
                        delivery_tag,
                        multiple: false,
                        requeue: true,
                    });
                }
            }
        }
    }

    fn request_prefetch(&mut self) {
        let prefetch_count = self.intake.prefetch();
        self.request(&Method::BasicQos { prefetch_size: 0, prefetch_count, global: false });
    }

    fn start_consumer(&mut self) {
        if let Some(bookmark) = self.read_to {
            self.consumer.continue_at(bookmark);
        }
        self.request_prefetch();
        // Only a native source lets a consumer wait for another runner. RabbitMQ could fill the
        // window before it answers a check that comes second.
        let consume = self.consumer.consume(self.intake.is_interim());
        if self.is_native {
            self.request(&consume);
            self.request_marker_check();
        } else {
            self.request_marker_check();
            self.request(&consume);
        }
    }

    fn request_marker_check(&mut self) {
        if let Some(check) = self.marker_check.clone() {
            self.request(&check);
        }
    }

    pub fn tick(&mut self, cx: &Context<'_>, now: Instant) {
        if self.intake.phase() == Phase::Open {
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
        self.intake.finish_up_to(delivery_tag);
        self.send_ack();
    }

    /// Sends the acks that are held back.
    pub fn release_acks(&mut self) {
        self.intake.release_acks();
        self.send_ack();
    }

    fn send_ack(&mut self) {
        if let Some(delivery_tag) = self.intake.take_ack() {
            self.connection.send(&Method::BasicAck { delivery_tag, multiple: true });
        }
    }

    /// Acks finished messages behind an unfinished one, and waits until the source has all acks.
    pub async fn close_channel(&mut self, window: &Window) -> Result<(), AmqpError> {
        self.release_acks();
        for entry in window.entries() {
            let delivery_tag = entry.message.tag;
            if entry.is_finished() && delivery_tag > self.intake.acked() {
                self.connection.send(&Method::BasicAck { delivery_tag, multiple: false });
            }
        }
        self.connection.close_channel().await
    }

    pub fn handle(&mut self, cx: &Context<'_>, event: Event) -> Result<Option<Entry>, AmqpError> {
        let method = match event {
            Event::Delivery(delivery) => {
                let is_kept = self.intake.deliver(delivery.memory_bytes());
                return Ok(is_kept.then(|| self.entry(cx, delivery)));
            }
            Event::Method(method) => method,
        };
        match method {
            Method::LinkPosition { origin, session, stored_s, id, resent } => {
                self.position =
                    Some(Position { origin: origin.into(), session, stored_s, id, resent });
                return Ok(None);
            }
            Method::BasicCancel { .. } => {
                self.was_cancelled = true;
                return Err(AmqpError::Lost("the consumer was cancelled".to_owned()));
            }
            _ if self.unanswered == 0 => return Err(AmqpError::unexpected(&method)),
            Method::BasicConsumeOk { .. } => {
                self.intake.consumer_started();
                self.start_mirror(cx);
                let is_covered = self.mirror.is_some() || self.has_marker;
                if !is_covered && cx.link.source_exchange().is_some() {
                    return Err(unknown_exchange());
                }
            }
            Method::ExchangeDeclareOk => self.marker_check = None,
            Method::BasicCancelOk { .. } => self.intake.consumer_cancelled(),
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
        self.check_gap(cx, bookmark);
        self.read_to = bookmark;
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

    /// A gap is no reason to stop, because every stored offset leaves one in RabbitMQ.
    fn check_gap(&mut self, cx: &Context<'_>, bookmark: Option<Bookmark>) {
        let (Some(before), Some(after)) = (self.read_to, bookmark) else { return };
        let has_gap = after.next.saturating_sub(before.next) > 1;
        if has_gap && !self.is_native && !std::mem::replace(&mut self.has_reported_gap, true) {
            tracing::warn!(
                link = cx.identity,
                offset = before.next,
                "the source stream skips offsets; if it has compressed batches, copy it with migrate"
            );
        }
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
