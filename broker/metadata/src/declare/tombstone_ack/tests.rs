//! Tombstones: a deleted queue never comes back (guarantee G8), and its tombstone is not kept
//! forever.

use std::time::Instant;

use bellwether_coordinator::coordinator::WriteError;
use bellwether_coordinator::records::{
    BrokerRecord, ClusterRecord, HoldingStore, QueueState, StoreRecord, UnknownFields,
};
use bellwether_coordinator::state_loss::{StateLoss, detect};
use bellwether_protocol::client::Drain;
use bellwether_protocol::ids::{BrokerId, Epoch, StoreId};
use bellwether_shard::shard::input::{DeletePermit, QueueUpdate};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::*;
use crate::TombstoneMaintenance;
use crate::declare::tombstones::KnownStores;
use crate::test_support::*;

/// Shards that hold no logs and allow every delete.
struct EmptyShards(JoinHandle<()>);

impl Drop for EmptyShards {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn empty_shards(world: &TestBroker) -> EmptyShards {
    let (shard, catalog) = (Arc::clone(&world.shard), world.catalog.clone());
    EmptyShards(tokio::spawn(async move {
        loop {
            let answered = shard.next(|input| match input {
                ShardInput::DurablyGone { queues, reply } => Some(reply.send(queues).is_ok()),
                ShardInput::PrepareDelete { queue, reply, .. } => {
                    let version = catalog.tree().queue(queue).expect("it is known").2;
                    Some(
                        reply
                            .send(Ok(DeletePermit { version, epoch: Epoch(1), declared: None }))
                            .is_ok(),
                    )
                }
                _ => None,
            });
            answered.await;
        }
    }))
}

/// Answers one query about which queues are gone from disk, as a shard would.
async fn answer_gone_query(world: &TestBroker, gone: impl Fn(Vec<QueueId>) -> Vec<QueueId>) {
    let asked = world.shard.next(|input| match input {
        ShardInput::DurablyGone { queues, reply } => Some((queues, reply)),
        _ => None,
    });
    let (queues, reply) = asked.await;
    reply.send(gone(queues)).expect("the caller awaits the reply");
}

/// The update that the shard receives for the queue.
async fn told(world: &TestBroker, queue: QueueId) -> &'static str {
    let is_it = |input| match input {
        ShardInput::Queues(news) => news.into_iter().find_map(|news| match news {
            QueueUpdate::Deleted(id) if id == queue => Some("deleted"),
            QueueUpdate::Vanished(id) if id == queue => Some("vanished"),
            _ => None,
        }),
        _ => None,
    };
    world.shard.next(is_it).await
}

fn store(broker: u32) -> Option<StoreId> {
    Some(record(incarnation_of(broker)).store)
}

async fn waits_for(session: &Arc<dyn Coordinator>, queue: QueueId) -> Option<Vec<HoldingStore>> {
    session.sync().await.unwrap();
    let document = session.read(&paths::deleted(queue)).await.unwrap()?;
    TombstoneRecord::parse(&document.bytes).unwrap().stores
}

fn brokers(stores: Option<Vec<HoldingStore>>) -> Vec<u32> {
    stores.into_iter().flatten().map(|store| store.broker.0).collect()
}

/// Waits until the tombstone lists exactly the brokers `left`.
async fn until_left(session: &Arc<dyn Coordinator>, queue: QueueId, left: &[u32]) {
    let mut events = session.watch(&[paths::all_deleted()]).await.unwrap();
    let waited = async {
        while brokers(waits_for(session, queue).await) != left {
            events.recv().await.expect("the session is open");
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, waited)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for the tombstone to list {left:?}"));
}

async fn delete(world: &TestBroker, name: &str) {
    world.declarations.delete_queue(&host(), &queue(name), false, false).await.unwrap();
}

/// Registers a broker and takes it offline.
async fn register_then_disconnect(world: &TestBroker, broker: u32) {
    let session = world.other_session().await;
    register(&*session, incarnation_of(broker)).await;
    session.close().await.unwrap();
}

impl TestBroker {
    async fn other_session(&self) -> Arc<dyn Coordinator> {
        use bellwether_coordinator::coordinator::Connector as _;
        self.embedded.connector(Duration::from_secs(10)).connect().await.unwrap()
    }
}

/// Runs the first pass of a new controller.
async fn maintain_once(broker: &TestBroker) {
    TombstoneMaintenance::new(broker.catalog.clone()).run_batch(Instant::now()).await.unwrap();
}

/// The queue's replica on broker 2 was moved away while that broker was offline, so no metadata
/// refers to it any more.
#[tokio::test]
async fn broker_that_was_offline_during_a_delete_drops_its_old_replica_on_return() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let _shards = empty_shards(&one);
    let id = one.declare("orders").await;
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2]).await;
    // However long it takes, only the broker itself can report what its disk holds.
    for _ in 0..3 {
        maintain_once(&one).await;
    }
    assert_eq!(brokers(waits_for(&one.session, id).await), [2]);
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    assert_eq!(one.catalog.status().tombstones, [(BrokerId(2), 1)]);

    let two = TestBroker::join(one.embedded.clone(), 2, vec![id]).await;
    assert_eq!(told(&two, id).await, "deleted");
    // The log is removed but the removal is not synced, so a power loss would bring it back.
    answer_gone_query(&two, |_| Vec::new()).await;
    assert_eq!(brokers(waits_for(&one.session, id).await), [2]);
    answer_gone_query(&two, |queues| queues).await;
    until_left(&one.session, id, &[]).await;
    assert!(
        one.session.read(&paths::deleted(id)).await.unwrap().is_none(),
        "the fully acknowledged tombstone must be removed"
    );
}

/// Power fails between the two steps, so at the next start no log exists to prompt a check.
#[tokio::test]
async fn crash_between_log_removal_and_acknowledgement_does_not_leak_the_tombstone() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let _shards = empty_shards(&one);
    let id = one.declare("orders").await;
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2]).await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let _its_shards = empty_shards(&two);
    until_left(&one.session, id, &[]).await;
}

#[tokio::test]
async fn tombstone_is_not_acknowledged_while_a_shard_does_not_answer() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    {
        let _shards = empty_shards(&world);
        let record = TombstoneRecord {
            queue: id,
            virtual_host: host(),
            name: queue("orders"),
            stores: Some(vec![holding(1, Some(StoreId(Uuid::from_u128(99))))]),
            unknown: UnknownFields::new(),
        };
        write_tombstone(&world.session, &record).await;
        // A former store of this broker, for which the current store must not acknowledge.
        world.catalog.try_catch_up(TEST_TIMEOUT).await;
        assert_eq!(world.catalog.status().tombstones, [(BrokerId(1), 1)]);
        assert_eq!(brokers(waits_for(&world.session, id).await), [1]);
    }
    let other = QueueId(Uuid::from_u128(5));
    let record = TombstoneRecord {
        queue: other,
        virtual_host: host(),
        name: queue("audit"),
        stores: Some(vec![holding(1, store(1))]),
        unknown: UnknownFields::new(),
    };
    write_tombstone(&world.session, &record).await;
    let unanswered = |input| matches!(input, ShardInput::DurablyGone { .. }).then_some(());
    world.shard.next(unanswered).await;
    world.shard.next(unanswered).await;
    assert_eq!(brokers(waits_for(&world.session, other).await), [1]);
    answer_gone_query(&world, |queues| queues).await;
    until_left(&world.session, other, &[]).await;
}

fn holding(broker: u32, store: Option<StoreId>) -> HoldingStore {
    HoldingStore { broker: BrokerId(broker), store, unknown: UnknownFields::new() }
}

async fn write_tombstone(session: &Arc<dyn Coordinator>, record: &TombstoneRecord) {
    let path = paths::deleted(record.queue);
    session.make_parents(&path.parent().unwrap()).await.unwrap();
    let write = Write::Create { path, bytes: record.to_bytes(), ephemeral: false };
    session.write(vec![write]).await.unwrap();
}

/// The tombstone is the deleter's only proof of the outcome of a delete whose reply was lost.
#[tokio::test]
async fn tombstone_is_kept_until_the_deleter_has_seen_it() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let version = world.catalog.tree().queue(id).unwrap().2;
    let (host, name) = (host(), queue("orders"));
    let deleting = world.declarations.delete_queue(&host, &name, false, false);
    let shards = async {
        let prepared = world.shard.next(|input| match input {
            ShardInput::PrepareDelete { reply, .. } => Some(reply),
            _ => None,
        });
        let prepared = prepared.await;
        world.faults().lose_replies(1);
        prepared.send(Ok(DeletePermit { version, epoch: Epoch(1), declared: None })).unwrap();
        // Whatever the order, no shard is queried for its logs before the delete is decided.
        let first = world.shard.next(|input| match input {
            ShardInput::DurablyGone { queues, reply } => {
                reply.send(queues).expect("the caller awaits the reply");
                Some("asked")
            }
            ShardInput::DeleteDecided { deleted: true, .. } => Some("decided"),
            _ => None,
        });
        assert_eq!(first.await, "decided");
        answer_gone_query(&world, |queues| queues).await;
    };
    let (deleted, ()) = tokio::join!(deleting, shards);
    deleted.unwrap();
    until_left(&world.session, id, &[]).await;
}

#[tokio::test]
async fn tombstone_of_an_earlier_version_gets_a_store_list_and_is_removed_normally() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 3).await;
    let _shards = empty_shards(&one);
    let id = QueueId(Uuid::from_u128(7));
    let former = TombstoneRecord {
        queue: id,
        virtual_host: host(),
        name: queue("orders"),
        stores: None,
        unknown: [("colour".to_owned(), "red".into())].into_iter().collect(),
    };
    write_tombstone(&one.session, &former).await;
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    assert_eq!(
        waits_for(&one.session, id).await,
        None,
        "the tombstone must have no store list yet"
    );
    maintain_once(&one).await;
    until_left(&one.session, id, &[3]).await;
    let three = TestBroker::join(one.embedded.clone(), 3, vec![id]).await;
    let _its_shards = empty_shards(&three);
    until_left(&one.session, id, &[]).await;
}

/// Tombstones do not wait for a retired broker. If it returns with its data, the tombstone is gone,
/// and "not found" deletes nothing. The data does not come back either: the replica is stopped and
/// reports why, and a queue of the same name is a different queue.
#[tokio::test]
async fn retired_store_that_returns_after_tombstone_removal_restores_nothing() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let shards = empty_shards(&one);
    let id = one.declare("orders").await;
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2]).await;

    // The tombstone still waits for a broker that is only drained of its replicas.
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), false).await.unwrap();
    maintain_once(&one).await;
    assert_eq!(brokers(waits_for(&one.session, id).await), [2]);
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), true).await.unwrap();
    maintain_once(&one).await;
    until_left(&one.session, id, &[]).await;
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    maintain_once(&one).await;
    assert!(one.session.read(&paths::store(BrokerId(2))).await.unwrap().is_none());
    assert_eq!(
        one.catalog.placements().absent(),
        [],
        "a retired broker must not be listed as absent"
    );

    let again = one.declare("orders").await;
    assert_ne!(again, id);
    drop(shards);
    let two = TestBroker::join(one.embedded.clone(), 2, vec![id]).await;
    assert_eq!(told(&two, id).await, "vanished");
    assert!(two.session.read(&paths::store(BrokerId(2))).await.unwrap().is_some());
}

/// A live broker acknowledges for itself, because its retirement may have only just begun.
#[tokio::test]
async fn tombstone_waits_for_a_retired_broker_that_is_live() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let _shards = empty_shards(&one);
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), true).await.unwrap();
    let id = one.declare("orders").await;
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2]).await;
    maintain_once(&one).await;
    assert_eq!(brokers(waits_for(&one.session, id).await), [2]);
    assert!(one.session.read(&paths::store(BrokerId(2))).await.unwrap().is_some());
    let _its_shards = empty_shards(&two);
    until_left(&one.session, id, &[]).await;
}

/// Broker 2's disk was replaced. The new store acknowledges for the old one, but only after a
/// delay, because the old disk may merely be unmounted.
#[tokio::test]
async fn tombstone_waits_for_a_replaced_store_for_a_while_and_then_for_its_successor() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let lost = StoreId(Uuid::from_u128(222));
    let id = QueueId(Uuid::from_u128(7));
    let record = TombstoneRecord {
        queue: id,
        virtual_host: host(),
        name: queue("orders"),
        stores: Some(vec![holding(2, Some(lost))]),
        unknown: UnknownFields::new(),
    };
    write_tombstone(&one.session, &record).await;
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    let mut maintenance = TombstoneMaintenance::new(one.catalog.clone());
    let seen = Instant::now();
    // The broker was seen once with another store and is offline, perhaps to get its disk back.
    for later in [0, 600, 6_000] {
        maintenance.run_batch(seen + Duration::from_secs(later)).await.unwrap();
        assert_eq!(waits_for(&one.session, id).await.unwrap()[0].store, Some(lost));
    }
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let seen = seen + Duration::from_secs(7_000);
    for later in [0, 599] {
        maintenance.run_batch(seen + Duration::from_secs(later)).await.unwrap();
        assert_eq!(waits_for(&one.session, id).await.unwrap()[0].store, Some(lost));
    }
    maintenance.run_batch(seen + Duration::from_mins(10)).await.unwrap();
    assert_eq!(waits_for(&one.session, id).await.unwrap()[0].store, store(2));
    let _its_shards = empty_shards(&two);
    until_left(&one.session, id, &[]).await;
}

/// The store record of broker 2.
async fn store_record(session: &Arc<dyn Coordinator>) -> StoreRecord {
    session.sync().await.unwrap();
    let document = session.read(&paths::store(BrokerId(2))).await.unwrap().unwrap();
    StoreRecord::parse(&document.bytes).unwrap()
}

const NEW_DISK: StoreId = StoreId(Uuid::from_u128(0x2222));

/// Registers broker 2 with a different disk.
async fn comes_with_a_new_disk(world: &TestBroker) -> Arc<dyn Coordinator> {
    let session = world.other_session().await;
    register_with(&*session, BrokerRecord { store: NEW_DISK, ..record(incarnation_of(2)) }).await;
    session
}

/// Broker 2's disk is replaced, the queue is deleted, and the old disk is put back. A tombstone
/// that listed only the new disk would be gone by then, and nothing would show whether the queue on
/// the old disk was deleted or lost.
#[tokio::test]
async fn disk_removed_before_a_delete_drops_its_replica_when_it_is_put_back() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let session = comes_with_a_new_disk(&one).await;
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), false).await.unwrap();
    let _shards = empty_shards(&one);
    let id = one.declare("orders").await;
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2, 2]).await;
    let waits: Vec<_> = waits_for(&one.session, id).await.unwrap();
    assert_eq!((waits[0].store, waits[1].store), (Some(NEW_DISK), store(2)));
    session.close().await.unwrap();

    let two = TestBroker::join(one.embedded.clone(), 2, vec![id]).await;
    assert_eq!(store_record(&one.session).await.former, [NEW_DISK]);
    assert_eq!(told(&two, id).await, "deleted");
    let its_shards = empty_shards(&two);
    until_left(&one.session, id, &[2]).await;
    assert_eq!(waits_for(&one.session, id).await.unwrap()[0].store, Some(NEW_DISK));
    drop(its_shards);
}

/// Guarantee G8. After the delete has read the list of stores, a replica's broker starts with a new
/// disk, creates a replica under the state version that is about to be deleted, and goes offline.
/// The tombstone must list that disk too.
#[tokio::test]
async fn tombstone_lists_a_disk_that_appears_during_the_delete() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let id = one.declare("orders").await;
    let (state, version) = {
        let tree = one.catalog.tree();
        let (_, state, version) = tree.queue(id).unwrap();
        (state.clone(), version)
    };
    let state = QueueState { replicas: vec![BrokerId(1), BrokerId(2)], ..state };
    let set = Write::Set { path: paths::queue_state(id), bytes: state.to_bytes(), version };
    one.session.write(vec![set]).await.unwrap();
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    let known = KnownStores::read(&one.catalog, &one.session).await.unwrap();
    let before = known.unchanged(BrokerId(2));
    comes_with_a_new_disk(&one).await.close().await.unwrap();
    let refused = one.session.write(before).await.unwrap_err();
    assert!(
        matches!(refused, WriteError::Refused { .. }),
        "the write must be refused because the stores changed"
    );
    let _shards = empty_shards(&one);
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2, 2]).await;
    let waits: Vec<_> = waits_for(&one.session, id).await.unwrap();
    assert_eq!((waits[0].store, waits[1].store), (Some(NEW_DISK), store(2)));
}

/// Guarantee G8. Broker 2 has no recorded data directory, so any of its disks could acknowledge the
/// tombstone. It could create a replica on one disk just before the delete, and then acknowledge
/// from another.
#[tokio::test]
async fn delete_detects_a_broker_that_registers_its_first_disk() {
    let one = TestBroker::new().await;
    let known = KnownStores::read(&one.catalog, &one.session).await.unwrap();
    one.session.write(known.unchanged(BrokerId(2))).await.unwrap();
    register_then_disconnect(&one, 2).await;
    let refused = one.session.write(known.unchanged(BrokerId(2))).await.unwrap_err();
    assert!(
        matches!(refused, WriteError::Refused { .. }),
        "the write must be refused because the stores changed"
    );
}

/// If a replaced disk never returns, neither existing nor future tombstones wait for it forever.
#[tokio::test]
async fn long_absent_disk_is_forgotten() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let _session = comes_with_a_new_disk(&one).await;
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    // This broker must lead the queue that is declared next.
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), false).await.unwrap();
    let _shards = empty_shards(&one);
    let id = one.declare("orders").await;
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2, 2]).await;
    let mut maintenance = TombstoneMaintenance::new(one.catalog.clone());
    let seen = Instant::now();
    for (later, former, listed) in [(0, 1, 2), (599, 1, 2), (600, 1, 1), (601, 0, 1)] {
        one.catalog.try_catch_up(TEST_TIMEOUT).await;
        maintenance.run_batch(seen + Duration::from_secs(later)).await.unwrap();
        assert_eq!(store_record(&one.session).await.former.len(), former, "after {later} s");
        assert_eq!(waits_for(&one.session, id).await.unwrap().len(), listed, "after {later} s");
    }
    assert_eq!(waits_for(&one.session, id).await.unwrap()[0].store, Some(NEW_DISK));
    let next = one.declare("audit").await;
    delete(&one, "audit").await;
    until_left(&one.session, next, &[2]).await;
}

/// Guarantee G8. A newer broker has recorded its data directory in a format that this version
/// cannot read. If the delete skipped that record, no tombstone would list the disk, and it could
/// bring the deleted queue back unnoticed.
#[tokio::test]
async fn delete_is_refused_when_a_store_record_is_unreadable() {
    let one = TestBroker::new().await;
    register_then_disconnect(&one, 2).await;
    let _shards = empty_shards(&one);
    let id = one.declare("orders").await;
    let path = paths::store(BrokerId(2));
    let before = one.session.read(&path).await.unwrap().unwrap();
    let later = bytes::Bytes::from_static(br#"{"broker":2,"folders":["a","b"]}"#);
    let set = |bytes, version| Write::Set { path: path.clone(), bytes, version };
    let versions = one.session.write(vec![set(later, before.version)]).await.unwrap();
    let refused = one.declarations.delete_queue(&host(), &queue("orders"), false, false).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.outcome, bellwether_protocol::error::Outcome::NotDone);
    assert!(refused.message.contains("a newer broker version"), "{}", refused.message);
    assert_eq!(
        one.catalog.queue_named(&host(), &queue("orders")),
        Some(id),
        "the queue must still exist"
    );
    assert!(one.session.read(&paths::deleted(id)).await.unwrap().is_none());
    // A controller that cannot read every store record acknowledges nothing either.
    write_tombstone(
        &one.session,
        &TombstoneRecord {
            queue: QueueId(Uuid::from_u128(7)),
            virtual_host: host(),
            name: queue("former"),
            stores: None,
            unknown: UnknownFields::new(),
        },
    )
    .await;
    one.catalog.try_catch_up(TEST_TIMEOUT).await;
    let mut maintenance = TombstoneMaintenance::new(one.catalog.clone());
    maintenance.run_batch(Instant::now()).await.unwrap_err();

    one.session.write(vec![set(before.bytes, versions[0].unwrap())]).await.unwrap();
    delete(&one, "orders").await;
    until_left(&one.session, id, &[2]).await;
}

#[tokio::test]
async fn hundreds_of_tombstones_are_acknowledged_in_batches_by_all_brokers_concurrently() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    for dir in 0..=255_u8 {
        let dir = paths::all_deleted().child(&format!("{dir:02x}"));
        one.session.make_parents(&dir).await.unwrap();
    }
    let count = 3 * BATCH as u128;
    let buried = (0..count).map(|n| {
        let id =
            QueueId(Uuid::from_u128(n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)));
        let record = TombstoneRecord {
            queue: id,
            virtual_host: host(),
            name: queue("orders"),
            stores: Some(vec![holding(1, store(1)), holding(2, store(2))]),
            unknown: UnknownFields::new(),
        };
        Write::Create { path: paths::deleted(id), bytes: record.to_bytes(), ephemeral: false }
    });
    for writes in buried.collect::<Vec<_>>().chunks(100) {
        one.session.write(writes.to_vec()).await.unwrap();
    }
    let mut events = one.session.watch(&[paths::all_deleted()]).await.unwrap();
    let _shards = (empty_shards(&one), empty_shards(&two));
    let all_gone = async {
        loop {
            one.catalog.try_catch_up(TEST_TIMEOUT).await;
            if one.catalog.tree().tombstones.is_empty() {
                return;
            }
            events.recv().await.expect("the session is open");
        }
    };
    tokio::time::timeout(TEST_TIMEOUT * 3, all_gone)
        .await
        .expect("all tombstones are removed in time");
    // The other broker's acknowledgements are reported too, and dropped when their turn comes.
    let forgotten = async {
        while one.declarations.state.tombstones.told.lock().oldest().is_some() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, forgotten)
        .await
        .expect("no state of the deleted queues may remain");
}

#[tokio::test]
async fn a_broker_whose_retirement_was_cancelled_does_not_assume_that_the_state_is_lost() {
    let one = TestBroker::new().await;
    let document = one.session.read(&paths::cluster()).await.unwrap().unwrap();
    let cluster = ClusterRecord::parse(&document.bytes).unwrap().cluster;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.until("broker 2 is known", |catalog| catalog.status().brokers.len() == 2).await;
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), true).await.unwrap();
    two.session.close().await.unwrap();
    one.until("broker 2 is gone", |catalog| catalog.status().brokers.len() == 1).await;
    maintain_once(&one).await;
    assert!(one.session.read(&paths::store(BrokerId(2))).await.unwrap().is_none());
    one.declarations.drain(BrokerId(2), None, false).await.unwrap();

    let deleted = [QueueId(Uuid::from_u128(7))];
    for (broker, loss) in [(2, None), (3, Some(StateLoss::Forgotten))] {
        assert_eq!(detect(&*one.session, cluster, BrokerId(broker), &deleted).await, Ok(loss));
    }
}
