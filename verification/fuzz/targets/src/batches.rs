//! The batch: what a peer sends and a journal holds. What decodes says a record or why it says none, and a record is written and read
//! again as what it was.

use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::message::MessageBlock;
use bytes::Bytes;

use crate::choices::Choices;

/// Where a batch's length and checksum stand, and what the checksum covers.
const LENGTH_BYTES: usize = 4;
const CHECKED_FROM: usize = 8;

/// See the module.
pub fn batches(data: &[u8]) {
    let mut choices = Choices::of(data);
    let sealed = choices.flag();
    let (from, to) = (choices.below(64), choices.below(64));
    let bytes = choices.rest();
    // Nobody guesses a checksum: what is behind it is reached by writing the right one.
    let mut bytes = if sealed { Bytes::from(seal(bytes)) } else { Bytes::copy_from_slice(bytes) };
    let before = bytes.clone();
    let Ok(batch) = Batch::decode(&mut bytes) else {
        assert_eq!(bytes, before, "what is no batch is left as it is");
        return;
    };
    assert_eq!(batch.bytes().len() + bytes.len(), before.len());
    assert_eq!(batch.end().0 - batch.base().0, u64::from(batch.count()));
    let Ok(record) = batch.record() else { return };
    assert_eq!(record.kind(), batch.kind());
    assert_eq!(record.count(), batch.count(), "{record:?}");
    let again = Batch::encode(batch.queue(), batch.epoch(), batch.base(), &record);
    assert_eq!(again.record().as_ref(), Ok(&record));
    // Messages are looked through when a client publishes them. After that the checksum vouches for them, which here was forged.
    if let Record::Enqueue(enqueue) = &record
        && MessageBlock::validate(enqueue.messages.bytes().clone(), batch.count()).is_err()
    {
        return;
    }
    let (first, end) =
        (batch.base().0.saturating_add(from as u64), batch.base().0.saturating_add(to as u64));
    part(&batch, &record, OffsetRange::new(Offset(first), Offset(end)));
}

/// A part of a batch holds those of its messages, and no part can be had of what it does not hold.
fn part(batch: &Batch, record: &Record, range: OffsetRange) {
    let within = range.count() > 0 && range.end <= batch.end();
    let part = batch.slice(range);
    let Record::Enqueue(whole) = record else {
        return assert!(part.is_err(), "only an enqueue has parts");
    };
    assert_eq!(part.is_ok(), within, "{range:?} of {batch:?}");
    let Ok(part) = part else { return };
    assert_eq!(part.offsets(), range);
    let Ok(Record::Enqueue(some)) = part.record() else { panic!("a part is an enqueue: {part:?}") };
    let skip = (range.first.0 - batch.base().0) as usize;
    let expected = whole.messages.iter().skip(skip).take(range.count() as usize);
    assert!(some.messages.iter().eq(expected));
    assert!(some.messages.keys().eq(whole.messages.keys().skip(skip).take(range.count() as usize)));
    let shifted = |first: u64| first + skip as u64;
    assert_eq!(
        some.producer.as_ref().map(|mark| mark.first.0),
        whole.producer.as_ref().map(|mark| shifted(mark.first.0))
    );
}

/// The bytes with the length and the checksum of a batch.
fn seal(bytes: &[u8]) -> Vec<u8> {
    let mut sealed = bytes.to_vec();
    if sealed.len() >= CHECKED_FROM {
        let length = (sealed.len() as u32).to_be_bytes();
        sealed[..LENGTH_BYTES].copy_from_slice(&length);
        let checksum = crc32c::crc32c(&sealed[CHECKED_FROM..]).to_be_bytes();
        sealed[LENGTH_BYTES..CHECKED_FROM].copy_from_slice(&checksum);
    }
    sealed
}
