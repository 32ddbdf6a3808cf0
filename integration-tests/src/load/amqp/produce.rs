//! An AMQP producer with confirms.
//!
//! Each connection is a separate producer for the checker, because AMQP orders and deduplicates
//! nothing across connections. Messages that were unconfirmed when a connection ended are unknown,
//! and what follows has new identities. Every publish must therefore be stored at most once (G7).

mod v1_0;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::sync::mpsc;

use super::Client;
use crate::amqp::{Confirm, Endpoint, PendingConfirm, Publisher, Route};
use crate::checker::{MessageId, Outcome, QueueIndex};
use crate::load::ProducerSpec;
use crate::load::pace::Pace;
use crate::recorder::{AmqpFlow, Recorder};
use crate::stamp;

/// A producer moves to the next broker after this time, so that every broker's role is covered.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(30);
/// A publish that waits this long is stuck. No fault lasts as long.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_mins(2);

pub(super) async fn run(
    mut client: Client,
    spec: ProducerSpec,
    routes: Vec<QueueIndex>,
    flow: AmqpFlow,
) -> Result<()> {
    while !client.stop.is_cancelled() {
        let endpoint = client.next_endpoint();
        let connection = async {
            if client.is_v1_0 {
                v1_0::publish(&client, &endpoint, &spec, &routes, flow).await
            } else {
                publish(&client, &endpoint, &spec, &routes, flow).await
            }
        };
        match tokio::time::timeout(CONNECTION_LIFETIME + CONFIRM_TIMEOUT, connection).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => client.handle_failure(&spec.name, &error).await,
            Err(_) => {
                let what = format!("{} sent no confirm for {CONFIRM_TIMEOUT:?}", endpoint.address);
                client.report("stuck", &spec.name, what);
            }
        }
    }
    Ok(())
}

/// Publishes on one connection until it ends.
async fn publish(
    client: &Client,
    endpoint: &Endpoint,
    spec: &ProducerSpec,
    routes: &[QueueIndex],
    flow: AmqpFlow,
) -> Result<()> {
    let publisher = Publisher::open(endpoint, spec.window).await?;
    let recorder = &client.recorder;
    let producer = recorder.transient_producer(routes);
    recorder.note(&format!("p{} publishes over AMQP at {}", producer.0, endpoint.address));
    let (pending, confirms) = mpsc::channel(spec.window);
    let recording = tokio::spawn(record_confirms(Arc::clone(recorder), flow, confirms));
    let (route, mut pace) = (Route::new(&spec.exchange, &spec.key), Pace::new(spec.per_second));
    let opened = Instant::now();
    while !client.stop.is_cancelled() && opened.elapsed() < CONNECTION_LIFETIME {
        pace.next().await;
        let (message, sent) = (recorder.publish(producer), Instant::now());
        let varied =
            spec.varies_key.then(|| Route::new(&spec.exchange, &stamp::key(&spec.key, message)));
        match publisher
            .send(varied.as_ref().unwrap_or(&route), stamp::body(message, spec.bytes))
            .await
        {
            Ok(confirm) => pending.send((message, sent, confirm)).await?,
            Err(error) => {
                recorder.published(message, Outcome::NotDone, &error.to_string());
                break;
            }
        }
    }
    drop(pending);
    // A publish that was queued just as the connection ended resolves only with the publisher.
    let closed = publisher.close().await;
    recording.await?;
    closed.with_context(|| format!("p{}", producer.0))
}

async fn record_confirms(
    recorder: Arc<Recorder>,
    flow: AmqpFlow,
    mut confirms: mpsc::Receiver<(MessageId, Instant, PendingConfirm)>,
) {
    while let Some((message, sent, confirm)) = confirms.recv().await {
        match confirm.await {
            Confirm::Ack => recorder.amqp_confirmed(flow, message, sent.elapsed()),
            // AMQP has no answer for "unknown", so a nacked message may have been stored.
            Confirm::Nack => recorder.published(message, Outcome::Unknown, "basic.nack"),
            Confirm::Disconnected => recorder.published(message, Outcome::Unknown, "disconnected"),
        }
    }
}
