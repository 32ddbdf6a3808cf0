//! Queue expiry and auto-delete. A failover must not delete a queue early.

use std::time::{Duration, Instant};

use bellwether_client::{Lifetime, QueueOptions};
use bellwether_integration_tests::eventually::eventually;

use super::scenario::{Scenario, TIMEOUT};

impl Scenario {
    async fn declare_with_lifetime(&self, queue: &str, lifetime: Lifetime) {
        let options = QueueOptions { lifetime, ..QueueOptions::default() };
        self.driver.client().declare_with(queue, options).await.unwrap();
    }

    async fn queue_exists(&self, queue: &str) -> bool {
        let queues = self.driver.client().queues().await.unwrap();
        queues.iter().any(|one| one.name.as_str() == queue)
    }

    async fn wait_for_deletion(&self, queue: &str) {
        let gone = eventually("the queue to be deleted", TIMEOUT, async || {
            anyhow::ensure!(!self.queue_exists(queue).await, "{queue} is still there");
            Ok(())
        });
        gone.await.unwrap();
    }
}

/// A new leader restarts the expiry timer, because it does not know when the queue was last used.
#[tokio::test(flavor = "multi_thread")]
async fn unused_queue_expires_and_never_early_after_a_failover() {
    const EXPIRES: Duration = Duration::from_secs(6);
    let mut scenario = Scenario::start().await;
    let lifetime = Lifetime { expires_ms: Some(EXPIRES.as_millis() as u64), auto_delete: false };
    scenario.declare_with_lifetime("short", lifetime).await;
    scenario.cluster.whole(&["short"]).await.unwrap();
    scenario.publish("short", 10).await;
    tokio::time::sleep(EXPIRES / 2).await;
    let leader = scenario.cluster.kill_leader_of("short").await.unwrap();
    let lost = Instant::now();
    scenario.wait_for_new_leader("short", leader).await;
    tokio::time::sleep(EXPIRES / 2).await;
    assert!(scenario.queue_exists("short").await || lost.elapsed() >= EXPIRES, "it expired early");
    // A redeclare on any broker restarts the timer.
    let declared = Instant::now();
    scenario.declare_with_lifetime("short", lifetime).await;
    scenario.wait_for_deletion("short").await;
    assert!(declared.elapsed() >= EXPIRES, "{:?} after it was declared", declared.elapsed());
    assert!(lost.elapsed() >= EXPIRES, "{:?} after the failover", lost.elapsed());
    scenario.cluster.start_brokers().await.unwrap();
    assert!(!scenario.queue_exists("short").await, "the restarted broker revived the queue");
    scenario.queue("short").await;
    assert_eq!(scenario.queue_depth("short").await, 0, "the deleted queue's messages came back");
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_delete_queue_survives_a_failover_and_is_deleted_with_its_last_consumer() {
    let mut scenario = Scenario::start().await;
    let lifetime = Lifetime { expires_ms: None, auto_delete: true };
    scenario.declare_with_lifetime("session", lifetime).await;
    scenario.cluster.whole(&["session"]).await.unwrap();
    let mut consumer = scenario.driver.client().consumer("session").start().await.unwrap();
    let leader = scenario.cluster.kill_leader_of("session").await.unwrap();
    scenario.wait_for_new_leader("session", leader).await;
    scenario.publish("session", 5).await;
    for _ in 0..5 {
        consumer.next().await.expect("the consumer stays attached").unwrap().ack().await.unwrap();
    }
    assert!(scenario.queue_exists("session").await);
    // A queue that had no failover is deleted as soon as its last consumer leaves.
    scenario.declare_with_lifetime("visit", lifetime).await;
    let visitor = scenario.driver.client().consumer("visit").start().await.unwrap();
    assert!(scenario.queue_exists("visit").await);
    visitor.close().await;
    scenario.wait_for_deletion("visit").await;
    assert!(scenario.queue_exists("session").await, "a queue with a consumer was deleted");
}
