//! Snapshot transfer, receiving side: fetches a queue's snapshot from its leader, and resumes
//! the transfer if its connection breaks.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bellwether_log::{BATCH_BYTES_MAX, Batch};
use bellwether_protocol::CodecError;
use bellwether_protocol::ids::{BrokerLife, Epoch, Offset, QueueId};
use bellwether_protocol::peer::{PeerFrame, Purpose};
use bytes::{Bytes, BytesMut};

use super::Shared;
use super::dial::{DialError, dial};
use super::handshake::Framed;
use super::transport::Stream;
use crate::shard::input::{PeerEvent, ShardInput};
use crate::shard::ports::SnapshotPart;
use crate::telemetry::memory::{MemoryCharge, Pool};

/// The largest queue state accepted. 100,000 producers with maximum-length names take a tenth of
/// it.
const STATE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// A snapshot connection is closed after this long without data. It is generous because the sender
/// is rate-limited.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Attempts to resume a transfer without receiving a batch, and the pause before each.
const RESUME_ATTEMPTS_MAX: u32 = 5;
const RESUME_DELAY: Duration = Duration::from_millis(500);

/// How far a transfer has come.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    /// The snapshot's offset.
    at: Offset,
    /// The end of the last batch that was passed to the shard.
    received_to: Offset,
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("the leader's address is unknown")]
    NoAddress,
    #[error("this broker is between two incarnations")]
    NotReady,
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("another incarnation of the leader answered")]
    OtherIncarnation,
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("nothing arrived for {} s", IDLE_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the connection closed before the snapshot was complete")]
    Ended,
    #[error("the leader refused: {0}")]
    Refused(String),
    #[error("received an unexpected frame")]
    UnexpectedFrame,
    #[error("the queue state of {0} bytes exceeds the limit of {STATE_BYTES_MAX}")]
    StateTooLarge(u64),
    #[error("received an invalid batch")]
    NotBatch,
}

impl FetchError {
    /// Whether only the connection has failed, so that the same snapshot may still be available.
    fn is_interruption(&self) -> bool {
        matches!(
            self,
            FetchError::Dial(_) | FetchError::Codec(_) | FetchError::TimedOut | FetchError::Ended
        )
    }
}

/// Fetches a snapshot and streams it to the queue's shard, ending with `End` or `Failed`.
pub(super) async fn fetch(
    shared: Arc<Shared>,
    from: BrokerLife,
    queue: QueueId,
    epoch: Epoch,
    fetch: u64,
) {
    let Ok(_turn) = shared.fetches.acquire().await else { return };
    let (mut progress, mut attempts) = (None, 0);
    let fetched = loop {
        let before = progress;
        let fetched = fetch_one(&shared, from, (queue, epoch), fetch, &mut progress).await;
        attempts = if progress == before { attempts + 1 } else { 0 };
        let may_resume = progress.is_some() && attempts < RESUME_ATTEMPTS_MAX;
        match fetched {
            Err(error) if may_resume && error.is_interruption() => {
                tracing::info!(%queue, leader = %from, %error, "resuming an interrupted snapshot");
                tokio::time::sleep(RESUME_DELAY).await;
            }
            fetched => break fetched,
        }
    };
    let part = match fetched {
        Ok(()) => {
            shared.metrics.snapshots_received.increment();
            SnapshotPart::End
        }
        Err(error) => {
            tracing::warn!(%queue, leader = %from, %error, "could not fetch a snapshot");
            SnapshotPart::Failed(error.to_string())
        }
    };
    send_to_shard(&shared, queue, fetch, part).await;
}

async fn send_to_shard(shared: &Shared, queue: QueueId, fetch: u64, part: SnapshotPart) {
    let news = PeerEvent::Snapshot { queue, fetch, part };
    shared.shards.send(shared.shards.shard_of(queue), ShardInput::Peer(news)).await;
}

async fn fetch_one(
    shared: &Shared,
    from: BrokerLife,
    (queue, epoch): (QueueId, Epoch),
    fetch: u64,
    progress: &mut Option<Progress>,
) -> Result<(), FetchError> {
    let me = shared.me.borrow().filter(|me| me.ready).ok_or(FetchError::NotReady)?;
    let target = shared.target_of(from.broker).ok_or(FetchError::NoAddress)?;
    let (mut framed, theirs) = dial(shared, &me, &target, Purpose::Snapshot).await?;
    if theirs.life != from {
        return Err(FetchError::OtherIncarnation);
    }
    let mut held = MemoryCharge::new(&shared.metrics, Pool::Snapshots, 0);
    if let Some(Progress { at, received_to }) = progress {
        let resume = PeerFrame::SnapshotResume { queue, epoch, at: *at, from: *received_to };
        framed.write(&resume).await.map_err(CodecError::from)?;
        return receive_batches(shared, &mut framed, (queue, fetch), received_to, &mut held).await;
    }
    framed.write(&PeerFrame::SnapshotAsk { queue, epoch }).await.map_err(CodecError::from)?;
    let PeerFrame::SnapshotStart { at, high_watermark, state_bytes, epochs } =
        next_frame(&mut framed).await?
    else {
        return Err(FetchError::UnexpectedFrame);
    };
    let state = receive_state(&mut framed, state_bytes, &mut held).await?;
    send_to_shard(shared, queue, fetch, SnapshotPart::Head { at, high_watermark, epochs, state })
        .await;
    let received_to = &mut progress.insert(Progress { at, received_to: Offset(0) }).received_to;
    receive_batches(shared, &mut framed, (queue, fetch), received_to, &mut held).await
}

async fn receive_state(
    framed: &mut Framed<Stream>,
    bytes: u64,
    held: &mut MemoryCharge,
) -> Result<Bytes, FetchError> {
    if bytes > STATE_BYTES_MAX {
        return Err(FetchError::StateTooLarge(bytes));
    }
    let mut state = BytesMut::new();
    while (state.len() as u64) < bytes {
        let PeerFrame::SnapshotPart(part) = next_frame(framed).await? else {
            return Err(FetchError::UnexpectedFrame);
        };
        state.extend_from_slice(&part);
        held.set(state.len() as u64);
    }
    if state.len() as u64 > bytes { Err(FetchError::UnexpectedFrame) } else { Ok(state.freeze()) }
}

/// Passes complete batches to the shard. A full mailbox applies backpressure to the leader.
async fn receive_batches(
    shared: &Shared,
    framed: &mut Framed<Stream>,
    (queue, fetch): (QueueId, u64),
    received_to: &mut Offset,
    held: &mut MemoryCharge,
) -> Result<(), FetchError> {
    let mut buffer = BytesMut::new();
    loop {
        match next_frame(framed).await? {
            PeerFrame::SnapshotPart(part) => buffer.extend_from_slice(&part),
            PeerFrame::SnapshotEnd if buffer.is_empty() => return Ok(()),
            PeerFrame::SnapshotEnd => return Err(FetchError::Ended),
            _ => return Err(FetchError::UnexpectedFrame),
        }
        held.set(buffer.len() as u64);
        if let Some(last) = last_complete_batch(&buffer)? {
            let batches = buffer.split_to(last.end).freeze();
            let last = Batch::decode(&mut batches.slice(last)).map_err(|_| FetchError::NotBatch)?;
            *received_to = last.end();
            send_to_shard(shared, queue, fetch, SnapshotPart::Live(batches)).await;
            shared.wait_for_journal(|| false).await;
        }
    }
}

/// The position of the last complete batch.
fn last_complete_batch(buffer: &[u8]) -> Result<Option<Range<usize>>, FetchError> {
    let (mut last, mut end) = (None, 0);
    while let Some(length) = Batch::length(&buffer[end..]) {
        if length == 0 || length > BATCH_BYTES_MAX {
            return Err(FetchError::NotBatch);
        }
        if end + length > buffer.len() {
            break;
        }
        last = Some(end..end + length);
        end += length;
    }
    Ok(last)
}

async fn next_frame(framed: &mut Framed<Stream>) -> Result<PeerFrame, FetchError> {
    let frame = tokio::time::timeout(IDLE_TIMEOUT, framed.read())
        .await
        .map_err(|_| FetchError::TimedOut)??;
    match frame {
        Some(PeerFrame::Goodbye(error)) => Err(FetchError::Refused(error.message)),
        Some(frame) => Ok(frame),
        None => Err(FetchError::Ended),
    }
}
