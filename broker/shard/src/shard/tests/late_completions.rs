//! Completions that arrive after the log or leadership that they refer to has changed.

use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::peer::{AppendRun, Subscription};

use super::super::input::LeaseGrants;
use super::invalid_peer::{EPOCH, batch, epoch_start, messages};
use super::*;

impl World {
    async fn has_synced(&mut self) {
        self.until(|world| world.shard.context.logs.durable(QUEUE) == world.end()).await;
    }

    /// Waits for a read to complete and returns the completion without passing it to the shard.
    async fn has_read(&mut self) -> IoCompletion {
        tokio::time::timeout(TIMEOUT, self.answers.recv())
            .await
            .expect("timed out waiting for a disk read")
            .unwrap()
    }

    fn handle_late_completion(&mut self, answer: IoCompletion) {
        self.shard.handle_completion(answer);
        self.shard.end_turn();
    }

    /// Makes broker 2 lead the next epoch. It shares only the first record with this log, and
    /// commits one message.
    fn truncate_for_leader_after(&mut self, last: Epoch) {
        let epoch = Epoch(last.0 + 1);
        self.reads(QueueState { epoch, ..state(Some(2), &[1, 2]) }, 1);
        // The first answer truncates the log, and the second confirms that the logs match.
        for _ in 0..2 {
            let (number, last_epoch, end) = (self.subscription().number, Some(last), Offset(1));
            let answer = PeerFrame::EpochEnd { queue: QUEUE, epoch, last_epoch, end, number };
            self.hears(Side::Dialed, answer);
        }
        for streamed in [batch(epoch, 1, &epoch_start()), batch(epoch, 2, &messages(1))] {
            let (batches, high_watermark) = (streamed.bytes().clone(), streamed.end());
            let run = AppendRun { queue: QUEUE, epoch, high_watermark, batches };
            self.hears(Side::Dialed, PeerFrame::Append(vec![run]));
        }
    }

    /// Broker 2 subscribes with an empty log.
    fn is_followed_from_the_start(&mut self, epoch: Epoch) {
        let promises = Some(Arc::new(LeaseGrants::none()));
        let (peer, side, member) = (incarnation(2), Side::Accepted, member(2));
        let store = member.store;
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Up { peer, store, side, promises }));
        let (last_epoch, log_end) = (None, Offset(0));
        let asked = Subscription {
            queue: QUEUE,
            epoch,
            member,
            last_epoch,
            log_end,
            number: 1,
            rank: None,
            evidence: None,
        };
        self.hears(side, PeerFrame::Subscribe(vec![asked]));
    }

    /// The epoch of each batch that was streamed.
    fn epochs_streamed(&self) -> Vec<u64> {
        let sent = self.sent.0.lock().clone();
        let runs = sent.into_iter().flat_map(|frame| match frame {
            PeerFrame::Append(runs) => runs,
            _ => Vec::new(),
        });
        runs.map(|mut run| Batch::decode(&mut run.batches).unwrap().epoch().0).collect()
    }
}

/// A read extends to the end of the log. Records truncated in the meantime would be applied in
/// place of a confirmed message (guarantee G1).
#[tokio::test]
async fn read_started_before_a_truncation_is_not_applied() {
    let mut world = World::follows_with(|config| config.cache_bytes = 0);
    let purge = Record::Purge { below: Offset(1), held: Vec::new() };
    let log = [batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &purge), batch(EPOCH, 2, &purge)];
    world.streamed(&log, 0);
    world.has_synced().await;
    world.streamed(&[], 1);
    let late = world.has_read().await;
    world.truncate_for_leader_after(EPOCH);
    world.handle_late_completion(late);
    while world.applied() < Offset(3) {
        let read = world.has_read().await;
        world.handle_late_completion(read);
    }
    assert_eq!(world.shard.queues[&QUEUE].log().machine().counts().ready, 1);
}

/// The follower would store truncated records in place of a confirmed message, and then join the
/// ISR (guarantee G1).
#[tokio::test]
async fn read_started_in_an_earlier_epoch_is_not_streamed() {
    let mut world = World::with(|config| config.cache_bytes = 0);
    world.reads(state(Some(1), &[1, 2]), 0);
    world.shard.with_queue(QUEUE, |queue, ctx| _ = queue.log_mut().append(ctx, &messages(2)));
    world.shard.end_turn();
    world.has_synced().await;
    world.is_followed_from_the_start(Epoch(1));
    let late = world.has_read().await;
    world.truncate_for_leader_after(Epoch(1));
    world.reads(QueueState { epoch: Epoch(3), ..state(Some(1), &[1, 2]) }, 2);
    world.has_synced().await;
    world.is_followed_from_the_start(Epoch(3));
    world.handle_late_completion(late);
    while world.epochs_streamed().last() != Some(&3) {
        let read = world.has_read().await;
        world.handle_late_completion(read);
    }
    assert_eq!(world.epochs_streamed(), [1, 2, 2, 3]);
}

/// The leader would resume confirming publishes to a queue that the second delete has found empty
/// (guarantee G1).
#[tokio::test]
async fn failed_delete_of_an_earlier_epoch_does_not_clear_the_pending_one() {
    let mut world = World::new();
    for (epoch, version) in [(Epoch(1), 0), (Epoch(2), 1)] {
        world.reads(QueueState { epoch, ..state(Some(1), &[1]) }, version);
        world.serves().await;
        world.finish_takeover();
        let (reply, mut prepared) = oneshot::channel();
        let (if_unused, if_empty) = (false, true);
        world.shard.handle_input(ShardInput::PrepareDelete {
            queue: QUEUE,
            if_unused,
            if_empty,
            reply,
        });
        assert_eq!(prepared.try_recv().unwrap().unwrap().epoch, epoch);
    }
    world.shard.handle_input(ShardInput::DeleteDecided {
        queue: QUEUE,
        epoch: Epoch(1),
        deleted: false,
    });
    assert!(world.shard.queues[&QUEUE].log().is_delete_pending());
}
