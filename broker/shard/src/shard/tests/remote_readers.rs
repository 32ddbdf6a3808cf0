//! A stream's leader whose follower serves readers. Each test plays that follower, broker 2.

use bellwether_protocol::peer::{ReaderCounts, ReaderReport, ReaderTraffic, Subscription};

use super::readers::STREAM;
use super::relayed::Served;
use super::takeover::live;
use super::*;
use crate::shard::input::{DeletePermit, LeaseGrants};

const NO_READER: ReaderCounts = ReaderCounts { native: 0, returned: 0, relayed: 0 };
const ONE_READER: ReaderCounts = ReaderCounts { native: 1, ..NO_READER };

struct Leader {
    stream: Served,
    grants: Arc<LeaseGrants>,
}

impl Leader {
    async fn new() -> Leader {
        let cluster = |world: &mut World| world.shard.handle_input(live(&[1, 2]));
        let mut stream = Served::with_id(STREAM, cluster).await;
        let grants = Arc::new(LeaseGrants::none());
        grants.extend(Instant::now() + 10 * TIMEOUT);
        stream.input(ShardInput::Peer(PeerEvent::Up {
            peer: incarnation(2),
            store: member(2).store,
            side: Side::Accepted,
            promises: Some(Arc::clone(&grants)),
        }));
        let mut leader = Leader { stream, grants };
        leader.begin_epoch().await;
        leader
    }

    /// Leads the next epoch with the follower in sync.
    async fn begin_epoch(&mut self) {
        let last = self.epoch();
        let epoch = Epoch(last.0 + 1);
        let world = &mut self.stream.world;
        let log_end = world.shard.context.logs.end(STREAM);
        world.reads_of(STREAM, QueueState { epoch, ..state(Some(1), &[1, 2]) }, epoch.0 as i32);
        let subscription = Subscription {
            queue: STREAM,
            epoch,
            member: member(2),
            last_epoch: Some(last),
            log_end,
            number: 1,
            rank: None,
            evidence: None,
        };
        world.hears(Side::Accepted, PeerFrame::Subscribe(vec![subscription]));
        self.replicate().await;
        self.stream.advance(1_000);
    }

    fn epoch(&self) -> Epoch {
        self.stream.log().term().epoch()
    }

    /// Commits everything that is appended.
    async fn replicate(&mut self) {
        loop {
            let log = self.stream.log().replica().log();
            if log.high_watermark == log.end {
                return;
            }
            if log.durable == log.end {
                let durable = PeerFrame::Durable(vec![(STREAM, self.epoch(), log.end)]);
                let end = log.end;
                self.stream.world.hears(Side::Accepted, durable);
                assert_eq!(self.stream.log().machine().applied(), end);
                continue;
            }
            let world = &mut self.stream.world;
            tokio::time::timeout(TIMEOUT, world.wake.notified()).await.unwrap();
            world.shard.handle_journal_progress();
            world.shard.end_turn();
        }
    }

    fn report_of(&self, counts: ReaderCounts) -> ReaderReport {
        let traffic = ReaderTraffic { delivered: 7, ..ReaderTraffic::default() };
        ReaderReport {
            queue: STREAM,
            epoch: self.epoch(),
            number: 1,
            counts,
            traffic,
            seeks_time: false,
            are_moving: false,
        }
    }

    /// Returns whether the report is granted.
    async fn send(&mut self, report: ReaderReport) -> bool {
        self.stream.world.hears(Side::Accepted, PeerFrame::Readers(report));
        self.replicate().await;
        let sent = std::mem::take(&mut *self.stream.world.sent.0.lock());
        sent.iter().any(|frame| matches!(frame, PeerFrame::ReadersAnswer { grant: Some(_), .. }))
    }

    async fn report(&mut self, counts: ReaderCounts) -> bool {
        self.send(self.report_of(counts)).await
    }

    fn begin_delete(&mut self) -> oneshot::Receiver<Result<DeletePermit, ErrorBody>> {
        let (reply, answer) = oneshot::channel();
        self.stream.input(ShardInput::PrepareDelete {
            queue: STREAM,
            if_unused: true,
            if_empty: false,
            reply,
        });
        answer
    }

    fn delete_if_unused(&mut self) -> Option<ErrorCode> {
        let mut answer = self.begin_delete();
        self.stream.advance(250);
        answer.try_recv().unwrap().err().map(|error| error.code)
    }
}

#[tokio::test]
async fn reported_readers_count_and_keep_the_stream_in_use_until_they_leave() {
    let mut leader = Leader::new().await;
    assert!(leader.report(ReaderCounts { relayed: 2, ..ONE_READER }).await);
    assert_eq!(leader.stream.counts(), (0, 3));
    assert_eq!(leader.stream.log().counters().delivered_messages, 7);
    assert_eq!(leader.delete_if_unused(), Some(ErrorCode::InUse));

    let mut overtaking = leader.begin_delete();
    leader.report(NO_READER).await;
    assert!(overtaking.try_recv().unwrap().is_ok());
    assert!(!leader.report(ONE_READER).await, "G8: a reader must not attach during the delete");
}

#[tokio::test]
async fn readers_that_lose_their_follower_keep_the_stream_in_use_while_they_move() {
    for is_silent in [false, true] {
        let mut leader = Leader::new().await;
        leader.report(ONE_READER).await;
        if is_silent {
            leader.stream.advance(3_000);
            leader.replicate().await;
        } else {
            leader.send(ReaderReport { are_moving: true, ..leader.report_of(NO_READER) }).await;
        }
        assert_eq!(leader.stream.counts(), (0, 0));
        assert_eq!(leader.delete_if_unused(), Some(ErrorCode::InUse));
        leader.stream.advance(4_000);
        assert_eq!(leader.delete_if_unused(), None);
    }
}

/// G13.
#[tokio::test]
async fn takeover_waits_for_a_reader_to_return_to_its_follower() {
    let mut leader = Leader::new().await;
    let earlier = leader.report_of(ONE_READER);
    leader.send(earlier).await;
    leader.begin_epoch().await;
    assert!(!leader.send(earlier).await);
    assert!(leader.stream.log().is_taking_over());
    assert!(leader.report(ReaderCounts { returned: 1, ..ONE_READER }).await);
    assert_eq!(leader.stream.counts(), (0, 1));
}

/// A successor may have confirmed messages that this leader's high watermark lacks.
#[tokio::test]
async fn leader_without_a_lease_grants_nothing() {
    let mut leader = Leader::new().await;
    leader.grants.end();
    assert!(!leader.report(ONE_READER).await);
}
