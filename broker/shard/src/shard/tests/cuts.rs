//! A backup's consistent cut on a queue's leader: compaction, low disk space and the upgrade.

use bellwether_protocol::client::{BackupStep, CUT_HOLDERS};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::*;
use crate::shard::browse::ExportedMessages;
use crate::shard::input::BackupInput;

const HOLDER: u64 = CUT_HOLDERS.start;
/// The messages of the cut.
const SAVED: OffsetRange = OffsetRange { first: Offset(1), end: Offset(5) };

impl World {
    /// A leader with the messages [`SAVED`], which [`World::fills_segments`] evicts from its cache.
    async fn before_a_cut(disk_warn_bytes: u64) -> World {
        let mut world = World::with(|config| {
            (config.dead_bytes_max, config.cache_bytes) = (0, 64 * 1024);
            config.disk_warn_bytes = disk_warn_bytes;
        });
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        world.publishes(SAVED.count() as usize, 1024);
        world.wait_until_applied().await;
        world
    }

    async fn backup_step(&mut self, step: BackupStep) -> Result<(), ErrorCode> {
        let (reply, mut answer) = oneshot::channel();
        let input = Box::new(BackupInput { step, targets: Default::default(), reply });
        self.shard.handle_input(ShardInput::Backup { queue: QUEUE, input });
        self.shard.end_turn();
        self.wait_until_applied().await;
        answer.try_recv().unwrap().map(drop).map_err(|error| error.code)
    }

    async fn takes_a_cut(&mut self) {
        self.backup_step(BackupStep::BeginCut(HOLDER)).await.unwrap();
        self.backup_step(BackupStep::EndCut(HOLDER)).await.unwrap();
    }

    /// The offsets of the batches that an export of the cut reads.
    async fn exports_cut(&mut self) -> Result<Vec<OffsetRange>, ErrorCode> {
        let (reply, answer) = oneshot::channel();
        let which = ExportedMessages::OfCut(HOLDER);
        self.shard.handle_input(ShardInput::Export { queue: QUEUE, which, within: SAVED, reply });
        let read = answer.await.unwrap().map_err(|error| error.code)?;
        Ok(read.batches.iter().map(|batch| batch.offsets()).collect())
    }
}

#[tokio::test]
async fn compaction_keeps_the_messages_of_a_cut_and_they_count_toward_no_limit() {
    let mut world = World::before_a_cut(0).await;
    world.takes_a_cut().await;
    world.fills_segments().await;
    world.is_purged_and_cleaned().await;
    assert!(world.shard.context.logs.start(QUEUE) >= SAVED.end);
    world.shard.poll_disk_space();
    assert_eq!(world.exports_cut().await, Ok(vec![SAVED]));
    assert_eq!(world.shard.context.logs.live_bytes(QUEUE), 0);

    world.backup_step(BackupStep::Resume(HOLDER)).await.unwrap();
    assert_eq!(world.exports_cut().await, Err(ErrorCode::Stale));
    assert_eq!(world.backup_step(BackupStep::EndCut(HOLDER)).await, Err(ErrorCode::Stale));
}

#[tokio::test]
async fn low_disk_space_fails_a_cut_only_once_it_pins_messages() {
    let more_than_any_disk = 1 << 60;
    let mut world = World::before_a_cut(more_than_any_disk).await;
    world.takes_a_cut().await;
    world.shard.poll_disk_space();
    assert_eq!(world.exports_cut().await, Ok(vec![SAVED]));

    let (reply, _purged) = oneshot::channel();
    world.shard.handle_input(ShardInput::Purge { queue: QUEUE, reply });
    world.shard.end_turn();
    world.wait_until_applied().await;
    world.shard.poll_disk_space();
    assert_eq!(world.exports_cut().await, Err(ErrorCode::LimitReached));
}

#[tokio::test]
async fn cut_needs_a_holder_of_its_own() {
    let mut world = World::before_a_cut(0).await;
    assert_eq!(world.backup_step(BackupStep::BeginCut(0)).await, Err(ErrorCode::InvalidOption));
    assert!(!world.log_mut().is_paused());
}
