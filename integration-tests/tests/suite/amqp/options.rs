//! Queue arguments and policies together: what a queue keeps, refuses, delays and dead-letters.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bellwether_amqp::{BasicProperties, Field, Method, Table};
use bellwether_client::admin::{ApplyTo, PolicyDetails, Put};
use bellwether_client::{Client, DeadLetters, Policy, PolicyName, QueueOptions};
use bellwether_integration_tests::amqp::{Connection, Event, Route, Scope};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use bellwether_options::PolicySettings;
use serde_json::{Value, json};

use super::{TIMEOUT, body, closed, connect, consume_with, get, publish, start, table};

/// Sets a policy in RabbitMQ's form for the queue with this name, on every broker.
async fn set_policy(cluster: &mut Cluster, queue: &str, definition: Value) -> Result<()> {
    let options = PolicySettings::of_definition(definition.as_object().unwrap()).stored_options();
    let policy =
        Policy { name: PolicyName::new(queue)?, pattern: queue.into(), priority: 0, options };
    let mut details = PolicyDetails::from(policy);
    details.apply_to = Some(ApplyTo::Queues);
    details.source = Some(json!({ "definition": definition }).to_string());
    Client::connect(cluster.addresses()).await?.put(Put::Policy(details)).await?;
    // A new queue is answered only once every broker has caught up.
    connect(cluster, 1).await?.declare_queue(&format!("after-{queue}"), Table::default()).await?;
    Ok(())
}

/// Publishes, and returns whether the message was acked.
async fn offer(connection: &mut Connection, queue: &str, body: &str) -> Result<bool> {
    connection.publish(&Route::to_queue(queue), &BasicProperties::default(), body.as_bytes());
    match connection.expect_event().await? {
        Event::Method(Method::BasicAck { .. }) => Ok(true),
        Event::Method(Method::BasicNack { .. }) => Ok(false),
        other => bail!("expected a confirm, got {other:?}"),
    }
}

fn dead_lettering(mut arguments: Value) -> Table {
    arguments["x-dead-letter-exchange"] = "".into();
    arguments["x-dead-letter-routing-key"] = "dead".into();
    table(&arguments)
}

#[tokio::test(flavor = "multi_thread")]
async fn arguments_and_policies_combine_key_by_key() -> Result<()> {
    let mut cluster = start().await?;
    let mut app = connect(&mut cluster, 1).await?;
    app.declare_queue("dead", Table::default()).await?;
    app.declare_queue("full", table(&json!({"x-overflow": "reject-publish-dlx"}))).await?;
    let policy =
        json!({"max-length": 1, "dead-letter-exchange": "", "dead-letter-routing-key": "dead"});
    set_policy(&mut cluster, "full", policy).await?;
    assert_eq!(
        [offer(&mut app, "full", "1").await?, offer(&mut app, "full", "2").await?],
        [true, false]
    );
    assert_eq!(get(&mut app, "full").await?.as_deref(), Some("1"));
    // The nack comes only after the dead letter is stored.
    let letter = app.get("dead").await?.unwrap();
    let headers = letter.properties()?.headers.unwrap();
    assert_eq!(body(&letter), "2");
    assert_eq!(headers.get("x-first-death-reason"), Some(&Field::text("maxlen")));

    // A policy with a key that classic queues lack does not apply to them.
    app.declare_queue("classic", Table::default()).await?;
    set_policy(&mut cluster, "classic", json!({"max-length": 0, "delivery-limit": 1})).await?;
    publish(&mut app, "", "classic", "kept").await?;
    assert_eq!(get(&mut app, "classic").await?.as_deref(), Some("kept"));
    let native = Client::connect(cluster.addresses()).await?;
    let ignored = native.queue_detail("classic").await?.stats.ignored;
    assert_eq!(ignored.iter().map(|one| one.name.as_str()).collect::<Vec<_>>(), ["policy classic"]);

    // A policy overrides a default delivery limit, but not a lower declared one.
    let dead_letters = DeadLetters { exchange: Some("lost".parse()?), routing_key: None };
    for (queue, declared, expected) in [("default", None, 50), ("declared", Some(20), 20)] {
        let mut options =
            QueueOptions { dead_letters: dead_letters.clone(), ..QueueOptions::default() };
        options.limits.delivery_limit = declared;
        native.declare_with(queue, options).await?;
        set_policy(&mut cluster, queue, json!({"delivery-limit": 50})).await?;
        assert_eq!(native.describe(queue).await?.queue.limits.delivery_limit, Some(expected));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_quorum_queues_have_a_default_delivery_limit() -> Result<()> {
    let mut cluster = start().await?;
    let mut app = connect(&mut cluster, 1).await?;
    app.declare_queue("dead", Table::default()).await?;
    for (queue, arguments, deliveries, is_dead) in [
        ("classic", json!({}), 30, false),
        ("quorum", json!({"x-queue-type": "quorum"}), 21, true),
        ("never", json!({"x-queue-type": "quorum", "x-delivery-limit": 0}), 1, true),
    ] {
        app.declare_queue(queue, dead_lettering(arguments)).await?;
        publish(&mut app, "", queue, queue).await?;
        let mut worker = connect(&mut cluster, 2).await?;
        worker.consume(queue, 1).await?;
        for _ in 0..deliveries {
            let delivery_tag = worker.expect_message().await?.tag();
            worker.send(&Method::BasicReject { delivery_tag, requeue: true });
        }
        worker.close().await?;
        let holder = if is_dead { "dead" } else { queue };
        eventually("the message", TIMEOUT, async || {
            ensure!(get(&mut app, holder).await?.as_deref() == Some(queue), "{holder} is empty");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_queue_delivers_by_strict_priority_with_a_default_of_4() -> Result<()> {
    let mut cluster = start().await?;
    let mut app = connect(&mut cluster, 1).await?;
    app.declare_queue("jobs", table(&json!({"x-queue-type": "quorum"}))).await?;
    for priority in [Some(0), None, Some(3), Some(31), Some(4), Some(200), Some(5)] {
        let properties = BasicProperties { priority, ..BasicProperties::default() };
        let body = priority.map_or("none".to_owned(), |priority| priority.to_string());
        app.publish_confirmed(&Route::to_queue("jobs"), &properties, body.as_bytes()).await?;
    }
    // The order is part of the replicated state.
    cluster.whole(&["jobs"]).await?;
    let leader = cluster.leader_of("jobs").await?;
    cluster.broker(leader).kill()?;
    let mut app = connect(&mut cluster, leader % 3 + 1).await?;
    for expected in ["31", "200", "5", "none", "4", "3", "0"] {
        assert_eq!(get(&mut app, "jobs").await?.as_deref(), Some(expected));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_retry_applies_to_its_type_of_requeue_and_grows() -> Result<()> {
    let mut cluster = start().await?;
    let mut app = connect(&mut cluster, 1).await?;
    let nack = |delivery_tag| Method::BasicNack { delivery_tag, multiple: false, requeue: true };
    let reject = |delivery_tag| Method::BasicReject { delivery_tag, requeue: true };
    let delayed = |kind: &str, min: u64, max: u64| {
        table(&json!({
            "x-queue-type": "quorum", "x-delayed-retry-type": kind,
            "x-delayed-retry-min": min, "x-delayed-retry-max": max,
        }))
    };
    for (kind, delays_nack) in [("returned", true), ("failed", false)] {
        app.declare_queue(kind, delayed(kind, 3_600_000, 3_600_000)).await?;
        publish(&mut app, "", kind, "first").await?;
        publish(&mut app, "", kind, "second").await?;
        let mut worker = connect(&mut cluster, 2).await?;
        worker.consume(kind, 1).await?;
        for (uses_nack, next) in [(!delays_nack, "first"), (delays_nack, "first")] {
            let message = worker.expect_message().await?;
            assert_eq!(body(&message), next);
            worker.send(&if uses_nack { nack(message.tag()) } else { reject(message.tag()) });
        }
        assert_eq!(body(&worker.expect_message().await?), "second");
    }

    app.declare_queue("growing", delayed("all", 100, 250)).await?;
    publish(&mut app, "", "growing", "job").await?;
    app.consume("growing", 1).await?;
    let mut tag = app.expect_message().await?.tag();
    for at_least in [100, 200, 250] {
        let rejected_at = Instant::now();
        app.send(&reject(tag));
        tag = app.expect_message().await?.tag();
        assert!(rejected_at.elapsed() >= Duration::from_millis(at_least));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_timeout_from_any_source_closes_the_channel_and_requeues() -> Result<()> {
    let mut cluster = start().await?;
    let mut app = connect(&mut cluster, 1).await?;
    let (timeout, none) = (json!({"x-consumer-timeout": 200}), json!({}));
    for (queue, of_queue, of_consumer) in
        [("queue", &timeout, &none), ("consumer", &none, &timeout), ("policy", &none, &none)]
    {
        app.declare_queue(queue, table(of_queue)).await?;
        publish(&mut app, "", queue, "job").await?;
        let mut hung = connect(&mut cluster, 2).await?;
        consume_with(&mut hung, queue, of_consumer).await?;
        hung.expect_message().await?;
        if queue == "policy" {
            set_policy(&mut cluster, queue, json!({"consumer-timeout": 200})).await?;
        }
        assert_eq!(closed(hung.expect_event().await), (Scope::Channel, 406), "{queue}");
        assert!(app.get(queue).await?.unwrap().is_redelivered());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reject_publish_accepts_a_burst_that_a_consumer_has_capacity_for() -> Result<()> {
    let mut cluster = start().await?;
    let mut app = connect(&mut cluster, 1).await?;
    app.declare_queue("short", table(&json!({"x-max-length": 2, "x-overflow": "reject-publish"})))
        .await?;
    let mut worker = connect(&mut cluster, 2).await?;
    worker.consume("short", 50).await?;
    let mut publisher = Connection::open(&cluster.broker(3).amqp_endpoint()).await?;
    for _ in 0..60 {
        publisher.publish(&Route::to_queue("short"), &BasicProperties::default(), b"job");
    }
    publisher.close().await?;
    for _ in 0..50 {
        worker.expect_message().await?;
    }
    assert_eq!(app.queue_status("short").await?.messages, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn binding_to_itself_keeps_an_auto_delete_exchange_and_is_deleted_with_it() -> Result<()> {
    let mut cluster = start().await?;
    let (mut app, native) =
        (connect(&mut cluster, 1).await?, Client::connect(cluster.addresses()).await?);
    let (name, none) = (|| "loop".to_owned(), Table::default);
    let declare = Method::ExchangeDeclare {
        exchange: name(),
        kind: "fanout".into(),
        passive: false,
        durable: true,
        auto_delete: true,
        internal: false,
        nowait: false,
        arguments: none(),
    };
    app.call(&declare).await?;
    let bind = Method::ExchangeBind {
        destination: name(),
        source: name(),
        routing_key: String::new(),
        nowait: false,
        arguments: none(),
    };
    app.call(&bind).await?;
    app.declare_queue("q", none()).await?;
    app.bind("loop", "q", "").await?;
    publish(&mut app, "loop", "", "once").await?;
    assert_eq!(app.queue_status("q").await?.messages, 1);
    app.delete_queue("q").await?;
    publish(&mut app, "loop", "", "unroutable").await?;
    assert_eq!(native.bindings(None).await?.len(), 1);
    app.call(&Method::ExchangeDelete { exchange: name(), if_unused: false, nowait: false }).await?;
    assert_eq!(native.bindings(None).await?.len(), 0);
    Ok(())
}
