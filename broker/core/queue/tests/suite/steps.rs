//! Pipeline steps (guarantee G31).

use bellwether_log::{
    BackupRecord, Batch, Enqueue, Record, RemovalReason, StepAddress, Transfer, TransferRun,
};
use bellwether_protocol::client::CUT_HOLDERS;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId, Seq};
use bellwether_queue::{LeaderOptions, LengthLimit, Queue};
use uuid::Uuid;

use crate::dead::complete_transfer;
use crate::fixture::{Fixture, enqueue, epoch_start, fresh, messages, range};

const BATCH_KIND_30: &[u8] = include_bytes!("../../fixtures/batch-kind-30");
const CHECKPOINT: &[u8] = include_bytes!("../../fixtures/checkpoint-version-19-with-steps");

const INVOICES: QueueId = QueueId(Uuid::from_u128(2));
const AUDIT: QueueId = QueueId(Uuid::from_u128(3));

/// Acks `acked`, and publishes three messages to two addresses.
fn step_record(acked: Vec<OffsetRange>) -> Record {
    let address = |exchange: &str, key: &str, targets: &[QueueId]| StepAddress {
        exchange: exchange.parse().unwrap(),
        routing_key: key.parse().unwrap(),
        targets: targets.to_vec(),
        is_mandatory: !exchange.is_empty(),
    };
    let invoice = (address("", "invoices", &[INVOICES]), messages(1));
    let entry = (address("audit", "paid", &[INVOICES, AUDIT]), messages(1));
    Record::Enqueue(Enqueue::of_steps(1_000, acked, vec![invoice.clone(), invoice, entry]))
}

/// The worker holds the jobs at the offsets 1 to 3.
fn with_jobs(options: LeaderOptions) -> Fixture {
    let mut queue = Fixture::with_options(options).messages(3).consumer("worker", 10);
    assert_eq!(queue.delivers(), [fresh("worker", 1, 4)]);
    queue
}

fn step(queue: &mut Fixture, job: u64) {
    let acked = queue.settles("worker", &[(job, job + 1)]).unwrap();
    queue.append(step_record(acked));
}

/// Appends the next transfer, and returns its reason and its offsets.
fn start_transfer(queue: &mut Fixture) -> Vec<(RemovalReason, OffsetRange)> {
    let runs = queue.queue.next_dead_letters();
    let listed = runs.iter().map(|part| (part.why, part.run)).collect();
    let record = queue.queue.transfer_record(1_000, vec![vec![INVOICES]], runs);
    queue.append(record);
    listed
}

#[test]
fn step_settles_its_job_and_its_messages_are_never_delivered_purged_or_limited() {
    let length_limit = LengthLimit { messages: Some(3), bytes: None, reject_publish: true };
    let mut queue = with_jobs(LeaderOptions { length_limit, ..LeaderOptions::DEFAULT });
    step(&mut queue, 1);
    assert_eq!(queue.gone, [range(1, 2)]);
    assert_eq!(queue.queue.is_full(false), None);
    queue.restarts();
    assert_eq!(queue.joins("other", 10).delivered_offsets(), [2, 3]);
    queue.purges();
    assert_eq!((queue.counts().settled, queue.counts().step_messages), (1, 3));
    assert_eq!(start_transfer(&mut queue), [(RemovalReason::Step, range(4, 7))]);
    queue.restarts();
    assert_eq!(queue.counts().step_messages, 3);
    complete_transfer(&mut queue, &[]);
    let counts = queue.counts();
    assert_eq!((counts.settled, counts.dead_letters_waiting, counts.dead_lettered), (4, 0, 0));
}

#[test]
fn messages_of_a_deleted_target_wait_as_dead_letters_and_hold_up_no_others() {
    let mut queue = with_jobs(LeaderOptions::DEFAULT);
    step(&mut queue, 1);
    start_transfer(&mut queue);
    complete_transfer(&mut queue, &[range(4, 7)]);
    queue.queue.mark_unroutable(range(4, 7));
    let counts = queue.counts();
    assert_eq!((counts.ready, counts.step_messages, counts.dead_letters_waiting), (0, 0, 3));
    assert_eq!(queue.queue.untransferred_step_messages(), 0);
    step(&mut queue, 2);
    assert_eq!(start_transfer(&mut queue), [(RemovalReason::Step, range(9, 12))]);
    complete_transfer(&mut queue, &[]);
    queue.queue.retry_unroutable();
    assert_eq!(start_transfer(&mut queue), [(RemovalReason::Step, range(4, 7))]);
}

#[test]
fn dead_letters_and_steps_take_turns_and_never_share_a_transfer() {
    let mut queue = with_jobs(LeaderOptions { dead_letters: true, ..LeaderOptions::DEFAULT });
    queue.rejects("worker", &[(1, 2)]);
    step(&mut queue, 2);
    assert_eq!(start_transfer(&mut queue), [(RemovalReason::Step, range(5, 8))]);
    step(&mut queue, 3);
    complete_transfer(&mut queue, &[]);
    assert_eq!(start_transfer(&mut queue), [(RemovalReason::Rejected, range(1, 2))]);
    complete_transfer(&mut queue, &[]);
    assert_eq!(start_transfer(&mut queue), [(RemovalReason::Step, range(9, 12))]);
}

#[test]
fn next_transfer_of_steps_follows_an_uncommitted_completion() {
    let mut queue = with_jobs(LeaderOptions::DEFAULT);
    step(&mut queue, 1);
    start_transfer(&mut queue);
    step(&mut queue, 2);
    assert_eq!(queue.queue.next_dead_letters(), []);
    let mut queue = queue.holding_commits_back();
    complete_transfer(&mut queue, &[]);
    assert_eq!(start_transfer(&mut queue), [(RemovalReason::Step, range(8, 11))]);
    for _ in 0..2 {
        assert_eq!(queue.queue.next_dead_letters(), []);
        assert_eq!(queue.queue.current_transfer(), None);
        queue.commits_one();
    }
    assert_eq!(queue.queue.current_transfer().map(Transfer::count), Some(3));
}

/// The step's messages lie beyond the cut, so a backup without the job would lose both (G30).
#[test]
fn cut_keeps_a_job_that_a_step_acks_after_its_end() {
    let mut queue = with_jobs(LeaderOptions::DEFAULT);
    let holder = CUT_HOLDERS.start;
    for _ in 0..2 {
        queue.append(Record::Backup(BackupRecord::Pause(holder)));
    }
    step(&mut queue, 1);
    let saved = queue.queue.export_cut(holder, range(0, 6)).unwrap();
    assert_eq!(saved.first().map(|it| it.run), Some(range(1, 2)));
}

#[test]
fn slice_of_a_step_record_keeps_each_message_with_its_address() {
    let whole = Batch::decode(&mut BATCH_KIND_30.into()).unwrap();
    let Record::Enqueue(part) = whole.slice(range(4, 6)).unwrap().record().unwrap() else {
        panic!("a slice holds messages");
    };
    let keys =
        part.into_step_parts().map(|(it, block)| (it.routing_key.to_string(), block.count()));
    assert_eq!(Vec::from_iter(keys), [("invoices".to_owned(), 1), ("paid".to_owned(), 1)]);
}

#[test]
fn step_record_and_its_checkpoint_keep_their_stored_forms() {
    let record = step_record(vec![range(1, 2)]);
    let encoded = Batch::encode(QueueId(Uuid::from_u128(1)), Epoch(1), Offset(3), &record);
    assert_eq!(encoded.bytes(), BATCH_KIND_30);
    assert_eq!(encoded.record().unwrap(), record);

    let runs = vec![TransferRun { run: range(3, 4), why: RemovalReason::Step, route: 0 }];
    let transfer = Transfer { first: Seq(1), time_ms: 1_000, routes: vec![vec![INVOICES]], runs };
    let mut queue = Queue::new();
    for next in [epoch_start(1, 1_000), enqueue(None, 2, 1_000), record, Record::Transfer(transfer)]
    {
        let batch = Batch::encode(INVOICES, Epoch(1), queue.applied(), &next);
        queue.apply(batch.base(), &batch.record().unwrap(), &mut Vec::new()).unwrap();
    }
    let restored = Queue::restore(CHECKPOINT).unwrap();
    assert_eq!((restored.counts(), restored.checkpoint()), (queue.counts(), queue.checkpoint()));
    assert_eq!(queue.checkpoint()[0], 19);
}
