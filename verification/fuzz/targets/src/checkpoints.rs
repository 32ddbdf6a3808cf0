//! Queue state from a checkpoint or snapshot. It round-trips, and the restored state machine can
//! serve.

use bellwether_log::{Record, SettleKind};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Incarnation};
use bellwether_queue::{Effect, LeaderOptions, Queue};

/// Fuzzes checkpoint restore.
pub fn checkpoints(data: &[u8]) {
    let Ok(queue) = Queue::restore(data) else { return };
    let bytes = queue.checkpoint();
    let again = Queue::restore(&bytes).expect("the checkpoint restores");
    assert_eq!(again.checkpoint(), bytes, "the checkpoint must round-trip");
    assert_eq!(again.counts(), queue.counts());
    assert_serves(queue);
}

/// Takes the queue through leading, delivery, settle, requeue and purge.
fn assert_serves(mut queue: Queue) {
    // Real logs end below these limits, and larger values are refused from any source.
    if queue.applied().0 > i64::MAX as u64 || queue.time_ms() > i64::MAX as u64 {
        return;
    }
    let counts = queue.counts();
    assert_eq!(counts.enqueued, counts.ready + counts.gone() + counts.dead_letters_waiting);
    let leader = BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };
    let started = Record::EpochStart { leader, time_ms: queue.time_ms() };
    apply(&mut queue, &started);
    queue.start_leading(Epoch(1), LeaderOptions::default());
    // Only a leader counts delayed messages.
    let counts = queue.counts();
    queue.attach(1, 5, 0);
    let mut effects = Vec::new();
    queue.dispatch(&mut effects);
    let delivered: u64 = effects.iter().map(delivered).sum();
    assert_eq!(delivered, (counts.ready - counts.delayed).min(5), "ready messages are delivered");
    let held = queue.held_by(1);
    let Some(first) = held.first() else { return };
    let ranges = queue.settle(1, Epoch(1), &[*first]).expect("the consumer holds the range");
    append(&mut queue, &Record::Settle { kind: SettleKind::Ack, ranges });
    for requeue in queue.detach(1, queue.time_ms()) {
        append(&mut queue, &requeue);
    }
    let purge = queue.purge();
    append(&mut queue, &purge);
    let counts = queue.counts();
    assert_eq!((counts.ready, counts.delivered), (0, 0), "the purge empties the queue");
    assert_eq!(counts.enqueued, counts.gone() + counts.dead_letters_waiting);
}

fn delivered(effect: &Effect) -> u64 {
    match effect {
        Effect::Deliver { run, .. } => run.count(),
        Effect::Removed { .. } | Effect::Purged { .. } | Effect::DeadLettered { .. } => 0,
    }
}

fn append(queue: &mut Queue, record: &Record) {
    queue.appended(queue.applied(), record);
    apply(queue, record);
}

fn apply(queue: &mut Queue, record: &Record) {
    let applied = queue.apply(queue.applied(), record, &mut Vec::new());
    applied.unwrap_or_else(|broken| panic!("{broken:?}"));
}
