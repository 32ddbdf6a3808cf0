//! The messages of a confirmed step until their targets have them (G31): purges, deletes, backups
//! and failovers of the source.

use anyhow::Result;
use bellwether_client::{Client, Overflow, QueueLimits, QueueOptions, Step};
use bellwether_integration_tests::eventually::eventually;

use super::scenario::{Scenario, TIMEOUT, body};

const RESULTS: u64 = 5;

/// A step in "orders" has published the numbers below `RESULTS` to "invoices", which has room for one.
async fn with_full_target() -> Result<Scenario> {
    let scenario = Scenario::start().await;
    let client = scenario.driver.client();
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(1), overflow, ..QueueLimits::default() };
    client.declare_with("invoices", QueueOptions { limits, ..QueueOptions::default() }).await?;
    scenario.queue("orders").await;
    scenario.publish("orders", 1).await;
    let step = (0..RESULTS).fold(Step::ack(), |step, n| step.publish_to_queue("invoices", body(n)));
    let mut puller = client.consumer("orders").puller().await?;
    puller.get(1, TIMEOUT).await?.remove(0).finish(step).await?;
    puller.close().await;
    until_waiting(&scenario, RESULTS - 1, 0).await?;
    Ok(scenario)
}

/// Waits until "orders" has no jobs, and these numbers of messages in transit and of dead letters.
async fn until_waiting(scenario: &Scenario, in_transit: u64, dead: u64) -> Result<()> {
    eventually("the messages of the step", TIMEOUT, async || {
        let counts = scenario.driver.client().describe("orders").await?.counts;
        let seen = (counts.ready, counts.step_messages, counts.pending_dead_letters());
        anyhow::ensure!(seen == (0, in_transit, dead), "{counts:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_messages_outlast_a_purge_a_delete_and_a_failover_of_their_source() -> Result<()> {
    let mut scenario = with_full_target().await?;
    scenario.driver.client().purge("orders").await?;
    let refused = scenario.driver.client().delete("orders").await.unwrap_err().to_string();
    assert!(refused.contains("steps of queue orders"), "{refused}");
    let killed = scenario.cluster.kill_leader_of("orders").await?;
    scenario.wait_for_new_leader("orders", killed).await;
    scenario.expect_numbers("invoices", 0..RESULTS).await?;
    until_waiting(&scenario, 0, 0).await?;
    scenario.wait_for_enqueued("invoices", RESULTS).await?;
    scenario.driver.client().delete("orders").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_for_a_deleted_target_are_dead_letters_until_it_is_declared_again() -> Result<()> {
    let scenario = with_full_target().await?;
    scenario.driver.client().delete("invoices").await?;
    until_waiting(&scenario, 0, RESULTS - 1).await?;
    let delete = scenario.run_cli(&["queue", "delete", "orders", "--if-empty"]).await;
    let refused = delete.expect_failure(1);
    assert!(refused.contains("dead letters"), "{refused}");
    scenario.queue("invoices").await;
    scenario.expect_numbers("invoices", 1..RESULTS).await?;
    until_waiting(&scenario, 0, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_has_the_pending_messages_and_a_restore_sends_them_on() -> Result<()> {
    let scenario = with_full_target().await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("messages").display().to_string();
    scenario.run_cli(&["backup", "--data", &file]).await.expect_success();
    scenario.expect_numbers("invoices", 0..RESULTS).await?;
    until_waiting(&scenario, 0, 0).await?;
    scenario.cluster.until("invoices", "empty", |seen| seen.counts.settled == RESULTS).await?;

    scenario.run_cli(&["restore", "--data", &file]).await.expect_success();
    until_waiting(&scenario, RESULTS - 1, 0).await?;
    scenario.expect_numbers("invoices", 0..RESULTS).await?;
    until_waiting(&scenario, 0, 0).await?;
    scenario.wait_for_enqueued("invoices", 2 * RESULTS).await
}

/// Nobody can consume from a closed virtual host, so neither queue would ever get room.
#[tokio::test(flavor = "multi_thread")]
async fn virtual_host_is_deleted_although_its_queues_wait_for_each_other() -> Result<()> {
    let scenario = Scenario::start().await;
    scenario.run_cli(&["vhost", "add", "shop"]).await.expect_success();
    let builder = Client::builder().virtual_host("shop");
    let client = builder.connect(scenario.cluster.addresses()).await?;
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(1), overflow, ..QueueLimits::default() };
    let mut held = Vec::new();
    for (queue, other) in [("ping", "pong"), ("pong", "ping")] {
        client.declare_with(queue, QueueOptions { limits, ..QueueOptions::default() }).await?;
        let producer = client.producer().to_queue(queue).start().await?;
        producer.send(body(0)).await?.await?;
        let mut puller = client.consumer(queue).puller().await?;
        let job = puller.get(1, TIMEOUT).await?.remove(0);
        held.push((puller, job, other));
    }
    for (puller, job, other) in held {
        job.finish((0..RESULTS).fold(Step::ack(), |it, n| it.publish_to_queue(other, body(n))))
            .await?;
        puller.close().await;
    }
    scenario.run_cli(&["vhost", "delete", "shop", "--yes"]).await.expect_success();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_and_delete_report_the_messages_for_a_deleted_target() -> Result<()> {
    let scenario = with_full_target().await?;
    scenario.driver.client().delete("invoices").await?;
    until_waiting(&scenario, 0, RESULTS - 1).await?;
    eventually("the diagnosis", TIMEOUT, async || {
        let text = scenario.run_cli(&["queue", "explain", "orders"]).await.stdout;
        anyhow::ensure!(text.contains("4 messages wait for another queue"), "{text}");
        Ok(())
    })
    .await?;
    let deleted = scenario.run_cli(&["queue", "delete", "orders"]).await;
    assert!(deleted.stderr.contains("4 dead letters or step results"), "{}", deleted.stderr);
    deleted.expect_success();
    Ok(())
}
