//! A shard's background I/O: disk reads, and reads and writes of queue state in the coordinator.
//! Each operation runs in its own task, and its result returns as an [`IoCompletion`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_journal::{ReadError, ReadRequest};
use bellwether_log::Batch;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_queue::Annotations;
use bellwether_replication::CasOutcome;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};

use super::input::ConsumerKey;
use super::log::browse::{BrowseReply, BrowseResult};
use super::pending_reads::PendingReads;
use super::ports::QueueStateStore;
use super::request::send_reply;
use super::set_aside::{SetAside, SetAsideError};
use crate::shard::pacer::Pacer;
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bellwether_telemetry::metrics::Metrics;

/// The purpose of a disk read. A `ticket` identifies the read within its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadPurpose {
    /// To apply committed records.
    Apply { ticket: u64 },
    /// To rebuild the index of due times and groups.
    Index { ticket: u64 },
    /// To stream to a follower. `anew` marks a replica rebuild, which is throttled to leave disk
    /// and network bandwidth for clients.
    Stream { to: BrokerIncarnation, ticket: u64, anew: bool },
    /// To deliver to a consumer.
    Deliver { consumer: ConsumerKey, ticket: u64 },
    /// For the service itself: to transfer dead letters, or to find where a stream's retention ends.
    Transfer { ticket: u64 },
    /// The sizes of a backlog, for a new byte limit.
    Measure { ticket: u64 },
    /// To browse. The requester is answered directly, and the shard sees only failures.
    Browse,
    /// To check for corruption, or to give the journal the sizes of a stream's oldest batches. The
    /// shard acts only on a failure.
    Verify,
}

/// The result of a background operation.
pub enum IoCompletion {
    /// A disk read finished.
    Read {
        queue: QueueId,
        purpose: ReadPurpose,
        result: Result<Vec<Batch>, ReadError>,
        /// Held until the batches have been passed on.
        held: ReadReservation,
    },
    /// A read that hit corruption may be retried.
    RetryRead { queue: QueueId, purpose: ReadPurpose },
    /// A set-aside file is synced, or cannot be written.
    SetAside { queue: QueueId, ticket: u64, result: Result<(), SetAsideError> },
    /// A compare-and-set finished.
    Cas { queue: QueueId, version: Version, state: QueueState, outcome: CasOutcome },
}

/// Runs a shard's background I/O. No method blocks.
pub trait BackgroundIo: Send {
    /// Starts a disk read, which completes with [`IoCompletion::Read`].
    fn read(&self, queue: QueueId, purpose: ReadPurpose, request: ReadRequest);
    /// Sends [`IoCompletion::RetryRead`] after [`READ_RETRY_DELAY`].
    fn schedule_read_retry(&self, queue: QueueId, purpose: ReadPurpose);
    /// Reads messages for a browse request and replies to the requester. Read errors are also
    /// reported to the shard.
    fn browse(
        &self,
        queue: QueueId,
        request: ReadRequest,
        browsing: Box<BrowseResult>,
        annotations: Annotations,
        reply: BrowseReply,
    );
    /// Starts a compare-and-set, only within the given incarnation's session. It completes with
    /// [`IoCompletion::Cas`].
    fn cas(
        &self,
        incarnation: Option<BrokerIncarnation>,
        queue: QueueId,
        version: Version,
        state: QueueState,
    );
    /// Starts a set-aside file, which completes with [`IoCompletion::SetAside`].
    fn set_aside(&self, ticket: u64, job: SetAside);
    /// Deletes the queue if [`super::ShardInput::PrepareAutoDelete`] confirms that it is still unused.
    fn delete_unused(&self, queue: QueueId);
    /// Syncs with the coordinator, then reads these queues' states and then the live brokers. The
    /// results arrive as inputs.
    fn refresh_metadata(&self, queues: Vec<QueueId>);
}

/// How long a leader with the last replica waits before it retries a read that hit corruption.
pub const READ_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Bytes per permit of the read semaphore.
const READ_PERMIT_BYTES: u64 = 4 * 1024;
/// The read budget in bytes when no memory limit is set.
const READ_BYTES_UNLIMITED: u64 = 1024 * 1024 * 1024;

/// The read budget and pool memory held by data that was read and not yet passed on. The default
/// holds neither.
#[derive(Default)]
pub struct ReadReservation {
    _permit: Option<OwnedSemaphorePermit>,
    _held: Option<MemoryCharge>,
}

/// The handles shared by the background I/O tasks of all shards.
pub struct IoHandles {
    pub keeper: Arc<dyn QueueStateStore>,
    pub runtime: tokio::runtime::Handle,
    pub metrics: Arc<Metrics>,
    pub pending_reads: PendingReads,
    /// Throttles replica rebuilds.
    pacer: Arc<Pacer>,
    /// The budget for disk reads, in permits of [`READ_PERMIT_BYTES`].
    reads: Arc<Semaphore>,
    reads_max: u64,
    /// One set-aside file is written at a time, which bounds their memory and disk space.
    set_aside_turn: Mutex<()>,
}

impl IoHandles {
    pub fn new(
        keeper: Arc<dyn QueueStateStore>,
        runtime: tokio::runtime::Handle,
        metrics: Arc<Metrics>,
        pacer: Arc<Pacer>,
    ) -> IoHandles {
        let bytes = metrics.memory.limit_of(Pool::Reads).unwrap_or(READ_BYTES_UNLIMITED);
        let reads_max = (bytes / READ_PERMIT_BYTES).clamp(1, u64::from(u32::MAX));
        let reads = Arc::new(Semaphore::new(usize::try_from(reads_max).unwrap_or(usize::MAX)));
        let pending_reads = PendingReads::default();
        IoHandles {
            keeper,
            runtime,
            metrics,
            pending_reads,
            pacer,
            reads,
            reads_max,
            set_aside_turn: Mutex::default(),
        }
    }

    /// Waits until `bytes` more may be read from disk. Otherwise reads for thousands of lagging
    /// consumers could exhaust memory.
    async fn reserve_read(&self, bytes: u64) -> ReadReservation {
        let permits = bytes.div_ceil(READ_PERMIT_BYTES).min(self.reads_max);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        // The semaphore is never closed. If it were, the read would merely start early.
        let room = self.reads.clone().acquire_many_owned(permits).await.ok();
        let held = MemoryCharge::new(&self.metrics, Pool::Reads, bytes);
        ReadReservation { _permit: room, _held: Some(held) }
    }

    /// Runs a read on the blocking thread pool.
    async fn read(&self, request: ReadRequest) -> Result<Vec<Batch>, ReadError> {
        let number = self.pending_reads.start(Instant::now());
        let read = tokio::task::spawn_blocking(move || request.run()).await;
        self.pending_reads.complete(number, Instant::now());
        read.unwrap_or_else(|panic| {
            let error = std::io::Error::other(format!("the read task failed: {panic}"));
            Err(ReadError::Io { segment: 0, position: 0, error })
        })
    }
}

/// Runs background I/O as Tokio tasks.
pub(crate) struct TokioBackgroundIo {
    handles: Arc<IoHandles>,
    completions: mpsc::Sender<IoCompletion>,
}

impl TokioBackgroundIo {
    pub fn new(
        handles: Arc<IoHandles>,
        completions: mpsc::Sender<IoCompletion>,
    ) -> TokioBackgroundIo {
        TokioBackgroundIo { handles, completions }
    }
}

impl BackgroundIo for TokioBackgroundIo {
    fn read(&self, queue: QueueId, purpose: ReadPurpose, request: ReadRequest) {
        let (handles, completions) = (self.handles.clone(), self.completions.clone());
        self.handles.runtime.spawn(async move {
            if let ReadPurpose::Stream { to, anew: true, .. } = &purpose {
                let bytes = usize::try_from(request.bytes()).unwrap_or(usize::MAX);
                handles.pacer.wait(to.broker, bytes).await;
            }
            let held = handles.reserve_read(request.bytes()).await;
            let result = handles.read(request).await;
            forward(&completions, IoCompletion::Read { queue, purpose, result, held }).await;
        });
    }

    fn set_aside(&self, ticket: u64, job: SetAside) {
        let (handles, completions) = (self.handles.clone(), self.completions.clone());
        self.handles.runtime.spawn(async move {
            let _turn = handles.set_aside_turn.lock().await;
            let queue = job.queue;
            let joined = tokio::task::spawn_blocking(move || job.run()).await;
            let result = joined.unwrap_or_else(|panic| Err(std::io::Error::other(panic).into()));
            forward(&completions, IoCompletion::SetAside { queue, ticket, result }).await;
        });
    }

    fn schedule_read_retry(&self, queue: QueueId, purpose: ReadPurpose) {
        let completions = self.completions.clone();
        self.handles.runtime.spawn(async move {
            tokio::time::sleep(READ_RETRY_DELAY).await;
            forward(&completions, IoCompletion::RetryRead { queue, purpose }).await;
        });
    }

    fn browse(
        &self,
        queue: QueueId,
        request: ReadRequest,
        mut browsing: Box<BrowseResult>,
        annotations: Annotations,
        reply: BrowseReply,
    ) {
        let (handles, completions) = (self.handles.clone(), self.completions.clone());
        self.handles.runtime.spawn(async move {
            let held = handles.reserve_read(request.bytes()).await;
            if reply.is_closed() {
                return;
            }
            match handles.read(request).await {
                Ok(batches) => {
                    (browsing.batches, browsing.held) = (batches, Some(held));
                    annotations.apply_to_batches(&mut browsing.batches);
                    send_reply(reply, Ok(browsing));
                }
                Err(error) => {
                    let text = format!("the messages cannot be read from disk: {error}");
                    send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NotLeader, text)));
                    let purpose = ReadPurpose::Browse;
                    let found = IoCompletion::Read { queue, purpose, result: Err(error), held };
                    forward(&completions, found).await;
                }
            }
        });
    }

    fn cas(
        &self,
        incarnation: Option<BrokerIncarnation>,
        queue: QueueId,
        version: Version,
        state: QueueState,
    ) {
        let (keeper, completions) = (self.handles.keeper.clone(), self.completions.clone());
        self.handles.runtime.spawn(async move {
            let outcome = match incarnation {
                Some(incarnation) => keeper.cas(incarnation, queue, version, state.clone()).await,
                None => CasOutcome::NotSent,
            };
            forward(&completions, IoCompletion::Cas { queue, version, state, outcome }).await;
        });
    }

    fn delete_unused(&self, queue: QueueId) {
        self.handles.keeper.delete_unused(queue);
    }

    fn refresh_metadata(&self, queues: Vec<QueueId>) {
        self.handles.keeper.reread(queues);
    }
}

async fn forward(completions: &mpsc::Sender<IoCompletion>, answer: IoCompletion) {
    if completions.send(answer).await.is_err() {
        tracing::debug!("dropped an I/O completion for a stopped shard");
    }
}
