//! The load: each broker leads one queue, which has a native producer, an AMQP producer and a
//! consumer. The clients are given only the addresses of the healthy brokers.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bellwether_client::{Client, Consumer, Producer};
use bellwether_integration_tests::amqp::{self, Publisher, Route};
use bellwether_integration_tests::cluster::{Cluster, HEALED_WITHIN};
use bellwether_integration_tests::eventually::eventually;
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::impact::Confirm;

const QUEUES: [&str; 3] = ["trial-1", "trial-2", "trial-3"];
/// A producer sends this many messages, waits for their confirms, and repeats that without a pause.
const BATCH: usize = 10;
const BODY: &[u8] = &[b'x'; 1_024];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Native,
    Amqp,
}

impl Protocol {
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Native => "native",
            Protocol::Amqp => "AMQP",
        }
    }
}

/// The confirmed batches of one producer.
pub struct History {
    pub protocol: Protocol,
    pub confirms: Vec<Confirm>,
}

pub struct Clients {
    client: Client,
    begun: Instant,
    stop: CancellationToken,
    producers: JoinSet<Result<History>>,
    consumers: JoinSet<Result<()>>,
}

impl Clients {
    pub async fn start(cluster: &mut Cluster, victim: u32) -> Result<Clients> {
        let healthy = cluster.brokers().iter().filter(|broker| broker.id() != victim);
        let (addresses, endpoints): (Vec<_>, Vec<_>) =
            healthy.map(|broker| (broker.address(), broker.amqp_endpoint())).unzip();
        let client = Client::connect(&addresses).await?;
        let mut leaders = Vec::new();
        for queue in QUEUES {
            client.declare(queue).await?;
            cluster.whole(&[queue]).await?;
            leaders.push(cluster.leader_of(queue).await?);
        }
        ensure!(leaders.contains(&victim), "broker {victim} leads no queue: {leaders:?}");
        let (begun, stop) = (Instant::now(), CancellationToken::new());
        let (mut producers, mut consumers) = (JoinSet::new(), JoinSet::new());
        for (queue, endpoint) in QUEUES.into_iter().zip(endpoints.iter().cycle()) {
            consumers.spawn(consume(client.consumer(queue).start().await?));
            let native = Client::connect(&addresses).await?.producer().to_queue(queue);
            let amqp = Publisher::open(endpoint, BATCH).await?;
            for sender in
                [Sender::Native(native.start().await?), Sender::Amqp(amqp, Route::to_queue(queue))]
            {
                producers.spawn(sender.run(begun, stop.clone()));
            }
        }
        Ok(Clients { client, begun, stop, producers, consumers })
    }

    /// The time on the scale of [`Confirm::at`].
    pub fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Stops the producers, and checks that as many messages are stored and acked as were confirmed.
    pub async fn finish(mut self) -> Result<Vec<History>> {
        self.stop.cancel();
        let ended = tokio::time::timeout(HEALED_WITHIN, self.producers.join_all()).await?;
        let histories = ended.into_iter().collect::<Result<Vec<_>>>()?;
        let confirmed = histories.iter().map(|it| (it.confirms.len() * BATCH) as u64).sum::<u64>();
        let drained = eventually("the queues to drain", HEALED_WITHIN, async || {
            let (mut stored, mut acked) = (0, 0);
            for queue in QUEUES {
                let counts = self.client.describe(queue).await?.counts;
                stored += counts.enqueued;
                acked += counts.settled;
            }
            ensure!(
                [stored, acked] == [confirmed; 2],
                "{confirmed} confirmed, {stored} stored, {acked} acked"
            );
            Ok(())
        })
        .await;
        if let Some(consumer) = self.consumers.try_join_next() {
            consumer??;
        }
        drained.map(|()| histories)
    }
}

async fn consume(mut consumer: Consumer) -> Result<()> {
    while let Some(delivery) = consumer.next().await {
        // If the ack fails, the message is redelivered.
        drop(delivery?.ack());
    }
    Ok(())
}

enum Sender {
    Native(Producer),
    Amqp(Publisher, Route),
}

impl Sender {
    async fn run(self, begun: Instant, stop: CancellationToken) -> Result<History> {
        let mut confirms = Vec::new();
        while !stop.is_cancelled() {
            let sent = Instant::now();
            self.publish_batch().await?;
            confirms.push(Confirm { at: begun.elapsed(), took: sent.elapsed() });
        }
        let protocol = match self {
            Sender::Native(_) => Protocol::Native,
            Sender::Amqp(..) => Protocol::Amqp,
        };
        Ok(History { protocol, confirms })
    }

    async fn publish_batch(&self) -> Result<()> {
        let bodies = std::iter::repeat_n(Bytes::from_static(BODY), BATCH);
        match self {
            Sender::Native(producer) => {
                let receipts = try_join_all(bodies.map(|body| producer.send(body))).await?;
                try_join_all(receipts).await?;
            }
            Sender::Amqp(publisher, route) => {
                let pending = try_join_all(bodies.map(|body| publisher.send(route, body))).await?;
                let outcomes = join_all(pending).await;
                ensure!(
                    outcomes == [amqp::Confirm::Ack; BATCH],
                    "AMQP publishes failed: {outcomes:?}"
                );
            }
        }
        Ok(())
    }
}
