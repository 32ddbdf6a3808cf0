//! Snapshot transfer, receiving side: fetches a queue's snapshot from its leader, and resumes
//! the transfer if its connection breaks. It skips the messages that the replica already has by
//! resuming after them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bellwether_log::{BATCH_BYTES_MAX, Batch};
use bellwether_protocol::CodecError;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset, QueueId};
use bellwether_protocol::peer::{PeerFrame, Purpose};
use bellwether_shard::shard::input::{PeerEvent, ShardInput};
use bellwether_shard::shard::ports::{NeededFrom, SnapshotPart};
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bytes::{Bytes, BytesMut};

use super::Shared;
use super::dial::{DialError, dial};
use super::handshake::Framed;
use super::transport::Stream;

/// The largest queue state accepted. 100,000 producers with maximum-length names take a tenth of
/// it.
const STATE_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// A snapshot connection is closed after this long without data. It is generous because the sender
/// is rate-limited.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Attempts to resume a transfer without receiving a batch, and the pause before each.
const RESUME_ATTEMPTS_MAX: u32 = 5;
const RESUME_DELAY: Duration = Duration::from_millis(500);

/// The unneeded bytes that are cheaper to receive than a second connection.
const UNNEEDED_BYTES_MAX: usize = 256 * 1024;
/// That limit grows by this factor after each attempt to skip, which the leader may refuse.
const SKIP_BACKOFF: usize = 16;

/// One fetch of a snapshot from the leader `from`.
pub(super) struct Fetch {
    pub shared: Arc<Shared>,
    pub from: BrokerIncarnation,
    pub queue: QueueId,
    pub epoch: Epoch,
    pub ticket: u64,
    pub needed_from: NeededFrom,
}

/// How far a transfer has come.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    /// The snapshot's offset.
    at: Offset,
    /// The end of the last batch that was passed to the shard or skipped.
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

impl Fetch {
    /// Fetches the snapshot and streams it to the queue's shard, ending with `End` or `Failed`.
    pub async fn run(self) {
        let Fetch { shared, from, queue, .. } = &self;
        let Ok(_turn) = shared.fetches.acquire().await else { return };
        let (mut progress, mut attempts) = (None, 0);
        let fetched = loop {
            let before = progress;
            let fetched = self.attempt(&mut progress).await;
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
        self.send_to_shard(part).await;
    }

    async fn attempt(&self, progress: &mut Option<Progress>) -> Result<(), FetchError> {
        if let Some(progress) = progress {
            let (framed, first) = self.resume(progress).await?;
            return self.receive_batches(framed, first, progress).await;
        }
        let ask = PeerFrame::SnapshotAsk { queue: self.queue, epoch: self.epoch };
        let (mut framed, PeerFrame::SnapshotStart { at, high_watermark, state_bytes, epochs }) =
            self.request(ask).await?
        else {
            return Err(FetchError::UnexpectedFrame);
        };
        let mut held = MemoryCharge::new(&self.shared.metrics, Pool::Reads, 0);
        let state = receive_state(&mut framed, state_bytes, &mut held).await?;
        self.send_to_shard(SnapshotPart::Head { at, high_watermark, epochs, state }).await;
        drop(held);
        let progress = progress.insert(Progress { at, received_to: Offset(0) });
        let first = next_frame(&mut framed).await?;
        self.receive_batches(framed, first, progress).await
    }

    /// Requests the batches that are neither received nor already on this replica.
    async fn resume(
        &self,
        progress: &mut Progress,
    ) -> Result<(Framed<Stream>, PeerFrame), FetchError> {
        let Fetch { queue, epoch, .. } = *self;
        let (at, from) = (progress.at, progress.received_to.max(self.needed_from.get()));
        let answered = self.request(PeerFrame::SnapshotResume { queue, epoch, at, from }).await?;
        progress.received_to = from;
        Ok(answered)
    }

    /// Sends `request` on a new connection. Returns the connection and the answer's first frame.
    async fn request(&self, request: PeerFrame) -> Result<(Framed<Stream>, PeerFrame), FetchError> {
        let shared = &self.shared;
        let me = shared.me.borrow().filter(|me| me.ready).ok_or(FetchError::NotReady)?;
        let target = shared.target_of(self.from.broker).ok_or(FetchError::NoAddress)?;
        let (mut framed, theirs) = dial(shared, &me, &target, Purpose::Snapshot).await?;
        if theirs.life != self.from {
            return Err(FetchError::OtherIncarnation);
        }
        framed.write(&request).await.map_err(CodecError::from)?;
        let first = next_frame(&mut framed).await?;
        Ok((framed, first))
    }

    /// Passes complete batches to the shard. A full mailbox applies backpressure to the leader.
    async fn receive_batches(
        &self,
        mut framed: Framed<Stream>,
        mut frame: PeerFrame,
        progress: &mut Progress,
    ) -> Result<(), FetchError> {
        let mut held = MemoryCharge::new(&self.shared.metrics, Pool::Reads, 0);
        let mut buffer = BytesMut::new();
        let (mut received_bytes, mut skip_after) = (0, UNNEEDED_BYTES_MAX);
        loop {
            let part = match frame {
                PeerFrame::SnapshotPart(part) => part,
                PeerFrame::SnapshotEnd if buffer.is_empty() => return Ok(()),
                PeerFrame::SnapshotEnd => return Err(FetchError::Ended),
                _ => return Err(FetchError::UnexpectedFrame),
            };
            received_bytes += part.len();
            buffer.extend_from_slice(&part);
            held.set(buffer.len() as u64);
            if let Some(last) = last_complete_batch(&buffer)? {
                let batches = buffer.split_to(last.end).freeze();
                let last =
                    Batch::decode(&mut batches.slice(last)).map_err(|_| FetchError::NotBatch)?;
                progress.received_to = last.end();
                self.send_to_shard(SnapshotPart::Live(batches)).await;
                self.shared.wait_for_journal(|| false).await;
            }
            if received_bytes >= skip_after && self.needed_from.get() > progress.received_to {
                skip_after = received_bytes.saturating_mul(SKIP_BACKOFF);
                // This connection stays open until the next has answered, in case it never does.
                match self.resume(progress).await {
                    Ok(resumed) => {
                        (framed, frame) = resumed;
                        buffer.clear();
                        continue;
                    }
                    Err(error) => tracing::debug!(%error, "could not skip a part of a snapshot"),
                }
            }
            frame = next_frame(&mut framed).await?;
        }
    }

    async fn send_to_shard(&self, part: SnapshotPart) {
        let event = PeerEvent::Snapshot { queue: self.queue, fetch: self.ticket, part };
        let shards = &self.shared.shards;
        shards.send(shards.shard_of(self.queue), ShardInput::Peer(event)).await;
    }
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
