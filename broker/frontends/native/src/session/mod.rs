//! The reader task of a connection: decodes frames, handles publishes and settles, and starts
//! requests. It blocks only on the socket, or on a shard's full mailbox when it hands over settles.

mod keyed;
mod linger;
mod publish;
mod relay_origin;
mod sender;
mod settle;
mod step;
mod step_routes;
mod subscribers;

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use bellwether_admission::{Admission, WayIn};
use bellwether_cluster::auth::{Access, LoginProof};
use bellwether_cluster::stats::RateMeter;
use bellwether_cluster::stats::{CountedConnection, Registration};
use bellwether_protocol::client::{
    AccountRequest, BrokerFrame, ClientFrame, Request, RequeueCause,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ConsumerHandle, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::{CodecError, FrameCodec};
use bellwether_shard::inline_task::InlineTask;
use bellwether_shard::publish::{Dispatcher, Publisher};
use bellwether_shard::shard::input::{Closing, ConsumerSettle, PublishOrigin, ShardInput};
use bellwether_telemetry::memory::Pool;
use bellwether_telemetry::memory::SHRINK_INTERVAL;
use bellwether_telemetry::memory::Uploader;
use bellwether_telemetry::overshoot::Overshoot;
use bellwether_tls::CertificateIdentity;
use bytes::BytesMut;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use publish::PublishState;
use relay_origin::RelayOrigin;
pub(super) use settle::no_such_consumer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadHalf};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Duration, timeout};
use tokio_util::codec::Decoder;
use tokio_util::sync::CancellationToken;

use super::consumer::ClientConsumer;
use super::ephemeral::EphemeralQueues;
use super::handshake::Handshake;
use super::inbox::{Inbox, InboxEvents};
use super::listing;
use super::lookups::LookupQueue;
use super::outbox::Outbox;
use super::read_limiter::ReadLimiter;
use super::stop_notice::StopHold;
use super::writer::Writer;
use super::{LINGER, Service, shutting_down};

/// Read buffer size of a busy connection: a full window of small messages fits in one read.
const READ_BYTES: usize = 64 * 1024;

/// Read buffer size until a connection first fills it. Small, because there may be 10,000 idle
/// connections.
const READ_BYTES_IDLE: usize = 2 * 1024;

/// Publish and settle frames handled before yielding to other tasks.
const FRAMES_PER_YIELD: usize = 64;

/// This many messages of a keyed publish count as one more frame, because each key is routed.
const KEYS_PER_FRAME_COST: usize = 16;

/// A request counts as this many frames. Each is separate work, and a client that floods requests
/// should slow only itself.
const REQUEST_COST_IN_FRAMES: usize = 16;

/// A new buffer is allocated when less than its size divided by this is left. Messages keep their
/// read buffer alive, so with one buffer per read a small message would pin a whole buffer until it
/// is confirmed.
const READ_SPARE_DIVISOR: usize = 8;

/// How often the deadlines of unconfirmed publishes are checked.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a logged-out user's requests may still take. One may wait 8 s for a slow broker.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a catalog refresh for an unknown name may take.
pub(super) const CATALOG_REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The reader's state for one connection.
pub(super) struct Session<S> {
    pub service: Arc<Service>,
    pub host: VirtualHost,
    /// The identity in the client's verified certificate.
    pub certificate: Option<CertificateIdentity>,
    pub admission: Admission,
    pub overshoot: Arc<Overshoot>,
    pub login: LoginProof,
    pub from: Option<IpAddr>,
    /// Whether the connection is safe from eavesdropping (TLS or loopback).
    pub secured: bool,
    /// It serves neither a peer nor the HTTP API.
    is_on_client_port: bool,
    /// The version of the user list that this connection was last authorized against.
    pub users_version: u64,
    socket: ReadHalf<S>,
    codec: FrameCodec<ClientFrame>,
    read_buffer: BytesMut,
    /// Size of the next read buffer.
    read_bytes: usize,
    read_limiter: ReadLimiter,
    pub outbox: Arc<Outbox>,
    pub inbox: Arc<Inbox>,
    pub publisher: Publisher,
    publishing: PublishState,
    pub consumers: HashMap<ConsumerHandle, Arc<ClientConsumer>>,
    /// The reply queues that this connection owns.
    pub reply_queues: HashMap<QueueId, Option<StopHold>>,
    pub ephemeral: Arc<EphemeralQueues>,
    /// Set while the connection is listed in the statistics.
    pub registration: Option<Registration>,
    counted: CountedConnection,
    /// Settles not yet sent, by shard.
    settles: Vec<Vec<ConsumerSettle>>,
    /// When a step last waited for the catalog.
    step_refreshed_at: Option<tokio::time::Instant>,
    pub requests: JoinSet<Finished>,
    /// The counts that wait for a shard. Applications ask at each redeclare, and a task for each
    /// would cost more than the answer.
    pub counts: FuturesUnordered<PendingAnswer>,
    pub lookups: LookupQueue,
    /// Reading is paused: see [`Session::must_pause_reading`].
    pub reading_paused: bool,
    changes: watch::Receiver<u64>,
    last_received_at: tokio::time::Instant,
    pub received_bytes: RateMeter,
    /// When spare capacity was last given up.
    shrunk_at: tokio::time::Instant,
    /// When publish deadlines are next checked. An absolute time, because on a busy connection a
    /// relative sleep would restart forever.
    next_deadline_check: tokio::time::Instant,
}

type PendingAnswer = Pin<Box<dyn Future<Output = BrokerFrame> + Send + Sync>>;

/// The kind of request task that finished.
pub(super) enum Finished {
    /// A lookup, so the next one may start.
    Lookup,
    /// Any other task. Nothing waits for it.
    Other,
}

/// Why a connection closes.
enum CloseReason {
    /// The client closed the connection, or it was lost.
    Disconnected,
    /// The broker closes the connection and sends this error.
    Error(ErrorBody),
    /// The login is no longer valid, or an operator has closed the connection.
    LoggedOut(ErrorBody),
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Serves a client that has completed the handshake.
    pub async fn serve(
        socket: S,
        greeted: Handshake,
        service: Arc<Service>,
        shutdown: CancellationToken,
    ) {
        let (read, write) = tokio::io::split(socket);
        let outbox = Outbox::new(
            usize::try_from(service.limits.outbox_bytes_max).unwrap_or(usize::MAX),
            Arc::clone(&service.metrics),
        );
        let outbox = Arc::new(if service.serves_relay { outbox.for_relay() } else { outbox });
        let inbox = Arc::new(Inbox::default());
        let writer = Writer::new(
            write,
            Arc::clone(&service),
            Arc::clone(&outbox),
            Arc::clone(&inbox),
            greeted.heartbeat(),
        );
        let writer = tokio::spawn(InlineTask::new(writer.run()));
        let session = Session::new(read, greeted, service, Arc::clone(&outbox), inbox);
        session.run(shutdown).await;
        // Give the writer a bounded time to flush what is queued.
        let abort = writer.abort_handle();
        if timeout(LINGER, writer).await.is_err() {
            abort.abort();
        }
        outbox.abandon();
    }

    fn new(
        socket: ReadHalf<S>,
        greeted: Handshake,
        service: Arc<Service>,
        outbox: Arc<Outbox>,
        inbox: Arc<Inbox>,
    ) -> Session<S> {
        let origin: Arc<dyn PublishOrigin> = Arc::clone(&inbox) as Arc<dyn PublishOrigin>;
        let dispatcher = Dispatcher::new(
            service.catalog.me(),
            Arc::clone(&service.shards),
            Arc::clone(&service.peers),
            origin,
        );
        let host = &greeted.hello.virtual_host;
        let is_on_client_port = greeted.origin.is_some();
        let is_http = !is_on_client_port && !service.serves_relay && !service.serves_import;
        let way_in = if is_http { WayIn::Http } else { WayIn::Native };
        let access = Access::new(greeted.user.clone(), host.clone());
        let admission = service.admission.open(way_in, access, greeted.from, &service.limits);
        let ephemeral = EphemeralQueues::new(Arc::clone(&service), host.clone(), admission.clone());
        let ephemeral = Arc::new(ephemeral);
        let uploader = Uploader::in_host(&service.metrics, &greeted.hello.virtual_host);
        Session {
            registration: listing::register(&service, &greeted, &inbox, &ephemeral),
            admission,
            overshoot: Arc::default(),
            counted: greeted.counted,
            login: greeted.login,
            from: greeted.from,
            secured: greeted.secured,
            is_on_client_port,
            // The user may have changed during the handshake, so force a recheck before the first
            // frame.
            users_version: u64::MAX,
            host: greeted.hello.virtual_host,
            certificate: greeted.certificate,
            socket,
            codec: greeted.codec,
            read_buffer: greeted.read_buffer,
            read_bytes: READ_BYTES_IDLE,
            read_limiter: ReadLimiter::new(
                &service.metrics,
                uploader,
                service.limits.bounds.frame_timeout,
            ),
            outbox,
            inbox,
            publisher: Publisher::new(service.publish_limits(), Arc::clone(&service.metrics)),
            publishing: PublishState::new(dispatcher),
            consumers: HashMap::new(),
            reply_queues: HashMap::new(),
            ephemeral,
            settles: (0..service.shards.shards()).map(|_| Vec::new()).collect(),
            step_refreshed_at: None,
            requests: JoinSet::new(),
            counts: FuturesUnordered::new(),
            lookups: LookupQueue::default(),
            reading_paused: false,
            changes: service.catalog.changes(),
            last_received_at: tokio::time::Instant::now(),
            received_bytes: RateMeter::default(),
            shrunk_at: tokio::time::Instant::now(),
            next_deadline_check: tokio::time::Instant::now() + DEADLINE_CHECK_INTERVAL,
            service,
        }
    }

    async fn run(mut self, shutdown: CancellationToken) {
        let end = self.event_loop(&shutdown).await;
        self.registration = None;
        self.counted.release();
        // Dispatch the publishes that were received before the close.
        self.dispatch();
        if matches!(end, CloseReason::LoggedOut(_)) {
            // Stop deliveries, but answer requests that were already authorized. Otherwise a user
            // who deletes itself or changes its own password would never get the response.
            self.release_resources(shutdown.is_cancelled()).await;
            let answered = async { while self.requests.join_next().await.is_some() {} };
            if timeout(LAST_ANSWERS_TIMEOUT, answered).await.is_err() {
                tracing::debug!("requests of a logged-out user were left unanswered");
            }
            self.requests.shutdown().await;
        } else {
            self.requests.shutdown().await;
            self.release_resources(shutdown.is_cancelled()).await;
        }
        let reason = match end {
            CloseReason::Disconnected => None,
            CloseReason::Error(error) | CloseReason::LoggedOut(error) => {
                let certificate = self.certificate.as_ref().map(|named| named.name.as_str());
                tracing::debug!(reason = %error.message, certificate, "client connection closed");
                Some(error)
            }
        };
        self.outbox.end(reason);
    }

    /// Handles all events of the connection until it closes.
    async fn event_loop(&mut self, shutdown: &CancellationToken) -> CloseReason {
        if let Err(end) = self.handle_frames().await {
            return end;
        }
        let mut origin = RelayOrigin::default();
        origin.refresh(&self.service);
        loop {
            if let Err(end) = self.handle_next_event(&mut origin, shutdown).await {
                return end;
            }
            if let Err(end) = self.do_pending_work().await {
                return end;
            }
        }
    }

    /// Waits for one event and handles it.
    async fn handle_next_event(
        &mut self,
        origin: &mut RelayOrigin,
        shutdown: &CancellationToken,
    ) -> Result<(), CloseReason> {
        let wake = self.wake_at();
        let shards = Arc::clone(&self.service.shards);
        let stalled = self.publishing.stalled_shard();
        let silence_deadline = self.last_received_at + origin.silence_max(&self.service);
        let frame_deadline = self.read_limiter.deadline();
        let reads = self.read_limiter.may_read();
        if reads {
            self.reserve_read_buffer();
        }
        tokio::select! {
            read = self.socket.read_buf(&mut self.read_buffer), if reads => {
                self.handle_read(read).await?;
            }
            () = self.read_limiter.room() => self.last_received_at = tokio::time::Instant::now(),
            () = sleep_until(frame_deadline) => {
                return Err(CloseReason::Error(self.read_limiter.timeout_error()));
            }
            () = self.inbox.arrived() => {}
            changed = self.changes.changed() => {
                if changed.is_err() {
                    return Err(CloseReason::Error(shutting_down()));
                }
                self.handle_catalog_change(origin).await?;
            }
            () = self.login.changed() => {
                self.apply_user_changes().await.map_err(CloseReason::LoggedOut)?;
            }
            () = sleep_until(wake) => {
                self.next_deadline_check = tokio::time::Instant::now() + DEADLINE_CHECK_INTERVAL;
                self.publisher.tick();
            }
            () = wait_for_mailbox(&shards, stalled) => self.publisher.tick(),
            Some(finished) = self.requests.join_next() => self.handle_finished(finished),
            Some(answer) = self.counts.next() => self.outbox.push(answer),
            // The heartbeat timeout applies only while the socket is being read.
            () = tokio::time::sleep_until(silence_deadline), if reads => {
                self.handle_silence(origin).await?;
            }
            () = shutdown.cancelled() => return Err(CloseReason::Error(shutting_down())),
        }
        Ok(())
    }

    async fn handle_catalog_change(&mut self, origin: &mut RelayOrigin) -> Result<(), CloseReason> {
        if self.is_on_client_port {
            self.service.check_serves_clients().map_err(CloseReason::Error)?;
        }
        self.publisher.recheck_leaders();
        self.publisher.set_broker_slow(self.service.metrics.slow.get() > 0);
        origin.refresh(&self.service);
        self.apply_user_changes().await.map_err(CloseReason::LoggedOut)
    }

    /// Closes a connection that has missed its heartbeats, unless one more read succeeds. If this
    /// process was paused, the client's data is waiting in the socket.
    async fn handle_silence(&mut self, origin: &RelayOrigin) -> Result<(), CloseReason> {
        let read = self.socket.read_buf(&mut self.read_buffer);
        let Ok(read) = timeout(Duration::ZERO, read).await else {
            if origin.is_expired()
                && let Some(broker) = self.service.relay_origin
            {
                tracing::warn!(broker.id = %broker, "closing the silent relay connection of an expired broker");
            }
            return Err(CloseReason::Error(heartbeat_missed(origin.silence_max(&self.service))));
        };
        self.handle_read(read).await
    }

    /// Does the work that any event may have made possible.
    async fn do_pending_work(&mut self) -> Result<(), CloseReason> {
        let events = self.inbox.take();
        if events.writer_stopped {
            return Err(CloseReason::Disconnected);
        }
        self.handle_events(events).await;
        // The connection may be closing itself, and that request must still be answered.
        self.handle_commands().map_err(CloseReason::LoggedOut)?;
        if self.reading_paused && !self.must_pause_reading() {
            // Handle the frames that stayed in the buffer during the pause.
            self.reading_paused = false;
            self.handle_frames().await?;
        }
        self.pump();
        self.start_next_lookup();
        Ok(())
    }

    /// Handles the result of a socket read, then lingers for more publishes.
    async fn handle_read(&mut self, read: io::Result<usize>) -> Result<(), CloseReason> {
        let open = self.publisher.frames_in_flight();
        self.process_read(read).await?;
        self.linger(self.publisher.frames_in_flight().saturating_sub(open)).await
    }

    async fn process_read(&mut self, read: io::Result<usize>) -> Result<(), CloseReason> {
        let Ok(bytes @ 1..) = read else { return Err(CloseReason::Disconnected) };
        self.last_received_at = tokio::time::Instant::now();
        self.received_bytes.add(self.last_received_at.into_std(), bytes as u64);
        self.handle_frames().await
    }

    fn handle_finished(&mut self, finished: Result<Finished, JoinError>) {
        match finished {
            Ok(Finished::Lookup) => self.lookups.finish(),
            Ok(Finished::Other) => {}
            Err(error) => {
                tracing::error!(%error, "a request task failed; the request will not be answered");
                // The failed task may have been the lookup. Running one lookup too many is better
                // than never running another.
                self.lookups.finish();
            }
        }
    }

    /// When the publisher next needs a tick.
    fn wake_at(&self) -> Option<tokio::time::Instant> {
        let needs_check = self.publisher.bytes_in_flight() > 0 || self.publishing.credit_owed();
        let check_at = needs_check.then_some(self.next_deadline_check);
        let publisher_at = self.publisher.wake_at().map(tokio::time::Instant::from_std);
        match (check_at, publisher_at) {
            (Some(check_at), Some(publisher_at)) => Some(check_at.min(publisher_at)),
            (check_at, publisher_at) => check_at.or(publisher_at),
        }
    }

    /// Ensures that the read buffer has spare capacity. It stays small until the connection needs
    /// more.
    fn reserve_read_buffer(&mut self) {
        if self.read_buffer.capacity() - self.read_buffer.len()
            < self.read_bytes / READ_SPARE_DIVISOR
        {
            self.read_buffer.reserve(self.read_bytes);
        }
    }

    /// Shrinks the buffer of a client that sends only heartbeats. Thousands of idle clients may
    /// once have been busy.
    fn shrink_read_buffer(&mut self) {
        self.read_bytes = READ_BYTES_IDLE;
        if self.read_buffer.is_empty() {
            self.read_buffer = BytesMut::new();
        }
    }

    /// Heartbeats make this run on an idle connection too.
    fn shrink_if_due(&mut self) {
        if self.last_received_at < self.shrunk_at + SHRINK_INTERVAL {
            return;
        }
        self.shrunk_at = self.last_received_at;
        self.admission.shrink();
        self.publisher.shrink();
        self.publishing.shrink();
    }

    async fn handle_frames(&mut self) -> Result<(), CloseReason> {
        // Recheck on every read, so that a revocation takes effect however much the client sends.
        self.apply_user_changes().await.map_err(CloseReason::LoggedOut)?;
        self.shrink_if_due();
        let filled = self.read_buffer.len() == self.read_buffer.capacity();
        let mut has_decoded = false;
        let mut cost_since_yield = 0;
        while !self.reading_paused {
            match self.codec.decode(&mut self.read_buffer) {
                Ok(Some(frame)) => {
                    cost_since_yield += frame_cost(&frame);
                    self.handle_frame(frame).await?;
                    has_decoded = true;
                    if cost_since_yield >= FRAMES_PER_YIELD {
                        cost_since_yield = 0;
                        tokio::task::yield_now().await;
                    }
                    self.reading_paused = self.must_pause_reading();
                }
                Ok(None) => break,
                Err(CodecError::Frame(error)) => return Err(CloseReason::Error(error.into())),
                Err(CodecError::Io(_)) => return Err(CloseReason::Disconnected),
            }
        }
        if filled && has_decoded {
            self.grow_read_buffer();
        }
        if self.reading_paused {
            // The buffer may hold complete frames, which need no reservation.
            self.read_limiter.update_memory(&self.read_buffer);
        } else {
            self.read_limiter.has_producers = self.publisher.attached() > 0;
            self.read_limiter.track_partial_frame(&self.read_buffer, has_decoded, self.read_bytes);
        }
        self.send_settles().await;
        Ok(())
    }

    /// Whether reading must pause because of queued lookups, unread responses or parked publishes.
    /// The reader is woken when the writer has written enough, a lookup finishes or the catalog has
    /// refreshed.
    fn must_pause_reading(&self) -> bool {
        self.lookups.is_full()
            || self.outbox.pause_reader_if_behind()
            || self.parked_limit_reached()
    }

    /// Grows the read buffer after the connection has filled it with complete frames.
    fn grow_read_buffer(&mut self) {
        if !self.service.metrics.memory.is_full(Pool::Connections) {
            self.read_bytes = READ_BYTES.min(self.read_bytes * 4);
        }
    }

    async fn handle_frame(&mut self, frame: ClientFrame) -> Result<(), CloseReason> {
        match frame {
            ClientFrame::Publish(publish) => self.publish(publish),
            ClientFrame::Settle(settle) => self.settle(settle, RequeueCause::Failed, None),
            ClientFrame::Step(step) => self.step(step).await,
            ClientFrame::Request { id, request } => {
                // Preserve order: a detach must not overtake earlier settles, nor a purge earlier
                // publishes. Settles go first, because they may free a publish's key.
                self.send_settles().await;
                self.dispatch();
                if let Request::Accounts(AccountRequest::RenewToken(token)) = &request {
                    return Box::pin(self.renew_token(id, token))
                        .await
                        .map_err(CloseReason::LoggedOut);
                }
                self.handle_request(id, request).await;
            }
            ClientFrame::UnreadableRequest { id, error } => {
                self.outbox.push(BrokerFrame::Failure { id, error })
            }
            ClientFrame::Heartbeat => {
                self.outbox.mark_idle();
                self.shrink_read_buffer();
            }
            ClientFrame::Goodbye => return Err(CloseReason::Disconnected),
            ClientFrame::Authenticate(_) => {
                let text = "received Authenticate without a preceding Challenge";
                return Err(CloseReason::Error(ErrorBody::not_done(
                    ErrorCode::UnexpectedFrame,
                    text,
                )));
            }
            ClientFrame::Hello(_) => {
                let text = "Hello is allowed only as the first frame of a connection";
                return Err(CloseReason::Error(ErrorBody::not_done(
                    ErrorCode::UnexpectedFrame,
                    text,
                )));
            }
        }
        Ok(())
    }

    async fn handle_events(&mut self, events: InboxEvents) {
        for (token, ranges) in events.duplicates {
            self.publisher.handle_duplicates(token, ranges);
        }
        if !events.outcomes.is_empty() {
            self.handle_outcomes(events.outcomes);
        }
        for (shard, input) in events.for_shards {
            self.service.shards.send(shard, input).await;
        }
        if events.catalog_refreshed {
            self.publish_parked();
        }
    }

    /// Detaches the consumers, deletes the reply queues and releases this connection's gauges.
    async fn release_resources(&mut self, is_shutdown: bool) {
        self.send_settles().await;
        let metrics = &self.service.metrics;
        metrics.producers.subtract(self.publisher.attached() as u64);
        self.publishing.release_gauges(metrics);
        for outlet in self.consumers.values() {
            outlet.close();
            if let Some(queue) = outlet.queue() {
                let shard = self.service.shards.shard_of(queue);
                let consumer = outlet.key;
                let input = match is_shutdown {
                    true => ShardInput::Close { queue, consumer, closing: Closing::by_shutdown() },
                    false => ShardInput::Detach { queue, consumer },
                };
                self.service.shards.send(shard, input).await;
            }
        }
        self.close_all_reply_queues().await;
    }
}

/// How much a frame counts toward [`FRAMES_PER_YIELD`].
fn frame_cost(frame: &ClientFrame) -> usize {
    match frame {
        ClientFrame::Request { .. } | ClientFrame::UnreadableRequest { .. } => {
            REQUEST_COST_IN_FRAMES
        }
        ClientFrame::Step(step) => 1 + step.publishes.len() / KEYS_PER_FRAME_COST,
        ClientFrame::Publish(publish) if publish.messages.is_keyed() => {
            1 + publish.messages.count() as usize / KEYS_PER_FRAME_COST
        }
        _ => 1,
    }
}

fn heartbeat_missed(after: Duration) -> ErrorBody {
    let text = format!(
        "nothing was received for {} s; send a Heartbeat when the connection is idle",
        after.as_secs_f32()
    );
    ErrorBody::not_done(ErrorCode::HeartbeatMissed, text)
}

async fn sleep_until(at: Option<tokio::time::Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => pending().await,
    }
}

async fn wait_for_mailbox(
    shards: &Arc<dyn bellwether_shard::publish::ShardPort>,
    shard: Option<usize>,
) {
    match shard {
        Some(shard) => shards.wait_for_capacity(shard).await,
        None => pending().await,
    }
}
