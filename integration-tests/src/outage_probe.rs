//! The outage probe: an AMQP publisher on each broker that measures the pauses of its confirms,
//! beside an application on each broker that keeps declaring and binding (guarantee G29).

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bellwether_amqp::{BasicProperties, Field, Table};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::debug;

use crate::amqp::{Connection, Endpoint, Route};
use crate::cluster::HEALED_WITHIN;
use crate::eventually::eventually;

/// A failure of ZooKeeper alone pauses the confirms of no serving broker for longer than this.
pub const PAUSE_MAX: Duration = Duration::from_secs(4);

/// The queue to which the probe publishes.
pub const QUEUE: &str = "outage-probe";

const EXCHANGE: &str = "amq.direct";
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);
const DECLARE_INTERVAL: Duration = Duration::from_millis(300);

/// Its clients run until it is dropped.
pub struct OutageProbe {
    publishers: Vec<Arc<Mutex<Publisher>>>,
    _clients: JoinSet<()>,
}

/// What the publisher on one broker has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub confirms: u64,
    /// The time in which the broker refuses connections does not count.
    pub longest_pause: Duration,
    /// Publishes that were nacked, or whose connection ended.
    pub failures: u64,
    /// Connections that the broker has refused.
    pub refusals: u64,
    /// The cycles of declaring, binding and deleting that the application on that broker completed.
    pub declarations: u64,
}

struct Publisher {
    reading: Reading,
    waiting_since: Instant,
}

impl OutageProbe {
    /// Declares the queue, and starts the clients of each broker.
    pub async fn start(endpoints: &[Endpoint]) -> Result<OutageProbe> {
        let mut connection = Connection::open(&endpoints[0]).await?;
        let limit: Table = [("x-max-length", Field::I64(100))].into_iter().collect();
        connection.declare_queue(QUEUE, limit).await?;
        connection.bind(EXCHANGE, QUEUE, QUEUE).await?;
        connection.close().await?;
        let (mut publishers, mut clients) = (Vec::new(), JoinSet::new());
        for endpoint in endpoints {
            let publisher =
                Publisher { reading: Reading::default(), waiting_since: Instant::now() };
            let publisher = Arc::new(Mutex::new(publisher));
            clients.spawn(keep_publishing(endpoint.clone(), Arc::clone(&publisher)));
            clients.spawn(keep_declaring(endpoint.clone(), Arc::clone(&publisher)));
            publishers.push(publisher);
        }
        Ok(OutageProbe { publishers, _clients: clients })
    }

    /// Waits until every broker has confirmed another publish and another cycle of declarations.
    pub async fn await_progress(&self) -> Result<()> {
        let before = self.readings();
        eventually("confirms and declarations on every broker", HEALED_WITHIN, async || {
            let now = self.readings();
            for (now, before) in now.iter().zip(&before) {
                ensure!(now.confirms > before.confirms, "{now:?}");
                ensure!(now.declarations > before.declarations, "{now:?}");
            }
            Ok(())
        })
        .await
    }

    /// One reading for each endpoint, which includes a pause that still lasts.
    #[must_use]
    pub fn readings(&self) -> Vec<Reading> {
        let read = |publisher: &Mutex<Publisher>| {
            let Publisher { reading, waiting_since } = *publisher.lock();
            Reading { longest_pause: reading.longest_pause.max(waiting_since.elapsed()), ..reading }
        };
        self.publishers.iter().map(|publisher| read(publisher)).collect()
    }
}

impl Publisher {
    fn end_pause(&mut self) {
        self.reading.longest_pause = self.reading.longest_pause.max(self.waiting_since.elapsed());
        self.waiting_since = Instant::now();
    }
}

async fn keep_publishing(endpoint: Endpoint, publisher: Arc<Mutex<Publisher>>) {
    loop {
        match Connection::open(&endpoint).await {
            Ok(connection) => {
                let Err(error) = publish(connection, &publisher).await;
                debug!(%error, "a publish of the outage probe failed");
                publisher.lock().reading.failures += 1;
            }
            Err(error) => {
                debug!(%error, "a broker refused the outage probe");
                let mut publisher = publisher.lock();
                publisher.end_pause();
                publisher.reading.refusals += 1;
            }
        }
        tokio::time::sleep(PUBLISH_INTERVAL).await;
    }
}

async fn publish(
    mut connection: Connection,
    publisher: &Mutex<Publisher>,
) -> Result<std::convert::Infallible> {
    connection.select_confirms().await?;
    let route = Route::new(EXCHANGE, QUEUE);
    loop {
        connection.publish_confirmed(&route, &BasicProperties::default(), b"probe").await?;
        {
            let mut publisher = publisher.lock();
            publisher.end_pause();
            publisher.reading.confirms += 1;
        }
        tokio::time::sleep(PUBLISH_INTERVAL).await;
    }
}

/// Declarations may fail while ZooKeeper does.
async fn keep_declaring(endpoint: Endpoint, publisher: Arc<Mutex<Publisher>>) {
    loop {
        match declare(&endpoint).await {
            Ok(()) => publisher.lock().reading.declarations += 1,
            Err(error) => debug!(%error, "a declaration of the outage probe failed"),
        }
        tokio::time::sleep(DECLARE_INTERVAL).await;
    }
}

/// Repeats an existing bind, and uses a reply queue with a new name.
async fn declare(endpoint: &Endpoint) -> Result<()> {
    let mut connection = Connection::open(endpoint).await?;
    connection.bind(EXCHANGE, QUEUE, QUEUE).await?;
    let name = format!("{QUEUE}-reply-{:x}", rand::random::<u64>());
    connection.declare_exclusive(&name).await?;
    connection.bind(EXCHANGE, &name, &name).await?;
    connection.delete_queue(&name).await?;
    connection.close().await
}

impl Reading {
    /// What is wrong if ZooKeeper alone has failed. Only a broker that `may_be_left_behind` may
    /// refuse its clients.
    #[must_use]
    pub fn fault(&self, may_be_left_behind: bool) -> Option<String> {
        if self.longest_pause > PAUSE_MAX {
            Some(format!("confirmed nothing for {:.1?}", self.longest_pause))
        } else if self.refusals > 0 && !may_be_left_behind {
            Some(format!("refused {} connections", self.refusals))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pause_is_a_fault_even_of_a_broker_that_may_be_left_behind() {
        let paused = |longest_pause| Reading { longest_pause, ..Reading::default() };
        assert_eq!(paused(PAUSE_MAX).fault(false), None);
        assert!(paused(PAUSE_MAX + Duration::from_millis(1)).fault(true).is_some());
    }

    #[test]
    fn only_a_broker_that_may_be_left_behind_may_refuse_clients() {
        let refused = Reading { refusals: 1, ..Reading::default() };
        assert_eq!(refused.fault(true), None);
        assert!(refused.fault(false).is_some());
    }
}
