//! Changes whose documents are each within their limit, but together too large for one atomic
//! write.

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::records::{self, BindingsRecord, ExchangeRecord};
use bellwether_protocol::arguments::Arguments;
use bytes::Bytes;

use super::*;

/// Bindings from exchange `keep` that take more than half of an atomic write.
fn ballast() -> Vec<records::Binding> {
    let binding = |number| records::Binding {
        exchange: exchange("keep"),
        routing_key: key(&format!("{number:0>250}")),
        arguments: Arguments::default(),
    };
    (0..BALLAST).map(binding).collect()
}

const BALLAST: usize = 2_000;

async fn rewrite(world: &TestBroker, path: Path, change: impl FnOnce(&[u8]) -> Bytes) {
    let document = world.session.read(&path).await.unwrap().unwrap();
    let bytes = change(&document.bytes);
    assert!(bytes.len() > bellwether_coordinator::WRITE_BYTES_MAX / 2);
    world.session.write(vec![Write::Set { path, bytes, version: document.version }]).await.unwrap();
}

async fn declare_large_queue(world: &TestBroker, name: &str) {
    let id = world.declare(name).await;
    world.declarations.bind(&host(), &bound("old", name, "first")).await.unwrap();
    rewrite(world, paths::bindings(id), |bytes| {
        let mut record = BindingsRecord::parse(bytes).unwrap();
        record.bindings.extend(ballast());
        record.to_bytes()
    })
    .await;
}

async fn broker_with_exchanges() -> TestBroker {
    let world = TestBroker::new().await;
    for name in ["old", "keep"] {
        let name = exchange(name);
        world.declarations.declare_exchange(&host(), &name, ExchangeKind::Direct).await.unwrap();
    }
    world
}

async fn delete_old(world: &TestBroker) -> Result<(), ErrorBody> {
    world.declarations.delete_exchange(&host(), &exchange("old"), Unless::Nothing).await
}

#[tokio::test]
async fn an_exchange_is_deleted_although_its_destinations_exceed_one_write() {
    let world = broker_with_exchanges().await;
    for name in ["a", "b", "c"] {
        declare_large_queue(&world, name).await;
    }
    delete_old(&world).await.unwrap();
    assert!(world.catalog.find_exchange(&host(), &exchange("old")).is_none());
    let left = world.catalog.bindings(&host(), None);
    assert_eq!(left.len(), 3 * BALLAST);
    assert!(left.iter().all(|binding| binding.exchange == exchange("keep")));
}

#[tokio::test]
async fn a_large_queue_is_bound_to_a_large_exchange() {
    let world = broker_with_exchanges().await;
    declare_large_queue(&world, "a").await;
    // The queue has no binding from this exchange yet, so the bind must rewrite the exchange.
    world
        .declarations
        .declare_exchange(&host(), &exchange("new"), ExchangeKind::Direct)
        .await
        .unwrap();
    let source = paths::exchange(&host(), &exchange("new"));
    rewrite(&world, source.clone(), |bytes| {
        ExchangeRecord { bindings: ballast(), ..ExchangeRecord::parse(bytes).unwrap() }.to_bytes()
    })
    .await;
    let version = async || world.session.read(&source).await.unwrap().unwrap().version;
    let before = version().await;
    world.declarations.bind(&host(), &bound("new", "a", "second")).await.unwrap();
    assert_eq!(queues_of(&world, &exchange("new"), "second").len(), 1);
    assert!(version().await > before, "a delete that missed the binding must fail");
}

#[test]
fn batches_stay_within_the_size_limit_and_keep_every_step() {
    let set = |bytes| Write::Set {
        path: Path("/document".to_owned()),
        bytes: Bytes::from(vec![0; bytes]),
        version: Version(0),
    };
    let conditions = [set(100_000)];
    let steps: Vec<Write> =
        [450_000, 450_000, 890_000].into_iter().chain([10; 1_000]).map(set).collect();
    let batches = Write::batches(&conditions, steps.clone());
    for batch in &batches {
        assert!(Write::total_bytes(batch) <= bellwether_coordinator::WRITE_BYTES_MAX);
        assert!(batch.starts_with(&conditions) && batch.len() <= 200);
    }
    assert!(batches.iter().flat_map(|batch| &batch[1..]).eq(&steps));
}
