//! Feature gates: the first use of a feature checks that every live broker supports it, and raises
//! the cluster format, so that no broker without it can join.

mod amqp;
mod message_moves;
pub(crate) mod message_options;
mod upgrade;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bellwether_coordinator::coordinator::{Coordinator, Document, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{ClusterRecord, format_of};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use tokio::time::Instant;
use tracing::info;

use super::exchanges::{RACES_MAX, unreadable};
use super::queues::raced;
use super::writes::{Decision, Writer};
use crate::cache::Catalog;

/// Enables features, and remembers those that must keep working without the coordinator.
pub struct FeatureGates {
    catalog: Catalog,
    writer: Writer,
    /// Per-message TTLs are enabled: brokers that lack support can no longer join.
    ttls_allowed: AtomicBool,
    /// Likewise for scheduled messages.
    schedules_allowed: AtomicBool,
    /// Likewise for moving messages between queues.
    moves_allowed: AtomicBool,
    /// Likewise for AMQP and ephemeral queues.
    amqp_allowed: AtomicBool,
}

impl FeatureGates {
    pub(super) fn new(catalog: Catalog) -> FeatureGates {
        FeatureGates {
            writer: Writer::new(catalog.clone()),
            catalog,
            ttls_allowed: AtomicBool::new(false),
            schedules_allowed: AtomicBool::new(false),
            moves_allowed: AtomicBool::new(false),
            amqp_allowed: AtomicBool::new(false),
        }
    }

    /// Ensures that every live broker supports the feature level, and that older versions can no
    /// longer join. A broker that does not know an exchange type would confirm and drop its
    /// messages, and one that does not know a queue option would serve the queue incorrectly.
    pub async fn require_level(
        &self,
        feature_level: u32,
        what: &str,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        self.catalog.check_live_feature_level(feature_level, what)?;
        self.raise_cluster_format(feature_level, deadline).await?;
        // Catch up to see any broker that joined before the format was raised.
        self.catalog.catch_up(deadline).await?;
        self.catalog.check_live_feature_level(feature_level, what)
    }

    /// Raises the metadata format in the cluster record, which every version checks before it
    /// joins.
    async fn raise_cluster_format(
        &self,
        feature_level: u32,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let format = format_of(feature_level);
        for _ in 0..RACES_MAX {
            let path = paths::cluster();
            let Some(document) = self.writer.read_document(&path, deadline).await? else {
                let text = "the coordinator has no cluster record; it may have been restored \
                            empty. Restart the brokers and run `bellwether cluster rebuild`";
                return Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text));
            };
            let read = |document: &Document| ClusterRecord::parse(&document.bytes);
            let record = read(&document).map_err(|error| unreadable(&error))?;
            if record.format >= format {
                return Ok(());
            }
            let bytes = ClusterRecord { format, ..record }.to_bytes();
            let writes = vec![Write::Set { path, bytes, version: document.version }];
            let is_raised = |session: Arc<dyn Coordinator>| async move {
                let found = session.read(&paths::cluster()).await?;
                let found = found.and_then(|document| read(&document).ok());
                Ok(found.is_some_and(|record| record.format >= format))
            };
            if self.writer.decide(writes, deadline, is_raised).await? == Decision::Done {
                info!(
                    format,
                    "raised the cluster format: older broker versions can no longer join"
                );
                return Ok(());
            }
        }
        Err(raced())
    }
}
