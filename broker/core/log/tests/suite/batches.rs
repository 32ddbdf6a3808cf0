//! Batch encoding: records round-trip, and invalid bytes are rejected.

use bellwether_log::{
    BATCH_BYTES_MAX, Batch, BatchError, DelayedRun, Enqueue, HEADER_BYTES, MessageAttributes,
    ProducerSequence, Record, RecordKind, RemovalReason, SettleKind, Transfer, TransferRun,
};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, Epoch, Incarnation, Offset, OffsetRange, QueueId, Seq,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

const QUEUE: QueueId = QueueId(uuid::Uuid::from_u128(0x0123_4567_89ab_cdef_0011_2233_4455_6677));

/// Messages without headers, with these bodies.
fn block(bodies: &[Vec<u8>]) -> MessageBlock {
    let mut bytes = Vec::new();
    for body in bodies {
        bytes.extend([0x92, 0xc0, 0xc4, u8::try_from(body.len()).unwrap()]);
        bytes.extend(body);
    }
    MessageBlock::from_trusted(bodies.len() as u32, Bytes::from(bytes))
}

fn enqueue(producer: Option<(&str, u64)>, bodies: &[Vec<u8>]) -> Record {
    Record::Enqueue(Enqueue {
        producer: producer.map(|(name, first)| ProducerSequence {
            name: ProducerName::new(name).unwrap(),
            first: Seq(first),
        }),
        time_ms: 1_700_000_000_000,
        exchange: ExchangeName::new("orders").unwrap(),
        routing_key: RoutingKey::new("eu").unwrap(),
        messages: block(bodies),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    })
}

/// An enqueue in which each message has its own expiry deadline.
fn expiring(bodies: &[Vec<u8>], deadlines: &[Option<u64>]) -> Record {
    let Record::Enqueue(enqueue) = enqueue(None, bodies) else {
        unreachable!("expected an enqueue record")
    };
    let mark = |at: &Option<u64>| MessageAttributes {
        count: 1,
        expires_ms: *at,
        ..MessageAttributes::default()
    };
    Record::Enqueue(Enqueue { attributes: deadlines.iter().map(mark).collect(), ..enqueue })
}

/// An enqueue whose attributes give the size and priority of each message.
fn sized(bodies: &[Vec<u8>]) -> Record {
    let Record::Enqueue(enqueue) = enqueue(None, bodies) else {
        unreachable!("expected an enqueue record")
    };
    let mark = |body: &Vec<u8>| MessageAttributes {
        count: 1,
        bytes: 1 + body.len() as u32,
        priority: (body.len() as u8).wrapping_mul(51),
        ..MessageAttributes::default()
    };
    Record::Enqueue(Enqueue { attributes: bodies.iter().map(mark).collect(), ..enqueue })
}

/// The same enqueue with a routing key for each message.
fn keyed(record: Record, keys: &[impl AsRef<str>]) -> Record {
    let Record::Enqueue(enqueue) = record else { unreachable!("expected an enqueue record") };
    let encode = |key: &str| [&[key.len() as u8], key.as_bytes()].concat();
    let keys: Vec<u8> = keys.iter().flat_map(|key| encode(key.as_ref())).collect();
    Record::Enqueue(Enqueue {
        messages: enqueue.messages.with_keys(keys.into()).unwrap(),
        ..enqueue
    })
}

/// A keyed enqueue in one of the three layouts. Each message has its key as its body.
fn keyed_in_layout(layout: u8, keys: &[String]) -> Record {
    let bodies: Vec<_> = keys.iter().map(|key| key.clone().into_bytes()).collect();
    let deadlines: Vec<_> = keys.iter().map(|key| Some(1 + key.len() as u64)).collect();
    let record = match layout {
        0 => enqueue(None, &bodies),
        1 => expiring(&bodies, &deadlines),
        _ => sized(&bodies),
    };
    keyed(record, keys)
}

fn keys() -> impl Strategy<Value = Vec<String>> {
    proptest::collection::vec("[aé.]{0,3}", 1..9)
}

fn ranges() -> impl Strategy<Value = Vec<OffsetRange>> {
    proptest::collection::vec((0..1000_u64, 1..1000_u64), 0..8).prop_map(|steps| {
        let mut at = 0;
        let range = |(gap, length)| {
            let first = at + gap;
            at = first + length;
            OffsetRange::new(Offset(first), Offset(at))
        };
        steps.into_iter().map(range).collect()
    })
}

fn record() -> impl Strategy<Value = Record> {
    let bodies = || proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 1..6);
    prop_oneof![
        (any::<u32>(), any::<u64>(), any::<u64>()).prop_map(|(broker, incarnation, time_ms)| {
            let leader = BrokerIncarnation {
                broker: BrokerId(broker),
                incarnation: Incarnation(incarnation),
            };
            Record::EpochStart { leader, time_ms }
        }),
        (proptest::option::of(("[a-zé]{1,9}", 1..u64::MAX - 9)), bodies()).prop_map(
            |(producer, bodies)| {
                enqueue(producer.as_ref().map(|(name, first)| (name.as_str(), *first)), &bodies)
            }
        ),
        (bodies(), proptest::collection::vec(proptest::option::of(1..9_u64), 6))
            .prop_map(|(bodies, deadlines)| expiring(&bodies, &deadlines[..bodies.len()])),
        bodies().prop_map(|bodies| sized(&bodies)),
        (0..3_u8, keys()).prop_map(|(layout, keys)| keyed_in_layout(layout, &keys)),
        ranges().prop_map(|ranges| Record::Remove { why: RemovalReason::Expired, ranges }),
        ranges().prop_map(|ranges| Record::Remove { why: RemovalReason::Dropped, ranges }),
        ranges().prop_map(|ranges| Record::DeadLetter { why: RemovalReason::Rejected, ranges }),
        ranges().prop_map(|reroute| Record::CompleteTransfer { reroute }),
        (any::<u32>(), any::<bool>(), proptest::option::of(ranges())).prop_map(
            |(native, relayed, delivered)| {
                let attached = bellwether_log::Attached { native, relayed };
                Record::Consumers(bellwether_log::Consumers { attached, delivered })
            }
        ),
        (any::<u64>(), ranges(), proptest::collection::vec(0..4_usize, 1..4), any::<bool>())
            .prop_map(|(first, ranges, routes, moved)| {
                let transfer_run = |(n, run)| TransferRun {
                    run,
                    why: if moved { RemovalReason::Moved } else { RemovalReason::Expired },
                    route: n as u32 % routes.len() as u32,
                };
                let runs = ranges.into_iter().enumerate().map(transfer_run).collect();
                let routes = routes.iter().map(|count| vec![QUEUE; *count]).collect();
                Record::Transfer(Transfer { first: Seq(first), time_ms: 7, routes, runs })
            }),
        (any::<bool>(), ranges()).prop_map(|(ack, ranges)| Record::Settle {
            kind: if ack { SettleKind::Ack } else { SettleKind::Reject },
            ranges
        }),
        ranges().prop_map(|ranges| Record::Requeue { ranges }),
        (ranges(), 1..9_u64).prop_map(|(ranges, until_ms)| {
            let runs = ranges.into_iter().map(|run| DelayedRun { run, until_ms });
            Record::DelayedRequeue { runs: runs.collect() }
        }),
        (any::<u64>(), ranges())
            .prop_map(|(below, held)| Record::Purge { below: Offset(below), held }),
    ]
}

/// Puts the right checksum on bytes that were tampered with.
fn sealed(mut bytes: Vec<u8>) -> Bytes {
    let checksum = crc32c::crc32c(&bytes[8..]);
    bytes[4..8].copy_from_slice(&checksum.to_be_bytes());
    Bytes::from(bytes)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(7), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_record_round_trips(
        record in record(), epoch in any::<u64>(), base in 0..u64::MAX - 10
    ) {
        let batch = Batch::encode(QUEUE, Epoch(epoch), Offset(base), &record);
        prop_assert_eq!(batch.end().0 - base, u64::from(record.count()));
        prop_assert_eq!(Batch::length(batch.bytes()), Some(batch.bytes().len()));

        let mut stream = BytesMut::from(&batch.bytes()[..]);
        stream.extend_from_slice(b"next");
        let mut stream = stream.freeze();
        let decoded = Batch::decode(&mut stream).unwrap();
        prop_assert_eq!(&stream[..], b"next");
        prop_assert_eq!(&decoded, &batch);
        prop_assert_eq!(decoded.record().unwrap(), record);
    }

    #[test]
    fn a_bit_flip_is_always_detected(record in record(), at in any::<prop::sample::Index>()) {
        let batch = Batch::encode(QUEUE, Epoch(3), Offset(17), &record);
        let mut bytes = batch.bytes().to_vec();
        let bit = at.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(Batch::decode(&mut Bytes::from(bytes)).is_err());
    }

    #[test]
    fn a_torn_batch_reports_how_many_bytes_it_needs(record in record(), at in any::<prop::sample::Index>()) {
        let batch = Batch::encode(QUEUE, Epoch(3), Offset(17), &record);
        let have = at.index(batch.bytes().len());
        let torn = batch.bytes().slice(..have);
        let short = Err(BatchError::Short {
            need: if have < 4 { HEADER_BYTES } else { batch.bytes().len() },
            have,
        });
        let mut rest = torn.clone();
        prop_assert_eq!(Batch::decode(&mut rest), short);
        prop_assert_eq!(rest, torn);
    }

    #[test]
    fn arbitrary_bytes_are_an_error_and_not_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        drop(Batch::decode(&mut Bytes::from(bytes)));
    }

    /// The checksum guards against accidents, not against a peer that checksums garbage.
    #[test]
    fn garbage_with_a_valid_checksum_does_not_panic(
        kind in 0..=RecordKind::NEWEST, count in 0..3_u32, payload in proptest::collection::vec(any::<u8>(), 0..120)
    ) {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes.extend(payload);
        let length = bytes.len() as u32;
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        bytes[8] = 1;
        bytes[9] = kind;
        bytes[44..48].copy_from_slice(&count.to_be_bytes());
        if let Ok(batch) = Batch::decode(&mut sealed(bytes)) {
            drop(batch.record());
        }
    }

    #[test]
    fn a_slice_holds_the_same_messages_at_the_same_offsets(
        bodies in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 1..9),
        from in any::<prop::sample::Index>(), length in any::<prop::sample::Index>(),
    ) {
        let whole = Batch::encode(QUEUE, Epoch(2), Offset(100), &enqueue(Some(("p", 40)), &bodies));
        let from = from.index(bodies.len());
        let length = 1 + length.index(bodies.len() - from);
        let first = Offset(100 + from as u64);
        let part = whole.slice(OffsetRange::new(first, first.plus(length as u64))).unwrap();
        let expected = enqueue(Some(("p", 40 + from as u64)), &bodies[from..from + length]);
        prop_assert_eq!(part, Batch::encode(QUEUE, Epoch(2), first, &expected));
    }

    #[test]
    fn a_slice_of_a_keyed_enqueue_keeps_the_keys_and_attributes_of_its_messages(
        layout in 0..3_u8, keys in keys(),
        from in any::<prop::sample::Index>(), length in any::<prop::sample::Index>(),
    ) {
        let whole = Batch::encode(QUEUE, Epoch(2), Offset(100), &keyed_in_layout(layout, &keys));
        let from = from.index(keys.len());
        let length = 1 + length.index(keys.len() - from);
        let first = Offset(100 + from as u64);
        let part = whole.slice(OffsetRange::new(first, first.plus(length as u64))).unwrap();
        let expected = keyed_in_layout(layout, &keys[from..from + length]);
        prop_assert_eq!(part.record().unwrap(), expected);
        prop_assert_eq!(part.validate_received(QUEUE, Epoch(2)), Ok(()));
    }
}

/// Messages that compaction keeps from a mostly settled batch must keep their expiry deadlines.
#[test]
fn a_slice_keeps_the_attributes_of_its_messages() {
    let bodies = vec![vec![]; 5];
    let mark = |count, at| MessageAttributes {
        count,
        expires_ms: Some(at),
        ..MessageAttributes::default()
    };
    let with = |attributes, bodies: &[Vec<u8>]| match enqueue(None, bodies) {
        Record::Enqueue(enqueue) => Record::Enqueue(Enqueue { attributes, ..enqueue }),
        other => other,
    };
    let whole = with(vec![mark(2, 7), mark(2, 8), mark(1, 9)], &bodies);
    let whole = Batch::encode(QUEUE, Epoch(2), Offset(10), &whole);
    assert_eq!(whole.kind(), RecordKind::EnqueueWithAttributes);
    let part = whole.slice(OffsetRange::new(Offset(11), Offset(14))).unwrap();
    let expected = with(vec![mark(1, 7), mark(2, 8)], &bodies[..3]);
    assert_eq!(part.record().unwrap(), expected);
}

#[test]
fn attributes_must_cover_exactly_the_messages_of_the_batch() {
    let marks = |counts: &[u32]| {
        let marks = counts.iter().map(|count| MessageAttributes {
            count: *count,
            expires_ms: Some(7),
            ..MessageAttributes::default()
        });
        let Record::Enqueue(enqueue) = enqueue(None, &[vec![], vec![]]) else { unreachable!() };
        let record = Record::Enqueue(Enqueue { attributes: marks.collect(), ..enqueue });
        Batch::encode(QUEUE, Epoch(1), Offset(0), &record).record()
    };
    assert!(marks(&[2]).is_ok() && marks(&[1, 1]).is_ok());
    for wrong in [&[1][..], &[3], &[2, 0], &[u32::MAX, 3]] {
        assert!(marks(wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn only_an_enqueue_can_be_sliced_and_only_within_its_offsets() {
    let range = |first, end| OffsetRange::new(Offset(first), Offset(end));
    let enqueue = Batch::encode(QUEUE, Epoch(1), Offset(5), &enqueue(None, &[vec![], vec![1]]));
    for missing in [range(4, 6), range(6, 8), range(6, 6), range(7, 6)] {
        assert!(enqueue.slice(missing).is_err(), "{missing:?}");
    }
    let record = Record::Requeue { ranges: vec![range(0, 3)] };
    assert!(Batch::encode(QUEUE, Epoch(1), Offset(5), &record).slice(range(5, 6)).is_err());
}

/// A checksum proves that the bytes are unchanged, not that their writer was correct. Code that
/// extracts a message relies on its format and would panic.
#[test]
fn malformed_messages_from_another_broker_are_refused() {
    let sent = |count, bytes: &'static [u8]| {
        let Record::Enqueue(valid) = enqueue(None, &[vec![1]]) else {
            panic!("expected an enqueue record")
        };
        let messages = MessageBlock::from_trusted(count, Bytes::from_static(bytes));
        let record = Record::Enqueue(Enqueue { messages, ..valid });
        Batch::encode(QUEUE, Epoch(1), Offset(5), &record).validate_received(QUEUE, Epoch(1))
    };
    let message = b"\x92\xc0\xc4\x01\x07";
    assert_eq!(sent(1, message), Ok(()));
    for (count, bytes) in [(2, &message[..]), (1, b"\x92\xc0\xc4\x02\x07"), (1, b"no message")] {
        assert!(sent(count, bytes).is_err(), "{count} in {bytes:?}");
    }
}

#[test]
fn messages_are_not_copied_when_a_batch_is_decoded() {
    let mut bytes =
        Batch::encode(QUEUE, Epoch(1), Offset(0), &enqueue(None, &[vec![7; 100]])).bytes().clone();
    let within = bytes.as_ptr_range();
    let Record::Enqueue(decoded) = Batch::decode(&mut bytes).unwrap().record().unwrap() else {
        panic!("expected an enqueue record");
    };
    assert!(within.contains(&decoded.messages.bytes().as_ptr()));
}

#[test]
fn an_invalid_length_is_refused_without_waiting_for_more_bytes() {
    for length in [0, HEADER_BYTES - 1, BATCH_BYTES_MAX + 1, u32::MAX as usize] {
        let mut bytes = Bytes::from((length as u32).to_be_bytes().to_vec());
        assert_eq!(Batch::decode(&mut bytes), Err(BatchError::Length(length)));
    }
}

/// These bytes are stored on disk and exchanged between versions. They may change only with the
/// batch version.
#[test]
fn the_encoding_matches_the_documented_layout() {
    let range = |first, end| OffsetRange::new(Offset(first), Offset(end));
    let record = Record::Settle { kind: SettleKind::Ack, ranges: vec![range(1, 3), range(9, 10)] };
    let batch = Batch::encode(QUEUE, Epoch(5), Offset(0x1122), &record);
    let header = "00000055 a3c835aa 01 03 0000 0123456789abcdef0011223344556677
                  0000000000000005 0000000000001122 00000001";
    let payload = "01 00000002 0000000000000001 0000000000000003 0000000000000009 000000000000000a";
    assert_eq!(hex(batch.bytes()), unspaced(&format!("{header}{payload}")));

    let batch =
        Batch::encode(QUEUE, Epoch(5), Offset(0x1122), &enqueue(Some(("p", 7)), &[vec![9]]));
    let payload = "0000018bcfe56800 0000000000000007 01 06 02 70 6f7264657273 6575 92c0c40109";
    assert_eq!(hex(&batch.bytes()[HEADER_BYTES..]), unspaced(payload));

    let leader = BrokerIncarnation { broker: BrokerId(3), incarnation: Incarnation(0xfeed) };
    let batch =
        Batch::encode(QUEUE, Epoch(5), Offset(0), &Record::EpochStart { leader, time_ms: 255 });
    let payload = "00000003 000000000000feed 00000000000000ff";
    assert_eq!(hex(&batch.bytes()[HEADER_BYTES..]), unspaced(payload));

    let record = Record::Purge { below: Offset(12), held: vec![] };
    let batch = Batch::encode(QUEUE, Epoch(5), Offset(12), &record);
    assert_eq!(hex(&batch.bytes()[HEADER_BYTES..]), unspaced("000000000000000c 00000000"));

    let batch = Batch::encode(QUEUE, Epoch(5), Offset(12), &expiring(&[vec![9]], &[Some(0x77)]));
    assert_eq!(batch.bytes()[9], 6);
    let payload = "0000018bcfe56800 0000000000000000 00 06 02 6f7264657273 6575
                   00000001 00000001 00 0000000000000077 92c0c40109";
    assert_eq!(hex(&batch.bytes()[HEADER_BYTES..]), unspaced(payload));

    let record = Record::Remove { why: RemovalReason::Expired, ranges: vec![range(1, 3)] };
    let batch = Batch::encode(QUEUE, Epoch(5), Offset(12), &record);
    assert_eq!(batch.bytes()[9], 7);
    let payload = "01 00000001 0000000000000001 0000000000000003";
    assert_eq!(hex(&batch.bytes()[HEADER_BYTES..]), unspaced(payload));
}

/// A batch of kind 14 as it is stored. These bytes must never change.
const STORED_KEYED_ENQUEUE: &str = "
    0000007d fd41bab2 01 0e 0000 0123456789abcdef0011223344556677
    0000000000000005 000000000000000c 00000002
    06 00000005 0161 026263
    0000018bcfe56800 0000000000000000 00 06 02 6f7264657273 6575
    00000002 00000001 00 0000000000000077 00000001 00 0000000000000078
    92c0c40108 92c0c40109";

#[test]
fn a_stored_keyed_enqueue_still_decodes_and_is_what_this_version_writes() {
    let record = keyed(expiring(&[vec![8], vec![9]], &[Some(0x77), Some(0x78)]), &["a", "bc"]);
    let stored = Batch::decode(&mut unhex(STORED_KEYED_ENQUEUE).into()).unwrap();
    assert_eq!(stored.record().unwrap(), record);
    assert_eq!(Batch::encode(QUEUE, Epoch(5), Offset(12), &record), stored);
}

#[test]
fn a_keyed_enqueue_with_a_wrong_layout_or_wrong_keys_is_refused() {
    for (at, byte, what) in [
        (0, 14, "unknown enqueue layout"),
        (0, 3, "unknown enqueue layout"),
        (5, 4, "invalid routing keys"),
        (5, 0xff, "invalid routing keys"),
        (6, 0xff, "invalid routing keys"),
    ] {
        let mut bytes = unhex(STORED_KEYED_ENQUEUE);
        bytes[HEADER_BYTES + at] = byte;
        let batch = Batch::decode(&mut sealed(bytes)).unwrap();
        assert_eq!(batch.record().unwrap_err().what, what);
        assert!(batch.validate_received(QUEUE, Epoch(5)).is_err());
    }
}

fn unhex(text: &str) -> Vec<u8> {
    let text = unspaced(text);
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unspaced(text: &str) -> String {
    text.split_whitespace().collect()
}
