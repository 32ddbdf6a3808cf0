//! The writer task of a connection: writes all queued frames with vectored writes, and checks each
//! delivery's lease immediately before the write.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bellwether_cluster::listener::slow_client::SlowClientDetector;
use bellwether_cluster::relay::local::MARKER;
use bellwether_protocol::Frame;
use bellwether_protocol::client::{BrokerFrame, Deliver, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ConsumerHandle, RequestId};
use bellwether_shard::shard::input::{Lease, ShardInput};
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bytes::BytesMut;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Duration, timeout};

use super::Service;
use super::consumer::ClientConsumer;
use super::delivery_frames;
use super::inbox::Inbox;
use super::outbox::{Delivery, Item, Outbox};
use super::write_chunks::{Chunk, DeferredChunks, PendingDelivery, record_write};

/// The most slices in one vectored write.
const SLICES_MAX: usize = 64;

/// Initial delay before rechecking the leases of deferred deliveries. Doubles after each check, up
/// to [`LEASE_RECHECK_MAX`].
const LEASE_RECHECK_MIN: Duration = Duration::from_millis(5);
/// See [`LEASE_RECHECK_MIN`].
const LEASE_RECHECK_MAX: Duration = Duration::from_millis(80);

/// How long a partly written delivery waits for its lease before the connection closes. Nothing
/// else can be written in the meantime.
const PARTIAL_DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Encode buffer capacity that an idle client may keep.
const IDLE_BUFFER_BYTES_MAX: usize = 1024;

/// Encoded bytes at which the writer flushes. A larger write would only wait for the socket.
const ENCODED_MAX: usize = 512 * 1024;

/// The writer's state for one connection.
pub(super) struct Writer<W> {
    socket: W,
    service: Arc<Service>,
    outbox: Arc<Outbox>,
    inbox: Arc<Inbox>,
    /// The heartbeat interval, if the client requested heartbeats.
    heartbeat: Option<Duration>,
    chunks: VecDeque<Chunk>,
    /// Leases of deliveries that the socket has accepted but may still buffer, as TLS does until a
    /// flush.
    unflushed: Vec<Lease>,
    deferred: DeferredChunks,
    /// Local deliveries whose markers the last write has completed.
    written_local: Vec<Deliver>,
    /// Bytes of all chunks since the last flush.
    chunk_bytes: usize,
    encoded: BytesMut,
    /// The peak size of the encode buffer, whose capacity stays allocated.
    encoded_peak: usize,
    held: MemoryCharge,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    pub fn new(
        socket: W,
        service: Arc<Service>,
        outbox: Arc<Outbox>,
        inbox: Arc<Inbox>,
        heartbeat: Option<Duration>,
    ) -> Writer<W> {
        Writer {
            socket,
            held: MemoryCharge::new(&service.metrics, Pool::Outboxes, 0),
            service,
            outbox,
            inbox,
            heartbeat,
            chunks: VecDeque::new(),
            unflushed: Vec::new(),
            deferred: DeferredChunks::default(),
            written_local: Vec::new(),
            chunk_bytes: 0,
            encoded: BytesMut::new(),
            encoded_peak: 0,
        }
    }

    /// Runs until the connection closes or the client stops reading.
    pub async fn run(mut self) {
        let outbox = Arc::clone(&self.outbox);
        // A relay connection carries many clients, and its other end closes the stalled ones.
        if !self.service.serves_relay {
            self.service.metrics.memory.clients.track(&outbox);
        }
        let ended = tokio::select! {
            biased;
            ended = self.write_all() => ended,
            // A shutdown could wait for the client, and keep the memory meanwhile.
            () = outbox.evicted() => return self.inbox.add(|events| events.writer_stopped = true),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "could not write to a client connection");
        }
        // A shutdown would send buffered deliveries without a lease check, so skip it if there are
        // any.
        if self.unflushed.is_empty() {
            // Ignore errors: the client may already be gone.
            let _closed =
                timeout(self.service.limits.bounds.write_timeout, self.socket.shutdown()).await;
        }
        self.inbox.add(|events| events.writer_stopped = true);
    }

    async fn write_all(&mut self) -> io::Result<()> {
        let mut beat = self
            .heartbeat
            .map(|every| tokio::time::interval_at(tokio::time::Instant::now() + every, every));
        let mut wrote = false;
        let mut recheck_delay = LEASE_RECHECK_MIN;
        loop {
            let taken = self.outbox.take();
            if taken.resume_reader {
                self.inbox.wake();
            }
            self.notify_drained(taken.resumed);
            if !taken.items.is_empty() {
                for item in taken.items {
                    self.encode(item);
                    if self.chunk_bytes + self.encoded.len() >= ENCODED_MAX {
                        self.flush().await?;
                    }
                }
                self.flush().await?;
                (wrote, recheck_delay) = (true, LEASE_RECHECK_MIN);
                continue;
            }
            if taken.overflowed {
                return self.goodbye(slow_reader()).await;
            }
            if let Some(reason) = taken.ending {
                return match reason {
                    Some(error) => self.goodbye(error).await,
                    None => Ok(()),
                };
            }
            self.shrink_buffer(taken.idle);
            tokio::select! {
                () = self.outbox.arrived() => {}
                () = tokio::time::sleep(recheck_delay), if !self.deferred.is_empty() => {
                    recheck_delay = (recheck_delay * 2).min(LEASE_RECHECK_MAX);
                    self.flush().await?;
                }
                () = tick(&mut beat) => {
                    if !std::mem::take(&mut wrote) {
                        BrokerFrame::Heartbeat.encode(&mut self.encoded);
                        self.flush().await?;
                    }
                }
            }
        }
    }

    /// Called when nothing is queued. Keeps a grown buffer for reuse, unless the client is idle or
    /// memory is short.
    fn shrink_buffer(&mut self, idle: bool) {
        // Charge it first, so that idle buffers never hold more than the pool's limit.
        self.held.set(self.encoded_peak as u64);
        let short = self.service.metrics.memory.is_full(Pool::Outboxes);
        if self.encoded_peak > IDLE_BUFFER_BYTES_MAX && (idle || short) {
            (self.encoded, self.encoded_peak) = (BytesMut::new(), 0);
        }
        self.held.set(self.encoded_peak as u64);
    }

    async fn goodbye(&mut self, error: ErrorBody) -> io::Result<()> {
        BrokerFrame::Goodbye(error).encode(&mut self.encoded);
        self.flush().await
    }

    fn encode(&mut self, item: Item) {
        match item {
            Item::Frame(frame @ BrokerFrame::TakenBack { consumer, .. }) => {
                self.encode_behind_deliveries(consumer, &frame, None)
            }
            Item::DoneBehindDeliveries(consumer, id) => {
                let frame = BrokerFrame::Response { id, response: Response::Done };
                self.encode_behind_deliveries(consumer, &frame, Some(id))
            }
            Item::Frame(frame) => frame.encode(&mut self.encoded),
            Item::Delivery(delivery) => self.encode_delivery(delivery),
        }
    }

    /// Encodes a frame so that it cannot overtake this consumer's unwritten deliveries. If a
    /// revocation arrived first, the client would keep a message that it no longer holds (guarantee
    /// G6). `answers` is the request that the frame answers, if any.
    fn encode_behind_deliveries(
        &mut self,
        consumer: ConsumerHandle,
        frame: &BrokerFrame,
        answers: Option<RequestId>,
    ) {
        self.finish_chunk();
        let unwritten = self.chunks.iter().rev().chain(self.deferred.chunks().rev());
        let last = unwritten
            .filter_map(|chunk| chunk.delivery.as_ref())
            .find(|pending| pending.outlet.handle == consumer && !pending.will_never_be_written());
        let behind = last.map(|pending| pending.ordering_marker(answers));
        frame.encode(&mut self.encoded);
        self.finish_chunk_as(behind);
    }

    /// Encodes a delivery as its own chunk, so that it can still be deferred or dropped.
    fn encode_delivery(&mut self, delivery: Delivery) {
        self.finish_chunk();
        let bytes = delivery.bytes();
        let count = |runs: &mut dyn Iterator<Item = &bellwether_protocol::client::DeliveredRun>| {
            runs.map(|run| u64::from(run.messages.count())).sum()
        };
        let mut pending = PendingDelivery {
            runs: delivery.runs.len(),
            messages: count(&mut delivery.runs.iter()),
            redelivered: count(&mut delivery.runs.iter().filter(|run| run.redelivered)),
            outlet: delivery.outlet,
            lease: delivery.lease,
            bytes,
            answers: None,
            local: None,
        };
        let consumer = pending.outlet.handle;
        let deliver = Deliver { consumer, epoch: delivery.epoch, runs: delivery.runs };
        if self.service.local_deliveries.is_some() {
            self.encoded.extend_from_slice(&MARKER);
            self.chunk_bytes += bytes;
            pending.local = Some(deliver);
        } else {
            let bytes_max = self.service.limits.frame_bytes_max.try_into().unwrap_or(usize::MAX);
            delivery_frames::encode(deliver, bytes_max, &mut self.encoded);
        }
        self.finish_chunk_as(Some(pending));
    }

    /// Turns the bytes encoded so far into a chunk.
    fn finish_chunk(&mut self) {
        self.finish_chunk_as(None);
    }

    fn finish_chunk_as(&mut self, delivery: Option<PendingDelivery>) {
        if !self.encoded.is_empty() {
            let bytes = self.encoded.split().freeze();
            self.chunk_bytes += bytes.len();
            self.encoded_peak = self.encoded_peak.max(bytes.len());
            self.chunks.push_back(Chunk::new(bytes, delivery));
        }
    }

    /// Writes all chunks, rechecking the remaining leases after every partial write.
    async fn flush(&mut self) -> io::Result<()> {
        self.finish_chunk();
        self.chunk_bytes = 0;
        self.resume_deferred();
        let mut paused = Duration::ZERO;
        let mut slow_client = SlowClientDetector::new(self.service.limits.bounds.write_timeout);
        loop {
            let step =
                timeout(slow_client.check_interval(), poll_fn(|cx| self.poll_write(cx))).await;
            let Ok(step) = step else {
                slow_client.record_stall(self.blocks_other_clients())?;
                continue;
            };
            match step? {
                Step::Wrote { bytes, flushed } => {
                    self.advance(bytes);
                    self.send_local_deliveries().await?;
                    self.outbox.record_written(bytes);
                    if flushed {
                        self.unflushed.clear();
                    }
                    slow_client.record_write(bytes, || self.blocks_other_clients())?;
                    paused = Duration::ZERO;
                }
                Step::NothingLeft => return Ok(()),
                Step::Paused if paused < PARTIAL_DELIVERY_TIMEOUT => {
                    tokio::time::sleep(LEASE_RECHECK_MIN).await;
                    paused += LEASE_RECHECK_MIN;
                }
                Step::Paused => return Err(lease_lost()),
            }
        }
    }

    /// Whether the rest of a started delivery needs the lease too. A relay connection finishes it:
    /// it carries many queues, and its other end drops the frames of a former leader.
    fn withholds_started_deliveries(&self) -> bool {
        !self.service.serves_relay
    }

    /// Whether this client has unread responses while the shared response pool is full.
    fn blocks_other_clients(&self) -> bool {
        self.outbox.unread() > 0 && self.service.metrics.memory.is_full(Pool::Answers)
    }

    /// Checks leases inside the poll, so that the check is repeated after every wait for the
    /// socket.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Step>> {
        let now = Instant::now();
        // Bytes that the socket has buffered are not sent yet. Without the lease they could arrive
        // after a new leader has delivered the same messages and confirmed their settle (guarantee
        // G3).
        if self.unflushed.iter().any(Lease::has_ended) {
            return Poll::Ready(Err(lease_lost()));
        }
        if !self.unflushed.iter().all(|lease| lease.is_valid(now)) {
            return Poll::Ready(Ok(Step::Paused));
        }
        ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
        self.unflushed.clear();
        if let Some(Chunk { delivery: Some(pending), partly_written: true, .. }) =
            self.chunks.front().filter(|_| self.withholds_started_deliveries())
            && pending.lease.covers_started_deliveries()
        {
            // A partly written delivery cannot be recalled, but the client cannot use it if the
            // rest is withheld.
            if pending.lease.has_ended() {
                return Poll::Ready(Err(lease_lost()));
            }
            if !pending.lease.is_valid(now) {
                return Poll::Ready(Ok(Step::Paused));
            }
        }
        let outbox = Arc::clone(&self.outbox);
        let writing = outbox.lock_writing();
        self.defer_unleased_deliveries(now);
        if self.chunks.is_empty() {
            return Poll::Ready(Ok(Step::NothingLeft));
        }
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let mut count = 0;
        for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
            *slice = IoSlice::new(&chunk.bytes);
            count += 1;
        }
        let mut socket = Pin::new(&mut self.socket);
        let bytes = ready!(socket.as_mut().poll_write_vectored(cx, &slices[..count]))?;
        record_write(&self.chunks, bytes);
        drop(writing);
        if bytes == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        let flushed = socket.poll_flush(cx)?.is_ready();
        Poll::Ready(Ok(Step::Wrote { bytes, flushed }))
    }

    /// Filters the chunks of the next write. Defers deliveries whose lease is temporarily invalid,
    /// and all later ones under that lease. Drops those whose lease has ended or whose consumer has
    /// closed.
    // A deposed leader that wrote them could deliver messages already settled on its successor
    // (guarantee G3).
    fn defer_unleased_deliveries(&mut self, now: Instant) {
        let mut at = 0;
        while at < self.chunks.len().min(SLICES_MAX) {
            let Some(pending) =
                self.chunks[at].delivery.as_ref().filter(|_| !self.chunks[at].partly_written)
            else {
                at += 1;
                continue;
            };
            let is_over = pending.will_never_be_written();
            if !is_over
                && pending.lease.is_valid(now)
                && !self.deferred.contains_lease(&pending.lease)
            {
                at += 1;
                continue;
            }
            let bytes = pending.bytes;
            let Some(chunk) = self.chunks.remove(at) else { return };
            if is_over {
                self.notify_drained(self.outbox.release_delivery_bytes(bytes));
            } else {
                self.service.metrics.lease_refusals.increment();
                self.deferred.add(chunk);
                self.notify_drained(self.outbox.defer_delivery_bytes(bytes));
            }
        }
    }

    /// Moves deferred chunks whose lease is valid again to the front, ahead of later deliveries
    /// from the same queue.
    fn resume_deferred(&mut self) {
        if self.deferred.is_empty() {
            return;
        }
        for chunk in self.deferred.take_writable(Instant::now()).into_iter().rev() {
            self.outbox
                .restore_delivery_bytes(chunk.delivery.as_ref().map_or(0, |pending| pending.bytes));
            self.chunks.push_front(chunk);
        }
    }

    /// Advances by `bytes` written: removes complete chunks and marks a partly written one.
    fn advance(&mut self, mut bytes: usize) {
        let withholds = self.withholds_started_deliveries();
        while bytes > 0 {
            let Some(chunk) = self.chunks.front_mut() else { return };
            if let Some(PendingDelivery { lease, .. }) = &chunk.delivery
                && withholds
                && lease.covers_started_deliveries()
                && !self.unflushed.iter().any(|known| known.is_same(lease))
            {
                self.unflushed.push(lease.clone());
            }
            if bytes < chunk.bytes.len() {
                chunk.bytes = chunk.bytes.slice(bytes..);
                chunk.partly_written = true;
                return;
            }
            bytes -= chunk.bytes.len();
            let written = self.chunks.pop_front().and_then(|chunk| chunk.delivery);
            if let Some(mut pending) = written {
                pending.answers = None;
                self.written_local.extend(pending.local.take());
                let metrics = &self.service.metrics;
                metrics.delivered_messages.add(pending.messages);
                metrics.redelivered_messages.add(pending.redelivered);
                self.notify_drained(self.outbox.release_delivery_bytes(pending.bytes));
            }
        }
    }

    async fn send_local_deliveries(&mut self) -> io::Result<()> {
        match &self.service.local_deliveries {
            Some(relay) if !self.written_local.is_empty() => {
                relay.send(std::mem::take(&mut self.written_local)).await
            }
            _ => Ok(()),
        }
    }

    fn notify_drained(&self, outlets: Vec<Arc<ClientConsumer>>) {
        for outlet in outlets {
            let Some(queue) = outlet.queue().filter(|_| !outlet.is_closed()) else { continue };
            let input = ShardInput::Drained { queue, consumer: outlet.key };
            let shard = self.service.shards.shard_of(queue);
            self.inbox.add(|events| events.for_shards.push((shard, input)));
        }
    }
}

/// The result of one write attempt.
enum Step {
    /// The socket accepted `bytes`. `flushed` is whether it has none of them buffered.
    Wrote { bytes: usize, flushed: bool },
    /// All remaining chunks were written, deferred or dropped.
    NothingLeft,
    /// The lease of a partly written or unflushed delivery is temporarily invalid.
    Paused,
}

fn lease_lost() -> io::Error {
    io::Error::other("the lease was lost in the middle of a delivery")
}

async fn tick(beat: &mut Option<tokio::time::Interval>) {
    match beat {
        Some(beat) => {
            beat.tick().await;
        }
        None => std::future::pending().await,
    }
}

fn slow_reader() -> ErrorBody {
    let text =
        "too many frames are waiting for this client; it must read the responses to its requests";
    ErrorBody::not_done(ErrorCode::ConnectionLimit, text)
}
