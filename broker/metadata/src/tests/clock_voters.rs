//! The brokers of which a majority decides the cluster time.

use super::*;

#[tokio::test]
async fn stopped_broker_counts_until_it_is_retired() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.until("broker 2 is known", |catalog| catalog.live_broker_count() == 2).await;
    two.session.close().await.unwrap();
    one.until("broker 2 is gone", |catalog| catalog.live_broker_count() == 1).await;
    assert_eq!(one.catalog.clock_voters(), Some(vec![BrokerId(1), BrokerId(2)]));

    one.declarations.drain(BrokerId(2), Some(Drain::Copies), true).await.unwrap();
    one.until("it is retired", |catalog| catalog.clock_voters() == Some(vec![BrokerId(1)])).await;
}
