//! QoS 1 from one publisher to many subscribers. The publisher stays at most a window ahead of the
//! slowest subscriber, so no system builds a backlog or drops a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bellwether_bench::load::task_group::TaskGroup;
use bellwether_integration_tests::mqtt::{Ack, Connection, Packet};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use super::client::{self, CONNECTING_MAX, RECEIVE_MAXIMUM};
use super::rate::{Rate, drain};
use super::servers::Servers;

const TOPIC: &str = "fan-out/news";
const WINDOW: usize = RECEIVE_MAXIMUM as usize;
/// RabbitMQ's other nodes may apply a subscription after its SUBACK.
const PROPAGATION: Duration = Duration::from_millis(500);

struct Progress {
    subscribers: usize,
    sent: AtomicU64,
    delivered: AtomicU64,
    /// The deliveries of the messages in each slot of the window.
    slots: [AtomicUsize; WINDOW],
    /// A permit for each free slot. Closing it stops the publisher.
    free: Semaphore,
}

pub async fn run(
    servers: &Servers,
    subscribers: usize,
    is_persistent: bool,
    sample: Duration,
) -> Result<Rate> {
    let progress = Arc::new(Progress {
        subscribers,
        sent: AtomicU64::new(0),
        delivered: AtomicU64::new(0),
        slots: std::array::from_fn(|_| AtomicUsize::new(0)),
        free: Semaphore::new(WINDOW),
    });
    let subscribe = |number| async move {
        let endpoint = servers.endpoint(number);
        let mut connection = client::connect(endpoint, "reader", number, is_persistent).await?;
        connection.subscribe(TOPIC, 1).await?;
        anyhow::Ok(connection)
    };
    let mut clients = TaskGroup::of("client");
    let mut ready = stream::iter(0..subscribers).map(subscribe).buffer_unordered(CONNECTING_MAX);
    while let Some(connection) = ready.try_next().await? {
        clients.start(receive(connection, Arc::clone(&progress)));
    }
    tokio::time::sleep(PROPAGATION).await;
    let publisher = client::connect(servers.endpoint(0), "writer", 0, false).await?;
    clients.start(publish(publisher, Arc::clone(&progress)));
    let measure = async {
        let kind = if is_persistent { "persistent" } else { "clean" };
        let load = format!("one publisher to {subscribers} {kind} sessions");
        let rate = Rate::measure(load, servers, &progress.delivered, sample).await?;
        progress.free.close();
        let sent = progress.sent.load(Ordering::Relaxed);
        drain(&progress.delivered, sent * subscribers as u64).await?;
        anyhow::Ok(rate)
    };
    tokio::select! {
        rate = measure => rate,
        error = clients.ends_early() => Err(error),
    }
}

async fn publish(mut connection: Connection, progress: Arc<Progress>) -> Result<()> {
    let mut unacknowledged = 0;
    loop {
        tokio::select! {
            biased;
            Ok(slot) = progress.free.acquire(), if unacknowledged < WINDOW => {
                slot.forget();
                client::send(&mut connection, TOPIC, progress.sent.fetch_add(1, Ordering::Relaxed));
                unacknowledged += 1;
            }
            packet = connection.packet() => match packet? {
                Packet::Ack { step: Ack::Puback, reason: 0, .. } => unacknowledged -= 1,
                other => bail!("the publisher received {other:?}"),
            },
        }
    }
}

/// Sends the PUBACKs for all the messages of one read in one write.
async fn receive(mut connection: Connection, progress: Arc<Progress>) -> Result<()> {
    let mut expected = 0;
    loop {
        let message = match connection.packet().await? {
            Packet::Publish(message) if message.qos == 1 => message,
            other => bail!("a subscriber received {other:?}"),
        };
        let number = client::number_of(&message)?;
        ensure!(number == expected, "expected message {expected}, received {number}");
        expected += 1;
        connection.send_ack(Ack::Puback, message.id);
        progress.delivered.fetch_add(1, Ordering::Relaxed);
        let copies = progress.slots[number as usize % WINDOW].fetch_add(1, Ordering::Relaxed) + 1;
        if copies.is_multiple_of(progress.subscribers) {
            progress.free.add_permits(1);
        }
    }
}
