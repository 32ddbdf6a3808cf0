//! On-disk format compatibility tests. They open the data directories in broker/fixtures, one per
//! released format, because a version that cannot read them would strand existing data. Add a
//! directory for each new format and keep the old ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bellwether_journal::disk::RealDisk;
use bellwether_journal::{Journal, JournalConfig, JournalThread, LogCondition, Logs, ReadResult};
use bellwether_log::{Batch, Enqueue, ProducerSequence, Record, SettleKind};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, ClusterId, Epoch, Incarnation, Offset, OffsetRange, QueueId, Seq,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_queue::Queue;
use bytes::Bytes;
use tokio::sync::Notify;

const BROKER: BrokerId = BrokerId(1);
/// A test that waits longer than this has failed.
const TEST_TIMEOUT: Duration = Duration::from_mins(1);

fn queue(number: u128) -> QueueId {
    QueueId(uuid::Uuid::from_u128(0xfeed_0000 + number))
}

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

fn fixture(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/data-format-{format}"))
}

/// Uses small segments, so that a small fixture spans several.
fn config(dir: &Path) -> JournalConfig {
    let mut config = JournalConfig::new(dir);
    config.segment_bytes = 64 * 1024;
    config.waiting_bytes_max = 32 * 1024;
    config.disk_low_bytes = 0;
    config
}

/// An open data directory.
struct Opened {
    logs: Logs,
    machines: Vec<(QueueId, Queue)>,
    woken: Arc<Notify>,
    thread: JournalThread,
}

impl Opened {
    /// Opens the directory and replays the logs of its queues.
    fn open(dir: &Path) -> Opened {
        let disk = Arc::new(RealDisk::new(dir).unwrap());
        let (journal, recovered) = Journal::open_on(disk, config(dir), BROKER).unwrap();
        journal.data_dir().claim(ClusterId(uuid::Uuid::from_u128(0xc1))).unwrap();
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        let (mut logs, thread) = journal.start(1, |_| 0, move |_| wake.notify_one()).unwrap();
        let logs = logs.remove(0);
        let machines = recovered.into_iter().map(|log| {
            assert_eq!(log.condition, LogCondition::Ok);
            let checkpoint = log.checkpoint.as_ref();
            let mut machine =
                checkpoint.map_or_else(Queue::new, |kept| Queue::restore(&kept.state).unwrap());
            while machine.applied() < log.end {
                let batches = match logs.read(log.queue, machine.applied(), 4096) {
                    ReadResult::Ready(batches) => batches,
                    ReadResult::OnDisk(request) => request.run().unwrap(),
                    ReadResult::Gone => panic!("the records after the checkpoint exist"),
                };
                let from = machine.applied();
                for batch in batches.iter().filter(|batch| batch.base() >= from) {
                    let record = batch.record().unwrap();
                    machine.apply(batch.base(), &record, &mut Vec::new()).unwrap();
                }
            }
            (log.queue, machine)
        });
        let machines = machines.collect();
        Opened { logs, machines, woken, thread }
    }

    fn machine(&self, number: u128) -> &Queue {
        let found = self.machines.iter().find(|(id, _)| *id == queue(number));
        &found.expect("the queue exists").1
    }

    fn append(&mut self, number: u128, record: &Record) {
        let id = queue(number);
        let base = self.logs.end(id);
        self.logs.append(Batch::encode(id, Epoch(1), base, record));
    }

    async fn durable(&mut self, number: u128) {
        let id = queue(number);
        self.logs.flush();
        let settled = async {
            while self.logs.durable(id) < self.logs.end(id) {
                self.woken.notified().await;
                self.logs.poll_events();
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, settled).await.expect("the log becomes durable");
    }
}

fn epoch_start() -> Record {
    let leader = BrokerIncarnation { broker: BROKER, incarnation: Incarnation(7) };
    Record::EpochStart { leader, time_ms: 1_000 }
}

fn messages(first: u64, count: u64) -> Record {
    let bodies = (0..count).map(|number| {
        let mut body = format!("message {} ", first + number);
        body.push_str(&"x".repeat(4_000));
        (None, Bytes::from(body))
    });
    Record::Enqueue(Enqueue {
        producer: Some(ProducerSequence {
            name: ProducerName::new("p").unwrap(),
            first: Seq(first),
        }),
        time_ms: 2_000,
        exchange: ExchangeName::new("").unwrap(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages: MessageBlock::from_messages(bodies),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    })
}

fn settle(ranges: Vec<OffsetRange>) -> Record {
    Record::Settle { kind: SettleKind::Ack, ranges }
}

/// Writes the fixture's contents in this version's format.
async fn write(dir: &Path) {
    let mut opened = Opened::open(dir);
    // A partly settled queue with a checkpoint and later records, spanning several segments.
    opened.logs.create(queue(1));
    let mut machine = Queue::new();
    let (mut base, mut checkpointed) = (Offset(0), false);
    for record in [
        epoch_start(),
        messages(1, 6),
        settle(vec![range(1, 4), range(5, 6)]),
        messages(7, 6),
        messages(13, 6),
        Record::Requeue { ranges: vec![range(8, 10)] },
        settle(vec![range(12, 13)]),
    ] {
        opened.append(1, &record);
        opened.durable(1).await;
        if base < Offset(14) {
            machine.apply(base, &record, &mut Vec::new()).unwrap();
        } else if !checkpointed {
            checkpointed = true;
            let (at, state) = (machine.applied(), machine.checkpoint().into());
            opened.logs.checkpoint(queue(1), at, at, state);
        }
        base = opened.logs.end(queue(1));
    }
    opened.durable(1).await;
    // A queue with no checkpoint and nothing settled, and a deleted queue.
    opened.logs.create(queue(2));
    opened.append(2, &epoch_start());
    opened.append(2, &messages(1, 3));
    opened.durable(2).await;
    opened.logs.create(queue(3));
    opened.append(3, &messages(1, 1));
    opened.durable(3).await;
    opened.logs.remove(queue(3));
    opened.logs.flush();
    opened.thread.stop();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        // These files are recreated at every start and contain only zeros.
        if name.starts_with("spare") || name.starts_with("lock") {
            std::fs::remove_file(path).unwrap();
        }
    }
}

/// Copies a fixture, because opening a data directory writes to it.
fn copied(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.path().join(entry.file_name())).unwrap();
    }
    to
}

/// The names and sizes of a directory's files.
fn files(dir: &Path) -> BTreeMap<String, u64> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let file = |entry: std::fs::DirEntry| {
        (entry.file_name().into_string().unwrap(), entry.metadata().unwrap().len())
    };
    entries.map(file).collect()
}

async fn opens_with_every_message_that_was_not_settled(dir: &Path) {
    // Open twice, to also read what this version wrote during the first run.
    for _ in 0..2 {
        let mut opened = Opened::open(dir);
        let ids: Vec<QueueId> = opened.machines.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [queue(1), queue(2)], "the deleted queue does not come back");
        let unsettled: Vec<OffsetRange> = opened.machine(1).unsettled().collect();
        assert_eq!(unsettled, [range(4, 5), range(6, 7), range(8, 12), range(13, 20)]);
        assert_eq!(opened.machine(1).counts().enqueued, 18);
        assert_eq!(opened.machine(1).counts().settled, 5);
        assert_eq!(opened.machine(1).producers(), 1);
        assert_eq!(opened.machine(2).unsettled().collect::<Vec<_>>(), [range(1, 4)]);
        // The log accepts further appends.
        opened.append(2, &settle(vec![range(0, 1)]));
        opened.durable(2).await;
        opened.thread.stop();
    }
}

#[tokio::test]
async fn format_1_data_directory_opens_with_every_unsettled_message() {
    let dir = copied(&fixture(1));
    opens_with_every_message_that_was_not_settled(dir.path()).await;
}

/// If a format change makes this test fail, increment the format number. Run the test with
/// `KEEP_FIXTURE=DIR` to save its output as the new fixture.
#[tokio::test]
async fn this_version_writes_the_format_of_the_newest_fixture() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path()).await;
    // The identity file has gained fields that every version of this format ignores.
    let sizes = |dir: &Path| {
        let mut files = files(dir);
        assert!(files.remove("store.json").is_some());
        // The manifest has a version of its own, and its fixture is in the journal's crate.
        files.retain(|name, _| !name.starts_with("manifest-") && name != "index-ffffffff");
        files
    };
    assert_eq!(sizes(dir.path()), sizes(&fixture(1)));
    if let Some(keep) = std::env::var_os("KEEP_FIXTURE") {
        std::fs::rename(copied(dir.path()).keep(), keep).unwrap();
    }
    opens_with_every_message_that_was_not_settled(dir.path()).await;
}

/// The log crate's tests fix the bytes of a keyed record. The journal's format is the same with it.
#[tokio::test]
async fn a_keyed_record_added_to_format_1_keeps_its_keys_after_a_restart() {
    let dir = copied(&fixture(1));
    let Record::Enqueue(plain) = messages(4, 2) else { unreachable!() };
    let keyed = plain.messages.with_keys(Bytes::from_static(b"\x01a\x02bc")).unwrap();
    let record = Record::Enqueue(Enqueue { messages: keyed, ..plain });
    let mut opened = Opened::open(dir.path());
    opened.append(2, &record);
    opened.durable(2).await;
    opened.thread.stop();

    let opened = Opened::open(dir.path());
    assert_eq!(opened.machine(2).unsettled().collect::<Vec<_>>(), [range(1, 6)]);
    let batches = match opened.logs.read_live(queue(2), &[range(4, 6)], usize::MAX) {
        ReadResult::Ready(batches) => batches,
        ReadResult::OnDisk(request) => request.run().unwrap(),
        ReadResult::Gone => panic!("the messages are unsettled"),
    };
    assert_eq!(batches[0].record().unwrap(), record);
    opened.thread.stop();
}
