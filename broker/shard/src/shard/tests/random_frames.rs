//! Fuzzes a shard with random frames from a peer that has a broker's certificate. The targeted
//! queue may stop, but the shard must survive and keep serving its other queues.

use bellwether_protocol::ids::Offset;
use bellwether_protocol::peer::{AppendRun, Position, Subscription};
use bytes::{Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::invalid_peer::{batch, epoch_start, messages};
use super::*;

/// The seeds that `cargo test` runs. Set `BABBLE_SEEDS=1000..9000` to run others.
const SEEDS: std::ops::Range<u64> = 0..60;
/// The number of frames that the peer sends per seed.
const FRAMES_PER_SEED: usize = 80;

const OTHER: QueueId = QueueId(Uuid::from_u128(8));

struct FrameFuzzer(StdRng);

impl FrameFuzzer {
    /// Usually small, so that some frames are meaningful, and sometimes extreme.
    fn number(&mut self) -> u64 {
        match self.0.random_range(0..20) {
            0 => u64::MAX,
            1 => u64::MAX - self.0.random_range(1..4),
            2 => self.0.random(),
            _ => self.0.random_range(0..12),
        }
    }

    fn epoch(&mut self) -> Epoch {
        Epoch(if self.0.random_bool(0.7) { 5 } else { self.number() })
    }

    fn offset(&mut self) -> Offset {
        Offset(self.number())
    }

    fn perhaps_epoch(&mut self) -> Option<Epoch> {
        self.0.random_bool(0.7).then(|| self.epoch())
    }

    fn queue(&mut self) -> QueueId {
        if self.0.random_bool(0.9) { QUEUE } else { QueueId(Uuid::nil()) }
    }

    fn member(&mut self) -> Member {
        member(self.0.random_range(1..4))
    }

    fn batches(&mut self) -> Bytes {
        let mut bytes = BytesMut::new();
        let mut base = self.number();
        for _ in 0..self.0.random_range(0..4) {
            let record = match self.0.random_range(0..3) {
                0 => epoch_start(),
                count => messages(count),
            };
            // Avoid offset overflow, which no journal writes. The decoder's fuzz tests cover it.
            base = base.min(u64::MAX - 10);
            let next = batch(self.epoch(), base, &record);
            bytes.extend_from_slice(next.bytes());
            base = if self.0.random_bool(0.9) { next.end().0 } else { self.number() };
        }
        bytes.freeze()
    }

    fn frame(&mut self) -> PeerFrame {
        let (queue, epoch) = (self.queue(), self.epoch());
        match self.0.random_range(0..12) {
            0 | 1 => PeerFrame::Subscribe(vec![Subscription {
                queue,
                epoch,
                member: self.member(),
                last_epoch: self.perhaps_epoch(),
                log_end: self.offset(),
                number: self.number(),
                rank: None,
                evidence: None,
            }]),
            2 => PeerFrame::Unsubscribe(vec![(queue, epoch)]),
            3 => PeerFrame::NotLeading { queue, epoch, seen: self.epoch() },
            4 => PeerFrame::EpochEnd {
                queue,
                epoch,
                last_epoch: self.perhaps_epoch(),
                end: self.offset(),
                number: self.number(),
            },
            5 => PeerFrame::SnapshotNeeded { queue, epoch },
            6 | 7 => {
                let (high_watermark, batches) = (self.offset(), self.batches());
                PeerFrame::Append(vec![AppendRun { queue, epoch, high_watermark, batches }])
            }
            8 => PeerFrame::Committed(vec![(queue, epoch, self.offset())]),
            9 => PeerFrame::Durable(vec![(queue, epoch, self.offset())]),
            10 => {
                let position = Position {
                    queue,
                    member: self.member(),
                    seen: self.epoch(),
                    last_epoch: self.epoch(),
                    log_end: self.offset(),
                    rank: None,
                    evidence: None,
                };
                let silent = NoPosition { queue, member: self.member(), stopped: self.0.random() };
                PeerFrame::Positions(vec![position], vec![silent])
            }
            _ => PeerFrame::StateChanged(vec![queue]),
        }
    }
}

async fn run_seed(seed: u64) {
    let mut fuzzer = FrameFuzzer(StdRng::seed_from_u64(seed));
    let mut world = World::new();
    world.reads_of(OTHER, state(Some(1), &[1]), 0);
    // The leader is this broker, the fuzzing peer, or nobody.
    let leader = [Some(1), Some(2), None].choose(&mut fuzzer.0).copied().flatten();
    world.reads(QueueState { epoch: Epoch(5), ..state(leader, &[1, 2]) }, 0);
    let connection = ConnectionId::next();
    for side in [Side::Dialed, Side::Accepted] {
        let (peer, store) = (incarnation(2), member(2).store);
        world.shard.handle_input(ShardInput::Peer(PeerEvent::Up {
            peer,
            store,
            side,
            promises: None,
        }));
    }
    for _ in 0..FRAMES_PER_SEED {
        let side =
            *[Side::Dialed, Side::Accepted].choose(&mut fuzzer.0).expect("the array is not empty");
        let (peer, frames) = (incarnation(2), vec![fuzzer.frame()]);
        world.shard.handle_input(ShardInput::Peer(PeerEvent::Frames {
            peer,
            side,
            connection,
            frames,
        }));
        world.shard.end_turn();
        if fuzzer.0.random_bool(0.2) {
            tokio::task::yield_now().await;
            world.shard.context.begin(Instant::now());
            world.shard.handle_journal_progress();
            world.shard.end_turn();
        }
    }
    world.until(|world| world.shard.queues[&OTHER].log().replica().serving_epoch().is_some()).await;
}

#[tokio::test]
async fn random_peer_frames_do_not_stop_other_queues() {
    let seeds = match std::env::var("BABBLE_SEEDS") {
        Err(_) => SEEDS,
        Ok(given) => {
            let (from, to) = given.split_once("..").expect("BABBLE_SEEDS=from..to");
            from.parse().expect("BABBLE_SEEDS should be two integers, as in 1000..9000")
                ..to.parse().expect("BABBLE_SEEDS should be two integers, as in 1000..9000")
        }
    };
    for seed in seeds {
        println!("seed {seed}");
        run_seed(seed).await;
    }
}
