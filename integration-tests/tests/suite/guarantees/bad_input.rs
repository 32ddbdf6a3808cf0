//! Bad input and exhausted resources cause a clear error and lose no data.

use bellwether_client::{DeclareError, Outcome, Producer, PublishError, QueueClass, QueueOptions};
use bellwether_integration_tests::broker::{Broker, BrokerOptions};
use bellwether_integration_tests::eventually::eventually;

use super::scenario::{Scenario, TIMEOUT, body};

#[tokio::test(flavor = "multi_thread")]
async fn second_broker_with_the_same_id_is_refused() {
    let mut scenario = Scenario::start().await;
    let dir = tempfile::tempdir().unwrap();
    let mut second =
        Broker::new(1, dir.path(), &scenario.cluster.zookeeper(), BrokerOptions::default())
            .unwrap();
    second.start().unwrap();
    let status = second.end(TIMEOUT).await.unwrap();
    assert!(!status.success(), "{}", second.tail());
    let log = second.logged().unwrap();
    assert!(log.contains("id 1") || log.contains("broker 1"), "{log}");
    scenario.queue("orders").await;
    assert!(scenario.cluster.broker(1).is_running());
    scenario.cluster.broker(1).ready().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_that_is_locked_foreign_or_newer_is_refused_and_left_unchanged() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let confirmed = scenario.publish("orders", 100).await;
    let zookeeper = scenario.cluster.zookeeper();
    let used = scenario.cluster.broker(2).data().to_owned();
    let dir = tempfile::tempdir().unwrap();
    let mut other_broker =
        Broker::new(4, dir.path(), &zookeeper, BrokerOptions::default()).unwrap();
    other_broker.use_data(&used);

    other_broker.start().unwrap();
    assert!(!other_broker.end(TIMEOUT).await.unwrap().success());
    assert!(other_broker.logged().unwrap().contains("in use"), "{}", other_broker.tail());

    scenario.cluster.broker(2).kill().unwrap();
    other_broker.start().unwrap();
    assert!(!other_broker.end(TIMEOUT).await.unwrap().success());
    assert!(other_broker.logged().unwrap().contains("broker 2"), "{}", other_broker.tail());

    let document = used.join("store.json");
    let ours = std::fs::read_to_string(&document).unwrap();
    std::fs::write(&document, ours.replacen("\"format\": ", "\"format\": 9", 1)).unwrap();
    scenario.cluster.broker(2).start().unwrap();
    assert!(!scenario.cluster.broker(2).end(TIMEOUT).await.unwrap().success());
    assert!(
        scenario.cluster.broker(2).logged().unwrap().contains("knows formats up to"),
        "{}",
        scenario.cluster.broker(2).tail()
    );
    std::fs::write(&document, ours).unwrap();

    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(scenario.drain("orders").await, confirmed);
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_of_another_cluster_is_refused() {
    let mut scenario = Scenario::start().await;
    let elsewhere = format!("{}-other", scenario.cluster.zookeeper());
    let dir = tempfile::tempdir().unwrap();
    let mut other = Broker::new(1, dir.path(), &elsewhere, BrokerOptions::default()).unwrap();
    other.start().unwrap();
    other.ready().await.unwrap();
    other.kill().unwrap();

    scenario.cluster.broker(1).kill().unwrap();
    let own = scenario.cluster.broker(1).data().to_owned();
    scenario.cluster.broker(1).use_data(&dir.path().join("broker-1"));
    scenario.cluster.broker(1).start().unwrap();
    assert!(!scenario.cluster.broker(1).end(TIMEOUT).await.unwrap().success());
    assert!(
        scenario.cluster.broker(1).logged().unwrap().contains("cluster"),
        "{}",
        scenario.cluster.broker(1).tail()
    );
    scenario.cluster.broker(1).use_data(&own);
    scenario.cluster.start_brokers().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_missing_objects_and_oversized_messages_are_refused() {
    let scenario = Scenario::start().await;
    let nowhere = scenario.driver.client().producer().to_queue("no-such-queue").start().await;
    let refused = match nowhere {
        Ok(producer) => producer.send_and_confirm(body(1)).await.unwrap_err().to_string(),
        Err(error) => error.to_string(),
    };
    assert!(refused.contains("no-such-queue"), "{refused}");

    let missing = scenario.driver.client().producer().exchange("no-such-exchange").start().await;
    let refused = match missing {
        Ok(producer) => producer.send_and_confirm(body(1)).await.unwrap_err().to_string(),
        Err(error) => error.to_string(),
    };
    assert!(refused.contains("no-such-exchange"), "{refused}");

    scenario.queue("orders").await;
    let differently = QueueOptions { replicas: 1, ..QueueOptions::default() };
    let differs = scenario.driver.client().declare_with("orders", differently).await.unwrap_err();
    assert!(matches!(differs, DeclareError::OptionsDiffer { .. }), "{differs:?}");
    assert!(differs.to_string().contains("replicas"), "{differs}");

    let producer = scenario.driver.client().producer().to_queue("orders").start().await.unwrap();
    let too_large = producer.send(vec![0; 17 * 1024 * 1024]).await;
    assert!(matches!(too_large, Err(PublishError::TooLarge { .. })), "{too_large:?}");
    let largest = 16 * 1024 * 1024 - 1_024;
    producer.send_and_confirm(vec![7; largest]).await.unwrap();
    let mut consumer = scenario.driver.client().consumer("orders").start().await.unwrap();
    let delivery = consumer.next().await.unwrap().unwrap();
    assert_eq!(delivery.body().len(), largest);
    delivery.ack().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn nearly_full_disk_refuses_publishes_but_accepts_settles() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let confirmed = scenario.publish("orders", 100).await;
    for id in [1, 2, 3] {
        scenario.cluster.broker(id).kill().unwrap();
        // The largest allowed value, and more than most disks have free.
        let arguments = ["--disk-free-min".to_owned(), "1TiB".to_owned()];
        scenario.cluster.broker(id).options().arguments.extend(arguments);
        scenario.cluster.start_brokers().await.unwrap();
        scenario.cluster.whole(&["orders"]).await.unwrap();
    }
    let producer =
        scenario.driver.client().producer().to_queue("orders").fail_fast().start().await.unwrap();
    let refused = producer.send_and_confirm(body(100)).await.unwrap_err();
    assert!(refused.to_string().contains("disk"), "{refused}");
    assert_eq!(refused.outcome(), Outcome::NotDone);
    assert_eq!(scenario.drain("orders").await, confirmed);
}

/// As a disk fills, bulk queues refuse publishes first, then standard queues, then vital ones.
#[tokio::test(flavor = "multi_thread")]
async fn filling_disk_refuses_publishes_in_order_of_queue_class() {
    // More than most disks have free.
    let mut scenario = Scenario::with_flags(&["--disk-free-warn", "1TiB"]).await;
    let client = scenario.driver.client().clone();
    let classes = [QueueClass::Bulk, QueueClass::Standard, QueueClass::Vital];
    let mut producers = Vec::new();
    for class in classes {
        let options = QueueOptions { class, ..QueueOptions::default() };
        let declared = client.declare_with(class.to_string(), options).await.unwrap();
        assert_eq!(declared.queue.class, class);
        let producer = client.producer().to_queue(class.to_string()).fail_fast();
        producers.push(producer.start().await.unwrap());
    }
    let refused = async |producer: &Producer| match producer.send_and_confirm(body(0)).await {
        Ok(_) => false,
        Err(error) => {
            // Brokers notice at different times, so the followers may report a full disk while the
            // leader does not.
            let reasons = ["too full for a queue of class", "too few in-sync replicas"];
            assert!(reasons.iter().any(|why| error.to_string().contains(why)), "{error}");
            true
        }
    };
    let refusals = async || {
        [refused(&producers[0]).await, refused(&producers[1]).await, refused(&producers[2]).await]
    };
    let expect = async |expected: [bool; 3]| {
        let seen = eventually("publishes to be refused by class", TIMEOUT, async || {
            let seen = refusals().await;
            anyhow::ensure!(seen == expected, "{seen:?} instead of {expected:?}");
            Ok(())
        });
        seen.await.unwrap();
    };
    expect([true, false, false]).await;

    // Set the limit so that the free space is below it, but above half of it.
    let broker = scenario.cluster.broker(1);
    let free = eventually("the free bytes to be counted", TIMEOUT, async || {
        let free = broker.metric("bellwether_disk_free_bytes").await?;
        anyhow::ensure!(free > 0.0, "not yet");
        Ok(free)
    });
    let free = free.await.unwrap();
    let more = format!("{}MiB", (free * 1.5) as u64 >> 20);
    client.change_setting("disk-free-min", Some(&more)).await.unwrap();
    expect([true, true, false]).await;
    client.change_setting("disk-free-min", None).await.unwrap();
    expect([true, false, false]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_below_min_isr_are_refused_with_the_reason() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let confirmed = scenario.publish("orders", 100).await;
    let seen = scenario.driver.describe("orders").await.unwrap();
    for follower in seen.replicas.iter().copied().filter(|id| Some(*id) != seen.leader) {
        scenario.cluster.broker(follower).kill().unwrap();
    }
    let producer =
        scenario.driver.client().producer().to_queue("orders").fail_fast().start().await.unwrap();
    let refused = eventually("a publish to be refused", TIMEOUT, async || {
        match producer.send_and_confirm(body(100)).await {
            // The first publish may be appended before the leader misses its followers. Its outcome
            // is then unknown.
            Err(error) if error.outcome() == Outcome::NotDone => Ok(error),
            other => anyhow::bail!("{other:?}"),
        }
    });
    let refused = refused.await.unwrap();
    assert!(refused.to_string().contains("in-sync"), "{refused}");
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    let taken = scenario.drain("orders").await;
    assert_eq!(taken[..100], confirmed);
    assert!(
        taken[100..].iter().all(|&number| number == 100),
        "only publishes with an unknown outcome may be extra: {taken:?}"
    );
}
