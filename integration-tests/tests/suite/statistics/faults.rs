//! Statistics while a broker is slow, dead, frozen or restarted.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_client::stats::{
    ClientQuery, HISTORY_STEP_MS, Overview, Page, QueueState, QueueStats,
};
use bellwether_client::{BrokerId, Client, QueueOptions};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::{http, users};

use super::{TIMEOUT, activity, all_queues, connect, fill, ready, start, until};

/// Declares a queue with one replica and two messages. Returns its broker and a client of another.
async fn lone_queue(cluster: &mut Cluster) -> Result<(u32, Client)> {
    let client = connect(cluster, 1).await?;
    client.declare_with("lone", QueueOptions { replicas: 1, ..QueueOptions::default() }).await?;
    let producer = client.producer().to_queue("lone").start().await?;
    for _ in 0..2 {
        producer.send_and_confirm("x").await?;
    }
    let leader = cluster.leader_of("lone").await?;
    Ok((leader, connect(cluster, leader % 3 + 1).await?))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_queue_has_counts_although_its_first_sync_is_slow() -> Result<()> {
    let mut setup = Setup::shared(1);
    setup.options.slow_disk = true;
    setup.options.http = true;
    let mut cluster = Cluster::start_with(setup).await?;
    let (zookeeper, address) = (cluster.zookeeper(), cluster.broker(1).http_address());
    let add = ["add", "ops", "--tag=administrator", "--zookeeper", &zookeeper];
    users::user(&add, Some("secret")).await?;
    users::user(&["permit", "ops", "--read=.*", "--zookeeper", &zookeeper], None).await?;
    let show = async |queue: &str| {
        let path = format!("/api/queues/%2F/{queue}?columns=messages");
        let (status, body) = http::get_as(&address, &path, "ops", "secret").await?;
        ensure!(status == 200, "{status} {body}");
        Ok(body)
    };
    let client = connect(&mut cluster, 1).await?;
    fill(&client, "first", 1).await?;
    eventually("the login", TIMEOUT, async || show("first").await).await?;

    for broker in 1..=3 {
        cluster.broker(broker).disk_takes(Duration::from_millis(200))?;
    }
    client.declare("new").await?;
    assert_eq!(show("new").await?, r#"{"messages":0}"#);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_broker_is_unknown_until_it_resumes() -> Result<()> {
    // The session outlasts the pause, so only the time limit of the statistics can end the wait.
    let mut cluster = start(Duration::from_mins(1)).await?;
    let (frozen, client) = lone_queue(&mut cluster).await?;
    let is_known = |page: &Page<QueueStats>| ready(page) == [Some(2)] && page.unanswered.is_empty();
    until("the count", async || all_queues(&client).await, is_known).await?;

    let has_backlog = |overview: &Overview| overview.history.iter().any(|point| point.ready == 2);
    until("a history", async || client.overview(None).await, has_backlog).await?;

    cluster.broker(frozen).pause()?;
    let is_unknown = |page: &Page<QueueStats>| page.unanswered == [BrokerId(frozen)];
    let page = until("an unknown count", async || all_queues(&client).await, is_unknown).await?;
    assert_eq!((ready(&page), page.items[0].state), (vec![None], QueueState::Unknown));
    // If each of these waited for the time limit, the session would expire meanwhile.
    for _ in 0..50 {
        let detail = client.queue_detail("lone").await?;
        assert_eq!((detail.stats.activity, detail.stats.state), (None, QueueState::Unknown));
    }
    assert!(
        client.connections(&ClientQuery::default()).await?.unanswered.contains(&BrokerId(frozen))
    );
    let overview = client.overview(None).await?;
    let broker = &overview.brokers[frozen as usize - 1];
    assert_eq!((broker.live, &broker.facts, overview.totals.queues_unknown), (true, &None, 1));

    let paused_until = overview.at_ms;
    let has_ticked = |overview: &Overview| overview.at_ms > paused_until + 2 * HISTORY_STEP_MS;
    let later = until("two more ticks", async || client.overview(None).await, has_ticked).await?;
    assert!(later.history.iter().all(|point| point.at_ms < paused_until), "{later:?}");

    cluster.broker(frozen).resume()?;
    until("the count again", async || all_queues(&client).await, is_known).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_broker_is_unknown_and_its_restart_finds_the_oldest_message() -> Result<()> {
    let mut cluster = start(Duration::from_secs(4)).await?;
    let (killed, client) = lone_queue(&mut cluster).await?;
    let oldest = async || anyhow::Ok(activity(&client, "lone").await?.oldest_at_ms);
    let detail = async || client.queue_detail("lone").await;
    until("an age", detail, |queue| queue.stats.activity.is_some_and(|a| a.oldest_at_ms.is_some()))
        .await?;
    let arrived = oldest().await?;

    let before = client.overview(None).await?.brokers.remove(killed as usize - 1);
    let session = before.facts.and_then(|facts| facts.zookeeper).context("no session")?;
    assert!(session.connected && session.timeout_ms > 0, "{session:?}");

    cluster.broker(killed).kill()?;
    let has_no_leader = |page: &Page<QueueStats>| page.items[0].state == QueueState::NoLeader;
    let page = until("no leader", async || all_queues(&client).await, has_no_leader).await?;
    assert_eq!((ready(&page), page.unanswered), (vec![None], vec![BrokerId(killed)]));
    let broker = client.overview(None).await?.brokers.remove(killed as usize - 1);
    assert_eq!((broker.id.0, broker.live, broker.facts), (killed, false, None));
    assert_eq!(broker.last_address, Some(before.address));

    cluster.broker(killed).start()?;
    until("the backlog from disk", detail, |queue| {
        let counters = queue.stats.activity.unwrap_or_default();
        (counters.ready, counters.oldest_at_ms) == (2, arrived) && counters.bytes > 0
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_keeps_the_counts_and_does_not_repeat_the_traffic() -> Result<()> {
    let mut cluster = start(Duration::from_secs(4)).await?;
    fill(&connect(&mut cluster, 1).await?, "q", 50).await?;
    cluster.whole(&["q"]).await?;
    let killed = cluster.kill_leader_of("q").await?;
    let client = connect(&mut cluster, killed % 3 + 1).await?;
    let detail = async || client.queue_detail("q").await;
    let seen = until("a history at the new leader", detail, |queue| {
        !queue.history.is_empty() && queue.stats.state == QueueState::UnderReplicated
    })
    .await?;
    let counters = seen.stats.activity.context("unknown")?;
    assert_eq!((counters.ready, counters.rates), (50, Default::default()));
    assert_eq!(counters.bytes, 50_000);
    assert!(
        seen.history.iter().all(|point| (point.ready, point.rates) == (50, Default::default()))
    );
    Ok(())
}
