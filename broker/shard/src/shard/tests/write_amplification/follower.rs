//! A follower of several queues, with a scaled-down journal that is stepped on a disk in memory.

use bellwether_journal::disk::crash::CrashDisk;
use bellwether_journal::{JournalMetrics, LogCondition, Logs, SteppedJournal};
use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::peer::AppendRun;

use super::super::invalid_peer::{EPOCH, epoch_start};
use super::super::*;
use crate::shard::log_check::{ReplayCheck, check_logs};

pub const SEGMENT_BYTES: u64 = 128 * 1024;
pub const DEAD_BYTES_MAX: u64 = SEGMENT_BYTES;
pub const CHECKPOINT_BYTES: u64 = SEGMENT_BYTES / 4;

pub struct Follower {
    pub disk: CrashDisk,
    pub metrics: Arc<JournalMetrics>,
    world: World,
    journal: SteppedJournal,
    /// The journal's clock.
    now: Instant,
}

impl Follower {
    pub fn of(queues: &[QueueId]) -> Follower {
        let disk = CrashDisk::default();
        let (journal, _) = Journal::open_on(Arc::new(disk.clone()), config(), BrokerId(1)).unwrap();
        journal.data_dir().claim(ClusterId(Uuid::from_u128(0xc1))).unwrap();
        let metrics = journal.metrics();
        let now = Instant::now();
        let (mut logs, journal) = journal.start_stepped(1, |_| 0, |_| {}, now).unwrap();
        let mut world = World::new();
        world.shard.context.logs = logs.remove(0);
        let up = PeerEvent::Up {
            peer: incarnation(2),
            store: StoreId(Uuid::nil()),
            side: Side::Dialed,
            promises: None,
        };
        world.shard.handle_input(ShardInput::Peer(up));
        let mut follower = Follower { disk, metrics, world, journal, now };
        for queue in queues {
            follower.follow(*queue);
        }
        follower
    }

    pub fn logs(&self) -> &Logs {
        &self.world.shard.context.logs
    }

    pub fn log(&self, queue: QueueId) -> &ReplicatedLog {
        self.world.shard.queues[&queue].log()
    }

    pub fn checkpoint(&mut self, queue: QueueId) {
        self.world.shard.checkpoint(queue);
    }

    pub fn written(&self) -> u64 {
        self.metrics.bytes_written.load(Relaxed)
    }

    /// Receives and applies a committed record, and returns its offset.
    pub fn commit(&mut self, queue: QueueId, record: &Record) -> Offset {
        let batch = Batch::encode(queue, EPOCH, self.logs().end(queue), record);
        let batches = batch.bytes().clone();
        let run = AppendRun { queue, epoch: EPOCH, high_watermark: batch.end(), batches };
        self.world.hears(Side::Dialed, PeerFrame::Append(vec![run]));
        let log = self.log(queue);
        let why = log.replica().stop_reason();
        assert_eq!(log.machine().applied(), batch.end(), "{batch:?} was not applied: {why:?}");
        batch.base()
    }

    /// Runs one round of the journal for each of `seconds`.
    pub fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.world.shard.checkpoint_long_logs();
            self.world.shard.context.logs.flush();
            self.journal.begin_sync(self.now);
            self.journal.finish_sync();
            self.world.shard.handle_journal_progress();
            self.world.shard.end_turn();
        }
    }

    /// Compacts every sealed segment that is worth it.
    pub fn compact_all(&mut self) {
        self.logs().request_space();
        self.run(60);
    }

    /// Asserts that a start after a power cut would find every record and message that it needs.
    pub fn assert_survives_crash(&self, seed: u64) {
        let image = Arc::new(self.disk.image(seed));
        let (mut journal, mut logs) = Journal::open_on(image, config(), BrokerId(1)).unwrap();
        check_logs(&mut journal, &mut logs, ReplayCheck::All).unwrap();
        assert_eq!(logs.len(), self.world.shard.queues.len());
        for log in logs {
            assert_eq!(log.condition, LogCondition::Ok, "queue {}", log.queue);
            assert!(log.end >= self.logs().durable(log.queue), "queue {}", log.queue);
            // The start tolerates the loss of messages that later records settle. A leader needs
            // them for a snapshot until those records are committed again.
            let Some(checkpoint) = &log.checkpoint else { continue };
            let state = bellwether_queue::Queue::restore(&checkpoint.state).unwrap();
            let listed = |range| state.unsettled_in(range);
            let missing = journal.missing_messages(log.queue, state.applied(), listed).unwrap();
            assert_eq!(missing, None, "queue {}", log.queue);
        }
    }

    fn follow(&mut self, queue: QueueId) {
        self.world.reads_of(queue, QueueState { epoch: EPOCH, ..state(Some(2), &[1, 2]) }, 0);
        let number = self.world.subscription().number;
        let accepted =
            PeerFrame::EpochEnd { queue, epoch: EPOCH, last_epoch: None, end: Offset(0), number };
        self.world.hears(Side::Dialed, accepted);
        self.commit(queue, &epoch_start());
    }
}

fn config() -> JournalConfig {
    JournalConfig {
        segment_bytes: SEGMENT_BYTES,
        dead_bytes_max: DEAD_BYTES_MAX,
        waiting_bytes_max: SEGMENT_BYTES / 2,
        checkpoint_bytes: CHECKPOINT_BYTES,
        checkpoint_batches: 40,
        disk_low_bytes: 0,
        ..JournalConfig::new("/store")
    }
}
