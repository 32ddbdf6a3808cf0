//! The annotations that consumers set on messages.

use bellwether_log::{Batch, Record, RemovalReason, SettleKind};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_queue::{LeaderOptions, QUEUE_ANNOTATIONS_BYTES_MAX, Queue};
use bytes::Bytes;

use crate::fixture::{enqueue, range};

const CHECKPOINT_VERSION_16: &[u8] = include_bytes!("../../fixtures/checkpoint-version-16");
const BATCH_KIND_25: &[u8] = include_bytes!("../../fixtures/batch-kind-25");

fn headers(entries: &[(&str, &str)]) -> Bytes {
    let entry =
        |(name, text): &(&str, &str)| (name.to_string(), HeaderValue::Text(text.to_string()));
    Headers(entries.iter().map(entry).collect()).encode().unwrap()
}

fn commit(queue: &mut Queue, record: &Record) {
    queue.apply(queue.applied(), record, &mut Vec::new()).unwrap();
}

fn filled(messages: u32) -> Queue {
    let mut queue = Queue::new();
    commit(&mut queue, &enqueue(None, messages, 1));
    queue
}

/// The headers with which message 1 is read, if the messages 0 to 2 were published without any.
fn headers_read(queue: &Queue) -> Option<Bytes> {
    let properties = Properties { ttl_ms: Some(9), priority: 2 };
    let mut builder = MessageBlock::builder();
    for _ in 0..3 {
        builder.push_with_properties(None, b"body", properties);
    }
    let mut block = builder.finish();
    queue.annotations_in([range(0, 3)]).apply_to_messages(Offset(0), &mut block);
    assert_eq!(block.properties().collect::<Vec<_>>(), [properties; 3]);
    assert!(block.iter().all(|message| message.body == "body"));
    block.iter().nth(1).unwrap().headers
}

#[test]
fn later_annotations_merge_with_earlier_ones_before_and_after_their_commit() {
    let mut queue = filled(3);
    queue.start_leading(Epoch(1), LeaderOptions::DEFAULT);
    let mut records = Vec::new();
    for (base, new) in [(3, headers(&[("x-a", "1"), ("x-b", "1")])), (4, headers(&[("x-a", "2")]))]
    {
        let record = queue.annotate(&[range(1, 2)], &new).0.unwrap();
        queue.appended(Offset(base), &record);
        records.push(record);
    }
    let merged = Some(headers(&[("x-a", "2"), ("x-b", "1")]));
    for record in &records {
        assert_eq!(headers_read(&queue), merged);
        commit(&mut queue, record);
    }
    assert_eq!(headers_read(&Queue::restore(&queue.checkpoint()).unwrap()), merged);
}

#[test]
fn a_dead_letter_keeps_its_annotations_and_an_ack_frees_them() {
    let ranges = vec![range(1, 2)];
    let dead_letter = Record::DeadLetter { why: RemovalReason::Rejected, ranges: ranges.clone() };
    for (record, keeps) in
        [(dead_letter, true), (Record::Settle { kind: SettleKind::Ack, ranges }, false)]
    {
        let mut queue = filled(3);
        commit(&mut queue, &Record::Annotate(vec![(Offset(1), headers(&[("x-a", "1")]))]));
        commit(&mut queue, &record);
        assert_eq!(queue.has_annotations(), keeps);
    }
}

#[test]
fn annotations_beyond_the_limits_are_left_out() {
    let mut queue = filled(5_000);
    let large = "v".repeat(3_000);
    commit(&mut queue, &Record::Annotate(vec![(Offset(0), headers(&[("x-a", &large)]))]));
    let more = headers(&[("x-b", &large)]);
    let shortened = headers(&[("x-a", &large), ("x-b", &format!("{}...", &large[..1_074]))]);
    let record = Record::Annotate(vec![(Offset(0), shortened)]);
    assert_eq!(queue.annotate(&[range(0, 1)], &more), (Some(record), 1));
    let (record, left_out) = queue.annotate(&[range(1, 5_000)], &more);
    commit(&mut queue, &record.unwrap());
    assert!(left_out > 2_000 && queue.index_bytes() <= QUEUE_ANNOTATIONS_BYTES_MAX as u64);
}

#[test]
fn stored_checkpoint_and_batch_are_read_and_written_alike() {
    let annotations = headers(&[("x-a", "1")]);
    let queue = Queue::restore(CHECKPOINT_VERSION_16).unwrap();
    assert_eq!(headers_read(&queue).as_ref(), Some(&annotations));
    assert_eq!(queue.checkpoint(), CHECKPOINT_VERSION_16);

    let stored = Batch::decode(&mut BATCH_KIND_25.into()).unwrap();
    let record = Record::Annotate(vec![(Offset(1), annotations)]);
    assert_eq!(stored.record().unwrap(), record);
    assert_eq!(
        Batch::encode(stored.queue(), stored.epoch(), stored.base(), &record).bytes(),
        BATCH_KIND_25
    );
}
