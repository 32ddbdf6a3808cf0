//! The `min_isr` of a queue that is declared while brokers are down.

use super::*;

/// Broker 1 of a cluster whose brokers 2 and 3 are down.
async fn one_of_three() -> TestBroker {
    let one = TestBroker::new().await;
    for broker in [2, 3] {
        let other = TestBroker::join(one.embedded.clone(), broker, Vec::new()).await;
        let is_known = |catalog: &Catalog| catalog.tree().joined.contains(&BrokerId(broker));
        one.until("the broker has joined", is_known).await;
        other.session.close().await.unwrap();
    }
    one.until("the others are gone", |catalog| catalog.live_broker_count() == 1).await;
    one
}

/// Declares a queue, which must get one replica. Returns its `min_isr`, and whether a warning says
/// that confirms wait.
async fn declared(world: &TestBroker, name: &str, options: QueueOptions) -> (u8, bool) {
    let answer = world.declarations.declare_queue(&host(), &queue(name), options).await;
    let Ok(Response::Declared { queue, warning, .. }) = answer else { panic!("{answer:?}") };
    assert_eq!(queue.replicas, [BrokerId(1)]);
    (queue.min_isr, warning.is_some_and(|text| text.contains("confirms nothing")))
}

#[tokio::test]
async fn queue_declared_in_an_outage_waits_for_a_second_broker_unless_it_asks_for_less() {
    let world = one_of_three().await;
    assert_eq!(declared(&world, "default", QueueOptions::default()).await, (2, true));
    assert_eq!(declared(&world, "five", options(5)).await, (2, true));
    assert_eq!(declared(&world, "two", options(2)).await, (1, false));
    assert_eq!(declared(&world, "one", options(1)).await, (1, false));
    let explicit = QueueOptions { min_isr: Some(1), ..QueueOptions::default() };
    assert_eq!(declared(&world, "explicit", explicit).await, (1, false));
}

#[tokio::test]
async fn retired_brokers_and_those_drained_of_replicas_are_not_waited_for() {
    let world = one_of_three().await;
    let retire = true;
    world.declarations.drain(BrokerId(2), Some(Drain::Copies), retire).await.unwrap();
    assert_eq!(declared(&world, "one-is-down", QueueOptions::default()).await, (2, true));

    let _back = TestBroker::join(world.embedded.clone(), 3, Vec::new()).await;
    world.until("broker 3 is back", |catalog| catalog.live_broker_count() == 2).await;
    world.declarations.drain(BrokerId(3), Some(Drain::Copies), !retire).await.unwrap();
    assert_eq!(declared(&world, "alone", QueueOptions::default()).await, (1, false));
}
