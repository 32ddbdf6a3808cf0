//! The measured hot paths. Each handles messages in batches, as the product does.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use bellwether_journal::{Journal, JournalConfig};
use bellwether_log::{Batch, Enqueue, ProducerSequence, Record, SettleKind};
use bellwether_protocol::client::{BrokerFrame, ClientFrame, Deliver, DeliveredRun, Publish};
use bellwether_protocol::frame::Frame;
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, ConsumerHandle, Epoch, Incarnation, Offset, ProducerHandle,
    QueueId, Seq,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_protocol::{FrameCodec, Limits};
use bellwether_queue::{Effect, LeaderOptions, Queue};
use bytes::{Bytes, BytesMut};
use clap::ValueEnum;
use tokio_util::codec::Decoder;
use uuid::Uuid;

use crate::disk::MemoryDisk;

/// The name of the function inside which valgrind counts instructions.
pub const COUNTED: &str = "walk_that_is_counted";

/// Messages per frame and per batch.
const BATCH_MESSAGES: u32 = 100;

/// Enough iterations to make one-time costs negligible.
const ITERATIONS: u32 = 200;

const QUEUE: QueueId = QueueId(Uuid::from_u128(1));

/// A measured path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Path {
    /// A client encodes a publish frame
    PublishEncode,
    /// A broker decodes that frame
    PublishDecode,
    /// A broker encodes a delivery frame
    DeliverEncode,
    /// A client decodes that frame and iterates over its messages
    DeliverDecode,
    /// A leader encodes a batch
    BatchEncode,
    /// A follower decodes and verifies that batch
    BatchDecode,
    /// A queue enqueues, delivers and settles messages
    Queue,
    /// A journal appends, writes and syncs batches
    Journal,
}

impl Path {
    pub const ALL: [Path; 8] = [
        Path::PublishEncode,
        Path::PublishDecode,
        Path::DeliverEncode,
        Path::DeliverDecode,
        Path::BatchEncode,
        Path::BatchDecode,
        Path::Queue,
        Path::Journal,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Path::PublishEncode => "publish-encode",
            Path::PublishDecode => "publish-decode",
            Path::DeliverEncode => "deliver-encode",
            Path::DeliverDecode => "deliver-decode",
            Path::BatchEncode => "batch-encode",
            Path::BatchDecode => "batch-decode",
            Path::Queue => "queue",
            Path::Journal => "journal",
        }
    }
}

/// The number of messages in one run of a path.
pub fn counted_messages() -> u32 {
    BATCH_MESSAGES * ITERATIONS
}

/// Runs the path.
pub fn walk(path: Path) {
    match path {
        Path::PublishEncode => publish_encode(),
        Path::PublishDecode => publish_decode(),
        Path::DeliverEncode => deliver_encode(),
        Path::DeliverDecode => deliver_decode(),
        Path::BatchEncode => batch_encode(),
        Path::BatchDecode => batch_decode(),
        Path::Queue => queue(),
        Path::Journal => journal(),
    }
}

/// Calls `step` [`ITERATIONS`] times while valgrind counts. `dyn` ensures that only one function
/// has this name.
#[inline(never)]
fn walk_that_is_counted(step: &mut dyn FnMut(u32)) {
    for time in 0..ITERATIONS {
        step(black_box(time));
    }
}

fn body() -> Bytes {
    Bytes::from(vec![7; 100])
}

fn block() -> MessageBlock {
    MessageBlock::from_messages((0..BATCH_MESSAGES).map(|_| (None, body())))
}

fn exchange() -> ExchangeName {
    ExchangeName::default()
}

fn key() -> RoutingKey {
    RoutingKey::new("orders").expect("a routing key")
}

fn publish(messages: MessageBlock) -> ClientFrame {
    ClientFrame::Publish(Publish {
        producer: ProducerHandle(1),
        first: Seq(1),
        resent: false,
        exchange: exchange(),
        routing_key: key(),
        messages,
        mandatory: false,
        route: None,
        waited_ms: 0,
        expected_route: None,
        age_ms: None,
        is_retry: None,
    })
}

fn deliver(messages: MessageBlock) -> BrokerFrame {
    let run = DeliveredRun {
        first: Offset(1),
        redelivered: false,
        returns: 0,
        time_ms: 1,
        exchange: exchange(),
        routing_key: key(),
        messages,
    };
    BrokerFrame::Deliver(Deliver { consumer: ConsumerHandle(1), epoch: Epoch(1), runs: vec![run] })
}

fn enqueue(time: u32, messages: MessageBlock) -> Record {
    let first = Seq(u64::from(time) * u64::from(BATCH_MESSAGES) + 1);
    let name = ProducerName::new("producer").expect("a name");
    Record::Enqueue(Enqueue {
        producer: Some(ProducerSequence { name, first }),
        time_ms: 1,
        exchange: exchange(),
        routing_key: key(),
        messages,
        attributes: Vec::new(),
        screening: None,
        steps: None,
    })
}

fn publish_encode() {
    let body = body();
    let mut out = BytesMut::with_capacity(1 << 20);
    walk_that_is_counted(&mut |_| {
        out.clear();
        let mut block = MessageBlock::builder();
        for _ in 0..BATCH_MESSAGES {
            block.push(None, &body);
        }
        publish(block.finish()).encode(&mut out);
        black_box(&out);
    });
}

fn publish_decode() {
    let mut arriving = arriving(&publish(block()));
    let mut codec = FrameCodec::<ClientFrame>::new(Limits::CLIENT);
    walk_that_is_counted(&mut |_| {
        let frame = codec.decode(&mut arriving).expect("a valid frame");
        assert!(black_box(frame).is_some());
    });
}

fn deliver_encode() {
    let messages = block();
    let mut out = BytesMut::with_capacity(1 << 20);
    walk_that_is_counted(&mut |_| {
        out.clear();
        deliver(messages.clone()).encode(&mut out);
        black_box(&out);
    });
}

fn deliver_decode() {
    let mut arriving = arriving(&deliver(block()));
    let mut codec = FrameCodec::<BrokerFrame>::new(Limits::CLIENT);
    walk_that_is_counted(&mut |_| {
        let frame = codec.decode(&mut arriving).expect("a valid frame");
        let Some(BrokerFrame::Deliver(delivery)) = frame else { panic!("a delivery was sent") };
        for message in delivery.runs[0].messages.iter() {
            black_box(message);
        }
    });
}

/// The encoded frame, repeated once per iteration.
fn arriving(frame: &impl Frame) -> BytesMut {
    let mut bytes = BytesMut::new();
    (0..ITERATIONS).for_each(|_| frame.encode(&mut bytes));
    bytes
}

fn batch_encode() {
    let messages = block();
    walk_that_is_counted(&mut |time| {
        let record = enqueue(time, messages.clone());
        black_box(Batch::encode(QUEUE, Epoch(1), Offset(0), &record));
    });
}

fn batch_decode() {
    let batch = Batch::encode(QUEUE, Epoch(1), Offset(0), &enqueue(0, block()));
    walk_that_is_counted(&mut |_| {
        let mut bytes = batch.bytes().clone();
        let batch = Batch::decode(&mut bytes).expect("a valid batch");
        black_box(batch.record().expect("a valid record"));
    });
}

/// One consumer with ample prefetch settles every delivery at once.
fn queue() {
    let mut queue = Queue::new();
    let mut end = Offset(0);
    let mut effects = Vec::new();
    let mut commit = |queue: &mut Queue, record: &Record, effects: &mut Vec<Effect>| {
        queue.appended(end, record);
        queue.apply(end, record, effects).expect("a valid record");
        end = end.plus(u64::from(record.count()));
    };
    let leader = BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };
    commit(&mut queue, &Record::EpochStart { leader, time_ms: 1 }, &mut effects);
    queue.start_leading(Epoch(1), LeaderOptions::default());
    queue.attach(1, 2 * BATCH_MESSAGES, 0);
    let messages = block();
    let mut settled = 0;
    walk_that_is_counted(&mut |time| {
        commit(&mut queue, &enqueue(time, messages.clone()), &mut effects);
        queue.dispatch(&mut effects);
        let mut ranges = Vec::new();
        for effect in effects.drain(..) {
            if let Effect::Deliver { run, .. } = effect {
                settled += run.count();
                ranges.push(run);
            }
        }
        let ranges = queue.settle(1, Epoch(1), &ranges).expect("they were delivered");
        commit(&mut queue, &Record::Settle { kind: SettleKind::Ack, ranges }, &mut effects);
        effects.clear();
    });
    assert_eq!(settled, u64::from(counted_messages()), "not every message was delivered");
}

/// Syncs after every eight batches.
fn journal() {
    let now = Instant::now();
    let opened = Journal::open_on(
        Arc::new(MemoryDisk::default()),
        JournalConfig::new("/journal"),
        BrokerId(1),
    );
    let (journal, _) = opened.expect("an empty directory");
    let (mut logs, mut steps) =
        journal.start_stepped(1, |_| 0, |_| (), now).expect("the disk has space for a segment");
    let logs = &mut logs[0];
    logs.create(QUEUE);
    let messages = block();
    let batches = (0..ITERATIONS).scan(Offset(0), |end, time| {
        let batch = Batch::encode(QUEUE, Epoch(1), *end, &enqueue(time, messages.clone()));
        *end = batch.end();
        Some(batch)
    });
    let mut batches: Vec<Batch> = batches.collect();
    batches.reverse();
    walk_that_is_counted(&mut |time| {
        logs.append(batches.pop().expect("one batch per iteration"));
        if time % 8 == 7 {
            logs.flush();
            assert!(steps.begin_sync(now));
            steps.finish_sync();
            black_box(logs.poll_events());
        }
    });
    assert_eq!(logs.durable(QUEUE), logs.end(QUEUE), "everything was synced");
}
