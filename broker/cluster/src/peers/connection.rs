//! A peer connection after its handshake. Dispatches received frames to the
//! shards, writes the frames that they queue, and requests and issues lease grants.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, StoreId};
use bellwether_protocol::peer::{PeerFrame, PeerHello, WriteBuffer};
use bellwether_protocol::{CodecError, Frame, FrameCodec};
use bellwether_shard::shard::input::{
    ConnectionId, LeaseGrants, PeerEvent, PublishOrigin, ShardInput, Side,
};
use bellwether_telemetry::beat;
use bellwether_telemetry::metrics::Metrics;
use bytes::BytesMut;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::Decoder;
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::demux::Demux;
use super::dispatch::Dispatcher;
use super::forward::{ForwardOrigin, PendingForwards};
use super::fragment::Reassembler;
use super::handshake::Framed;
use super::lease::{LeaseRequests, effective_grant_duration};
use super::outbox::Outbox;
use super::transport::Stream;

/// A heartbeat is sent after this long without another frame.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The longest idle timeout. A connection that receives nothing for the timeout is closed, because
/// the peer is frozen or partitioned. That is not evidence of its death.
const IDLE_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// The shortest idle timeout, which allows for one late heartbeat.
const IDLE_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// The idle timeout of a connection for a given coordinator session timeout.
pub fn idle_timeout(session_timeout: Duration) -> Duration {
    session_timeout.clamp(IDLE_TIMEOUT_MIN, IDLE_TIMEOUT_MAX)
}

/// Size of a read buffer, in bytes.
const READ_BYTES: usize = 256 * 1024;

/// More space is reserved when less than this is left. That allocates a new buffer if the shards
/// still hold frames of the old one.
const READ_BYTES_MIN: usize = READ_BYTES / 8;

/// Timeout for sending a `Goodbye`.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(200);

/// The shared handle to a peer connection.
pub(super) struct PeerConnection {
    /// The incarnation of this broker that performed the handshake.
    pub local: BrokerIncarnation,
    pub peer: BrokerIncarnation,
    pub store: StoreId,
    pub side: Side,
    pub id: ConnectionId,
    pub outbox: Arc<Outbox>,
    pub forwards: PendingForwards,
    /// Closes the connection from this side.
    pub cancel: CancellationToken,
    /// Cancelled once the shards have been told that the connection is down.
    pub finished: CancellationToken,
    pub lease_grants: Arc<LeaseGrants>,
    /// How long the peer honours its lease grants: its own T.
    peer_grant_duration: Duration,
    clock: Mutex<LeaseRequests>,
}

/// How a connection ended.
#[derive(Debug)]
pub(super) enum ConnectionEnd {
    /// The peer or its host closed the connection. This is half of the evidence of its death.
    Reset,
    /// The connection timed out.
    Silent,
    /// This broker closed the connection, or the peer sent a `Goodbye`.
    Closed,
    /// The peer violated the protocol.
    Broken(ErrorBody),
}

impl ConnectionEnd {
    /// What to tell the peer. In a one-way partition the peer still hears this broker, and without
    /// a goodbye it might notice only after an idle timeout of its own.
    fn goodbye(&self) -> Option<ErrorBody> {
        match self {
            ConnectionEnd::Broken(error) => Some(error.clone()),
            ConnectionEnd::Silent => {
                Some(ErrorBody::not_done(ErrorCode::TimedOut, "nothing arrives on this connection"))
            }
            ConnectionEnd::Reset | ConnectionEnd::Closed => None,
        }
    }
}

impl PeerConnection {
    pub fn new(
        local: BrokerIncarnation,
        theirs: &PeerHello,
        side: Side,
        bulk_bytes_max: usize,
        metrics: &Arc<Metrics>,
    ) -> PeerConnection {
        PeerConnection {
            local,
            peer: theirs.life,
            store: theirs.store,
            side,
            id: ConnectionId::next(),
            outbox: Arc::new(Outbox::with_metrics(bulk_bytes_max, metrics.clone())),
            forwards: PendingForwards::default(),
            cancel: CancellationToken::new(),
            finished: CancellationToken::new(),
            lease_grants: Arc::new(LeaseGrants::none()),
            peer_grant_duration: Duration::from_millis(theirs.promise_ms.into()),
            clock: Mutex::default(),
        }
    }

    /// Runs the connection until it ends. On return, the shards have been told that it is down.
    pub async fn run(
        self: &Arc<PeerConnection>,
        shared: &Arc<Shared>,
        framed: Framed<Stream>,
    ) -> ConnectionEnd {
        let (dispatcher, hand_on) = Dispatcher::start(self.clone(), shared.clone());
        let Framed { stream, read_buffer, mut codec } = framed;
        codec.set_growth_min(READ_BYTES);
        let (read_half, mut write_half) = stream.into_split();
        let mut reader = Reader {
            connection: self.clone(),
            shared: shared.clone(),
            stream: read_half,
            read_buffer,
            codec,
            reassembler: Reassembler::default(),
            demux: Demux::new(shared.shards.clone()),
            forward_origin: Arc::new(ForwardOrigin(self.outbox.clone())),
        };
        let mut is_mid_write = false;
        let is_acceptor = self.side == Side::Accepted;
        let end = tokio::select! {
            end = reader.run(dispatcher) => end,
            end = self.write(shared, &mut write_half, &mut is_mid_write) => end,
            () = self.keep_up(shared) => ConnectionEnd::Closed,
        };
        // End the lease first: nothing may be delivered on a grant from an unreachable peer.
        self.lease_grants.end();
        self.outbox.close();
        // After an interrupted write, the peer would read the goodbye as the rest of a frame.
        if let Some(error) = end.goodbye().filter(|_| !is_mid_write) {
            send_goodbye(&mut write_half, &error).await;
        }
        drop((reader, write_half));
        self.forwards.abandon();
        if is_acceptor {
            shared.probes.forget(self.peer.broker);
        }
        if hand_on.await.is_err() {
            tracing::error!(peer = %self.peer, "the task that dispatches a peer's frames panicked");
        }
        end
    }

    /// Requests leases and sends probes until the connection must close. The set polls only what was
    /// woken, so a frame costs none of these a poll.
    async fn keep_up(&self, shared: &Shared) {
        let mut duties = FuturesUnordered::from_iter([
            self.request_lease_grants(shared).boxed(),
            shared.incarnation_ended(self.local).boxed(),
            self.cancel.cancelled().boxed(),
            shared.shutdown.cancelled().boxed(),
        ]);
        if self.side == Side::Accepted {
            duties.push(shared.probes.keep_probing(self.peer, &self.outbox).boxed());
        }
        duties.next().await;
    }

    async fn write<W: AsyncWrite + Unpin>(
        &self,
        shared: &Shared,
        socket: &mut W,
        is_mid_write: &mut bool,
    ) -> ConnectionEnd {
        let mut out = WriteBuffer::default();
        loop {
            let outgoing = match tokio::time::timeout(HEARTBEAT_INTERVAL, self.outbox.next()).await
            {
                Ok(Some(outgoing)) => outgoing,
                Ok(None) => {
                    tracing::warn!(peer = %self.peer, "the peer is not reading; closing its connection");
                    return ConnectionEnd::Closed;
                }
                Err(_) => super::outbox::Outgoing {
                    frames: vec![PeerFrame::Heartbeat],
                    has_capacity: false,
                },
            };
            for frame in &outgoing.frames {
                out.push(frame);
            }
            count_sent(shared, &outgoing.frames);
            drop(outgoing.frames);
            *is_mid_write = true;
            if let Err(error) = write_frames(socket, &out).await {
                return classify_error(&error);
            }
            out.clear();
            *is_mid_write = false;
            if outgoing.has_capacity {
                self.notify_capacity(shared);
            }
        }
    }

    /// Tells the shards that the outbox has capacity. Uses a separate task so that a full mailbox
    /// cannot delay lease grants.
    fn notify_capacity(&self, shared: &Shared) {
        let (shards, peer) = (shared.shards.clone(), self.peer);
        shared.tracker.spawn(async move {
            for shard in 0..shards.shards() {
                shards.send(shard, ShardInput::Peer(PeerEvent::OutboxDrained { peer })).await;
            }
        });
    }

    /// Requests lease grants periodically. Only the accepting (leader) side does this.
    async fn request_lease_grants(&self, shared: &Shared) {
        if self.side == Side::Dialed {
            return std::future::pending().await;
        }
        // The first grant returns before the leader can commit anything with that follower.
        let mut has_had_follower = shared.has_had_follower.subscribe();
        has_had_follower.wait_for(|has| *has).await.expect("`shared` holds the sender");
        // Request every T/6, so that three consecutive grants may be late before the lease of 2T/3
        // expires.
        let every = (self.grant_duration(shared) / 6).max(Duration::from_millis(1));
        loop {
            // Read the clock before sending the request. A lease that counted from a later time
            // would last too long.
            let number = self.clock().record_request(Instant::now());
            if self.outbox.push(PeerFrame::PromiseAsk { number })
                == super::outbox::PushResult::Closed
            {
                return;
            }
            beat::sleep(every).await;
        }
    }

    fn clock(&self) -> parking_lot::MutexGuard<'_, LeaseRequests> {
        self.clock.lock()
    }

    fn handle_lease_grant(&self, shared: &Shared, number: u64) {
        if let Some(until) = self.clock().record_grant(number, self.grant_duration(shared)) {
            self.lease_grants.extend(until);
        }
    }

    /// How long a grant from the peer is relied on: never longer than the peer honours it, since
    /// its T may differ.
    fn grant_duration(&self, shared: &Shared) -> Duration {
        effective_grant_duration(shared.config.lease_grant, self.peer_grant_duration)
    }
}

async fn write_frames<W: AsyncWrite + Unpin>(socket: &mut W, out: &WriteBuffer) -> io::Result<()> {
    let mut slices = out.slices();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        match socket.write_vectored(rest).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    // Flush, because TLS may buffer the end of the write.
    socket.flush().await
}

fn count_sent(shared: &Shared, frames: &[PeerFrame]) {
    let bytes: usize = frames
        .iter()
        .map(|frame| match frame {
            PeerFrame::Append(runs) => runs.iter().map(|run| run.batches.len()).sum(),
            PeerFrame::AppendPart { bytes, .. } => bytes.len(),
            _ => 0,
        })
        .sum();
    if bytes > 0 {
        shared.metrics.replication_bytes_sent.add(bytes as u64);
    }
}

async fn send_goodbye<W: AsyncWrite + Unpin>(socket: &mut W, error: &ErrorBody) {
    let mut out = BytesMut::new();
    PeerFrame::Goodbye(error.clone()).encode(&mut out);
    let sending = async {
        socket.write_all(&out).await?;
        socket.flush().await
    };
    match tokio::time::timeout(GOODBYE_TIMEOUT, sending).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "could not send the goodbye to the peer"),
        Err(_) => tracing::debug!("timed out sending the goodbye to the peer"),
    }
}

/// Only an error that comes from the other host counts as a reset. A network timeout counts as
/// silence.
fn classify_error(error: &io::Error) -> ConnectionEnd {
    use std::io::ErrorKind;
    match error.kind() {
        ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted
        | ErrorKind::BrokenPipe
        | ErrorKind::UnexpectedEof
        | ErrorKind::NotConnected => ConnectionEnd::Reset,
        _ => {
            tracing::debug!(%error, "peer connection failed");
            ConnectionEnd::Silent
        }
    }
}

struct Reader<R> {
    connection: Arc<PeerConnection>,
    shared: Arc<Shared>,
    stream: R,
    read_buffer: BytesMut,
    codec: FrameCodec<PeerFrame>,
    reassembler: Reassembler,
    demux: Demux,
    forward_origin: Arc<dyn PublishOrigin>,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    async fn run(&mut self, dispatcher: Dispatcher) -> ConnectionEnd {
        loop {
            // The first pass counts the handshake, so each new connection can stall again.
            if self.connection.side == Side::Dialed {
                self.shared.probes.record_data(self.connection.peer);
            }
            loop {
                let taken = match self.codec.decode(&mut self.read_buffer) {
                    Ok(None) => break,
                    Ok(Some(frame)) => self.handle_frame(frame),
                    Err(CodecError::Frame(error)) => Err(ConnectionEnd::Broken(error.into())),
                    Err(CodecError::Io(error)) => Err(classify_error(&error)),
                };
                if let Err(end) = taken {
                    return end;
                }
            }
            if let Some(sorted) = self.demux.take()
                && !dispatcher.pass_on(sorted).await
            {
                return ConnectionEnd::Closed;
            }
            if self.read_buffer.capacity() - self.read_buffer.len() < READ_BYTES_MIN {
                self.read_buffer.reserve(READ_BYTES);
            }
            let silence = self.shared.idle_timeout(self.connection.side);
            match tokio::time::timeout(silence, self.stream.read_buf(&mut self.read_buffer)).await {
                Ok(Ok(0)) => return ConnectionEnd::Reset,
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return classify_error(&error),
                Err(_) => return ConnectionEnd::Silent,
            }
        }
    }

    fn handle_frame(&mut self, frame: PeerFrame) -> Result<(), ConnectionEnd> {
        check_direction(self.connection.side, &frame).map_err(ConnectionEnd::Broken)?;
        self.shared.metrics.peer_frames_received.increment();
        match frame {
            PeerFrame::Heartbeat => {}
            PeerFrame::Goodbye(error) => {
                tracing::warn!(
                    peer = %self.connection.peer, reason = error.message,
                    "the peer is closing the connection"
                );
                return Err(ConnectionEnd::Closed);
            }
            PeerFrame::PromiseAsk { number } => {
                // Grant at once, independently of the shards. An incarnation that has ended grants
                // nothing, and its connections close.
                if self.shared.is_current(self.connection.local) {
                    (self.shared.granted_at.lock())
                        .insert(self.connection.peer.broker, Instant::now());
                    self.connection.outbox.push(PeerFrame::Promise { number });
                }
            }
            PeerFrame::Promise { number } => {
                self.connection.handle_lease_grant(&self.shared, number)
            }
            PeerFrame::Probe { token, comparison } => {
                let reply =
                    self.shared.probes.answer(self.connection.peer.broker, token, comparison);
                self.connection.outbox.push(reply);
            }
            PeerFrame::ProbeReply { token, wall_ms, sync_us } => {
                self.shared.probes.handle_reply(self.connection.peer, token, wall_ms, sync_us);
            }
            PeerFrame::RetryFloors { process, floors } => {
                self.shared.probes.handle_retry_floors(
                    self.connection.peer.broker,
                    process,
                    floors,
                );
            }
            PeerFrame::Stalls { report, .. } => {
                self.shared.probes.handle_stall_report(self.connection.peer, report);
            }
            PeerFrame::Forward(forward) => self.demux.publish(forward, self.forward_origin.clone()),
            PeerFrame::Forwarded(results) => self.connection.forwards.complete(results),
            PeerFrame::Duplicates { token, ranges } => {
                self.connection.forwards.report_duplicates(token, ranges);
            }
            PeerFrame::ForwardPart { last, bytes } => {
                let whole =
                    self.reassembler.forward(last, &bytes).map_err(|error| broken(&error))?;
                if let Some(PeerFrame::Forward(forward)) = whole {
                    self.demux.publish(forward, self.forward_origin.clone());
                }
            }
            PeerFrame::AppendPart { queue, epoch, high_watermark, last, bytes } => {
                self.count_received(bytes.len());
                let place = (queue, epoch);
                let whole = self.reassembler.append(place, high_watermark, last, &bytes);
                if let Some(append) = whole.map_err(|error| broken(&error))? {
                    self.demux.frame(append);
                }
            }
            PeerFrame::Subscribe(subscriptions) => {
                self.shared.has_had_follower.send_if_modified(|has| !std::mem::replace(has, true));
                self.demux.frame(PeerFrame::Subscribe(subscriptions));
            }
            PeerFrame::Unsubscribe(queues) => {
                for (queue, _) in &queues {
                    // Withdraw before reading the next frame: later lease grants no longer cover
                    // these queues.
                    self.shared.leases.withdraw(*queue, self.connection.id);
                }
                self.demux.frame(PeerFrame::Unsubscribe(queues));
            }
            PeerFrame::Append(runs) => {
                self.count_received(runs.iter().map(|run| run.batches.len()).sum());
                self.demux.frame(PeerFrame::Append(runs));
            }
            other => self.demux.frame(other),
        }
        Ok(())
    }

    fn count_received(&self, bytes: usize) {
        self.shared.metrics.replication_bytes_received.add(bytes as u64);
    }
}

fn broken(error: &super::fragment::ReassemblyError) -> ConnectionEnd {
    ConnectionEnd::Broken(ErrorBody::not_done(ErrorCode::MalformedFrame, error.to_string()))
}

/// Checks that this side may receive the frame. Hellos are over by now, and snapshots use their own
/// connection.
fn check_direction(side: Side, frame: &PeerFrame) -> Result<(), ErrorBody> {
    let from_dialer = match frame {
        PeerFrame::Subscribe(_)
        | PeerFrame::Unsubscribe(_)
        | PeerFrame::Durable(_)
        | PeerFrame::Readers(_)
        | PeerFrame::Promise { .. }
        | PeerFrame::ProbeReply { .. }
        | PeerFrame::Forward(_)
        | PeerFrame::ForwardPart { .. } => Some(true),
        PeerFrame::NotLeading { .. }
        | PeerFrame::EpochEnd { .. }
        | PeerFrame::SnapshotNeeded { .. }
        | PeerFrame::Append(_)
        | PeerFrame::AppendPart { .. }
        | PeerFrame::Committed(_)
        | PeerFrame::PromiseAsk { .. }
        | PeerFrame::Probe { .. }
        | PeerFrame::RetryFloors { .. }
        | PeerFrame::Stalls { .. }
        | PeerFrame::ReadersAnswer { .. }
        | PeerFrame::Duplicates { .. }
        | PeerFrame::Forwarded(_) => Some(false),
        PeerFrame::Goodbye(_)
        | PeerFrame::Heartbeat
        | PeerFrame::PositionAsk(_)
        | PeerFrame::Positions(..)
        | PeerFrame::StateChanged(_) => return Ok(()),
        PeerFrame::Hello(_)
        | PeerFrame::SnapshotAsk { .. }
        | PeerFrame::SnapshotResume { .. }
        | PeerFrame::SnapshotStart { .. }
        | PeerFrame::SnapshotPart(_)
        | PeerFrame::SnapshotEnd => None,
    };
    if from_dialer == Some(side == Side::Accepted) {
        return Ok(());
    }
    Err(ErrorBody::not_done(
        ErrorCode::UnexpectedFrame,
        "this frame is not allowed in this direction of a peer connection",
    ))
}
