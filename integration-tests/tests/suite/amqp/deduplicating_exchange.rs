//! G1: a deduplicating exchange chooses a message's targets before it confirms the message.

use anyhow::{Context, Result, ensure};
use bellwether_amqp::{Method, Table};
use bellwether_client::Client;
use bellwether_client::backup::QueueBackup;
use bellwether_integration_tests::eventually::eventually;
use bellwether_protocol::client::ROUTING_HOLDERS;
use serde_json::json;

use super::{TIMEOUT, connect, publish, start, table};

#[tokio::test(flavor = "multi_thread")]
async fn an_unbind_during_a_backup_overtakes_no_confirmed_message() -> Result<()> {
    let mut cluster = start().await?;
    let mut amqp = connect(&mut cluster, 1).await?;
    let declare = Method::ExchangeDeclare {
        exchange: "once".to_owned(),
        kind: "x-message-deduplication".to_owned(),
        passive: false,
        durable: true,
        auto_delete: false,
        internal: false,
        nowait: false,
        arguments: table(&json!({ "x-cache-size": 10 })),
    };
    amqp.call(&declare).await?;
    for queue in ["audit", "work"] {
        amqp.declare_queue(queue, Table::default()).await?;
        amqp.bind("once", queue, "").await?;
    }
    let client = Client::connect([cluster.broker(1).address()]).await?;
    let queues = client.queues().await?;
    let of_exchange = queues.iter().find(|it| it.name.as_str() == "amq.bellwether.delayed.once");
    let mut backup = QueueBackup::new(&client, of_exchange.context("the exchange has no queue")?);

    backup.pause(ROUTING_HOLDERS.start).await?;
    for body in ["first", "second"] {
        publish(&mut amqp, "once", "", body).await?;
    }
    let unbind = Method::QueueUnbind {
        queue: "work".to_owned(),
        exchange: "once".to_owned(),
        routing_key: String::new(),
        arguments: Table::default(),
    };
    amqp.call(&unbind).await?;
    assert_eq!(amqp.queue_status("work").await?.messages, 0, "a pause transfers nothing");

    backup.resume(ROUTING_HOLDERS.start).await?;
    eventually("the unbound queue has both", TIMEOUT, async || {
        ensure!(amqp.queue_status("work").await?.messages == 2);
        Ok(())
    })
    .await
}
