//! Every way to declare a grouped or deduplicating queue accepts a queue that another has made.

use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::{
    Client, DeclareError, Deduplication, GroupBy, Message, QueueLimits, QueueOptions,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::local_cluster::{Dev, TIMEOUT, done};

async fn start() -> (Dev, Client, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let start = "dev --brokers 1 --base-port 0 --amqp-base-port 0 --http-base-port 0";
    let dev = Dev::start(&Vec::from_iter(start.split(' ')), dir.path()).await;
    let client = Client::connect(dev.addresses.split(',')).await.unwrap();
    (dev, client, dir)
}

fn deduplicated() -> QueueOptions {
    QueueOptions { deduplication: Some(Deduplication::default()), ..QueueOptions::default() }
}

#[tokio::test]
async fn options_shorthands_and_the_command_redeclare_each_others_queues() {
    let (dev, client, dir) = start().await;
    let (keys, groups) = (Deduplication::default(), GroupBy::RoutingKey);
    let grouped = QueueOptions { group_by: Some(groups.clone()), ..QueueOptions::default() };
    let both = QueueOptions { deduplication: Some(keys.clone()), ..grouped.clone() };
    let is_created_by_command = async |queue: &str| {
        let flags = "--group-by routing-key --deduplicate-by header --json";
        let line = format!("queue declare {queue} {flags} --connect {}", dev.addresses);
        let said = done(&Vec::from_iter(line.split(' ')), dir.path()).await;
        said.parse::<Value>().unwrap()["created"].as_bool().unwrap()
    };

    assert!(client.declare_with("options", both.clone()).await.unwrap().created);
    client.declare_grouped("shorthand", &groups, deduplicated()).await.unwrap();
    assert!(is_created_by_command("command").await);
    // A stored queue may lack `x-ignore-priorities`.
    let arguments = json!({
        "x-queue-type": "quorum", "x-group-by": "routing-key", "x-message-deduplication": true,
    });
    let declaration = AmqpDeclaration { durable: true, arguments: arguments.to_string() };
    client.declare_amqp_queue("stored", QueueOptions::default(), declaration).await.unwrap();

    for queue in ["options", "shorthand", "command", "stored"] {
        let declared = client.declare_with(queue, both.clone()).await.unwrap();
        assert_eq!((declared.created, declared.queue.name.as_str()), (false, queue));
        client.declare_grouped(queue, &groups, deduplicated()).await.unwrap();
        client.declare_deduplicated(queue, &keys, grouped.clone()).await.unwrap();
        assert!(!is_created_by_command(queue).await, "{queue}");
        for other in [grouped.clone(), deduplicated()] {
            let error = client.declare_with(queue, other).await.unwrap_err();
            assert!(matches!(error, DeclareError::OptionsDiffer { .. }), "{queue}: {error}");
        }
    }
}

#[tokio::test]
async fn deduplicating_queue_has_priorities_only_if_it_asks_for_them() {
    let (_dev, client, _dir) = start().await;
    for (queue, max_priority, first) in [("fifo", None, "low"), ("ranked", Some(9), "high")] {
        let limits = QueueLimits { max_priority, ..QueueLimits::default() };
        client.declare_with(queue, QueueOptions { limits, ..deduplicated() }).await.unwrap();
        let producer = client.producer().to_queue(queue).start().await.unwrap();
        for (body, priority) in [("low", 1), ("high", 9), ("low", 1)] {
            let message = Message::new(body).with_priority(priority).unwrap();
            producer.send_and_confirm(message.with_deduplication_key(body).unwrap()).await.unwrap();
        }
        assert_eq!(client.describe(queue).await.unwrap().counts.ready, 2, "{queue}");
        let mut consumer = client.consumer(queue).prefetch(1).start().await.unwrap();
        let delivery = tokio::time::timeout(TIMEOUT, consumer.next()).await.unwrap();
        assert_eq!(delivery.unwrap().unwrap().body(), first.as_bytes(), "{queue}");
    }
}
