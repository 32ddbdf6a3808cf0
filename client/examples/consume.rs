//! Prints and acknowledges the messages of a queue, through failovers, until Ctrl-C.
//!
//! `cargo run -p bellwether-client --example consume -- 127.0.0.1:7400 orders`

use bellwether_client::{Client, Verdict};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [brokers, queue] = &arguments[..] else {
        return Err("usage: consume HOST:PORT,… QUEUE".into());
    };
    let client = Client::connect(brokers.split(',')).await?;
    let consumer = client.consumer(queue).start().await?;
    let summary = consumer
        .worker()
        .until(tokio::signal::ctrl_c())
        .on_settle_error(|offset, error| eprintln!("message {offset} may come again: {error}"))
        .run(async |delivery| {
            let again = if delivery.redelivered() { " (perhaps seen before)" } else { "" };
            let body = String::from_utf8_lossy(delivery.body());
            println!("{}{again}: {body}", delivery.offset());
            Verdict::Ack
        })
        .await?;
    eprintln!("acknowledged {} messages", summary.acked);
    Ok(client.close().await?)
}
