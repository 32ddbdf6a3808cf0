//! Operators' requests to drain or retire a broker. The controller acts on the stored requests.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, Path, ReadError, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{DrainRecord, UnknownFields};
use bellwether_protocol::client::Drain;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use tokio::time::Instant;

use super::Declarations;
use super::queues::{create, raced};
use super::writes::Decision;
use crate::cache::refresh::REQUEST_TIMEOUT;

impl Declarations {
    /// Stores or cancels a drain request for a broker. `retire` removes the broker permanently.
    ///
    /// A broker that is known only by its drain record is accepted in two cases, so that the
    /// request can be retried: retiring it again, and cancelling the drain.
    ///
    /// # Errors
    /// There is no such broker, or the coordinator is unreachable.
    pub async fn drain(
        &self,
        broker: BrokerId,
        drain: Option<Drain>,
        retire: bool,
    ) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = paths::drained(broker);
        if let Some(text) = self.unknown_broker(broker, retire) {
            let written = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                async move {
                    session.sync().await?;
                    let document = session.read(&path).await?;
                    Ok(document.map(|document| DrainRecord::parse(&document.bytes).ok()))
                }
            };
            let written = self.catalog.read_with_retry(deadline, written).await?;
            let again = match drain {
                None => written.is_some(),
                Some(_) => retire && written.flatten().is_some_and(|record| record.retired),
            };
            if !again {
                return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
            }
        }
        let next = |session: Arc<dyn Coordinator>| {
            let path = path.clone();
            async move {
                // Another broker may have just written the opposite request.
                session.sync().await?;
                let present = session.read(&path).await?;
                let Some(write) = drain_write(&path, present.as_ref(), drain, retire) else {
                    return Ok(None);
                };
                let mut writes = vec![write];
                let record = present.and_then(|document| DrainRecord::parse(&document.bytes).ok());
                if !retire && record.is_some_and(|record| record.retired) {
                    writes.extend(reinstatement_writes(&*session, broker).await?);
                }
                Ok(Some(writes))
            }
        };
        while let Some(writes) = self.catalog.read_with_retry(deadline, next).await? {
            let done = |session: Arc<dyn Coordinator>| {
                let next = next(session);
                async move { Ok(next.await?.is_none()) }
            };
            if self.writer.decide(writes, deadline, done).await? == Decision::Done {
                tracing::info!(
                    broker = broker.0,
                    ?drain,
                    retire,
                    "an operator changed a broker's drain state"
                );
                // Succeed even past the deadline: "not done" would be false (G11).
                break;
            }
            if Instant::now() >= deadline {
                return Err(raced());
            }
        }
        self.catalog.refresh_paths(vec![path], deadline).await;
        Ok(())
    }

    /// An error message if the broker is neither live nor referenced by any metadata.
    fn unknown_broker(&self, broker: BrokerId, retire: bool) -> Option<String> {
        let tree = self.catalog.tree();
        let known = tree.broker_by_id(broker).is_some()
            // It counts toward the majority for the cluster time, until it is retired.
            || retire && tree.joined.contains(&broker) && !tree.retired.contains(&broker)
            || tree.absent().contains(&broker)
            || tree.pending_tombstone_acks().iter().any(|(waited, _)| *waited == broker);
        if known {
            return None;
        }
        let mut live: Vec<u32> =
            tree.brokers.keys().map(|incarnation| incarnation.broker.0).collect();
        live.sort_unstable();
        let live: Vec<String> = live.iter().map(ToString::to_string).collect();
        Some(format!(
            "there is no broker {broker}: it is not live, holds no replicas, and is neither drained \
             nor retired; live brokers: {}",
            live.join(", ")
        ))
    }
}

/// Writes that leave a permanent trace of a broker whose retirement is cancelled. Its store record
/// may be gone, and a broker that finds no trace of itself assumes that the state was lost.
async fn reinstatement_writes(
    session: &dyn Coordinator,
    broker: BrokerId,
) -> Result<Vec<Write>, ReadError> {
    let mut writes = Vec::new();
    for path in [paths::all_reinstated(), paths::reinstated(broker)] {
        if session.read(&path).await?.is_none() {
            writes.push(Write::Create { path, bytes: bytes::Bytes::new(), ephemeral: false });
        }
    }
    Ok(writes)
}

/// The write that brings the drain record to the requested state, or `None` if it already matches.
fn drain_write(
    path: &Path,
    present: Option<&Document>,
    drain: Option<Drain>,
    retired: bool,
) -> Option<Write> {
    let record = present.and_then(|document| DrainRecord::parse(&document.bytes).ok());
    match (present, drain) {
        (None, None) => None,
        (Some(_), Some(wanted))
            if record.as_ref().is_some_and(|now| (now.drain, now.retired) == (wanted, retired)) =>
        {
            None
        }
        (Some(document), None) => {
            Some(Write::Delete { path: path.clone(), version: Some(document.version) })
        }
        (None, Some(drain)) => {
            let bytes = DrainRecord { drain, retired, unknown: UnknownFields::new() }.to_bytes();
            Some(create(path, bytes))
        }
        (Some(document), Some(drain)) => {
            let unknown = record.map_or_else(UnknownFields::new, |record| record.unknown);
            let bytes = DrainRecord { drain, retired, unknown }.to_bytes();
            Some(Write::Set { path: path.clone(), bytes, version: document.version })
        }
    }
}
