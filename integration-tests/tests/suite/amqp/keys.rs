//! Messages with different routing keys share frames and log records. Every consumer must still see
//! each message's own key.

use std::ops::Range;

use anyhow::{Context, Result};
use bellwether_amqp::{Field, Method, Table};
use bellwether_client::{Client, Consumer, Delivery, HeaderValue, Message, Producer};
use bellwether_integration_tests::amqp::{Confirm, Connection, PendingConfirm, Publisher, Route};

use super::{TIMEOUT, connect, start};

/// The messages of each producer.
const MESSAGES: u32 = 1_000;

fn key(number: u32) -> String {
    format!("order.{}", number / 2 % 7)
}

/// Checks that the deliveries, as routing key and body, hold each producer's messages in order.
#[track_caller]
fn assert_all_have_their_keys(seen: &[(String, String)]) {
    for producer in ["native", "amqp"] {
        let own = seen.iter().filter(|(_, body)| body.starts_with(producer));
        let sent = (0..MESSAGES).map(|number| (key(number), format!("{producer} {number}")));
        assert_eq!(own.cloned().collect::<Vec<_>>(), sent.collect::<Vec<_>>());
    }
}

/// `events` routes to `orders` and `copies`. The dead letters of `orders` go to `dead`.
async fn declare_topology(amqp: &mut Connection) -> Result<()> {
    amqp.declare_exchange("events", "topic").await?;
    amqp.declare_exchange("lost", "topic").await?;
    let dead_letters = Table::from_iter([("x-dead-letter-exchange", Field::text("lost"))]);
    for (exchange, queue, arguments) in [
        ("events", "orders", dead_letters),
        ("events", "copies", Table::default()),
        ("lost", "dead", Table::default()),
    ] {
        amqp.declare_queue(queue, arguments).await?;
        amqp.bind(exchange, queue, "order.*").await?;
    }
    Ok(())
}

async fn send(
    native: &Producer,
    amqp: &Publisher,
    numbers: Range<u32>,
) -> Result<Vec<PendingConfirm>> {
    let mut confirms = Vec::new();
    for number in numbers {
        let message = Message::new(format!("native {number}")).with_key(key(number))?;
        // `Producer::flush` reports the outcome.
        drop(native.send(message).await?);
        let route = Route::new("events", &key(number));
        confirms.push(amqp.send(&route, format!("amqp {number}").into()).await?);
    }
    Ok(confirms)
}

async fn receive_all(consumer: &mut Consumer) -> Result<Vec<Delivery>> {
    let mut deliveries = Vec::new();
    for _ in 0..2 * MESSAGES {
        let next = tokio::time::timeout(TIMEOUT, consumer.next()).await?;
        deliveries.push(next.context("the consumer ended")??);
    }
    let describe = |one: &Delivery| {
        (one.routing_key().to_owned(), String::from_utf8_lossy(one.body()).into_owned())
    };
    assert_all_have_their_keys(&deliveries.iter().map(describe).collect::<Vec<_>>());
    Ok(deliveries)
}

async fn receive_all_over_amqp(amqp: &mut Connection, queue: &str) -> Result<()> {
    amqp.consume_without_acks(queue).await?;
    let mut seen = Vec::new();
    for _ in 0..2 * MESSAGES {
        let message = amqp.expect_message().await?;
        let Method::BasicDeliver { routing_key, .. } = &message.method else {
            panic!("{message:?}")
        };
        seen.push((routing_key.clone(), String::from_utf8(message.body.to_vec())?));
    }
    assert_all_have_their_keys(&seen);
    Ok(())
}

fn assert_death_names_its_key(letter: &Delivery) -> Result<()> {
    let headers = letter.headers()?;
    let HeaderValue::List(deaths) = &headers.0["x-death"] else { panic!("{headers:?}") };
    let HeaderValue::Map(death) = &deaths[0] else { panic!("{deaths:?}") };
    let key = HeaderValue::Text(letter.routing_key().to_owned());
    assert_eq!(death["routing-keys"], HeaderValue::List(vec![key]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_message_keeps_its_key_across_a_failover_and_dead_lettering() -> Result<()> {
    let mut cluster = start().await?;
    declare_topology(&mut connect(&mut cluster, 1).await?).await?;
    cluster.whole(&["orders", "copies", "dead"]).await?;
    let leader = cluster.leader_of("orders").await?;
    let follower = leader % 3 + 1;
    let client = Client::connect([cluster.broker(follower).address()]).await?;
    let native = client.producer().exchange("events").named("shop", 1).start().await?;
    let amqp = Publisher::open(&cluster.broker(follower).amqp_endpoint(), 1_000).await?;

    let mut confirms = send(&native, &amqp, 0..300).await?;
    native.flush().await?;
    confirms.extend(send(&native, &amqp, 300..700).await?);
    cluster.broker(leader).kill()?;
    confirms.extend(send(&native, &amqp, 700..MESSAGES).await?);
    native.flush().await?;
    for confirm in confirms {
        assert_eq!(tokio::time::timeout(TIMEOUT, confirm).await?, Confirm::Ack);
    }

    receive_all_over_amqp(&mut connect(&mut cluster, follower).await?, "copies").await?;
    let mut orders = client.consumer("orders").prefetch(2 * MESSAGES).start().await?;
    let rejects: Vec<_> =
        receive_all(&mut orders).await?.into_iter().map(Delivery::reject).collect();
    for reject in rejects {
        reject.await?;
    }
    let mut dead = client.consumer("dead").prefetch(2 * MESSAGES).start().await?;
    receive_all(&mut dead).await?.iter().try_for_each(assert_death_names_its_key)?;
    assert_eq!(cluster.crashes()?, []);
    Ok(())
}
