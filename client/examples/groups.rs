//! Processes the events of two orders. Each order's events arrive in order, even after a failure.
//!
//! Start `bellwether dev`, then run `cargo run -p bellwether-client --example groups`.

use std::error::Error;
use std::io::Write;

use bellwether_client::{Client, GroupBy, Message, QueueOptions};

/// Writes what happens to `out`.
pub async fn run(client: &Client, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let by_order = GroupBy::Header("order".to_owned());
    client.declare_grouped("order-events", &by_order, QueueOptions::default()).await?;
    let producer = client.producer().to_queue("order-events").start().await?;
    for (order, event) in [("17", "paid"), ("17", "shipped"), ("18", "paid")] {
        let message = Message::new(format!("order {order} {event}")).with_header("order", order)?;
        producer.send_and_confirm(message).await?;
    }

    // Start as many of these as you like. None gets an event while an earlier one is unsettled.
    let mut consumer = client.consumer("order-events").start().await?;
    for attempt in 0..4 {
        let delivery = consumer.next().await.ok_or("the consumer was closed")??;
        let event = String::from_utf8_lossy(delivery.body()).into_owned();
        if attempt == 0 {
            writeln!(out, "{event}: failed")?;
            delivery.requeue().await?;
        } else {
            writeln!(out, "{event}")?;
            delivery.ack().await?;
        }
    }
    Ok(())
}

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(["127.0.0.1:7400"]).await?;
    run(&client, &mut std::io::stdout()).await?;
    Ok(client.close().await?)
}
