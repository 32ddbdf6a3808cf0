//! Handles the orders of `order_service` until Ctrl-C, with a unit test and an integration test.
//!
//! `bellwether dev -- cargo test -p bellwether-client --example order_worker -- --include-ignored`

use std::error::Error;

use bellwether_client::{Client, Delivery, Verdict};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    run(Client::from_env().await?, |line| println!("{line}"), tokio::signal::ctrl_c()).await
}

pub async fn run(
    client: Client,
    ship: impl Fn(String),
    stop: impl Future + Send,
) -> Result<(), Box<dyn Error>> {
    client.declare("orders").await?;
    let consumer = client.consumer("orders").start().await?;
    consumer.worker().until(stop).run(async |order| handle(&order, &ship)).await?;
    Ok(client.close().await?)
}

fn handle(order: &Delivery, ship: impl Fn(String)) -> Verdict {
    let Ok(item) = std::str::from_utf8(order.body()) else { return Verdict::Reject };
    match order.text_header("traceparent") {
        Some(parent) => ship(format!("{item:?} in trace {parent:?}")),
        None => ship(format!("{item:?}")),
    }
    Verdict::Ack
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_that_is_not_text_is_rejected() {
        let (order, _) = Delivery::mock(vec![0xff]);
        assert_eq!(handle(&order, |line| panic!("shipped {line}")), Verdict::Reject);
    }

    #[tokio::test]
    #[ignore = "needs `bellwether dev`"]
    async fn published_order_is_shipped() -> Result<(), Box<dyn Error>> {
        let client = Client::from_env().await?;
        client.declare("orders").await?;
        client.producer().to_queue("orders").start().await?.send_and_confirm("apples").await?;
        let (ship, mut shipped) = tokio::sync::mpsc::channel(16);
        let first = async { assert_eq!(shipped.recv().await.unwrap(), r#""apples""#) };
        run(client, |line| ship.try_send(line).unwrap(), first).await
    }
}
