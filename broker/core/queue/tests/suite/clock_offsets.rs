//! The relation of log time to wall-clock time, and its stored formats.

use bellwether_log::{Batch, ClockOffset, Record};
use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use bellwether_queue::{ClockOffsets, Queue};

use crate::fixture::Fixture;

const CHECKPOINT_VERSION_10: &[u8] = include_bytes!("../../fixtures/checkpoint-version-10");
const BATCH_KIND_20: &[u8] = include_bytes!("../../fixtures/batch-kind-20");

fn agreed(from_ms: u64, offset_ms: i64) -> ClockOffset {
    ClockOffset { from_ms, offset_ms, is_provisional: false }
}

fn provisional(from_ms: u64, offset_ms: i64) -> ClockOffset {
    ClockOffset { from_ms, offset_ms, is_provisional: true }
}

fn offsets(changes: impl IntoIterator<Item = ClockOffset>) -> ClockOffsets {
    let mut offsets = ClockOffsets::default();
    for change in changes {
        offsets.apply(change);
    }
    offsets
}

#[test]
fn earlier_messages_keep_their_timestamps_and_a_skipped_time_is_the_correction() {
    let offsets = offsets([agreed(100, 50)]);
    assert_eq!([99, 100].map(|log_ms| offsets.timestamp_ms(log_ms)), [99, 150]);
    assert_eq!([99, 120, 151].map(|unix_ms| offsets.log_time_ms(unix_ms)), [99, 100, 101]);
}

#[test]
fn seek_finds_the_messages_before_and_after_a_wrong_clock() {
    let was_ahead = offsets([agreed(9_000, -8_000)]);
    assert_eq!([900, 1_001].map(|unix_ms| was_ahead.log_time_ms(unix_ms)), [900, 9_001]);
    let was_behind = offsets([agreed(9_000, -8_000), agreed(9_100, 0)]);
    assert_eq!([8_900, 9_101].map(|unix_ms| was_behind.log_time_ms(unix_ms)), [8_900, 9_101]);
}

#[test]
fn agreed_offset_replaces_provisional_ones() {
    let replaced = offsets([provisional(100, 9_000), provisional(150, 0), agreed(200, 7)]);
    assert_eq!(replaced, offsets([agreed(100, 7)]));
}

#[test]
fn history_is_bounded_and_keeps_the_largest_change_and_the_last() {
    let offsets = offsets((1..=100).map(|at| agreed(at, 5_000 + at as i64)));
    assert_eq!(offsets.history().count(), 33);
    assert_eq!([1, 100].map(|log_ms| offsets.timestamp_ms(log_ms)), [5_002, 5_200]);
}

#[test]
fn stored_checkpoint_and_batch_are_those_that_a_queue_writes() {
    let changes = [agreed(9_000, -8_000), provisional(9_500, -7_000)];
    let mut fixture = Fixture::queue().messages(3);
    for change in changes {
        fixture.append(Record::Clock(change));
    }
    let record = Record::Clock(changes[1]);
    let batch = Batch::encode(QueueId(uuid::Uuid::from_u128(1)), Epoch(1), Offset(5), &record);
    assert_eq!(fixture.queue.checkpoint(), CHECKPOINT_VERSION_10);
    assert_eq!(batch.bytes(), BATCH_KIND_20);

    let restored = Queue::restore(CHECKPOINT_VERSION_10).unwrap();
    assert_eq!((CHECKPOINT_VERSION_10[0], restored.clock_offsets()), (10, &offsets(changes)));
    let stored = Batch::decode(&mut BATCH_KIND_20.into()).unwrap();
    assert_eq!((stored.kind() as u8, stored.record().unwrap()), (20, record));
}
