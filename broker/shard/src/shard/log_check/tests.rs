//! Which damage to a log stops its queue.

use std::io::IoSlice;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_journal::disk::Disk;
use bellwether_journal::disk::crash::CrashDisk;
use bellwether_journal::{JournalConfig, JournalThread, Logs};
use bellwether_log::ProducerSequence;
use bellwether_protocol::ids::{Epoch, Seq};
use bellwether_protocol::names::ProducerName;
use uuid::Uuid;

use super::*;

const QUEUE: QueueId = QueueId(Uuid::from_u128(7));
const SEGMENT: &str = "segment-00000000";

fn open(disk: &CrashDisk) -> (Journal, Vec<RecoveredLog>) {
    let config = JournalConfig { segment_bytes: 64 * 1024, ..JournalConfig::new("/store") };
    Journal::open_on(Arc::new(disk.clone()), config, BrokerId(1)).unwrap()
}

fn start(journal: Journal) -> (Logs, JournalThread) {
    let (mut logs, thread) = journal.start(1, |_| 0, |_| {}).unwrap();
    (logs.remove(0), thread)
}

fn epoch_start() -> Record {
    let leader = BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };
    Record::EpochStart { leader, time_ms: 1 }
}

fn messages(first: u64, count: u64) -> Record {
    let name = ProducerName::new("producer").unwrap();
    Record::Enqueue(Enqueue {
        producer: Some(ProducerSequence { name, first: Seq(first) }),
        time_ms: 2,
        exchange: ExchangeName::new("").unwrap(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages: MessageBlock::from_messages((0..count).map(|_| (None, Bytes::from("body")))),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    })
}

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

fn ack(first: u64, end: u64) -> Record {
    Record::Settle { kind: SettleKind::Ack, ranges: vec![range(first, end)] }
}

/// The records of [`history`], each of which has a sector of its own.
const EPOCH_START: u64 = 0;
const ACKED: u64 = 1;
const WAITING: u64 = 2;
const ACK: u64 = 3;

fn history() -> Vec<Record> {
    vec![epoch_start(), messages(1, 2), messages(3, 2), ack(1, 3)]
}

/// Writes the records, with a checkpoint after the first `checkpointed` of them unless that is 0.
/// Returns the disk and the state after all records.
fn written(records: &[Record], checkpointed: usize) -> (CrashDisk, Queue) {
    let disk = CrashDisk::default();
    let (mut logs, thread) = start(open(&disk).0);
    logs.create(QUEUE);
    let mut machine = Queue::new();
    let mut checkpoint = None;
    let deadline = Instant::now() + Duration::from_mins(1);
    for (number, record) in (1..).zip(records) {
        logs.append(Batch::encode(QUEUE, Epoch(1), machine.applied(), record));
        machine.apply(machine.applied(), record, &mut Vec::new()).unwrap();
        if number == checkpointed {
            checkpoint = Some((machine.applied(), machine.checkpoint()));
        }
        logs.flush();
        while logs.durable(QUEUE) < logs.end(QUEUE) {
            assert!(Instant::now() < deadline, "the record is never durable");
            std::thread::yield_now();
            logs.poll_events();
        }
    }
    if let Some((at, state)) = checkpoint {
        logs.checkpoint(QUEUE, at, at, state.into());
        logs.flush();
    }
    thread.stop();
    (disk.restarted(), machine)
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    BitFlip,
    /// Several bytes of the batch.
    Garbage,
    /// The batch together with its group's header, directories and trailer.
    ZeroedSector,
}

const ALL_DAMAGE: [Damage; 3] = [Damage::BitFlip, Damage::Garbage, Damage::ZeroedSector];

fn damage(disk: &CrashDisk, record: u64, how: Damage) {
    let sector = (record + 1) * 512;
    let content = disk.content(SEGMENT);
    let in_sector = &content[sector as usize..][..400];
    // The last mention of the queue before the second directory is in the batch's header.
    let queue_at = in_sector[..330].windows(16).rposition(|bytes| bytes == QUEUE.0.as_bytes());
    let epoch_at = sector + queue_at.unwrap() as u64 + 16;
    let overwrite =
        |bytes: &[u8], at| disk.open(SEGMENT).unwrap().write_at(&[IoSlice::new(bytes)], at);
    match how {
        Damage::BitFlip => disk.flip_bit(SEGMENT, epoch_at * 8),
        Damage::Garbage => overwrite(b"garbage", epoch_at).unwrap(),
        Damage::ZeroedSector => overwrite(&[0; 512], sector).unwrap(),
    }
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Valid,
    Bridged,
    Corrupt,
}

/// Starts as a standalone broker does. Also returns the queue's state if the log was bridged.
fn restart(disk: &CrashDisk) -> (Outcome, Option<Queue>) {
    let (mut journal, mut logs) = open(disk);
    let Some(bridge) = check_logs(&mut journal, &mut logs, ReplayCheck::All).unwrap().pop() else {
        let is_valid = logs[0].condition == LogCondition::Ok;
        return (if is_valid { Outcome::Valid } else { Outcome::Corrupt }, None);
    };
    assert_ne!(logs[0].condition, LogCondition::Ok, "a replica with peers must be rebuilt");
    bridge.apply(&mut journal, &mut logs);
    assert_eq!(logs[0].condition, LogCondition::Ok);
    start(journal).1.stop();
    (Outcome::Bridged, Some(Queue::restore(&logs[0].checkpoint.as_ref().unwrap().state).unwrap()))
}

#[test]
fn damaged_acked_messages_in_the_replay_stop_nothing() {
    for (how, is_sealed) in ALL_DAMAGE.into_iter().flat_map(|how| [(how, false), (how, true)]) {
        let (disk, expected) = written(&history(), 0);
        if is_sealed {
            start(open(&disk).0).1.stop();
        }
        damage(&disk, ACKED, how);
        let (outcome, machine) = restart(&disk);
        assert_eq!(outcome, Outcome::Bridged, "{how:?}, sealed: {is_sealed}");
        let machine = machine.unwrap();
        assert_eq!(Vec::from_iter(machine.unsettled()), [range(3, 5)]);
        assert_eq!(machine.counts(), expected.counts());
        assert_eq!(restart(&disk).0, Outcome::Valid, "{how:?}, sealed: {is_sealed}");
    }
}

/// G7: the batch also held its producer's last sequence number.
#[test]
fn a_flipped_bit_leaves_the_state_exact() {
    let (disk, expected) = written(&[epoch_start(), messages(1, 2), ack(1, 3)], 0);
    damage(&disk, ACKED, Damage::BitFlip);
    assert_eq!(restart(&disk).1.unwrap().checkpoint(), expected.checkpoint());
}

#[test]
fn damaged_waiting_messages_stop_the_queue_on_either_side_of_the_checkpoint() {
    for (how, checkpointed) in ALL_DAMAGE.into_iter().flat_map(|how| [(how, 0), (how, 4)]) {
        let (disk, _) = written(&history(), checkpointed);
        damage(&disk, WAITING, how);
        assert_eq!(restart(&disk).0, Outcome::Corrupt, "{how:?}, checkpoint: {checkpointed}");
    }
}

#[test]
fn below_the_checkpoint_only_retained_messages_are_needed() {
    for (how, record) in
        ALL_DAMAGE.into_iter().flat_map(|how| [EPOCH_START, ACKED, ACK].map(|it| (how, it)))
    {
        let (disk, _) = written(&history(), 4);
        damage(&disk, record, how);
        assert_eq!(restart(&disk).0, Outcome::Valid, "{how:?} in record {record}");
    }
}

#[test]
fn messages_that_are_acked_after_the_checkpoint_are_not_needed() {
    let (disk, _) = written(&history(), 3);
    damage(&disk, ACKED, Damage::ZeroedSector);
    assert_eq!(restart(&disk).0, Outcome::Bridged);
}

/// G3: without the ack, its messages would be delivered again.
#[test]
fn a_lost_ack_stops_the_queue_unless_its_checksum_restores_it() {
    for how in ALL_DAMAGE {
        let (disk, _) = written(&history(), 0);
        damage(&disk, ACK, how);
        let expected = if how == Damage::BitFlip { Outcome::Bridged } else { Outcome::Corrupt };
        assert_eq!(restart(&disk).0, expected, "{how:?}");
    }
}

/// A purge also covers offsets that were no messages, so it does not say what was lost.
#[test]
fn a_purge_does_not_identify_a_lost_record() {
    let purge = Record::Purge { below: Offset(6), held: vec![range(1, 3)] };
    let (disk, _) = written(&[history(), vec![purge]].concat(), 0);
    damage(&disk, ACK, Damage::ZeroedSector);
    assert_eq!(restart(&disk).0, Outcome::Corrupt);
}

#[test]
fn a_damaged_epoch_start_stops_nothing() {
    let (disk, _) = written(&history(), 0);
    damage(&disk, EPOCH_START, Damage::Garbage);
    assert_eq!(restart(&disk).0, Outcome::Bridged);
}

/// Only the queue's state shows this loss, as at the first start after an upgrade.
#[test]
fn a_missing_segment_is_noticed_without_a_manifest() {
    let (disk, machine) = written(&history(), 0);
    let (mut logs, thread) = start(open(&disk).0);
    logs.checkpoint(QUEUE, machine.applied(), machine.applied(), machine.checkpoint().into());
    logs.flush();
    thread.stop();
    for name in [SEGMENT, "manifest-0", "manifest-1", "index-ffffffff"] {
        disk.remove(name).unwrap();
    }
    assert_eq!(open(&disk.restarted()).1[0].condition, LogCondition::Ok);
    assert_eq!(restart(&disk).0, Outcome::Corrupt);
}
