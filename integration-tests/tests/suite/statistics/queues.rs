//! Queue listings, one queue's statistics, and the overview.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::stats::{
    NameFilter, Overview, QueueDetail, QueueQuery, QueueSort, QueueState,
};
use bellwether_client::{Client, ErrorCode, QueryError, QueueOptions};

use super::{activity, all_queues, connect, fill, names, ready, refusal, start, until};

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_lists_filters_sorts_and_sums_all_queues() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let client = connect(&mut cluster, 1).await?;
    for (queue, count) in [("a", 3), ("b.jobs", 1), ("c.jobs", 5), ("d", 0)] {
        fill(&client, queue, count).await?;
    }
    let other = Client::builder().virtual_host("other").connect(cluster.addresses()).await?;
    fill(&other, "a", 2).await?;
    for broker in 1..=3 {
        let client = connect(&mut cluster, broker).await?;
        let expected = [3, 1, 5, 0, 2].map(Some);
        until("all counts", async || all_queues(&client).await, |page| ready(page) == expected)
            .await?;
    }

    let mut query = QueueQuery::default();
    (query.sort, query.descending, query.offset, query.limit) =
        (QueueSort::Ready, true, 1, Some(2));
    query.virtual_host = Some("/".parse()?);
    let page = client.queue_stats(&query).await?;
    assert_eq!((names(&page), page.total, page.filtered), (vec!["a", "b.jobs"], 4, 4));
    (query.name, query.offset) = (NameFilter::containing(".JOBS"), 0);
    let page = client.queue_stats(&query).await?;
    assert_eq!((names(&page), page.total, page.filtered), (vec!["c.jobs", "b.jobs"], 4, 2));
    (query.name, query.sort) = (NameFilter::regex("^[acd]"), QueueSort::Age);
    assert_eq!(names(&client.queue_stats(&query).await?), ["a", "c.jobs"]);
    query.name = NameFilter::regex("(");
    assert_eq!(refusal(client.queue_stats(&query).await), ErrorCode::InvalidOption);

    let has_disks = |overview: &Overview| {
        let mut facts = overview.brokers.iter().map(|broker| broker.facts.as_ref());
        facts.all(|facts| facts.is_some_and(|facts| facts.disk_free > 0))
    };
    until("the first disk measurements", async || client.overview(None).await, has_disks).await?;
    let overview = client.overview(None).await?;
    assert_eq!((overview.totals.queues, overview.totals.ready), (5, 11));
    assert_eq!(overview.brokers.iter().map(|broker| broker.leaderships).sum::<u64>(), 5);
    for broker in &overview.brokers {
        let facts = broker.facts.as_ref().context("a broker did not answer")?;
        assert_eq!(facts.pid, cluster.broker(broker.id.0).process_id()?);
        assert!(facts.listeners.contains(&("native".to_owned(), broker.address.clone())));
        assert!(facts.memory_used > Some(0) && facts.disk_free > 0, "{facts:?}");
    }
    let totals = client.overview(Some(&"other".parse()?)).await?.totals;
    assert_eq!((totals.queues, totals.ready, totals.traffic.published), (1, 2, 2));

    client.delete("d").await?;
    let has_churn_and_history = |overview: &Overview| {
        let churn = (overview.churn.queues_created.total, overview.churn.queues_deleted.total);
        churn == (5, 1) && overview.history.last().is_some_and(|point| point.ready == 11)
    };
    until("churn and history", async || client.overview(None).await, has_churn_and_history).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_queue_is_fresh_and_counts_every_kind_of_traffic() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let client = connect(&mut cluster, 1).await?;
    assert!(matches!(client.queue_detail("q").await, Err(QueryError::NoSuchQueue { .. })));
    for count in 1..=4 {
        fill(&client, "q", 1).await?;
        assert_eq!(activity(&client, "q").await?.ready, count);
    }
    let filled = activity(&client, "q").await?;
    assert_eq!(filled.bytes, 4_000);
    assert!(filled.rates.publish.per_second() > 0.0, "{filled:?}");

    let mut consumer = client.consumer("q").prefetch(1).start().await?;
    let mut next = async || anyhow::Ok(consumer.next().await.context("the consumer ended")??);
    next().await?.requeue().await?;
    next().await?.ack().await?;
    let held = next().await?;
    let detail = async || client.queue_detail("q").await;
    let seen = until("a history and the oldest message", detail, |queue| {
        queue.history.last().is_some_and(|point| (point.ready, point.unacked) == (2, 1))
            && queue.stats.activity.is_some_and(|queue| queue.oldest_at_ms == Some(held.time_ms()))
            && queue.followers.iter().all(|follower| follower.records == Some(0))
    })
    .await?;
    let counters = seen.stats.activity.context("unknown")?;
    let traffic = counters.traffic;
    assert_eq!((traffic.published, traffic.delivered, traffic.acked), (4, 3, 1));
    assert_eq!((traffic.redelivered, counters.consumers), (1, 1));
    assert_eq!((seen.stats.state, seen.followers.len()), (QueueState::Running, 2));
    let now_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis();
    assert!(seen.history.iter().all(|point| now_ms.abs_diff(point.at_ms.into()) < 600_000));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_too_large_for_one_response_arrives_complete() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let client = connect(&mut cluster, 1).await?;
    let arguments = format!(r#"{{"note":"{}"}}"#, "x".repeat(16_000));
    let declaration = AmqpDeclaration { durable: true, arguments };
    let expected: Vec<String> = (0..150).map(|index| format!("q{index:03}")).collect();
    for queue in &expected {
        client.declare_amqp_queue(queue, QueueOptions::default(), declaration.clone()).await?;
    }
    let page = until("all queues", async || all_queues(&client).await, |page| page.total == 150);
    let page = page.await?;
    assert_eq!(names(&page), expected);
    assert!(page.items.iter().all(|queue| queue.amqp.as_ref() == Some(&declaration)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_count_bodies_exactly_in_a_short_queue_and_closely_in_a_long_one() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let client = connect(&mut cluster, 1).await?;
    client.declare("q").await?;
    let producer = client.producer().to_queue("q").start().await?;
    for size in [1, 20, 300] {
        producer.send_and_confirm(vec![b'x'; size]).await?;
    }
    let bytes = async || client.queue_detail("q").await;
    let is = |bytes| move |queue: &QueueDetail| queue.stats.activity.unwrap().bytes == bytes;
    until("three bodies", bytes, is(321)).await?;
    let mut consumer = client.consumer("q").prefetch(3).start().await?;
    let _held = consumer.next().await.context("ended")??;
    consumer.next().await.context("ended")??.ack().await?;
    until("the first and the last body", bytes, is(301)).await?;

    fill(&client, "long", 400).await?;
    let long = async || client.queue_detail("long").await;
    let is_close =
        |queue: &QueueDetail| queue.stats.activity.unwrap().bytes.abs_diff(400_000) < 2_000;
    until("an estimate without the records' overhead", long, is_close).await?;
    Ok(())
}
