//! Finalizing an upgrade. An upgrade alone leaves the metadata format of the previous release, so
//! that a downgrade stays possible. Finalizing raises the format, which keeps that release out and
//! enables the new features.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{ClusterRecord, FORMAT};
use bellwether_protocol::client::Response;
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use tokio::time::Instant;
use tracing::info;

use super::Declarations;
use super::exchanges::{RACES_MAX, unreadable};
use super::queues::raced;
use super::writes::Decision;
use crate::cache::refresh::REQUEST_TIMEOUT;

impl Declarations {
    /// Raises the metadata format to the newest one that this version supports. Idempotent.
    ///
    /// # Errors
    /// A live broker is not upgraded, or the coordinator is unreachable.
    pub async fn finalize_upgrade(&self) -> Result<Response, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        // The step cannot be undone, so a stale list of brokers must not decide it.
        self.check_all_upgraded(deadline).await?;
        let previous = self.catalog.tree().format.current();
        let raised = async {
            self.raise_format(deadline).await?;
            // A broker may have joined just before.
            self.check_all_upgraded(deadline).await
        };
        // This can fail after the format was raised (G11).
        raised.await.map_err(|error| ErrorBody { outcome: Outcome::Unknown, ..error })?;
        Ok(Response::UpgradeFinalized { previous, format: FORMAT.max(previous) })
    }

    async fn check_all_upgraded(&self, deadline: Instant) -> Result<(), ErrorBody> {
        self.catalog.catch_up(deadline).await?;
        let live = self.catalog.live_brokers();
        let Some(old) = live.iter().find(|record| !record.is_upgraded()) else { return Ok(()) };
        let text = format!(
            "broker {} runs version {}, which does not support metadata format {FORMAT}; upgrade \
             all brokers first",
            old.incarnation.broker, old.version
        );
        Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
    }

    /// Writes the format to the cluster record, which every release checks before it joins.
    async fn raise_format(&self, deadline: Instant) -> Result<(), ErrorBody> {
        for _ in 0..RACES_MAX {
            let path = paths::cluster();
            let Some(document) = self.writer.read_document(&path, deadline).await? else {
                let text = "the coordinator has no cluster record; it may have been restored \
                            empty. Restart the brokers and run `bellwether cluster rebuild`";
                return Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text));
            };
            let read = |document: &Document| ClusterRecord::parse(&document.bytes);
            let record = read(&document).map_err(|error| unreadable(&error))?;
            if record.format >= FORMAT {
                return Ok(());
            }
            let bytes = ClusterRecord { format: FORMAT, ..record }.to_bytes();
            let writes = vec![Write::Set { path, bytes, version: document.version }];
            let is_raised = |session: Arc<dyn Coordinator>| async move {
                let found = session.read(&paths::cluster()).await?;
                let found = found.and_then(|document| read(&document).ok());
                Ok(found.is_some_and(|record| record.format >= FORMAT))
            };
            if self.writer.decide(writes, deadline, is_raised).await? == Decision::Done {
                info!(format = FORMAT, "finalized the upgrade: a downgrade is no longer possible");
                return Ok(());
            }
        }
        Err(raced())
    }
}
