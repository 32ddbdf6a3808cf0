//! A stream's offsets (G16) and cursors (G17) in the state machine, and their stored formats.

use bellwether_log::{Batch, Cursor, Record};
use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use bellwether_queue::Queue;

use crate::fixture::{Fixture, range};

/// The state of [`stream`], and its records of kinds 19 and 18.
const CHECKPOINT_VERSION_9: &[u8] = include_bytes!("../../fixtures/checkpoint-version-9");
const BATCHES_KIND_18_AND_19: &[u8] = include_bytes!("../../fixtures/batches-kind-18-and-19");

const CURSOR: Cursor =
    Cursor { offset: Offset(1), acked: Vec::new(), reader: Some(7), is_held: true };

/// Messages at the log offsets 1 to 3 and 5 to 6, of which the first two are trimmed.
fn stream() -> Fixture {
    let mut stream = Fixture::queue().messages(3);
    let name = |text: &str| text.parse().unwrap();
    stream.append(Record::Cursors(vec![(name("billing"), Some(CURSOR)), (name("old"), None)]));
    stream.publishes(2).append(Record::Trim { below: Offset(3) });
    stream
}

#[test]
fn stream_offsets_skip_other_records_and_outlast_a_trim_and_a_restore() {
    for queue in [&stream().queue, &Queue::restore(CHECKPOINT_VERSION_9).unwrap()] {
        assert_eq!(queue.stream_offsets(), range(2, 5));
        assert_eq!([0, 2, 3, 4, 5].map(|at| queue.to_log_offset(Offset(at)).0), [3, 3, 5, 6, 8]);
        assert_eq!([0, 3, 4, 6, 7].map(|at| queue.to_stream_offset(Offset(at)).0), [2, 2, 3, 4, 5]);
        assert_eq!(queue.retained_in(range(0, 8), 2), [range(3, 4), range(5, 6)]);
        assert_eq!(Vec::from_iter(queue.cursors().values().cloned()), [CURSOR]);
        assert_eq!(queue.lag(&CURSOR), 3);
    }
}

#[test]
fn stored_checkpoint_and_batches_are_those_that_a_stream_writes() {
    let stream = stream();
    let records = [&stream.log[2], &stream.log[4]];
    let encode = |(base, record): &(Offset, Record)| {
        Batch::encode(QueueId(uuid::Uuid::from_u128(1)), Epoch(1), *base, record).bytes().clone()
    };
    let batches = records.map(encode).concat();
    assert_eq!(
        (&stream.queue.checkpoint()[..], &batches[..]),
        (CHECKPOINT_VERSION_9, BATCHES_KIND_18_AND_19)
    );

    let mut stored = BATCHES_KIND_18_AND_19.into();
    for (kind, (_, record)) in [19, 18].into_iter().zip(records) {
        let batch = Batch::decode(&mut stored).unwrap();
        assert_eq!((batch.kind() as u8, &batch.record().unwrap()), (kind, record));
    }
}

/// A [`stream`] whose last record gives its cursor gaps, and the batch of that record.
fn with_acked(acked: &[(u64, u64)]) -> (Fixture, Batch) {
    let acked = acked.iter().map(|(first, end)| range(*first, *end)).collect();
    let changes =
        [("audit", Some(CURSOR)), ("billing", Some(Cursor { acked, ..CURSOR })), ("old", None)];
    let record = Record::Cursors(changes.map(|(name, it)| (name.parse().unwrap(), it)).into());
    let batch = Batch::encode(QueueId(uuid::Uuid::from_u128(1)), Epoch(1), Offset(8), &record);
    let mut stream = stream();
    stream.append(record);
    (stream, batch)
}

#[test]
fn gaps_of_a_cursor_are_stored_in_batches_and_checkpoints() {
    let stored_batch = &include_bytes!("../../fixtures/batch-kind-22")[..];
    let checkpoint = &include_bytes!("../../fixtures/checkpoint-version-12")[..];
    let (stream, batch) = with_acked(&[(2, 3), (4, 5)]);
    assert_eq!((&batch.bytes()[..], &stream.queue.checkpoint()[..]), (stored_batch, checkpoint));
    assert_eq!((batch.kind() as u8, checkpoint[0]), (22, 12));

    let record = Batch::decode(&mut stored_batch.into()).unwrap().record().unwrap();
    assert_eq!(record, stream.log.last().unwrap().1);
    let restored = Queue::restore(checkpoint).unwrap();
    assert_eq!(restored.cursors(), stream.queue.cursors());
    assert_eq!(Vec::from_iter(restored.cursors().values().map(|it| restored.lag(it))), [3, 1]);
}

#[test]
fn invalid_gaps_are_refused() {
    let too_many = Vec::from_iter((1..=257).map(|n| (2 * n, 2 * n + 1)));
    for acked in [&[(1, 2)][..], &[(3, 3)], &[(4, 5), (2, 3)], &[(2, u64::MAX)], &too_many] {
        let (stream, batch) = with_acked(acked);
        assert!(batch.record().is_err(), "{acked:?}");
        assert!(Queue::restore(&stream.queue.checkpoint()).is_err(), "{acked:?}");
    }
}
