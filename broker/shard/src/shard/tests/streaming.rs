//! Replication from a leader to a follower that falls behind.

use bellwether_log::Batch;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::peer::Subscription;

use super::super::input::LeaseGrants;
use super::*;

impl World {
    /// Subscribes broker 2 with an empty log and a full outbox.
    fn subscribe_blocked_follower(&mut self) {
        self.sent.1.store(true, Relaxed);
        let promises = Some(Arc::new(LeaseGrants::none()));
        let (peer, side, store) = (incarnation(2), Side::Accepted, member(2).store);
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Up { peer, store, side, promises }));
        let subscription = Subscription {
            queue: QUEUE,
            epoch: Epoch(1),
            member: member(2),
            last_epoch: None,
            log_end: Offset(0),
            number: 1,
            rank: None,
            evidence: None,
        };
        self.hears(side, PeerFrame::Subscribe(vec![subscription]));
    }

    /// Drains the follower's outbox and returns the frames that the leader then sends.
    fn drain_follower_outbox(&mut self) -> Vec<PeerFrame> {
        self.sent.1.store(false, Relaxed);
        self.sent.0.lock().clear();
        self.shard
            .handle_input(ShardInput::Peer(PeerEvent::OutboxDrained { peer: incarnation(2) }));
        self.shard.end_turn();
        std::mem::take(&mut *self.sent.0.lock())
    }
}

/// Skipping them would leave a gap, and the follower would restart at every gap (guarantee G10).
#[tokio::test]
async fn batches_rejected_by_a_full_outbox_are_sent_once_it_drains() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.subscribe_blocked_follower();
    world.publishes(2, 10);
    let runs = world.drain_follower_outbox().into_iter().flat_map(|frame| match frame {
        PeerFrame::Append(runs) => runs,
        _ => Vec::new(),
    });
    let bases = runs.map(|mut run| Batch::decode(&mut run.batches).unwrap().base());
    assert_eq!(bases.collect::<Vec<_>>(), [Offset(0), Offset(1)]);
}

/// The records were settled and compacted while the follower's outbox was full. Without a notice,
/// the follower would wait for them forever (guarantee G10).
#[tokio::test]
async fn follower_is_told_to_fetch_a_snapshot_when_its_next_records_are_compacted() {
    let mut world = World::with(|config| config.dead_bytes_max = 0);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.subscribe_blocked_follower();
    world.fills_segments().await;
    world.is_purged_and_cleaned().await;
    let needed = PeerFrame::SnapshotNeeded { queue: QUEUE, epoch: Epoch(1) };
    assert_eq!(world.drain_follower_outbox(), [needed]);
}

/// A follower's time back to the ISR would otherwise depend on when the log was last compacted.
#[tokio::test]
async fn snapshot_is_preferred_only_to_a_long_log_of_settled_messages() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.fills_segments().await;
    let is_cheaper = |world: &World, margin| {
        world.shard.queues[&QUEUE].log().is_snapshot_cheaper(
            &world.shard.context,
            Offset(0),
            margin,
        )
    };
    assert!(!is_cheaper(&world, 1024), "the snapshot would hold every message");
    let (reply, _purged) = oneshot::channel();
    world.shard.handle_input(ShardInput::Purge { queue: QUEUE, reply });
    world.shard.end_turn();
    world.wait_until_applied().await;
    assert!(is_cheaper(&world, 1024));
    assert!(!is_cheaper(&world, 1024 * 1024));
    let queue = world.shard.queues.get_mut(&QUEUE).unwrap();
    queue.log_mut().set_snapshot_served(Offset(0));
    assert!(!is_cheaper(&world, 1024), "the follower has just installed a snapshot");
}
