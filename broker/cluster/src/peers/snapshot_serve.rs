//! Snapshot transfer, sending side. Each snapshot has its own connection, so that it delays neither
//! lease grants nor replication.

use std::sync::Arc;
use std::time::Duration;

use bellwether_journal::ReadError;
use bellwether_log::Batch;
use bellwether_protocol::CodecError;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset, OffsetRange, QueueId};
use bellwether_protocol::peer::{CHUNK_BYTES_MAX, PeerFrame};
use bellwether_queue::OffsetSet;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::ports::{SnapshotBatches, SnapshotHead};
use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;

use super::Shared;
use super::handshake::{Framed, HELLO_TIMEOUT};
use super::snapshot_resume::TransferId;
use super::transport::Stream;

/// Ranges requested from the shard at once: enough for many chunks, and cheap to copy.
const RANGES_PER_READ: usize = 1_024;
/// Bounds the search for the end of a range, which may span a whole stream.
const OFFSETS_PER_READ: u64 = 1 << 20;

/// How long the receiver may take to close after the last frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// For each byte published to a queue during its transfer, this many are exempt from the rate limit.
/// The log's tail then grows by less than half of the snapshot's size, which compaction retains, and
/// the transfer stays ahead of consumers that keep up with the publishers.
const EXEMPT_PER_PUBLISHED_BYTE: u64 = 2;

/// Writes a snapshot's bytes within the rate limit.
struct Sender<'a> {
    shared: &'a Shared,
    framed: &'a mut Framed<Stream>,
    to: BrokerIncarnation,
    /// The queue's published bytes at the last read.
    published_bytes: Option<u64>,
    /// The bytes that may be sent without waiting.
    exempt_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error("{}", .0.message)]
    Refused(ErrorBody),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("the fetching broker sent no request")]
    NoRequest,
    #[error("the broker is stopping")]
    Stopping,
    #[error("the journal could not be read: {0}")]
    Read(String),
}

impl From<std::io::Error> for ServeError {
    fn from(error: std::io::Error) -> ServeError {
        ServeError::Codec(error.into())
    }
}

/// Serves one snapshot on a connection that has completed its handshake.
pub(super) async fn serve(shared: &Arc<Shared>, mut framed: Framed<Stream>, to: BrokerIncarnation) {
    let served = tokio::select! {
        served = serve_one(shared, &mut framed, to) => served,
        () = shared.shutdown.cancelled() => return,
    };
    match served {
        Ok(queue) => {
            shared.metrics.snapshots_sent.increment();
            tracing::debug!(%queue, %to, "snapshot sent");
        }
        Err(ServeError::Refused(error)) => {
            tracing::debug!(%to, reason = error.message, "snapshot refused");
            if let Err(error) = framed.write(&PeerFrame::Goodbye(error)).await {
                tracing::debug!(%error, "could not send the refusal to the fetching broker");
            }
        }
        // A broker with a full disk takes only the head, and one that skips ahead reconnects. Any
        // other receiver logs its own failure.
        Err(ServeError::Codec(CodecError::Io(error))) => {
            tracing::debug!(%to, %error, "the fetching broker closed the snapshot connection");
        }
        Err(error) => tracing::warn!(%to, %error, "snapshot transfer failed"),
    }
}

async fn serve_one(
    shared: &Shared,
    framed: &mut Framed<Stream>,
    to: BrokerIncarnation,
) -> Result<QueueId, ServeError> {
    let asked = tokio::time::timeout(HELLO_TIMEOUT, framed.read())
        .await
        .map_err(|_| ServeError::NoRequest)??;
    let mut sender = Sender { shared, framed, to, published_bytes: None, exempt_bytes: 0 };
    let refused = |code, text| ServeError::Refused(ErrorBody::not_done(code, text));
    let (transfer, from) = match asked {
        Some(PeerFrame::SnapshotAsk { queue, epoch }) => {
            let SnapshotHead { at, high_watermark, state, epochs, live } =
                read_head(shared, queue, epoch).await?;
            let transfer = shared.resumable.begin(TransferId { to, queue, epoch, at }, live);
            let state_bytes = state.len() as u64;
            let start = PeerFrame::SnapshotStart { at, high_watermark, state_bytes, epochs };
            sender.framed.write(&start).await?;
            sender.send(state).await?;
            (transfer, Offset(0))
        }
        Some(PeerFrame::SnapshotResume { queue, epoch, at, from }) => {
            let id = TransferId { to, queue, epoch, at };
            let unknown = || refused(ErrorCode::Stale, "the snapshot cannot be resumed");
            (shared.resumable.resume(id).ok_or_else(unknown)?, from)
        }
        Some(_) => {
            let text = "the first frame of a snapshot connection must be a snapshot request";
            return Err(refused(ErrorCode::UnexpectedFrame, text));
        }
        None => return Err(ServeError::NoRequest),
    };
    sender.send_live(transfer.id.queue, &transfer.live, from).await?;
    framed.write(&PeerFrame::SnapshotEnd).await?;
    wait_for_close(framed).await;
    Ok(transfer.id.queue)
}

impl Sender<'_> {
    /// Sends the batches that hold the `live` messages at or above `from`.
    async fn send_live(
        &mut self,
        queue: QueueId,
        live: &OffsetSet,
        mut from: Offset,
    ) -> Result<(), ServeError> {
        loop {
            let left = OffsetRange::new(from, Offset(u64::MAX));
            let Some(next) = live.next_run(left, 1) else { return Ok(()) };
            let window = OffsetRange::new(next.first, next.first.plus(OFFSETS_PER_READ));
            let ranges: Vec<OffsetRange> = live.runs(window).take(RANGES_PER_READ).collect();
            let asked_to = ranges.last().map_or(next.end, |range| range.end);
            let (batches, published_bytes) = read_batches(self.shared, queue, ranges).await?;
            let before = self.published_bytes.replace(published_bytes).unwrap_or(published_bytes);
            self.exempt_bytes += published_bytes.saturating_sub(before) * EXEMPT_PER_PUBLISHED_BYTE;
            from = batches.last().map_or(asked_to, Batch::end);
            let mut gathered = BytesMut::new();
            for batch in &batches {
                gathered.extend_from_slice(batch.bytes());
                if gathered.len() >= CHUNK_BYTES_MAX {
                    self.send(gathered.split().freeze()).await?;
                }
            }
            self.send(gathered.freeze()).await?;
        }
    }

    async fn send(&mut self, mut bytes: Bytes) -> Result<(), ServeError> {
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(CHUNK_BYTES_MAX));
            match self.exempt_bytes.checked_sub(part.len() as u64) {
                Some(left) => self.exempt_bytes = left,
                None => self.shared.pacer.wait(self.to.broker, part.len()).await,
            }
            self.framed.write(&PeerFrame::SnapshotPart(part)).await?;
        }
        Ok(())
    }
}

/// Gets the snapshot's initial state from the shard that leads the queue.
async fn read_head(
    shared: &Shared,
    queue: QueueId,
    epoch: Epoch,
) -> Result<SnapshotHead, ServeError> {
    let (reply, answer) = oneshot::channel();
    let shard = shared.shards.shard_of(queue);
    shared.shards.send(shard, ShardInput::SnapshotRequested { queue, epoch, reply }).await;
    answer.await.map_err(|_| ServeError::Stopping)?.map_err(ServeError::Refused)
}

/// Reads the first batches with messages in these ranges, or none if the ranges are now empty. Also
/// returns the queue's count of published bytes.
async fn read_batches(
    shared: &Shared,
    queue: QueueId,
    ranges: Vec<OffsetRange>,
) -> Result<(Vec<Batch>, u64), ServeError> {
    let (reply, answer) = oneshot::channel();
    let shard = shared.shards.shard_of(queue);
    shared.shards.send(shard, ShardInput::SnapshotMore { queue, ranges, reply }).await;
    let (batches, published_bytes) =
        answer.await.map_err(|_| ServeError::Stopping)?.map_err(ServeError::Refused)?;
    match batches {
        SnapshotBatches::Ready(batches) => Ok((batches, published_bytes)),
        SnapshotBatches::OnDisk(request) => {
            let read = tokio::task::spawn_blocking(move || request.run()).await;
            match read.map_err(|_| ServeError::Stopping)? {
                Ok(batches) => Ok((batches, published_bytes)),
                Err(error) => {
                    let what = error.to_string();
                    if let ReadError::Damaged { .. } = error {
                        let what = what.clone();
                        shared
                            .shards
                            .send(shard, ShardInput::CorruptionFound { queue, what })
                            .await;
                    }
                    Err(ServeError::Read(what))
                }
            }
        }
    }
}

/// Waits for the receiver to close. Closing first could reset the connection before it has read
/// everything.
async fn wait_for_close(framed: &mut Framed<Stream>) {
    match tokio::time::timeout(CLOSE_TIMEOUT, framed.read()).await {
        Ok(Ok(_)) | Err(_) => {}
        Ok(Err(error)) => tracing::debug!(%error, "snapshot connection closed"),
    }
}
