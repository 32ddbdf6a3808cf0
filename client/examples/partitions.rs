//! Publishes to a partitioned stream by key, and reads it as a member of a group.
//!
//! Start `bellwether dev`, then run `cargo run -p bellwether-client --example partitions`.

use std::error::Error;
use std::io::Write;

use bellwether_client::{Client, StreamOptions, StreamPosition};

/// Writes what happens to `out`.
pub async fn run(client: &Client, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    client.declare_partitioned_stream("invoices", 3, StreamOptions::default()).await?;
    let producer = client.producer().start_partitioned("invoices").await?;
    for event in ["created", "paid"] {
        producer.send("customer-7", event).await?.await?;
    }

    // Further processes with this cursor would each get a share of the partitions.
    let billing = client.reader("invoices").from(StreamPosition::First).cursor("billing");
    let mut reader = billing.start_partitioned().await?;
    for _ in 0..2 {
        let message = reader.next().await?;
        writeln!(out, "billing: {}", String::from_utf8_lossy(message.body()))?;
        reader.ack(&message);
    }
    Ok(reader.close().await?)
}

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(["127.0.0.1:7400"]).await?;
    run(&client, &mut std::io::stdout()).await?;
    Ok(client.close().await?)
}
