//! A follower that serves a stream's readers. Each test plays its leader, broker 2.

use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::{Message, Properties};
use bellwether_protocol::peer::{AppendRun, ReadGrant, ReaderReport};
use bellwether_protocol::stream::{Lineage, ReadProgress, ReadTerms, StreamPosition};

use super::credit::{credit, drain};
use super::invalid_peer::{EPOCH, epoch_start, messages};
use super::readers::STREAM;
use super::relayed::{CANCELLED, Inbox, PUSH, prefetch};
use super::takeover::live;
use super::*;
use crate::shard::input::MessageSelector;

const EARLIER: Epoch = Epoch(EPOCH.0 - 1);
const LATER: Epoch = Epoch(EPOCH.0 + 1);
const NOTHING: [u64; 0] = [];

struct Follower {
    world: World,
    readers: u64,
    selector: Option<Arc<dyn MessageSelector>>,
}

struct Reading {
    inbox: Arc<Inbox>,
    answer: oneshot::Receiver<Result<(), ErrorBody>>,
}

impl Reading {
    fn is_redirected(&mut self) -> bool {
        matches!(self.answer.try_recv(), Ok(Err(error)) if error.code == ErrorCode::NotLeader)
    }
}

fn from(start: StreamPosition) -> ReadTerms {
    ReadTerms { start, ..ReadTerms::default() }
}

fn resuming(epoch: Epoch, next: u64) -> ReadTerms {
    let progress = ReadProgress {
        queue: STREAM,
        epoch,
        next: Offset(next),
        is_active: true,
        requeued: None,
        lineage: None,
    };
    ReadTerms { progress: Some(progress), ..ReadTerms::default() }
}

fn grant_at(high_watermark: Offset) -> ReadGrant {
    ReadGrant { high_watermark, log_end: high_watermark, time_ms: 1, forced_epoch: Epoch(0) }
}

impl Follower {
    /// Has committed the messages 0 and 1, which are from an earlier epoch.
    fn new() -> Follower {
        let mut follower = Follower { world: World::new(), readers: 0, selector: None };
        follower.input(live(&[1, 2]));
        follower.world.reads_of(STREAM, QueueState { epoch: EPOCH, ..state(Some(2), &[1, 2]) }, 0);
        let number = follower.world.subscription().number;
        follower.receive(PeerFrame::EpochEnd {
            queue: STREAM,
            epoch: EPOCH,
            last_epoch: None,
            end: Offset(0),
            number,
        });
        follower.append(EARLIER, &epoch_start());
        follower.append(EARLIER, &messages(2));
        follower.append(EPOCH, &epoch_start());
        follower.commit();
        follower
    }

    fn input(&mut self, input: ShardInput) {
        self.world.shard.handle_input(input);
        self.world.shard.end_turn();
    }

    fn receive(&mut self, frame: PeerFrame) {
        self.world.hears(Side::Dialed, frame);
    }

    fn advance(&mut self, ms: u64) {
        let shard = &mut self.world.shard;
        shard.context.begin(shard.context.now + Duration::from_millis(ms));
        shard.tick(false);
        shard.end_turn();
    }

    fn end(&self) -> Offset {
        self.world.shard.context.logs.end(STREAM)
    }

    fn append(&mut self, epoch: Epoch, record: &Record) {
        let batches = Batch::encode(STREAM, epoch, self.end(), record).bytes().clone();
        let run = AppendRun { queue: STREAM, epoch: EPOCH, high_watermark: Offset(0), batches };
        self.receive(PeerFrame::Append(vec![run]));
    }

    fn commit(&mut self) {
        self.receive(PeerFrame::Committed(vec![(STREAM, EPOCH, self.end())]));
    }

    fn last_report(&self) -> Option<ReaderReport> {
        self.world.sent.0.lock().iter().rev().find_map(|frame| match frame {
            PeerFrame::Readers(report) => Some(*report),
            _ => None,
        })
    }

    fn answer(&mut self, grant: Option<ReadGrant>) {
        let number = self.last_report().unwrap().number;
        self.receive(PeerFrame::ReadersAnswer { queue: STREAM, number, grant });
    }

    fn grant(&mut self) {
        self.answer(Some(grant_at(self.end())));
    }

    fn read(&mut self, terms: ReadTerms) -> Reading {
        self.request(terms, true)
    }

    fn request(&mut self, terms: ReadTerms, any_replica: bool) -> Reading {
        let inbox = Arc::new(Inbox::selecting(self.selector.clone()));
        let (reply, answer) = oneshot::channel();
        self.readers += 1;
        let attach = Box::new(AttachConsumer {
            queue: STREAM,
            consumer: ConsumerKey(self.readers),
            prefetch: 99,
            prefetch_bytes: 0,
            claim: None,
            history: None,
            priority: 0,
            terms: PUSH,
            sink: inbox.clone(),
            reply,
        });
        let (terms, flow) = (Box::new(terms), Some(prefetch(99)));
        self.input(ShardInput::AttachReader { attach, terms, flow, any_replica });
        Reading { inbox, answer }
    }

    /// A reader that has received the first two messages.
    fn attached(&mut self) -> Arc<Inbox> {
        let inbox = self.read(from(StreamPosition::First)).inbox;
        self.grant();
        assert_eq!(inbox.take(), [0, 1]);
        inbox
    }
}

/// G4: the next leader may truncate what is only replicated.
#[tokio::test]
async fn replicated_messages_wait_for_their_commit() {
    let mut follower = Follower::new();
    let inbox = follower.attached();
    follower.append(EPOCH, &messages(2));
    assert_eq!(inbox.take(), NOTHING);
    follower.commit();
    assert_eq!(inbox.take(), [2, 3]);
}

/// G8: the stream is deleted, and this follower has not read the tombstone yet.
#[tokio::test]
async fn reader_gets_nothing_if_the_leader_refuses_or_is_silent() {
    for is_silent in [false, true] {
        let mut follower = Follower::new();
        let mut reading = follower.read(from(StreamPosition::First));
        if is_silent {
            follower.advance(1_000)
        } else {
            follower.answer(None)
        }
        assert!(reading.is_redirected());
        assert_eq!(reading.inbox.take(), NOTHING);
    }
}

/// The messages 2 and 3 are confirmed while the grant for an earlier reader is under way.
#[tokio::test]
async fn next_and_last_include_what_the_leader_had_committed_when_the_reader_arrived() {
    let mut follower = Follower::new();
    follower.read(from(StreamPosition::First));
    let next = follower.read(from(StreamPosition::Next));
    let last = follower.read(from(StreamPosition::Last));
    follower.grant();
    follower.answer(Some(grant_at(follower.end().plus(2))));
    for count in [2, 1] {
        follower.append(EPOCH, &messages(count));
        follower.commit();
    }
    assert_eq!((next.inbox.take(), last.inbox.take()), (vec![4], vec![3, 4]));
}

#[tokio::test]
async fn seek_by_time_skips_earlier_messages_that_were_not_committed_yet() {
    let mut follower = Follower::new();
    let mut reading = follower.read(from(StreamPosition::Ago(10)));
    assert!(follower.last_report().unwrap().seeks_time);
    let grant = grant_at(follower.end());
    follower.append(EPOCH, &messages(2));
    follower.answer(Some(ReadGrant { log_end: follower.end(), time_ms: 100, ..grant }));
    follower.commit();
    assert_eq!((reading.answer.try_recv(), reading.inbox.take()), (Ok(Ok(())), vec![]));
}

/// G24: no broker knows of the loss. A reader that waits for a future offset proves none.
#[tokio::test]
async fn reader_goes_back_to_where_its_log_diverges() {
    let common = (EARLIER, Offset(0));
    // In this log the epoch began after message 0, so message 1 was another one.
    let forked = (EPOCH, Offset(2));
    for (lineage, expected) in [
        (None, &[2, 3, 4][..]),
        (Some(Lineage::new(&[common], None)), &[2, 3, 4]),
        (Some(Lineage::new(&[common, forked], None)), &[1, 2, 3, 4]),
        (Some(Lineage::new(&[common], Some(Offset(4)))), &[4]),
        (Some(Lineage::new(&[common], Some(Offset(3)))), &[2, 3, 4]),
    ] {
        let mut follower = Follower::new();
        follower.append(EPOCH, &messages(3));
        let mut terms = resuming(EARLIER, 4);
        terms.progress.as_mut().unwrap().lineage = lineage;
        let reading = follower.read(terms);
        follower.grant();
        assert_eq!(reading.inbox.take(), expected, "{lineage:?}");
    }
}

/// G24: an older reader that is still at its start offset may be waiting for that offset. Only the
/// leader knows so far that its election was unclean.
#[tokio::test]
async fn reader_goes_back_to_the_offsets_that_an_unclean_election_has_reused() {
    for (forced_epoch, expected) in [(Epoch(0), &[4][..]), (EPOCH, &[2, 3, 4])] {
        let mut follower = Follower::new();
        follower.append(EPOCH, &messages(3));
        let reading =
            follower.read(ReadTerms { start: StreamPosition::Offset(4), ..resuming(EARLIER, 4) });
        follower.answer(Some(ReadGrant { forced_epoch, ..grant_at(follower.end()) }));
        assert_eq!(reading.inbox.take(), expected);
    }
}

/// G16: after an unclean election, this follower's message 1 may not be the reader's.
#[tokio::test]
async fn reader_from_a_later_epoch_is_refused() {
    let mut follower = Follower::new();
    let mut reading = follower.read(resuming(LATER, 1));
    follower.grant();
    assert!(reading.is_redirected());
}

#[tokio::test]
async fn readers_are_closed_once_the_follower_may_not_serve_them() {
    fn set_state(follower: &mut Follower, epoch: Epoch, leader: u32, isr: &[u32]) {
        follower.world.reads_of(STREAM, QueueState { epoch, ..state(Some(leader), isr) }, 1);
    }
    let assert_closed = |cause: &str, act: fn(&mut Follower)| {
        let mut follower = Follower::new();
        let inbox = follower.attached();
        follower.advance(500);
        assert!(!inbox.is_closed.load(Relaxed));
        act(&mut follower);
        assert!(inbox.is_closed.load(Relaxed), "{cause}");
        assert!(follower.last_report().unwrap().are_moving, "{cause}");
    };
    assert_closed("out of sync", |it| set_state(it, EPOCH, 2, &[2]));
    assert_closed("new epoch", |it| set_state(it, LATER, 2, &[1, 2]));
    assert_closed("elected", |it| set_state(it, LATER, 1, &[1]));
    assert_closed("refused", |it| it.answer(None));
    assert_closed("silent leader", |it| it.advance(2_000));
    assert_closed("late grant", |it| {
        it.advance(1_500);
        it.grant();
        it.advance(1_000);
    });
    assert_closed("lagging", |it| {
        it.answer(Some(grant_at(it.end().plus(1))));
        it.advance(2_000);
    });
    assert_closed("snapshot", |it| {
        it.receive(PeerFrame::SnapshotNeeded { queue: STREAM, epoch: EPOCH })
    });
    assert_closed("deleted", |it| it.input(ShardInput::Queues(vec![QueueUpdate::Deleted(STREAM)])));
    assert_closed("corrupt", |it| {
        it.input(ShardInput::CorruptionFound { queue: STREAM, what: "a bit flip".to_owned() })
    });
    assert_closed("disconnected", |it| {
        let (peer, connection) = (incarnation(2), ConnectionId::next());
        it.input(ShardInput::Peer(PeerEvent::Down { peer, side: Side::Dialed, connection }));
    });
}

#[tokio::test]
async fn cursors_older_clients_and_unregistered_leaders_cause_no_report() {
    let mut follower = Follower::new();
    let with_cursor = ReadTerms { cursor: "billing".parse().ok(), ..ReadTerms::default() };
    assert!(follower.read(with_cursor).is_redirected());
    assert!(follower.request(ReadTerms::default(), false).is_redirected());

    follower.input(live(&[1]));
    let mut reading = follower.read(ReadTerms::default());
    follower.advance(1_000);
    assert!(reading.is_redirected());
    assert_eq!(follower.last_report(), None);
}

#[tokio::test]
async fn cancellation_is_confirmed_once_the_leader_has_stopped_counting_the_reader() {
    let mut follower = Follower::new();
    follower.attached();
    assert_eq!(follower.last_report().unwrap().counts.relayed, 1);
    let (reply, mut answer) = oneshot::channel();
    follower.input(ShardInput::Regulate {
        queue: STREAM,
        consumer: ConsumerKey(1),
        flow: CANCELLED,
        reply,
    });
    let report = follower.last_report().unwrap();
    assert_eq!((report.counts.relayed, report.traffic.delivered), (0, 2));
    assert!(answer.try_recv().is_err());
    follower.grant();
    assert_eq!(answer.try_recv(), Ok(Ok(())));
}

/// The messages 2 and 3 are confirmed before the drain, while an older grant is under way.
#[tokio::test]
async fn a_drain_includes_what_the_leader_had_committed_when_it_arrived() {
    let mut follower = Follower::new();
    let inbox = follower.attached();
    follower.read(from(StreamPosition::Next));
    let (request, mut answer) = drain(STREAM, credit(9));
    follower.input(request);
    follower.grant();
    follower.answer(Some(grant_at(follower.end().plus(2))));
    assert!(answer.try_recv().is_err());
    follower.append(EPOCH, &messages(2));
    follower.commit();
    assert_eq!((inbox.take(), answer.try_recv()), (vec![2, 3], Ok(Ok(()))));
}

/// Selects every second message that it is asked about, and uses up a read's work on each.
#[derive(Default)]
struct CostlySelector(AtomicU64);

impl MessageSelector for CostlySelector {
    fn selects(&self, _: &Message, _: Properties, work: &mut u64) -> bool {
        *work += u64::from(u32::MAX);
        self.0.fetch_add(1, Relaxed) % 2 == 1
    }
}

#[tokio::test]
async fn a_costly_selector_takes_many_turns_and_sees_each_message_once() {
    let mut follower = Follower::new();
    follower.append(EPOCH, &messages(8));
    follower.commit();
    let selector = Arc::new(CostlySelector::default());
    follower.selector = Some(selector.clone());
    let inbox = follower.read(from(StreamPosition::First)).inbox;
    follower.grant();
    assert!(selector.0.load(Relaxed) < 10);
    while std::mem::take(&mut follower.world.shard.context.has_more_work) {
        follower.world.shard.end_turn();
    }
    assert_eq!(inbox.take(), [1, 3, 5, 7, 9]);
}
