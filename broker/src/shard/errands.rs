//! What a shard asks for that takes time: reads from the disk, reads and changes of the queues' states. Each is done by a task of
//! its own, and its answer comes back as an [`Answer`].

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_journal::{ReadError, ReadRequest};
use bellwether_log::Batch;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerLife, QueueId};
use bellwether_replication::CasOutcome;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::browse::{BrowseReply, Browsing};
use super::input::ConsumerKey;
use super::queue::answer;
use crate::memory::{Held, Pool};
use crate::metrics::Metrics;
use crate::peers::Pacer;
use crate::seams::StateKeeper;

/// Why something was read from the disk. A `ticket` tells one read from all others of its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadPurpose {
    /// To apply committed records.
    Apply { ticket: u64 },
    /// To stream to a follower; `anew`: which has nothing of it yet, and must not take the disks and the network from those who work.
    Stream { to: BrokerLife, ticket: u64, anew: bool },
    /// To deliver to a consumer.
    Deliver { consumer: ConsumerKey, ticket: u64 },
    /// To post dead letters.
    Post { ticket: u64 },
    /// To be shown. Who asked is answered elsewhere: the shard hears only when it fails.
    Browse,
    /// To see whether it is damaged: the shard hears only when it is.
    Verify,
}

/// An answer to something that a shard asked for.
pub enum Answer {
    /// A read from the disk is done.
    Read {
        queue: QueueId,
        purpose: ReadPurpose,
        result: Result<Vec<Batch>, ReadError>,
        /// Until it is handed over.
        held: ReadInMemory,
    },
    /// What could not be read because it is damaged may be tried again.
    ReadAgain { queue: QueueId, purpose: ReadPurpose },
    /// A compare-and-set is answered.
    Cas { queue: QueueId, version: Version, state: QueueState, outcome: CasOutcome },
}

/// Who runs a shard's errands. None of these waits.
pub trait Errands: Send {
    /// Reads; the answer is an [`Answer::Read`].
    fn read(&self, queue: QueueId, purpose: ReadPurpose, request: ReadRequest);
    /// Waits for [`READ_AGAIN`]; then the answer is an [`Answer::ReadAgain`].
    fn read_again_later(&self, queue: QueueId, purpose: ReadPurpose);
    /// Reads what is to be shown, and answers who asked for it. What is wrong with the disk the shard hears as well.
    fn browse(
        &self,
        queue: QueueId,
        request: ReadRequest,
        browsing: Box<Browsing>,
        reply: BrowseReply,
    );
    /// Compares and sets, in the session of this life and in no other; the answer is an [`Answer::Cas`].
    fn cas(&self, life: Option<BrokerLife>, queue: QueueId, version: Version, state: QueueState);
    /// Deletes this queue, if it is still unused when it is asked again by [`super::ShardInput::PrepareEnd`].
    fn delete_unused(&self, queue: QueueId);
    /// Reads these states after a sync, then the live brokers; they come as inputs.
    fn reread(&self, queues: Vec<QueueId>);
}

/// How long a leader whose copy is the last, and damaged, waits before it tries again to read what is damaged.
pub const READ_AGAIN: Duration = Duration::from_secs(1);

/// Room for reads is counted in pieces of so many bytes.
const READ_PIECE_BYTES: u64 = 4 * 1024;
/// Room for reads where no memory limit is set, in bytes.
const READ_BYTES_UNLIMITED: u64 = 1024 * 1024 * 1024;

/// What was read and is not handed over yet: its room, and its bytes in the pool. The default has neither.
#[derive(Default)]
pub struct ReadInMemory {
    _room: Option<OwnedSemaphorePermit>,
    _held: Option<Held>,
}

/// What the tasks that run errands are given, those of all shards.
pub(crate) struct Means {
    pub keeper: Arc<dyn StateKeeper>,
    pub runtime: tokio::runtime::Handle,
    pub metrics: Arc<Metrics>,
    /// How fast new copies are made.
    pacer: Arc<Pacer>,
    /// Room for what is read from the disk, in pieces of [`READ_PIECE_BYTES`].
    reads: Arc<Semaphore>,
    reads_max: u64,
}

impl Means {
    pub fn new(
        keeper: Arc<dyn StateKeeper>,
        runtime: tokio::runtime::Handle,
        metrics: Arc<Metrics>,
        pacer: Arc<Pacer>,
    ) -> Means {
        let bytes = metrics.memory.limit_of(Pool::Reads).unwrap_or(READ_BYTES_UNLIMITED);
        let reads_max = (bytes / READ_PIECE_BYTES).clamp(1, u64::from(u32::MAX));
        let reads = Arc::new(Semaphore::new(usize::try_from(reads_max).unwrap_or(usize::MAX)));
        Means { keeper, runtime, metrics, pacer, reads, reads_max }
    }

    /// Waits until so many bytes more may be read from the disk: with ten thousand consumers that are behind, what is read for
    /// them would otherwise fill the memory.
    async fn room_to_read(&self, bytes: u64) -> ReadInMemory {
        let pieces = bytes.div_ceil(READ_PIECE_BYTES).min(self.reads_max);
        let pieces = u32::try_from(pieces).unwrap_or(u32::MAX);
        // Never closed; without room one would only read sooner.
        let room = self.reads.clone().acquire_many_owned(pieces).await.ok();
        let held = Held::new(&self.metrics, Pool::Reads, bytes);
        ReadInMemory { _room: room, _held: Some(held) }
    }
}

/// Errands by tasks.
pub(crate) struct TaskErrands {
    means: Arc<Means>,
    answers: mpsc::Sender<Answer>,
}

impl TaskErrands {
    pub fn new(means: Arc<Means>, answers: mpsc::Sender<Answer>) -> TaskErrands {
        TaskErrands { means, answers }
    }
}

impl Errands for TaskErrands {
    fn read(&self, queue: QueueId, purpose: ReadPurpose, request: ReadRequest) {
        let (means, answers) = (self.means.clone(), self.answers.clone());
        self.means.runtime.spawn(async move {
            if let ReadPurpose::Stream { to, anew: true, .. } = &purpose {
                let bytes = usize::try_from(request.bytes()).unwrap_or(usize::MAX);
                means.pacer.wait(to.broker, bytes).await;
            }
            let held = means.room_to_read(request.bytes()).await;
            let result = blocking_read(request).await;
            forward(&answers, Answer::Read { queue, purpose, result, held }).await;
        });
    }

    fn read_again_later(&self, queue: QueueId, purpose: ReadPurpose) {
        let answers = self.answers.clone();
        self.means.runtime.spawn(async move {
            tokio::time::sleep(READ_AGAIN).await;
            forward(&answers, Answer::ReadAgain { queue, purpose }).await;
        });
    }

    fn browse(
        &self,
        queue: QueueId,
        request: ReadRequest,
        mut browsing: Box<Browsing>,
        reply: BrowseReply,
    ) {
        let (means, answers) = (self.means.clone(), self.answers.clone());
        self.means.runtime.spawn(async move {
            let held = means.room_to_read(request.bytes()).await;
            if reply.is_closed() {
                return;
            }
            match blocking_read(request).await {
                Ok(batches) => {
                    (browsing.batches, browsing.held) = (batches, Some(held));
                    answer(reply, Ok(browsing));
                }
                Err(error) => {
                    let words = format!("the messages cannot be read from the disk: {error}");
                    answer(reply, Err(ErrorBody::not_done(ErrorCode::NotLeader, words)));
                    let purpose = ReadPurpose::Browse;
                    let found = Answer::Read { queue, purpose, result: Err(error), held };
                    forward(&answers, found).await;
                }
            }
        });
    }

    fn cas(&self, life: Option<BrokerLife>, queue: QueueId, version: Version, state: QueueState) {
        let (keeper, answers) = (self.means.keeper.clone(), self.answers.clone());
        self.means.runtime.spawn(async move {
            let outcome = match life {
                Some(life) => keeper.cas(life, queue, version, state.clone()).await,
                None => CasOutcome::NotSent,
            };
            forward(&answers, Answer::Cas { queue, version, state, outcome }).await;
        });
    }

    fn delete_unused(&self, queue: QueueId) {
        self.means.keeper.delete_unused(queue);
    }

    fn reread(&self, queues: Vec<QueueId>) {
        self.means.keeper.reread(queues);
    }
}

/// Runs a read on a thread that may block.
async fn blocking_read(request: ReadRequest) -> Result<Vec<Batch>, ReadError> {
    let read = tokio::task::spawn_blocking(move || request.run()).await;
    read.unwrap_or_else(|panic| {
        let error = std::io::Error::other(format!("the read broke off: {panic}"));
        Err(ReadError::Io { segment: 0, position: 0, error })
    })
}

async fn forward(answers: &mpsc::Sender<Answer>, answer: Answer) {
    if answers.send(answer).await.is_err() {
        tracing::debug!("a shard has stopped: an answer to it is dropped");
    }
}
