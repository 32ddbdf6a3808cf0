//! Messages that are published with one protocol and consumed with the other.

use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_amqp::{BasicProperties, Field, Table};
use bellwether_client::{Client, Consumer, Delivery, HeaderValue, Message};
use bellwether_integration_tests::amqp::{Connection, Route};
use bytes::Bytes;

use super::{TIMEOUT, connect, declare, start};

const QUEUE: &str = "orders";

fn text(value: &'static str) -> Option<Bytes> {
    Some(Bytes::from(value))
}

async fn next_delivery(client: &Client) -> Result<(Consumer, Delivery)> {
    let mut consumer = client.consumer(QUEUE).start().await?;
    let next = tokio::time::timeout(TIMEOUT, consumer.next()).await?;
    Ok((consumer, next.context("the consumer ended")??))
}

#[tokio::test(flavor = "multi_thread")]
async fn properties_cross_protocols_in_both_directions() -> Result<()> {
    let mut cluster = start().await?;
    let (_, follower) = declare(&mut cluster, QUEUE).await?;
    let mut amqp = connect(&mut cluster, follower).await?;
    let native = Client::connect(cluster.addresses()).await?;

    let message = Message::new("native").with_priority(7)?.with_ttl(Duration::from_mins(10))?;
    let message = message.with_header("region", "eu")?.with_header("reply-to", "answers")?;
    let producer = native.producer().to_queue(QUEUE).start().await?;
    producer.send_and_confirm(message.with_header("correlation-id", "42")?).await?;
    let received = amqp.get(QUEUE).await?.context("the queue is empty")?;
    let properties = received.properties()?;
    assert_eq!(received.body, "native");
    assert_eq!((properties.priority, properties.expiration), (Some(7), text("600000")));
    assert_eq!((properties.reply_to, properties.correlation_id), (text("answers"), text("42")));
    assert_eq!(properties.headers.unwrap_or_default().get("region"), Some(&Field::text("eu")));

    let headers = Table::from_iter([("region", Field::text("us")), ("attempt", Field::I16(3))]);
    let sent = BasicProperties {
        headers: Some(headers),
        content_type: text("text/plain"),
        reply_to: text("answers"),
        correlation_id: text("43"),
        priority: Some(5),
        timestamp: Some(1_700_000_000),
        ..BasicProperties::default()
    };
    amqp.publish_confirmed(&Route::to_queue(QUEUE), &sent, b"amqp").await?;
    let (consumer, delivery) = next_delivery(&native).await?;
    let headers = delivery.headers()?.0;
    assert_eq!(delivery.body(), "amqp");
    assert_eq!(headers["attempt"], HeaderValue::UInt(3));
    for (name, value) in [("region", "us"), ("reply-to", "answers"), ("correlation-id", "43")] {
        assert_eq!(headers[name], HeaderValue::Text(value.to_owned()), "{name}");
    }

    // A requeue by a native consumer keeps the exact AMQP types.
    delivery.requeue().await?;
    consumer.close().await;
    amqp.consume(QUEUE, 1).await?;
    let mut returned = amqp.expect_message().await?.properties()?;
    returned.headers.as_mut().and_then(|headers| headers.remove("x-delivery-count"));
    assert_eq!(returned, sent);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_replies_cross_protocols_and_brokers() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let native = Client::connect([cluster.broker(leader).address()]).await?;
    let endpoint = cluster.broker(follower).amqp_endpoint();
    let mut amqp = Connection::open(&endpoint).await?;

    amqp.consume_without_acks("amq.rabbitmq.reply-to").await?;
    let request = BasicProperties {
        reply_to: text("amq.rabbitmq.reply-to"),
        correlation_id: text("7"),
        ..BasicProperties::default()
    };
    amqp.publish(&Route::to_queue(QUEUE), &request, b"ping");
    amqp.transport().flush().await?;
    let (consumer, request) = next_delivery(&native).await?;
    request.reply("pong").await?;
    request.ack().await?;
    consumer.close().await;
    let reply = amqp.expect_message().await?;
    assert_eq!((reply.properties()?.correlation_id, reply.body), (text("7"), "pong".into()));

    amqp.consume_without_acks(QUEUE).await?;
    let respond = async {
        let BasicProperties { reply_to, correlation_id, .. } =
            amqp.expect_message().await?.properties()?;
        let route = Route::to_queue(std::str::from_utf8(&reply_to.context("no reply-to")?)?);
        amqp.publish(&route, &BasicProperties { correlation_id, ..Default::default() }, b"pong");
        amqp.transport().flush().await
    };
    let (reply, responded) = tokio::join!(native.request(QUEUE, "ping", TIMEOUT), respond);
    responded?;
    assert_eq!(reply?.body(), "pong");
    Ok(())
}
