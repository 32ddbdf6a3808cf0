//! Salvage: the replay of a log in which records are missing.

use bellwether_log::{
    BackupRecord, Batch, Enqueue, GroupId, Import, MessageAttributes, MessageState, Record,
    RemovalReason, SettleKind, Transfer, TransferRun,
};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::topic_log;
use bellwether_queue::{LogUse, Queue, Salvage, Salvaged};

/// What is left of a record.
#[derive(Clone, Copy)]
enum Left {
    All,
    DirectoryEntry,
    Nothing,
}

fn id() -> QueueId {
    topic_log::id(7)
}

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

fn enqueue_with(count: u32, attributes: Vec<MessageAttributes>) -> Record {
    let bytes = [0x92_u8, 0xc0, 0xc4, 0x00].repeat(count as usize);
    Record::Enqueue(Enqueue {
        producer: None,
        time_ms: 10,
        exchange: "e".parse().unwrap(),
        routing_key: "k".parse().unwrap(),
        messages: MessageBlock::validate(bytes.into(), count).unwrap(),
        attributes,
        screening: None,
        steps: None,
    })
}

fn enqueue(count: u32) -> Record {
    enqueue_with(count, Vec::new())
}

fn ack(first: u64, end: u64) -> Record {
    Record::Settle { kind: SettleKind::Ack, ranges: vec![range(first, end)] }
}

fn reject(first: u64, end: u64) -> Record {
    Record::DeadLetter { why: RemovalReason::Rejected, ranges: vec![range(first, end)] }
}

fn transfer(seq: u64, first: u64, end: u64) -> Record {
    let runs = vec![TransferRun { run: range(first, end), why: RemovalReason::Rejected, route: 0 }];
    Record::Transfer(Transfer { first: Seq(seq), time_ms: 10, routes: vec![vec![id()]], runs })
}

/// Salvages a log that starts at offset 0, and checks that the result is a valid checkpoint.
fn salvage(usage: LogUse, log: &[(Record, Left)]) -> Salvaged {
    let mut salvage = Salvage::new(Queue::new(), usage);
    let mut base = Offset(0);
    for (record, left) in log {
        let batch = Batch::encode(id(), Epoch(1), base, record);
        match left {
            Left::All => salvage.add(&batch),
            Left::DirectoryEntry => salvage.skip(batch.offsets(), Some(batch.kind())),
            Left::Nothing => salvage.skip(batch.offsets(), None),
        }
        base = batch.end();
    }
    let salvaged = salvage.finish(false);
    Queue::restore(&salvaged.queue.checkpoint()).unwrap();
    salvaged
}

#[test]
fn lost_message_is_reported_unless_it_was_settled() {
    let log = [(enqueue(3), Left::DirectoryEntry), (enqueue(2), Left::All), (ack(0, 2), Left::All)];
    let Salvaged { report, queue, .. } = salvage(LogUse::WorkQueue, &log);
    assert_eq!((report.messages, report.may_repeat), (2, 0));
    assert_eq!(report.lost_offsets, [range(2, 3)]);
    assert_eq!(Vec::from_iter(queue.unsettled()), [range(3, 5)]);
}

#[test]
fn messages_before_a_lost_settle_may_repeat() {
    let log = [(enqueue(3), Left::All), (ack(0, 2), Left::DirectoryEntry), (enqueue(1), Left::All)];
    let report = salvage(LogUse::WorkQueue, &log).report;
    assert_eq!((report.messages, report.lost, report.may_repeat), (4, 0, 3));
}

/// Completing the first transfer with the second one's record could drop rerouted dead letters.
#[test]
fn completion_after_a_gap_does_not_complete_an_earlier_transfer() {
    let complete = Record::CompleteTransfer { reroute: Vec::new() };
    let log = [
        (enqueue(4), Left::All),
        (reject(0, 4), Left::All),
        (transfer(1, 0, 2), Left::All),
        (complete.clone(), Left::Nothing),
        (transfer(3, 2, 4), Left::Nothing),
        (complete, Left::All),
    ];
    assert_eq!(salvage(LogUse::WorkQueue, &log).queue.counts().dead_letters_waiting, 4);
}

#[test]
fn transfer_with_a_lost_message_starts_again_without_it() {
    let log = [
        (enqueue(1), Left::Nothing),
        (enqueue(2), Left::All),
        (reject(0, 3), Left::DirectoryEntry),
        (transfer(1, 0, 3), Left::All),
    ];
    let Salvaged { report, queue, .. } = salvage(LogUse::WorkQueue, &log);
    assert!(queue.current_transfer().is_none());
    assert_eq!((queue.counts().dead_letters_waiting, report.lost, report.may_repeat), (2, 1, 2));
}

#[test]
fn lost_message_leaves_nothing_behind_in_a_queue_with_groups_priorities_and_schedules() {
    let group = Some(GroupId(5));
    let due_ms = Some(99);
    let expires_ms = Some(999);
    let mark = MessageAttributes { count: 2, bytes: 4, priority: 3, group, due_ms, expires_ms };
    let record = enqueue_with(2, vec![mark]);
    let log = [
        (record.clone(), Left::All),
        (record.clone(), Left::DirectoryEntry),
        (record, Left::All),
        (ack(2, 3), Left::All),
    ];
    let Salvaged { report, queue, .. } = salvage(LogUse::WorkQueue, &log);
    assert_eq!((report.messages, report.lost, queue.counts().bytes), (4, 1, 16));
}

#[test]
fn lost_stream_messages_of_known_number_leave_placeholders() {
    let log =
        [(enqueue(2), Left::All), (enqueue(3), Left::DirectoryEntry), (enqueue(2), Left::All)];
    let Salvaged { report, queue, placeholders, .. } = salvage(LogUse::Stream, &log);
    assert_eq!(Vec::from_iter(placeholders.iter()), [range(2, 5)]);
    assert_eq!((report.renumbered, queue.to_stream_offset(Offset(5))), (None, Offset(5)));
}

#[test]
fn stream_messages_after_an_unknown_gap_get_offsets_that_were_never_used() {
    let log = [(enqueue(2), Left::All), (enqueue(3), Left::Nothing), (enqueue(2), Left::All)];
    let Salvaged { report, queue, shift, .. } = salvage(LogUse::Stream, &log);
    assert_eq!((queue.stream_offsets(), report.renumbered), (range(0, 9), Some(range(7, 9))));
    assert_eq!(queue.to_stream_offset(Offset(5).plus(shift)), Offset(7));
}

#[test]
fn stream_without_its_start_needs_no_placeholder_but_a_topic_log_gets_one() {
    let log = [(enqueue(50), Left::Nothing), (enqueue(2), Left::All)];
    assert_eq!(salvage(LogUse::Stream, &log).queue.stream_offsets(), range(52, 54));
    assert_eq!(salvage(LogUse::TopicLog, &log).queue.stream_offsets(), range(51, 54));
}

#[test]
fn repeated_restore_skips_nothing_once_a_message_is_lost() {
    const RESTORE: u64 = 9;
    let states = [MessageState::Unsettled { returns: 0, retry_ms: None }].into();
    let import = Import { restore: RESTORE, first_seq: Seq(1), states };
    let import = Record::Backup(BackupRecord::Import(import));
    let imported = |last: Left| {
        let log = [(import.clone(), Left::All), (enqueue(2), Left::All), (enqueue(1), last)];
        salvage(LogUse::WorkQueue, &log).queue.imported(RESTORE)
    };
    assert_eq!((imported(Left::All), imported(Left::DirectoryEntry)), (2, 0));
}
