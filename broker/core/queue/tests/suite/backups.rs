//! Restored messages keep their state through any failover, and an export finds that state again.

use bellwether_log::{
    BackupRecord, Batch, DeliveryWindow, Import, MessageState, Record, RemovalReason,
    TargetProgress,
};
use bellwether_protocol::client::RequeueCause;
use bellwether_protocol::ids::{Epoch, Offset, QueueId, Seq};
use bellwether_queue::{ExportedRun, LeaderOptions, Queue};

use crate::fixture::{Fixture, again, fresh, range};

const CHECKPOINT_VERSION_13: &[u8] = include_bytes!("../../fixtures/checkpoint-version-13");
const CHECKPOINT_VERSION_17: &[u8] = include_bytes!("../../fixtures/checkpoint-version-17");
const BATCHES_KIND_23: &[u8] = include_bytes!("../../fixtures/batches-kind-23");
const RESTORE: u64 = 7;
/// The first sequence number of restored dead letters.
const FIRST_SEQ: Seq = Seq(100);
/// An offset or position beyond those of every test.
const END: u64 = 99;
const PREFETCH: u32 = 10;
const RETRY_MS: u64 = 5_000;

fn id(number: u128) -> QueueId {
    QueueId(uuid::Uuid::from_u128(number))
}

fn unsettled(returns: u32, retry_ms: Option<u64>) -> MessageState {
    MessageState::Unsettled { returns, retry_ms }
}

fn dead(targets: &[u128]) -> MessageState {
    let targets = targets.iter().copied().map(id).collect();
    MessageState::Leaving { why: RemovalReason::Rejected, targets, time_ms: 0, is_stored: false }
}

fn import(states: &[MessageState]) -> Record {
    let states = states.iter().cloned().collect();
    Record::Backup(BackupRecord::Import(Import { restore: RESTORE, first_seq: FIRST_SEQ, states }))
}

/// Two messages for each state, from offset 2 on.
fn restored(states: &[MessageState]) -> Fixture {
    let mut queue = Fixture::queue();
    queue.append(import(states));
    for _ in states {
        queue = queue.messages(2);
    }
    queue
}

fn listed(runs: Vec<ExportedRun>) -> Vec<(u64, u64, MessageState)> {
    runs.into_iter()
        .map(|exported| (exported.run.first.0, exported.run.end.0, exported.state))
        .collect()
}

#[test]
fn restored_messages_have_their_states_on_the_leader_and_on_its_successor() {
    for fails_over in [false, true] {
        let states = [unsettled(1, Some(RETRY_MS)), dead(&[]), unsettled(3, None), dead(&[1])];
        let mut queue = restored(&states);
        if fails_over {
            queue.fails_over(&queue.queue.checkpoint());
        }
        let [retried, waiting, requeued, routed] = states;
        assert_eq!(
            listed(queue.queue.export(range(0, END))),
            [(2, 4, retried), (4, 6, waiting), (6, 8, requeued)]
        );
        assert_eq!(listed(queue.queue.export_transfers(range(0, END))), [(8, 10, routed)]);
        assert_eq!(queue.joins("a", PREFETCH).delivers(), [again("a", 6, 8, 3)]);
        assert_eq!(queue.advance_to(RETRY_MS).delivers(), [again("a", 2, 4, 1)]);
        assert_eq!(queue.counts().dead_letters_waiting, 4);
        assert_eq!(queue.queue.imported(RESTORE), 8);
    }
}

#[test]
fn released_and_held_messages_are_exported_as_redelivered() {
    let mut queue = Fixture::queue().messages(3);
    assert_eq!(queue.joins("a", 2).delivers(), [fresh("a", 1, 3)]);
    let key = queue.key("a");
    queue.queue.release(key, Epoch(1), RequeueCause::Released, &[range(1, 2)]).unwrap();
    assert_eq!(
        listed(queue.queue.export(range(0, END))),
        [(1, 3, MessageState::Redelivered), (3, 4, unsettled(0, None))]
    );
}

/// Guarantee G5.
#[test]
fn restored_redelivered_flag_outlasts_a_failover_outside_the_delivery_window() {
    const AHEAD: u32 = 40;
    for fails_over in [false, true] {
        let mut queue = Fixture::queue().messages(AHEAD);
        let page = import(&[MessageState::Redelivered, unsettled(0, None)]);
        queue.append(page.clone());
        queue.publishes(1).publishes(1).queue.apply_header(&page, DeliveryWindow::covering(1));
        if fails_over {
            queue.fails_over(&queue.queue.checkpoint());
        }
        let (shown, _) = queue.queue.browse(range(AHEAD.into(), END), END);
        let flags = Vec::from_iter(shown.iter().map(|run| (run.redelivered, run.returns)));
        assert_eq!(flags, [(false, 0), (true, 0), (false, 0)], "fails over: {fails_over}");
        assert_eq!(queue.queue.checkpoint()[0], 17);
        assert_eq!(queue.purges().queue.checkpoint()[0], 13);
    }
}

#[test]
fn stored_redelivered_flags_are_written_back_as_they_were() {
    assert_eq!(Queue::restore(CHECKPOINT_VERSION_17).unwrap().checkpoint(), CHECKPOINT_VERSION_17);
    let payload =
        [&[4][..], &7_u64.to_be_bytes(), &100_u64.to_be_bytes(), &[0, 1], &[0; 12]].concat();
    let record = BackupRecord::from_bytes(payload.clone()).unwrap();
    assert_eq!(record.to_bytes(), payload);
    assert_eq!(Record::Backup(record), import(&[MessageState::Redelivered]));
}

/// Otherwise the next publish would become a dead letter, and a saved message would be skipped.
#[test]
fn a_page_that_a_failover_cuts_short_gives_no_state_to_later_messages() {
    let mut queue = Fixture::queue();
    queue.append(import(&[dead(&[]), dead(&[]), dead(&[])]));
    let midway = queue.publishes(1).queue.checkpoint();
    queue.publishes(1).fails_over(&midway).publishes(1);
    assert_eq!(queue.queue.imported(RESTORE), 2);
    assert_eq!(queue.counts().dead_letters_waiting, 2);
    assert_eq!(queue.joins("a", PREFETCH).delivers(), [fresh("a", 5, 6)]);
}

#[test]
fn a_restored_dead_letter_does_not_block_its_group() {
    let mut queue =
        Fixture::with_options(LeaderOptions { is_grouped: true, ..LeaderOptions::DEFAULT });
    queue.append(import(&[dead(&[]), unsettled(0, None)]));
    queue.publishes_in_groups("aa").publishes_in_groups("aa");
    assert_eq!(queue.joins("a", PREFETCH).delivered_offsets(), [4]);
}

#[test]
fn messages_in_transfer_are_listed_in_their_order_with_the_targets_that_lack_them() {
    let mut queue = restored(&[dead(&[]), dead(&[1, 2])]);
    let targets =
        vec![TargetProgress { target: id(1), next: Seq(FIRST_SEQ.0 + 1), is_deleted: false }];
    queue.append(Record::TransferProgress { completes: false, targets });
    queue.append(queue.queue.transfer_record(
        0,
        vec![vec![id(3)]],
        queue.queue.next_dead_letters(),
    ));
    let from = |position| listed(queue.queue.export_transfers(range(position, END)));
    let partly = MessageState::Leaving {
        why: RemovalReason::Rejected,
        targets: vec![id(2)],
        time_ms: 0,
        is_stored: true,
    };
    assert_eq!(from(0), [(4, 5, partly), (5, 6, dead(&[1, 2]))]);
    assert_eq!(from(2), [(2, 4, dead(&[3]))]);
    assert_eq!(from(3), [(3, 4, dead(&[3]))]);
    assert!(from(4).is_empty());

    // A backlog would overtake the current transfer, which its target would then discard (G7).
    queue.append(import(&[dead(&[3])]));
    queue.publishes(1);
    assert_eq!(queue.queue.backlog_len(id(3)), 0);
    assert_eq!(queue.counts().dead_letters_waiting, 5);
}

#[test]
fn a_stream_with_messages_cannot_be_renumbered() {
    let mut queue = Fixture::queue().messages(1).queue;
    let skip = Record::Backup(BackupRecord::SkipTo(Offset(50)));
    assert!(queue.apply(queue.applied(), &skip, &mut Vec::new()).is_err());
}

#[test]
fn stored_checkpoint_and_batches_are_those_that_a_queue_writes() {
    let steps = [BackupRecord::Pause(0), BackupRecord::Resume(9), BackupRecord::SkipTo(Offset(50))];
    let page = import(&[unsettled(1, Some(9)), dead(&[1])]);
    let mut queue = Fixture::queue();
    let mut batches: Vec<u8> = Vec::new();
    for record in steps.map(Record::Backup).into_iter().chain([page]) {
        let batch = Batch::encode(id(1), Epoch(1), queue.queue.applied(), &record);
        assert_eq!(batch.kind() as u8, 23);
        assert_eq!(batch.record().unwrap(), record);
        batches.extend_from_slice(batch.bytes());
        queue.append(record);
    }
    let checkpoint = queue.publishes(2).queue.checkpoint();
    assert_eq!(checkpoint, CHECKPOINT_VERSION_13);
    assert_eq!(batches, BATCHES_KIND_23);
    let stored = Queue::restore(CHECKPOINT_VERSION_13).unwrap();
    assert_eq!(checkpoint[0], 13);
    assert_eq!(stored.stream_offsets(), range(50, 52));
    assert_eq!(stored.pauses().len(), 1);
    assert_eq!(stored.checkpoint(), checkpoint);
}
