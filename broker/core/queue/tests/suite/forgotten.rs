//! Which resends a queue can deduplicate after it has evicted producers (guarantee G7).

use bellwether_log::{Batch, ForgetProducers, Record};
use bellwether_protocol::ids::{Epoch, Offset, QueueId, Seq};
use bellwether_queue::{Admission, OwnProducer, PRODUCER_RETENTION_MS, PRODUCERS_MAX, Queue};

use crate::fixture::{enqueue, epoch_start, producer};

const CHECKPOINT_VERSION_15: &[u8] = include_bytes!("../../fixtures/checkpoint-version-15");
const BATCH_KIND_24: &[u8] = include_bytes!("../../fixtures/batch-kind-24");
const BATCH_KIND_26: &[u8] = include_bytes!("../../fixtures/batch-kind-26");

const PROCESS: u64 = 0xab_cdef_0123;
const HOUR_MS: u64 = 60 * 60 * 1000;

fn store(queue: &mut Queue, producer: &str, time_ms: u64) {
    let record = enqueue(Some((producer, 1)), 1, time_ms);
    queue.apply(queue.applied(), &record, &mut Vec::new()).unwrap();
}

fn own(process: u64, slot: u64) -> String {
    OwnProducer { process, slot, sends_dead_letters: false }.name().to_string()
}

fn unnamed(client: &str) -> String {
    format!("{client}-{:032x}", 7)
}

fn forget(queue: &mut Queue, which: ForgetProducers) {
    let left = queue.producers() - queue.forgettable_producers(&which);
    queue.apply(queue.applied(), &Record::ForgetProducers(which), &mut Vec::new()).unwrap();
    assert_eq!(queue.producers(), left);
}

fn below(floor: u64) -> ForgetProducers {
    ForgetProducers { floors: vec![(PROCESS, Seq(floor))], ..ForgetProducers::default() }
}

fn knows(queue: &Queue, name: &str) -> bool {
    queue.last_sequence(&producer(name)).is_some()
}

fn restored(queue: &Queue) -> Queue {
    Queue::restore(&queue.checkpoint()).unwrap()
}

#[test]
fn an_eviction_for_age_affects_only_resends_of_that_age_or_of_unknown_age() {
    let mut queue = Queue::new();
    store(&mut queue, "old", 5);
    assert!(!queue.may_have_forgotten(None));
    store(&mut queue, "yesterday's", PRODUCER_RETENTION_MS - 24 * HOUR_MS);
    store(&mut queue, "new", 6 + PRODUCER_RETENTION_MS);
    for queue in [restored(&queue), queue] {
        assert!(!queue.may_have_forgotten(Some(HOUR_MS)));
        assert!(queue.may_have_forgotten(Some(PRODUCER_RETENTION_MS)));
        assert!(queue.may_have_forgotten(None));
    }
}

/// A leader whose clock is a year behind stores a message, and its successor has the right time.
#[test]
fn a_clock_jump_affects_only_resends_from_before_it() {
    const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
    let mut queue = Queue::new();
    store(&mut queue, "active", 5);
    queue.apply(queue.applied(), &epoch_start(2, YEAR_MS), &mut Vec::new()).unwrap();
    for mut queue in [restored(&queue), queue] {
        assert!(queue.may_have_forgotten(Some(2_000)));
        store(&mut queue, "new", YEAR_MS + 60_000);
        assert!(!queue.may_have_forgotten(Some(2_000)));
        assert!(queue.may_have_forgotten(Some(60_000)));
    }
}

#[test]
fn an_eviction_for_size_affects_resends_as_old_as_the_evicted_producer() {
    let mut queue = Queue::new();
    store(&mut queue, "old", 5);
    for number in 0..PRODUCERS_MAX {
        store(&mut queue, &format!("p{number}"), 5 + HOUR_MS);
    }
    assert!(!queue.may_have_forgotten(Some(30_000)));
    assert!(queue.may_have_forgotten(Some(HOUR_MS)));
    store(&mut queue, "displaces a recent one", 5 + HOUR_MS);
    for mut queue in [restored(&queue), queue] {
        assert!(queue.may_have_forgotten(Some(0)));
        store(&mut queue, "later", 5 + 2 * HOUR_MS);
        assert!(!queue.may_have_forgotten(Some(30_000)));
    }
}

#[test]
fn a_finished_producer_leaves_a_fence_and_does_not_affect_the_resends_of_clients() {
    for sends_dead_letters in [false, true] {
        let name = OwnProducer { process: PROCESS, slot: 3, sends_dead_letters }.name();
        let mut queue = Queue::new();
        store(&mut queue, name.as_str(), 5);
        forget(&mut queue, below(1));
        assert!(knows(&queue, name.as_str()));
        forget(&mut queue, below(2));
        // The next leader has an older report.
        forget(&mut queue, below(1));
        for mut queue in [restored(&queue), queue] {
            assert_eq!((queue.producer_bytes(), queue.own_producers()), (0, 0));
            assert!(!queue.may_have_forgotten(None));
            let mut admit = |first| queue.admit(Some(&name), Seq(0), false, Seq(first), 1, false);
            assert!(matches!(admit(1), Admission::Refused(_)));
            assert_eq!(admit(2), Admission::Append { skip: 0 });
        }
    }
}

#[test]
fn the_producers_of_an_unknown_process_stay_until_it_has_ended_and_they_are_idle() {
    let mut queue = Queue::new();
    let names = [own(PROCESS, 0), "client".to_owned(), own(7, 0), own(8, 0)];
    for (name, time_ms) in names.iter().zip([5, 5, 5, 9]) {
        store(&mut queue, name, time_ms);
    }
    forget(&mut queue, ForgetProducers { idle_before_ms: 9, ..below(1) });
    assert_eq!(queue.producers(), 4);
    forget(&mut queue, ForgetProducers { idle_before_ms: 9, others_ended: true, ..below(1) });
    assert_eq!(names.map(|name| knows(&queue, &name)), [true, true, false, true]);
}

#[test]
fn an_eviction_for_memory_takes_idle_clients_of_the_largest_user_and_survives_a_restart() {
    let mut queue = Queue::new();
    for slot in 0..5 {
        for name in [own(PROCESS, slot), format!("@dead/{slot}"), format!("@moved/{slot}")] {
            store(&mut queue, &name, 5);
        }
    }
    let names = ["@1:a/only", "@1:b/idle", "@1:b/busy", "@1:b/new"].map(unnamed);
    store(&mut queue, "@1:b/named", 5);
    for (name, time_ms) in names.iter().zip([5, 5, HOUR_MS, HOUR_MS]) {
        store(&mut queue, name, time_ms);
    }
    forget(&mut queue, ForgetProducers { evictions: 100, idle_before_ms: 9, ..below(1) });
    assert_eq!((queue.producers(), knows(&queue, &names[1])), (19, false));
    for queue in [restored(&queue), queue] {
        assert!(queue.may_have_forgotten(Some(HOUR_MS - 60_000)));
        assert!(!queue.may_have_forgotten(Some(30_000)));
    }
}

#[test]
fn an_eviction_for_size_is_remembered_after_the_producers_that_caused_it_have_finished() {
    let mut queue = Queue::new();
    store(&mut queue, "@1:a/old", 5);
    store(&mut queue, "displaced", HOUR_MS);
    for slot in 1..PRODUCERS_MAX as u64 {
        store(&mut queue, &own(PROCESS, slot), HOUR_MS);
    }
    forget(&mut queue, below(2));
    assert_eq!(queue.producers(), 1);
    assert!(restored(&queue).may_have_forgotten(Some(0)));
}

#[test]
fn stored_checkpoint_and_batch_are_those_that_a_queue_writes() {
    let which = ForgetProducers { evictions: 1, idle_before_ms: 9, others_ended: true, ..below(2) };
    let mut queue = Queue::new();
    store(&mut queue, &own(PROCESS, 0), 5);
    store(&mut queue, &unnamed("client"), 6);
    forget(&mut queue, which.clone());
    let record = Record::ForgetProducers(which);
    let batch = Batch::encode(QueueId(uuid::Uuid::from_u128(1)), Epoch(1), Offset(2), &record);
    assert_eq!(queue.checkpoint(), CHECKPOINT_VERSION_15);
    assert_eq!(batch.bytes(), BATCH_KIND_24);

    assert_eq!(CHECKPOINT_VERSION_15[0], 15);
    assert_eq!(restored(&queue).checkpoint(), CHECKPOINT_VERSION_15);
    let stored = Batch::decode(&mut BATCH_KIND_24.into()).unwrap();
    assert_eq!((stored.kind() as u8, stored.record().unwrap()), (24, record));
}

#[test]
fn forgotten_sources_leave_one_fence_that_survives_a_restart() {
    let id = |number: u128| QueueId(uuid::Uuid::from_u128(4 << 76 | number));
    let names = [
        format!("@dead/{}", id(1)),
        format!("@moved/{}", id(1)),
        format!("@dead/{}", uuid::Uuid::nil()),
        "client".to_owned(),
        format!("@dead/{}", id(2)),
    ];
    let mut queue = Queue::new();
    for (name, time_ms) in names.iter().zip([5, 5, 5, 5, 9]) {
        assert_eq!(queue.possibly_forgotten_source(&producer(name)), None);
        store(&mut queue, name, time_ms);
    }
    let idle = Vec::from_iter(queue.idle_sources(9));
    assert_eq!(idle, [(id(1), Offset(0), 5), (id(1), Offset(1), 5)]);
    forget(&mut queue, ForgetProducers { sources: (0..4).map(Offset).collect(), ..below(1) });
    for queue in [restored(&queue), queue] {
        assert_eq!((queue.producers(), queue.sources()), (3, 1));
        let doubted = names.each_ref().map(|name| queue.possibly_forgotten_source(&producer(name)));
        assert_eq!(doubted, [Some(id(1)), Some(id(1)), None, None, None]);
        assert!(!queue.may_have_forgotten(None), "the resends of clients are affected");
    }
}

#[test]
fn stored_batch_with_sources_is_the_one_that_a_queue_writes() {
    let sources = vec![Offset(0), Offset(1)];
    let record = Record::ForgetProducers(ForgetProducers { sources, ..ForgetProducers::default() });
    let batch = Batch::encode(QueueId(uuid::Uuid::from_u128(1)), Epoch(1), Offset(2), &record);
    assert_eq!(batch.bytes(), BATCH_KIND_26);
    assert_eq!(Batch::decode(&mut BATCH_KIND_26.into()).unwrap().record().unwrap(), record);
}
