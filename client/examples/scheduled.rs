//! Schedules three reminders, cancels one, and receives the others when they are due.
//!
//! Start `bellwether dev`, then run `cargo run -p bellwether-client --example scheduled`.

use std::error::Error;
use std::io::Write;
use std::time::Duration;

use bellwether_client::{Client, Message, MessageProperties, Selection};

/// Writes what happens to `out`.
pub async fn run(client: &Client, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    client.declare("appointments").await?;
    let producer = client.producer().to_queue("appointments").start().await?;
    for (name, seconds) in [("dentist", 3), ("haircut", 3_600), ("tea", 1)] {
        let mut properties = MessageProperties::default();
        properties.message_id = Some(name.to_owned());
        let message = Message::new(name).with_properties(&properties)?;
        // The confirm comes at once: the message is stored on every in-sync replica.
        producer.send_and_confirm(message.with_delay(Duration::from_secs(seconds))?).await?;
    }

    let haircut = Selection::MessageId("haircut".to_owned());
    writeln!(out, "cancelled {}", client.cancel_scheduled("appointments", &haircut).await?)?;

    let mut consumer = client.consumer("appointments").start().await?;
    for _ in 0..2 {
        let delivery = consumer.next().await.ok_or("the consumer was closed")??;
        writeln!(out, "{}", String::from_utf8_lossy(delivery.body()))?;
        delivery.ack().await?;
    }
    Ok(())
}

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(["127.0.0.1:7400"]).await?;
    run(&client, &mut std::io::stdout()).await?;
    Ok(client.close().await?)
}
