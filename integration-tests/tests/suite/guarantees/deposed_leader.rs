//! Fencing (G2, G3): a leader is frozen, deposed and resumed, and a raw connection observes the
//! frames that it sends.

use std::time::Duration;

use bellwether_integration_tests::wire::{Wire, delivered};
use bellwether_protocol::client::{BrokerFrame, ClientFrame, Request, Settle, Settlement};
use bellwether_protocol::ids::ConsumerHandle;
use bellwether_protocol::names::QueueName;

use super::scenario::{Scenario, TIMEOUT};

const CONSUMER: ConsumerHandle = ConsumerHandle(1);
/// Longer than a loaded broker needs to answer a settle.
const QUIET: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn deposed_leader_delivers_nothing_and_confirms_no_settle_when_it_resumes() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let confirmed = scenario.publish("orders", 50).await;
    let leader = scenario.cluster.leader_of("orders").await.unwrap();

    let mut wire = Wire::connect(&scenario.cluster.broker(leader).address()).await.unwrap();
    let queue = QueueName::new("orders").unwrap();
    let attach = Request::AttachConsumer {
        consumer: CONSUMER,
        queue,
        prefetch: 10,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
    };
    let mut frames = wire.ask(attach).await.unwrap();
    let count = |frames: &[BrokerFrame]| -> u64 {
        delivered(frames).iter().map(|range| range.count()).sum()
    };
    let early = count(&frames);
    frames.extend(wire.until(TIMEOUT, |more| early + count(more) >= 10).await.unwrap());
    let held = delivered(&frames);
    assert_eq!(count(&frames), 10, "{frames:?}");
    let epoch = frames.iter().find_map(|frame| match frame {
        BrokerFrame::Deliver(deliver) => Some(deliver.epoch),
        _ => None,
    });

    scenario.cluster.broker(leader).pause().unwrap();
    scenario.wait_for_new_leader("orders", leader).await;
    // The broker reads this frame when it resumes. If it still acted as leader, it would settle the
    // ten messages and deliver ten more.
    let settle = Settle {
        consumer: CONSUMER,
        number: 1,
        epoch: epoch.unwrap(),
        settlement: Settlement::Ack,
        ranges: held,
        to: None,
        take_backs: None,
        failure: None,
    };
    wire.send(ClientFrame::Settle(settle)).await.unwrap();
    scenario.cluster.broker(leader).resume().unwrap();
    let frames = wire.until_quiet(QUIET).await;
    assert_eq!(delivered(&frames), [], "the old leader delivered: {frames:?}");
    let settled = frames.iter().any(|frame| matches!(frame, BrokerFrame::Settled { .. }));
    assert!(!settled, "the old leader confirmed a settle: {frames:?}");
    assert_eq!(scenario.drain("orders").await, confirmed, "the new leader lacks messages");
}
