//! A stream's readers: the takeover (guarantee G13) and their cursor (G17).

use bellwether_log::CURSOR_GAPS_MAX;
use bellwether_protocol::client::{BacklogRequest, BacklogResponse, Claim, Settlement};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::CursorName;
use bellwether_protocol::partitions::{GroupMember, ReaderRole};
use bellwether_protocol::stream::{CURSORS_MAX, ReadProgress, ReadTerms, StreamPosition};
use bellwether_protocol::topic_log;

use super::relayed::{CANCELLED, Inbox, PUSH, Served, prefetch};
use super::takeover::live;
use super::*;
use crate::shard::log::NATIVE_WAIT_MAX;
use crate::shard::ports::LinkPort;
use bellwether_telemetry::memory::PoolLimits;

pub(super) const STREAM: QueueId = QueueId(uuid::Uuid::from_u128(0xd000_8000_0000_0000_0001));

/// Every cursor belongs to a deleted link, unless its name begins with `kept`.
pub(super) struct LinksByName;

impl LinkPort for LinksByName {
    fn is_of_deleted_link(&self, cursor: &CursorName) -> bool {
        !cursor.as_str().starts_with("kept")
    }
}

/// A reader of the cursor `billing`.
#[derive(Clone, Copy)]
struct Read {
    id: u64,
    is_relayed: bool,
    prefetch: u32,
    progress: Option<ReadProgress>,
    claim: Option<OffsetRange>,
    member: Option<GroupMember>,
}

fn reader(id: u64, prefetch: u32) -> Read {
    Read { id, is_relayed: true, prefetch, progress: None, claim: None, member: None }
}

/// A member of the group on partition 1, which belongs to the second of several members.
fn member(id: u64, chooses_offset: bool) -> Read {
    Read { member: Some(GroupMember { rank: (id, 0), chooses_offset }), ..reader(id, 2) }
}

impl Read {
    /// The reader after a failover. It holds the last messages that it received.
    fn returning(self, held: std::ops::Range<u64>, requeued: Option<u64>) -> Read {
        let next = Offset(held.end);
        let requeued = requeued.map(Offset);
        let progress = ReadProgress {
            queue: STREAM,
            epoch: Epoch(1),
            next,
            is_active: true,
            requeued,
            lineage: None,
        };
        let claim = (!held.is_empty()).then(|| OffsetRange::new(Offset(held.start), next));
        Read { progress: Some(progress), claim, ..self }
    }
}

impl Served {
    async fn stream(messages: u32) -> Served {
        let cluster = |world: &mut World| world.shard.handle_input(live(&[1, 2]));
        let mut stream = Served::with_id(STREAM, cluster).await;
        stream.fill(messages).await;
        stream
    }

    /// Attaches a reader, whose id is also its key.
    async fn read(&mut self, read: Read) -> Arc<Inbox> {
        let (inbox, (reply, mut answer)) = (Arc::new(Inbox::default()), oneshot::channel());
        let claim = |range| Box::new(Claim { queue: STREAM, epoch: Epoch(1), ranges: vec![range] });
        let attach = Box::new(AttachConsumer {
            queue: STREAM,
            consumer: ConsumerKey(read.id),
            prefetch: read.prefetch,
            prefetch_bytes: 0,
            claim: read.claim.map(claim),
            history: None,
            priority: 0,
            terms: PUSH,
            sink: inbox.clone(),
            reply,
        });
        let terms = Box::new(ReadTerms {
            reader: read.id,
            start: StreamPosition::First,
            cursor: "billing".parse().ok(),
            progress: read.progress,
            member: read.member,
            ..ReadTerms::default()
        });
        let flow = read.is_relayed.then_some(prefetch(read.prefetch));
        self.input(ShardInput::AttachReader { attach, terms, flow, any_replica: true });
        self.run_for(0).await;
        answer.try_recv().unwrap().unwrap();
        inbox
    }

    /// Advances the clock, and runs turns until the shard is idle.
    async fn run_for(&mut self, ms: u64) {
        self.advance(ms);
        self.commit().await;
        while std::mem::take(&mut self.world.shard.context.has_more_work) {
            self.world.shard.end_turn();
        }
    }

    /// Reader `key` requeues `nacked` and acks the rest of `offsets`. The cursor is then committed.
    async fn process(&mut self, key: u64, offsets: Vec<u64>, nacked: &[u64]) {
        for offset in offsets {
            let settlement =
                if nacked.contains(&offset) { Settlement::Return } else { Settlement::Ack };
            self.settle(key, settlement, offset);
        }
        self.commit().await;
        self.run_for(100).await;
    }

    /// Sets a cursor without waiting for the commit. Returns the code of a refusal.
    fn set_cursor(&mut self, name: &str, offset: u64) -> Option<ErrorCode> {
        let request = Box::new(BacklogRequest::SetCursor {
            queue: "events".parse().unwrap(),
            cursor: name.parse().unwrap(),
            offset: Some(Offset(offset)),
        });
        let (reply, mut answer) = oneshot::channel();
        self.input(ShardInput::Backlog { queue: STREAM, request, reply });
        answer.try_recv().ok()?.err().map(|error| error.code)
    }

    /// Stores an offset for `billing`, and returns that cursor once the answer is due.
    async fn store(&mut self, offset: u64) -> Result<Option<u64>, ErrorCode> {
        self.store_sent_at(offset, None).await
    }

    async fn store_sent_at(
        &mut self,
        offset: u64,
        sent_ms: Option<u64>,
    ) -> Result<Option<u64>, ErrorCode> {
        let request = Box::new(BacklogRequest::StoreOffsets {
            sent_ms: sent_ms.map(|ms| vec![ms]),
            queue: "events".parse().unwrap(),
            id: STREAM,
            offsets: vec![("billing".parse().unwrap(), Offset(offset))],
        });
        let (reply, mut answer) = oneshot::channel();
        self.input(ShardInput::Backlog { queue: STREAM, request, reply });
        self.run_for(0).await;
        answer.try_recv().unwrap().map(|_| self.only_cursor()).map_err(|error| error.code)
    }

    fn only_cursor(&self) -> Option<u64> {
        self.log().machine().cursors().values().next().map(|cursor| cursor.offset.0)
    }

    async fn leave_group(&mut self, key: u64) {
        self.input(ShardInput::Detach { queue: STREAM, consumer: ConsumerKey(key) });
        self.run_for(0).await;
    }

    /// The committed cursors of deleted links.
    async fn link_cursors(&mut self) -> Vec<String> {
        self.run_for(0).await;
        let names = self.world.shard.queues[&STREAM].log().machine().cursors().keys();
        names.filter(|name| LinksByName.is_of_deleted_link(name)).map(ToString::to_string).collect()
    }

    async fn all_relays_answer(&mut self) {
        self.relay_answers(1);
        self.relay_answers(2);
        self.run_for(0).await;
    }
}

#[tokio::test]
async fn only_a_topic_log_is_trimmed_to_its_snapshot_cursor() {
    for (queue, first) in [(STREAM, 0), (topic_log::id(1), 3)] {
        let cluster = |world: &mut World| world.shard.handle_input(live(&[1, 2]));
        let mut stream = Served::with_id(queue, cluster).await;
        stream.fill(3).await;
        stream.fill(2).await;
        let name = topic_log::queue_name();
        let cursor = topic_log::SNAPSHOT_CURSOR.parse().unwrap();
        let set =
            BacklogRequest::SetCursor { queue: name.clone(), cursor, offset: Some(Offset(3)) };
        let mut last = None;
        for request in [set, BacklogRequest::DescribeStream { queue: name }] {
            let (reply, mut answer) = oneshot::channel();
            stream.input(ShardInput::Backlog { queue, request: Box::new(request), reply });
            stream.run_for(0).await;
            stream.run_for(0).await;
            last = Some(answer.try_recv().unwrap().unwrap());
        }
        let Some(BacklogResponse::Stream(report)) = last else { panic!("{last:?}") };
        assert_eq!((report.first, report.end), (first, 5));
    }
}

#[tokio::test]
async fn delete_counts_and_standby_wait_for_the_readers_of_the_previous_leader() {
    let mut stream = Served::stream(4).await;
    stream.read(reader(1, 2)).await;
    stream.fail_over().await;
    assert_eq!(stream.delete_if_unused(), Some(ErrorCode::NotLeader));
    let counts = stream.request_counts(false, false).try_recv().unwrap();
    assert_eq!(counts.unwrap_err().code, ErrorCode::NotLeader);
    let standby = stream.read(reader(2, 9)).await;
    stream.run_for(9_000).await;

    let active = stream.read(reader(1, 3).returning(0..2, None)).await;
    assert_eq!(active.take(), [2], "a reader does not wait for the takeover");
    stream.all_relays_answer().await;
    assert_eq!((standby.take(), stream.counts()), (vec![], (4, 2)));
    assert_eq!(stream.delete_if_unused(), Some(ErrorCode::InUse));
}

#[tokio::test]
async fn standby_starts_once_the_active_reader_has_missed_the_takeover() {
    let mut stream = Served::stream(2).await;
    stream.read(reader(1, 2)).await;
    stream.fail_over().await;
    let standby = stream.read(reader(2, 9)).await;
    stream.all_relays_answer().await;
    assert_eq!(standby.take(), [0; 0], "the log may not have counted the active reader yet");
    stream.run_for(NATIVE_WAIT_MAX.as_millis() as u64).await;
    assert_eq!(standby.take(), [0, 1]);
}

#[tokio::test]
async fn takeover_ends_when_the_native_readers_have_returned() {
    let (mut stream, native) =
        (Served::stream(2).await, Read { is_relayed: false, ..reader(1, 2) });
    stream.read(native).await;
    stream.fail_over().await;
    assert_eq!(stream.delete_if_unused(), Some(ErrorCode::NotLeader));
    stream.read(native.returning(0..2, None)).await;
    stream.run_for(10).await;
    assert_eq!(stream.delete_if_unused(), Some(ErrorCode::InUse));
}

#[tokio::test]
async fn log_without_readers_is_believed() {
    let mut stream = Served::stream(1).await;
    stream.fail_over().await;
    assert_eq!(stream.delete_if_unused(), None);
}

#[tokio::test]
async fn cancelled_reader_frees_its_cursor_once_it_holds_nothing() {
    for (settlement, expected) in [(Settlement::Ack, &[1, 2][..]), (Settlement::Return, &[0, 1, 2])]
    {
        let mut stream = Served::stream(3).await;
        let active = stream.read(reader(1, 1)).await;
        stream.read(reader(2, 9)).await;
        let standby = stream.read(reader(3, 9)).await;
        stream.regulate(2, CANCELLED);
        stream.regulate(1, CANCELLED);
        stream.run_for(100).await;
        assert_eq!(standby.take(), [0; 0]);
        stream.settle(1, settlement, 0);
        assert_eq!(active.confirms.load(Relaxed), 0);
        stream.run_for(0).await;
        assert_eq!((&standby.take()[..], active.confirms.load(Relaxed)), (expected, 1));
    }
}

#[tokio::test]
async fn next_reader_gets_only_the_unacked_messages_although_the_leader_changed_twice() {
    let mut stream = Served::stream(9).await;
    stream.read(reader(1, 9)).await;
    stream.process(1, (0..6).collect(), &[1, 4]).await;
    // The next leader does not learn of this requeue.
    stream.settle(1, Settlement::Return, 6);
    stream.fail_over().await;
    stream.read(reader(1, 9).returning(7..9, Some(1))).await;
    stream.process(1, vec![8], &[]).await;
    stream.fail_over().await;
    stream.all_relays_answer().await;
    stream.run_for(NATIVE_WAIT_MAX.as_millis() as u64).await;
    stream.fill(1).await;
    assert_eq!(stream.read(reader(2, 9)).await.take(), [1, 4, 6, 7, 9]);
    stream.process(2, vec![1, 4, 6, 7, 9], &[6]).await;
    stream.detach(2);
    assert_eq!(stream.read(reader(3, 9)).await.take(), [6]);
}

#[tokio::test]
async fn acks_beyond_the_last_gap_of_a_cursor_are_read_again() {
    let end = 2 * CURSOR_GAPS_MAX as u64;
    let mut stream = Served::stream(end as u32 + 4).await;
    let all = stream.read(reader(1, 1_000)).await.take();
    stream.process(1, all, &Vec::from_iter((0..end + 4).step_by(2))).await;
    stream.detach(1);
    let expected = Vec::from_iter((0..end).step_by(2).chain(end..end + 4));
    assert_eq!(stream.read(reader(2, 1_000)).await.take(), expected);
}

/// G24: the reader has acked five messages, of which this log has two.
#[tokio::test]
async fn cursor_does_not_follow_its_reader_past_reused_offsets() {
    let mut stream = Served::stream(2).await;
    let inbox = stream.read(reader(1, 9)).await;
    stream.process(1, inbox.take(), &[]).await;
    stream.fail_over().await;
    stream.fill(4).await;
    assert_eq!(stream.read(reader(1, 9).returning(5..5, None)).await.take(), [2, 3, 4, 5]);
}

#[tokio::test]
async fn lost_cursor_starts_again_at_the_first_unacked_message_of_its_reader() {
    for (requeued, expected) in [(None, &[2, 3][..]), (Some(1), &[1, 2, 3])] {
        let mut stream = Served::stream(4).await;
        stream.fail_over().await;
        assert_eq!(stream.read(reader(1, 9).returning(2..4, requeued)).await.take(), expected);
    }
}

#[tokio::test]
async fn a_full_stream_evicts_the_idle_cursors_of_deleted_links_oldest_first() {
    let mut stream = Served::stream(4).await;
    let metrics = stream.world.shard.context.environment.metrics.clone();
    metrics.memory.set_limits(PoolLimits::split(100 << 20, 1 << 20, 1 << 20));
    let of_other_streams = metrics.memory.cursors_max().unwrap();
    metrics.stream_cursors.add(of_other_streams);
    for (name, offset) in [("newer", 3), ("older", 2), ("oldest", 1)] {
        assert_eq!(stream.set_cursor(name, offset), None);
    }
    for number in 3..CURSORS_MAX {
        assert_eq!(stream.set_cursor(&format!("kept {number}"), 0), None);
        if number % 100 == 0 {
            stream.run_for(0).await;
        }
    }
    assert_eq!(stream.link_cursors().await, ["newer", "older", "oldest"]);
    stream.read(reader(1, 1)).await;
    assert_eq!(stream.link_cursors().await, ["billing", "newer", "older"]);

    stream.detach(1);
    assert_eq!(stream.set_cursor("kept a", 0), None);
    assert_eq!(stream.link_cursors().await, ["billing", "newer"], "it was read most recently");

    stream.read(reader(2, 1)).await;
    assert_eq!(stream.set_cursor("kept b", 0), None);
    assert_eq!(stream.set_cursor("kept c", 0), Some(ErrorCode::LimitReached));
    assert_eq!(stream.link_cursors().await, ["billing"], "it has a reader");

    metrics.stream_cursors.subtract(of_other_streams);
    assert_eq!(stream.set_cursor("kept c", 0), None, "the broker has memory again");
}

#[tokio::test]
async fn partition_passes_on_only_after_its_member_has_left_or_timed_out() {
    for times_out in [false, true] {
        let mut stream = Served::stream(4).await;
        let first = stream.read(member(1, false)).await;
        let second = stream.read(member(2, false)).await;
        assert_eq!(first.role(), Some(ReaderRole::SteppingDown));
        stream.process(1, vec![0], &[]).await;
        stream.run_for(59_000).await;
        assert_eq!((first.take(), second.take()), (vec![0, 1], vec![]));
        match times_out {
            true => stream.run_for(2_000).await,
            false => stream.leave_group(1).await,
        }
        assert_eq!((second.role(), second.take()), (Some(ReaderRole::Active), vec![1, 2]));
        assert_eq!(first.role() == Some(ReaderRole::Revoked), times_out);
    }
}

#[tokio::test]
async fn members_that_return_one_by_one_after_a_failover_move_no_partition() {
    let mut stream = Served::stream(2).await;
    stream.read(member(2, false)).await;
    stream.fail_over().await;
    let active = stream.read(member(2, false).returning(0..2, None)).await;
    stream.read(member(3, false)).await;
    stream.read(member(1, false)).await;
    stream.all_relays_answer().await;
    stream.run_for(NATIVE_WAIT_MAX.as_millis() as u64).await;
    assert_eq!(active.role(), Some(ReaderRole::Active));
    stream.leave_group(1).await;
    assert_eq!(active.role(), Some(ReaderRole::SteppingDown));
}

#[tokio::test]
async fn stored_offset_moves_a_cursor_either_way_unless_its_reader_acks() {
    let mut stream = Served::stream(4).await;
    let chooser = stream.read(member(1, true)).await;
    assert_eq!((stream.store(9).await, stream.store(1).await), (Ok(Some(9)), Ok(Some(1))));
    assert_eq!((chooser.role(), chooser.take()), (Some(ReaderRole::Active), vec![]));
    stream.leave_group(1).await;
    assert_eq!(stream.read(member(2, false)).await.take(), [1, 2]);
    assert_eq!(stream.store(3).await, Ok(Some(1)));
    stream.fail_over().await;
    assert_eq!(stream.store(3).await, Err(ErrorCode::NotLeader), "that reader may return");
}

#[tokio::test]
async fn late_store_of_a_frozen_broker_replaces_no_newer_one() {
    const LONG_AGO: Option<u64> = Some(1);
    let mut stream = Served::stream(4).await;
    stream.run_for(2_000).await;
    assert_eq!(stream.store_sent_at(1, LONG_AGO).await, Ok(Some(1)));
    assert_eq!(stream.store_sent_at(2, LONG_AGO).await, Ok(Some(2)));
    assert_eq!(stream.store(4).await, Ok(Some(4)));
    assert_eq!(stream.store_sent_at(3, LONG_AGO).await, Ok(Some(4)));
}

#[tokio::test]
async fn group_that_stores_no_offset_leaves_no_cursor() {
    let mut stream = Served::stream(4).await;
    stream.read(member(1, true)).await;
    assert_eq!(stream.only_cursor(), Some(0));
    stream.leave_group(1).await;
    assert_eq!(stream.only_cursor(), None);
}

#[tokio::test]
async fn late_store_undoes_no_reset_to_the_start_after_a_failover() {
    const LONG_AGO: Option<u64> = Some(1);
    let mut stream = Served::stream(4).await;
    assert_eq!(stream.set_cursor("billing", 0), None);
    stream.run_for(2_000).await;
    stream.fail_over().await;
    stream.all_relays_answer().await;
    assert_eq!(stream.store_sent_at(3, LONG_AGO).await, Ok(Some(0)));
    assert_eq!(stream.store(1).await, Ok(Some(1)));
}

#[tokio::test]
async fn retention_waits_for_the_routing_gate() {
    let limited = |world: &mut World| world.limits.max_bytes = Some(1);
    let mut stream = Served::with_id(STREAM, limited).await;
    let first = |world: &World| world.shard.queues[&STREAM].log().machine().stream_offsets().first;
    super::outdated_limits::close_gate(&mut stream.world);
    for _ in 0..3 {
        stream.fill(2).await;
        stream.run_for(1_000).await;
    }
    assert_eq!(first(&stream.world), Offset(0));
    super::outdated_limits::open_gate(&mut stream.world);
    stream.world.in_time(|world| first(world) > Offset(0)).await;
}
