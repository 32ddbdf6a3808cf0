//! A client that declares, binds and uses one exclusive queue per connection.
//!
//! A fault may take the queue away, and the client then sees an error. While the queue exists, it
//! must hold the message that was confirmed after `queue.bind-ok`.

use std::time::Duration;

use anyhow::Result;
use bellwether_amqp::BasicProperties;

use super::Client;
use crate::amqp::{Connection, Route};

const EXCHANGE: &str = "amq.direct";
const CYCLE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(mut client: Client) -> Result<()> {
    let stop = client.stop.clone();
    while let Some(ended) = stop.run_until_cancelled(cycle(&mut client)).await {
        if let Err(error) = ended {
            client.recorder.note(&format!("an exclusive AMQP queue failed: {error:#}"));
        }
        tokio::time::sleep(CYCLE_INTERVAL).await;
    }
    Ok(())
}

async fn cycle(client: &mut Client) -> Result<()> {
    let mut connection = Connection::open(&client.next_endpoint()).await?;
    connection.select_confirms().await?;
    let queue = connection.declare_exclusive("").await?.name;
    connection.bind(EXCHANGE, &queue, &queue).await?;
    let route = Route::new(EXCHANGE, &queue);
    connection.publish_confirmed(&route, &BasicProperties::default(), queue.as_bytes()).await?;
    match connection.get(&queue).await? {
        Some(message) if message.body == queue.as_bytes() => {}
        Some(message) => client.report("invented", &queue, format!("it held {:?}", message.body)),
        None => client.report("lost", &queue, "it is empty after a confirm".to_owned()),
    }
    // Every other connection ends without a close.
    if client.turn.is_multiple_of(2) { connection.close().await } else { Ok(()) }
}
