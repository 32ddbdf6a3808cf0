//! Pausing a queue's deliveries. The pause is part of the queue's definition, so every leader obeys
//! it, and every broker can list it.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use tokio::time::Instant;

use super::Declarations;
use super::exchanges::unreadable;
use super::queues::RACES_MAX;
use super::writes::Decision;
use crate::cache::effective::is_internal;
use crate::cache::refresh::REQUEST_TIMEOUT;

impl Declarations {
    /// Pauses or resumes a queue, and returns once this broker has loaded the change.
    pub async fn set_paused(&self, queue: QueueId, paused: bool) -> Result<(), ErrorBody> {
        self.check_pausable(queue)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.store_paused(queue, paused, deadline).await?;
        if self.catalog.try_refresh_paths(vec![paths::queue(queue)], deadline).await {
            return Ok(());
        }
        let text = "the change is stored, but the queue's leader has not loaded it yet; try again";
        Err(ErrorBody::unknown(ErrorCode::CoordinatorUnavailable, text))
    }

    fn check_pausable(&self, queue: QueueId) -> Result<(), ErrorBody> {
        let kind = QueueKind::of(queue);
        let text = if kind.is_stream() {
            "a stream cannot be paused; stop its readers instead"
        } else if kind.is_ephemeral() || kind.is_reply() {
            "an exclusive queue cannot be paused; its connection can cancel the consumer instead"
        } else if self.catalog.effective_queue(queue).is_some_and(|found| is_internal(&found)) {
            "a delayed exchange's queue cannot be paused; pause the queues that it routes to"
        } else {
            return Ok(());
        };
        Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
    }

    /// Writes an unchanged value too, because only the version check proves that the read was
    /// current.
    async fn store_paused(
        &self,
        queue: QueueId,
        paused: bool,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let path = &paths::queue(queue);
        for _ in 0..RACES_MAX {
            let Some(document) = self.writer.read_document(path, deadline).await? else {
                let text = "the queue was deleted meanwhile";
                return Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text));
            };
            let stored =
                QueueDefinition::parse(&document.bytes).map_err(|error| unreadable(&error))?;
            let bytes = QueueDefinition { paused, ..stored }.to_bytes();
            let write = Write::Set { path: path.clone(), bytes, version: document.version };
            let is_stored = |session: Arc<dyn Coordinator>| async move {
                let Some(now) = session.read(path).await? else { return Ok(false) };
                Ok(QueueDefinition::parse(&now.bytes).is_ok_and(|now| now.paused == paused))
            };
            if self.writer.decide(vec![write], deadline, is_stored).await? == Decision::Done {
                return Ok(());
            }
        }
        let text = "other clients keep changing the queue; try again";
        Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text))
    }
}
