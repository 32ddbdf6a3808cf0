//! Writes events to a stream, and reads them twice: with a cursor that survives its reader, and
//! again from the start.
//!
//! Start `bellwether dev`, then run `cargo run -p bellwether-client --example stream`.

use std::error::Error;
use std::io::Write;
use std::time::Duration;

use bellwether_client::{Client, StreamOptions, StreamPosition};

/// Writes what happens to `out`.
pub async fn run(client: &Client, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let week = Duration::from_hours(7 * 24);
    client.declare_stream("events", StreamOptions::default().max_age(week)).await?;
    let producer = client.producer().to_queue("events").start().await?;
    for event in ["created", "paid"] {
        producer.send_and_confirm(event).await?;
    }

    // The second reader of the cursor starts after what the first has acknowledged.
    for _ in 0..2 {
        let billing = client.reader("events").from(StreamPosition::First).cursor("billing");
        let mut reader = billing.start().await?;
        let message = reader.next().await?;
        writeln!(out, "billing: {}", String::from_utf8_lossy(message.body()))?;
        reader.ack(&message);
        reader.close().await?;
    }

    // Reading has removed nothing.
    let mut replay = client.reader("events").from(StreamPosition::First).start().await?;
    writeln!(out, "replay: {}", String::from_utf8_lossy(replay.next().await?.body()))?;
    Ok(())
}

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(["127.0.0.1:7400"]).await?;
    run(&client, &mut std::io::stdout()).await?;
    Ok(client.close().await?)
}
