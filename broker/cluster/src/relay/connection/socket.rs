//! A connection's I/O: the handshake, the reader that passes frames to their recipients, and the
//! writer that sends all queued work in one write.

use std::io;
use std::time::Duration;

use bellwether_protocol::client::{
    BrokerFrame, ClientFrame, DeliveredRun, Hello, RelayRequest, RelayRequeue, Request, Response,
    Settle, VERSIONS,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, ConsumerHandle, RequestId};
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::{Frame, FrameCodec};
use bellwether_telemetry::memory::{Memory, Pool};
use bytes::{Buf, BytesMut};
use futures::future::OptionFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};
use tokio_util::codec::Decoder;

use super::allowance::{self, Allowance};
use super::{Item, Pending, RelayConnection};
use crate::listener::Duplex;
use crate::peers::PEER_MESSAGE_LIMITS;
use crate::relay::direct::CLIENT_NAME_PREFIX;
use crate::relay::local::{DeliveryReceiver, MARKER};
use crate::relay::state::{Event, Output};
use crate::relay::{RelayDialer, retry};

/// The time allowed for dialling and the handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The heartbeat interval requested from the other broker. It is long because failover does not
/// depend on it, and because dropping the connection to a live leader requeues the consumers'
/// messages.
const HEARTBEAT_MS: u32 = 10_000;

/// A connection is dead after two silent heartbeat intervals.
const SILENCE_MAX: Duration = Duration::from_millis(2 * HEARTBEAT_MS as u64);

/// Bounds on the interval between this side's heartbeats, which it sends only when it has nothing
/// else to send. A leader soon drops the silent connection of a broker whose session has expired.
const SEND_INTERVAL_MIN: Duration = Duration::from_millis(10);
const SEND_INTERVAL_MAX: Duration = Duration::from_millis(400);

/// The pause after a heartbeat on a connection within this broker, of which each virtual host with a
/// topic log keeps one. It cannot fail silently, so a heartbeat only frees the other end's buffers.
const LOCAL_PAUSE: Duration = Duration::from_secs(30);

/// A connection without requests or consumers closes after this long.
const IDLE_MAX: Duration = Duration::from_mins(1);

/// The size of a read buffer. A new one is allocated when less than an eighth is left.
const READ_BYTES: usize = 256 * 1024;

/// The largest frame that gets its buffer before it has arrived. It covers a subscription's window.
const RESERVED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A run smaller than this is copied out of the read buffer. Otherwise each small message that
/// waits for a slow consumer could keep a whole buffer allocated.
const SHARED_RUN_BYTES_MIN: usize = 16 * 1024;

/// The runs of a local delivery share the journal's read buffer, of up to 1 MiB. They are copied
/// out of it if the delivery is smaller than this, or has skipped most of what was read.
const SHARED_LOCAL_BYTES_MIN: usize = 256 * 1024;

/// A write buffer that has grown beyond this is freed.
const WRITE_BYTES_KEPT_MAX: usize = 64 * 1024;

/// A stream that has completed the handshake.
pub(super) struct Socket {
    stream: Box<dyn Duplex>,
    reader: FrameReader,
    heartbeat: Duration,
    /// A local leader takes this broker's permits itself.
    needs_allowance: bool,
}

struct FrameReader {
    codec: FrameCodec<BrokerFrame>,
    buffer: BytesMut,
    silence_max: Duration,
    local: Option<DeliveryReceiver>,
    bytes_read: u64,
}

impl Socket {
    pub async fn open(
        dialer: &dyn RelayDialer,
        to: BrokerIncarnation,
        host: &VirtualHost,
        is_remote: bool,
    ) -> io::Result<Socket> {
        let name =
            dialer.origin().map_or("relay".to_owned(), |me| format!("{CLIENT_NAME_PREFIX}{me}"));
        let connect = async {
            let (stream, local) = dialer.dial_for_deliveries(to).await?;
            Socket::handshake(stream, local, name, host, is_remote).await
        };
        timeout(CONNECT_TIMEOUT, connect).await?
    }

    async fn handshake(
        mut stream: Box<dyn Duplex>,
        local: Option<DeliveryReceiver>,
        client_name: String,
        host: &VirtualHost,
        is_remote: bool,
    ) -> io::Result<Socket> {
        let hello = Hello {
            version_min: *VERSIONS.start(),
            version_max: *VERSIONS.end(),
            client_name,
            heartbeat_ms: if is_remote { HEARTBEAT_MS } else { 0 },
            virtual_host: host.clone(),
            login: None,
        };
        let mut bytes = BytesMut::new();
        ClientFrame::Hello(hello).encode(&mut bytes);
        stream.write_all(&bytes).await?;
        stream.flush().await?;
        let codec = FrameCodec::new(PEER_MESSAGE_LIMITS);
        let silence_max = if is_remote { SILENCE_MAX } else { Duration::MAX };
        let mut reader =
            FrameReader { codec, buffer: BytesMut::new(), silence_max, local, bytes_read: 0 };
        let BrokerFrame::Welcome(welcome) = reader.next(&mut stream).await? else {
            return Err(io::Error::other("the broker did not answer Hello with Welcome"));
        };
        let heartbeat = Duration::from_millis(u64::from(welcome.heartbeat_ms) / 2);
        let heartbeat = heartbeat.clamp(SEND_INTERVAL_MIN, SEND_INTERVAL_MAX);
        Ok(Socket { stream, reader, heartbeat, needs_allowance: is_remote && welcome.allowances })
    }

    /// Serves `connection` until the connection fails or is idle.
    pub async fn serve(
        self,
        connection: &RelayConnection,
        memory: &Memory,
        is_remote: bool,
    ) -> io::Result<()> {
        let Socket { stream, mut reader, heartbeat, needs_allowance } = self;
        let (mut input, output) = tokio::io::split(stream);
        let allowance = needs_allowance.then(|| Allowance::new(connection, memory));
        let read = async {
            loop {
                let mut frame = reader.next(&mut input).await?;
                if let BrokerFrame::Deliver(deliver) = &mut frame {
                    detach_small_runs(&mut deliver.runs, reader.local.is_some(), memory);
                }
                let is_answer =
                    matches!(frame, BrokerFrame::Response { id: allowance::REQUEST_ID, .. });
                handle_frame(connection, frame)?;
                if let Some(allowance) = &allowance {
                    allowance.on_frame(reader.bytes_read, is_answer);
                }
            }
        };
        let renew = OptionFuture::from(allowance.as_ref().map(Allowance::renew_when_free));
        tokio::select! {
            failed = read => failed,
            Some(never) = renew => match never {},
            ended = write(connection, output, heartbeat, is_remote) => ended,
        }
    }
}

impl FrameReader {
    /// Reads the next frame. `Goodbye` is returned as an error.
    async fn next(&mut self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<BrokerFrame> {
        loop {
            if let Some(local) = &mut self.local
                && self.buffer.starts_with(&MARKER)
            {
                self.buffer.advance(MARKER.len());
                return local.next().await.map(BrokerFrame::Deliver);
            }
            reserve_large_frame(&mut self.buffer);
            match self.codec.decode(&mut self.buffer).map_err(io::Error::other)? {
                Some(BrokerFrame::Goodbye(error)) => return Err(io::Error::other(error.message)),
                Some(frame) => return Ok(frame),
                None => {}
            }
            // The codec grows the buffer for a large frame.
            if self.buffer.capacity() < READ_BYTES / 8 {
                self.buffer.reserve(READ_BYTES - self.buffer.len());
            }
            match timeout(self.silence_max, input.read_buf(&mut self.buffer)).await?? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => self.bytes_read += bytes as u64,
            }
        }
    }
}

/// Makes space for all of a large frame that has begun to arrive. The codec would double the buffer
/// instead, and copy the frame each time. The next frame starts in a small spare part, so that
/// little of it is copied.
fn reserve_large_frame(buffer: &mut BytesMut) {
    let Some(&length) = buffer.first_chunk::<4>() else { return };
    let bytes = length.len().saturating_add(u32::from_be_bytes(length) as usize);
    if (READ_BYTES..=RESERVED_BYTES_MAX).contains(&bytes) && bytes > buffer.capacity() {
        buffer.reserve(bytes - buffer.len() + READ_BYTES / 8);
    }
}

/// Whether the runs are most of the buffers that they share.
fn fill_their_buffers(runs: &[DeliveredRun]) -> bool {
    let count = |run: &DeliveredRun| u64::from(run.messages.count());
    let first = runs.iter().map(|run| run.first.0).min().unwrap_or(0);
    let end = runs.iter().map(|run| run.first.0 + count(run)).max().unwrap_or(0);
    runs.iter().map(|run| run.messages.len()).sum::<usize>() >= SHARED_LOCAL_BYTES_MIN
        && 2 * runs.iter().map(count).sum::<u64>() >= end - first
}

/// While memory is short, no run may keep more allocated than it is charged for.
fn detach_small_runs(runs: &mut [DeliveredRun], is_local: bool, memory: &Memory) {
    let shared_min = match (is_local, memory.is_full(Pool::Outboxes)) {
        (false, false) => SHARED_RUN_BYTES_MIN,
        (false, true) => READ_BYTES,
        (true, false) if fill_their_buffers(runs) => return,
        (true, _) => usize::MAX,
    };
    for run in runs.iter_mut().filter(|run| run.messages.len() < shared_min) {
        run.messages = run.messages.detached();
    }
}

fn handle_frame(connection: &RelayConnection, frame: BrokerFrame) -> io::Result<()> {
    match frame {
        BrokerFrame::Response { id, response } => handle_answer(connection, id, Ok(response)),
        BrokerFrame::Failure { id, error } => handle_answer(connection, id, Err(error)),
        BrokerFrame::Deliver(deliver) => {
            notify(connection, deliver.consumer, Event::Delivered(deliver.epoch, deliver.runs));
        }
        BrokerFrame::LinkEpochs { consumer, starts } => {
            notify(connection, consumer, Event::LinkEpochs(starts));
        }
        BrokerFrame::ReaderRole { consumer, role } => {
            notify(connection, consumer, Event::Role(role))
        }
        BrokerFrame::Settled { consumer, up_to } => {
            notify(connection, consumer, Event::Settled(up_to))
        }
        // After any of these, only a new claim can establish what the consumer still holds.
        BrokerFrame::SettleFailed { consumer, error, .. }
        | BrokerFrame::ConsumerClosed { consumer, error } => {
            notify(connection, consumer, Event::Lost(error));
        }
        BrokerFrame::TakenBack { consumer, .. } => {
            let error = ErrorBody::not_done(ErrorCode::Stale, "the leader revoked deliveries");
            notify(connection, consumer, Event::Lost(error));
        }
        BrokerFrame::Heartbeat => {}
        BrokerFrame::Welcome(_)
        | BrokerFrame::Challenge(_)
        | BrokerFrame::Goodbye(_)
        | BrokerFrame::Confirmed { .. }
        | BrokerFrame::Duplicates { .. }
        | BrokerFrame::Routed { .. }
        | BrokerFrame::PublishFailed { .. }
        | BrokerFrame::PublishCredit { .. } => {
            return Err(io::Error::other("the broker sent a frame that a relay never requests"));
        }
    }
    Ok(())
}

fn handle_answer(connection: &RelayConnection, id: RequestId, answer: Result<Response, ErrorBody>) {
    let pending = connection.state().pending.remove(&id);
    match (pending, answer) {
        (Some(Pending::Call(reply)), answer) => {
            let _caller_gone = reply.send(answer);
        }
        (Some(Pending::Attach(consumer)), Ok(Response::ConsumerAttached(attached))) => {
            notify(connection, consumer, Event::Attached(attached));
        }
        (Some(Pending::Attach(consumer)), Ok(Response::ReaderAttached(attached))) => {
            notify(connection, consumer, Event::ReaderAttached(attached));
        }
        (Some(Pending::Attach(consumer)), Ok(other)) => {
            notify(connection, consumer, Event::Lost(retry::unexpected_response(&other)));
        }
        (Some(Pending::Regulate { consumer, cancels: true }), Ok(_)) => {
            notify(connection, consumer, Event::Cancelled);
        }
        (Some(Pending::Regulate { consumer, cancels: false }), Ok(_)) => {
            notify(connection, consumer, Event::Regulated);
        }
        (Some(Pending::Drain(consumer)), Ok(_)) => notify(connection, consumer, Event::Drained),
        (Some(Pending::Drain(consumer)), Err(error)) if error.code == ErrorCode::TimedOut => {
            notify(connection, consumer, Event::DrainTimedOut);
        }
        (
            Some(
                Pending::Attach(consumer)
                | Pending::Drain(consumer)
                | Pending::Regulate { consumer, .. }
                | Pending::Requeue(consumer),
            ),
            Err(error),
        ) => notify(connection, consumer, Event::Lost(error)),
        (Some(Pending::Requeue(_)), Ok(_)) | (Some(Pending::Detach) | None, _) => {}
    }
}

/// Passes an event to a consumer, unless it has detached.
fn notify(connection: &RelayConnection, handle: ConsumerHandle, event: Event) {
    let consumer = connection.state().consumers.get(&handle).cloned();
    if let Some(consumer) = consumer {
        consumer.handle_event(event);
    }
}

/// Writes queued work and heartbeats. Returns `Ok` when the connection is idle.
async fn write(
    connection: &RelayConnection,
    mut output: impl AsyncWrite + Unpin,
    heartbeat: Duration,
    is_remote: bool,
) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    let mut ticks = tokio::time::interval_at(Instant::now() + heartbeat, heartbeat);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut used_at, mut last_request) = (Instant::now(), 0);
    let mut has_sent = false;
    let mut is_paused = false;
    loop {
        tokio::select! {
            () = connection.queued.notified() => {
                encode_queued(connection, &mut bytes);
                has_sent |= !bytes.is_empty();
                if std::mem::take(&mut is_paused) {
                    ticks.reset();
                }
            }
            now = ticks.tick() => {
                let state = connection.state();
                if !state.is_unused() || state.last_request != last_request {
                    (used_at, last_request) = (now, state.last_request);
                }
                if now.saturating_duration_since(used_at) >= IDLE_MAX {
                    break;
                }
                if !std::mem::take(&mut has_sent) {
                    ClientFrame::Heartbeat.encode(&mut bytes);
                    if !is_remote {
                        is_paused = true;
                        ticks.reset_after(LOCAL_PAUSE);
                    }
                }
            }
        }
        output.write_all(&bytes).await?;
        output.flush().await?;
        bytes.clear();
        if bytes.capacity() > WRITE_BYTES_KEPT_MAX {
            bytes = BytesMut::new();
        }
    }
    ClientFrame::Goodbye.encode(&mut bytes);
    output.write_all(&bytes).await?;
    output.shutdown().await
}

fn encode_queued(connection: &RelayConnection, bytes: &mut BytesMut) {
    let items = connection.state().take_queue();
    let mut outputs = Vec::new();
    for item in items {
        match item {
            Item::Request(id, request) => {
                ClientFrame::Request { id, request: *request }.encode(bytes);
            }
            Item::Allowance(request) => {
                let request = Request::Relay(*request);
                ClientFrame::Request { id: allowance::REQUEST_ID, request }.encode(bytes);
            }
            Item::Poll(handle, consumer) => {
                consumer.poll_output(&mut outputs);
                for output in outputs.drain(..) {
                    frame_for(connection, handle, output).encode(bytes);
                }
            }
        }
    }
}

fn frame_for(
    connection: &RelayConnection,
    consumer: ConsumerHandle,
    output: Output,
) -> ClientFrame {
    match output {
        Output::Settle { number, epoch, settlement, ranges } => ClientFrame::Settle(Settle {
            consumer,
            number,
            epoch,
            settlement,
            ranges,
            to: None,
            take_backs: None,
            failure: None,
        }),
        Output::Requeue { number, epoch, cause, ranges } => {
            let id = connection.state().expect_answer(Pending::Requeue(consumer));
            let requeue = RelayRequeue { consumer, number, epoch, cause, ranges };
            ClientFrame::Request { id, request: Request::Relay(RelayRequest::Requeue(requeue)) }
        }
        Output::Modify { number, epoch, cause, ranges, change } => {
            let id = connection.state().expect_answer(Pending::Requeue(consumer));
            let requeue = RelayRequeue { consumer, number, epoch, cause, ranges };
            ClientFrame::Request {
                id,
                request: Request::Relay(RelayRequest::Modify(requeue, change)),
            }
        }
        Output::Regulate(flow) => {
            let pending = if flow.drains {
                Pending::Drain(consumer)
            } else {
                Pending::Regulate { consumer, cancels: flow.cancelled }
            };
            let id = connection.state().expect_answer(pending);
            let request = Request::Relay(RelayRequest::Regulate { consumer, flow });
            ClientFrame::Request { id, request }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_frame_of_limited_size_gets_its_buffer_in_advance() {
        for (length, is_reserved) in [(1_000_000_u32, true), (3_000_000, false)] {
            let mut buffer = BytesMut::from(&length.to_be_bytes()[..]);
            reserve_large_frame(&mut buffer);
            assert_eq!(buffer.capacity() > length as usize, is_reserved, "{length}");
        }
    }
}
