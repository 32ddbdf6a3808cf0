//! A follower gives up no possibly confirmed message before it is in a set-aside file (guarantee G23).

use bellwether_coordinator::records::UncleanElection;
use bellwether_journal::disk::crash::CrashDisk;
use bellwether_log::{Record, SettleKind};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::{LogUse, OFFSET_JUMP, Queue, Salvage};

use super::invalid_peer::{EPOCH, batch, epoch_start, messages};
use super::*;
use crate::shard::ports::SnapshotPart;
use crate::shard::set_aside::{file, read_page};

const NEXT_EPOCH: Epoch = Epoch(EPOCH.0 + 1);
const LOG_END: u64 = 8;

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

/// A follower with messages at offsets 1 to 6, of which 2 and 3 are acked.
async fn follower(high_watermark: u64) -> (World, CrashDisk) {
    let disk = CrashDisk::default();
    let mut world = World::on(Some(Arc::new(disk.clone())), |_| {}).following();
    let ack = Record::Settle { kind: SettleKind::Ack, ranges: vec![range(2, 4)] };
    let records = [(0, epoch_start()), (1, messages(2)), (3, messages(4)), (7, ack)];
    world.streamed(&records.map(|(base, record)| batch(EPOCH, base, &record)), high_watermark);
    world.until(|world| world.shard.context.logs.durable(QUEUE).0 == LOG_END).await;
    (world, disk)
}

fn after_failover() -> QueueState {
    QueueState { epoch: NEXT_EPOCH, ..state(Some(2), &[2]) }
}

fn after_unclean_election() -> QueueState {
    let mut state = after_failover();
    state.history.unclean_election = Some(UncleanElection {
        epoch: NEXT_EPOCH,
        by: incarnation(2),
        at_ms: 1,
        end: Offset(3),
        lost: 4,
        maybe_more_lost: false,
        cleared: None,
    });
    state
}

/// The state of a log that ends at offset 3.
fn short_state() -> Queue {
    let mut state = Queue::new();
    state.apply(Offset(0), &epoch_start(), &mut Vec::new()).unwrap();
    state.apply(Offset(1), &messages(2), &mut Vec::new()).unwrap();
    state
}

/// The offsets of the messages that are set aside after a power cut.
fn saved(disk: &CrashDisk) -> Vec<u64> {
    let disk = disk.image(1);
    let files = file::list(&disk).unwrap();
    let runs =
        files.iter().flat_map(|one| read_page(&disk, &one.file, (0, Offset(0))).unwrap().page.0);
    runs.flat_map(|run| run.first.0..run.first.0 + run.count()).collect()
}

impl World {
    fn ticks_after_the_retry_delay(&mut self) {
        self.shard.context.begin(self.shard.context.now + Duration::from_secs(2));
        self.shard.tick(false);
        self.shard.end_turn();
    }

    /// Answers the last subscription, and returns the log's end afterwards.
    fn hears_that_the_leader_ends_at_3(&mut self) -> u64 {
        let number = self.subscription().number;
        let answer = PeerFrame::EpochEnd {
            queue: QUEUE,
            epoch: NEXT_EPOCH,
            last_epoch: Some(EPOCH),
            end: Offset(3),
            number,
        };
        self.hears(Side::Dialed, answer);
        self.shard.context.logs.end(QUEUE).0
    }

    fn accepts_snapshot_of(&mut self, state: &Queue) -> bool {
        self.hears(Side::Dialed, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch: NEXT_EPOCH });
        let at = state.applied();
        let epochs = vec![(EPOCH, Offset(0))];
        let part =
            SnapshotPart::Head { at, high_watermark: at, epochs, state: state.checkpoint().into() };
        let fetch = self.log_mut().fetch_ticket();
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Snapshot {
            queue: QUEUE,
            fetch,
            part,
        }));
        self.log_mut().is_receiving_snapshot()
    }

    async fn finishes_the_set_aside_job(&mut self) {
        let completion = tokio::time::timeout(TIMEOUT, self.answers.recv()).await.unwrap().unwrap();
        assert!(matches!(completion, IoCompletion::SetAside { .. }));
        self.shard.handle_completion(completion);
        self.shard.end_turn();
        self.ticks_after_the_retry_delay();
    }
}

#[tokio::test]
async fn tail_of_an_ordinary_failover_is_truncated_at_once() {
    let (mut world, disk) = follower(1).await;
    world.reads(after_failover(), 1);
    assert_eq!(world.hears_that_the_leader_ends_at_3(), 3);
    assert!(saved(&disk).is_empty());
}

#[tokio::test]
async fn unsettled_messages_are_synced_before_an_unclean_leader_truncates_them() {
    let (mut world, disk) = follower(1).await;
    world.reads(after_unclean_election(), 1);
    assert_eq!(world.hears_that_the_leader_ends_at_3(), LOG_END);
    world.finishes_the_set_aside_job().await;
    assert_eq!(saved(&disk), [4, 5, 6]);
    assert_eq!(world.hears_that_the_leader_ends_at_3(), 3);
}

#[tokio::test]
async fn applied_messages_are_synced_before_a_snapshot_replaces_them() {
    let (mut world, disk) = follower(LOG_END).await;
    world.reads(after_unclean_election(), 1);
    world.hears_that_the_leader_ends_at_3();
    world.reads(after_unclean_election(), 1);
    assert!(!world.accepts_snapshot_of(&short_state()));
    world.finishes_the_set_aside_job().await;
    assert_eq!(saved(&disk), [4, 5, 6]);
    assert!(world.accepts_snapshot_of(&short_state()));
}

#[tokio::test]
async fn after_a_salvage_only_its_gaps_are_saved_if_they_are_recorded() {
    let recorded = [range(5, 6), range(LOG_END, OFFSET_JUMP)];
    for (gaps, expected) in [(&recorded[..], &[5][..]), (&[], &[1, 4, 5, 6])] {
        let (mut world, disk) = follower(LOG_END).await;
        let mut state = after_unclean_election();
        for gap in gaps {
            state.history.salvage_gaps.add(*gap);
        }
        world.reads(state, 1);
        let salvaged = Salvage::new(short_state(), LogUse::WorkQueue).finish(false).queue;
        assert!(!world.accepts_snapshot_of(&salvaged));
        world.finishes_the_set_aside_job().await;
        assert_eq!(saved(&disk), expected);
    }
}

#[tokio::test]
async fn replica_without_space_waits_until_an_operator_discards_the_messages() {
    let (mut world, disk) = follower(1).await;
    disk.set_capacity(Some(0));
    world.reads(after_unclean_election(), 1);
    assert!(world.shard.discard_waiting(QUEUE).is_err());
    world.hears_that_the_leader_ends_at_3();
    let failure = tokio::time::timeout(TIMEOUT, world.answers.recv()).await.unwrap().unwrap();
    world.shard.handle_completion(failure);
    assert_eq!(world.shard.waiting_replicas()[0].why, "3 messages need 1 MiB of free disk space");
    assert_eq!(world.hears_that_the_leader_ends_at_3(), LOG_END);
    world.shard.discard_waiting(QUEUE).unwrap();
    world.shard.end_turn();
    world.ticks_after_the_retry_delay();
    assert_eq!(world.hears_that_the_leader_ends_at_3(), 3);
    assert!(saved(&disk).is_empty());
}

#[tokio::test]
async fn replaced_replica_saves_its_messages_before_it_is_removed() {
    let (mut world, disk) = follower(1).await;
    world.reads(QueueState { replicas: vec![BrokerId(2)], ..after_unclean_election() }, 1);
    world.hears_that_the_leader_ends_at_3();
    world.finishes_the_set_aside_job().await;
    assert_eq!(saved(&disk), [4, 5, 6]);
    assert_eq!(world.hears_that_the_leader_ends_at_3(), 3);
    world.hears_that_the_leader_ends_at_3();
    world.ticks_after_the_retry_delay();
    assert_eq!(world.log_mut().replica().followed_leader(), None, "the removal has begun");
}
