//! Queue expiry and auto-delete: validates the options and records use of a queue. A redeclare or a
//! first consumer increments the version of the queue's definition, which notifies the leader and
//! makes any delete decided earlier fail its version check.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, Path, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::Lifetime;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_shard::shard::is_used_flag_update;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Declarations;
use super::delete::{DeleteCondition, tombstone};
use super::queues::RACES_MAX;
use super::writes::Decision;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::cache::tree::Tree;

/// Minimum queue expiry. A shorter one could elapse before the client has acted on the response to
/// its declare.
const EXPIRES_MS_MIN: u64 = 1_000;

/// Validates a queue's lifetime options.
pub fn check(lifetime: Lifetime) -> Result<(), ErrorBody> {
    match lifetime.expires_ms {
        Some(ms) if !(EXPIRES_MS_MIN..=TTL_MS_MAX).contains(&ms) => {
            let text = format!(
                "expires_ms is {ms}; {EXPIRES_MS_MIN} to {TTL_MS_MAX} are allowed (1 second to 3,650 \
                 days), or omit it for a queue that never expires"
            );
            Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
        }
        _ => Ok(()),
    }
}

fn parse(document: &Document) -> Result<QueueDefinition, ErrorBody> {
    QueueDefinition::parse(&document.bytes).map_err(|error| super::exchanges::unreadable(&error))
}

impl Declarations {
    /// Records a redeclare of an expiring or auto-delete queue. It counts as use and blocks any
    /// delete decided earlier. Returns `false` if the queue was just deleted.
    pub(crate) async fn record_redeclare(
        &self,
        definition: &QueueDefinition,
        version: Version,
        deadline: Instant,
    ) -> Result<bool, ErrorBody> {
        let declared = Arc::new(definition.clone());
        let (under_policy, _) = self.catalog.tree().policies.queue(&declared);
        if under_policy.lifetime == Lifetime::default() {
            return Ok(true);
        }
        let path = paths::queue(definition.queue);
        let (mut definition, mut version) = (definition.clone(), version);
        while !self.touch_definition(&path, &definition, version, deadline).await? {
            // Another write won the race. Sync first, because a lagging server would return the old
            // definition.
            let at = &path;
            let read = |session: Arc<dyn Coordinator>| async move {
                session.sync().await?;
                session.read(at).await
            };
            let Some(document) = self.catalog.read_with_retry(deadline, read).await? else {
                return Ok(false);
            };
            let now = parse(&document)?;
            if !is_used_flag_update(&definition, version, &now, document.version) {
                return Ok(true);
            }
            (definition, version) = (now, document.version);
        }
        Ok(true)
    }

    /// Rewrites the definition unchanged to increment its version. Returns `false` if it has
    /// changed or been deleted.
    async fn touch_definition(
        &self,
        path: &Path,
        definition: &QueueDefinition,
        version: Version,
        deadline: Instant,
    ) -> Result<bool, ErrorBody> {
        let write = Write::Set { path: path.clone(), bytes: definition.to_bytes(), version };
        let has_moved = |session: Arc<dyn Coordinator>| async move {
            let Some(now) = session.read(path).await? else { return Ok(false) };
            let other = QueueDefinition::parse(&now.bytes).ok();
            let is_note = |other| is_used_flag_update(definition, version, &other, now.version);
            Ok(now.version > version && !other.is_some_and(is_note))
        };
        Ok(self.writer.decide(vec![write], deadline, has_moved).await? == Decision::Done)
    }

    /// Persists that an auto-delete queue has had a consumer. A future leader that lacks this flag
    /// keeps the queue until it has served a consumer itself.
    pub async fn record_consumer(&self, queue: QueueId) {
        if let Err(error) = self.mark_used(queue).await {
            tracing::warn!(
                queue.id = %queue, error = %error.message,
                "could not record the queue's first consumer: after a leader change it will not be \
                 auto-deleted until it has had another"
            );
        }
    }

    async fn mark_used(&self, queue: QueueId) -> Result<(), ErrorBody> {
        // An ephemeral queue has no future leader that would need the flag.
        let is_first = |definition: &QueueDefinition| {
            definition.lifetime.auto_delete && !definition.used && definition.owner.is_none()
        };
        let mut cached = {
            let tree = self.catalog.tree();
            if !tree.queue(queue).is_some_and(|(known, ..)| is_first(known)) {
                return Ok(());
            }
            let declared = tree.as_declared(queue).filter(|declared| is_first(declared));
            declared.map(|it| (QueueDefinition::clone(it), tree.definition_version(queue)))
        };
        let (deadline, path) = (Instant::now() + REQUEST_TIMEOUT, paths::queue(queue));
        for _ in 0..RACES_MAX {
            let (definition, version) = match cached.take() {
                Some(cached) => cached,
                None => match self.writer.read_document(&path, deadline).await? {
                    Some(document) => (parse(&document)?, document.version),
                    // The caller's next step reports that the queue is gone.
                    None => return Ok(()),
                },
            };
            if !is_first(&definition) {
                break;
            }
            let bytes = QueueDefinition { used: true, ..definition }.to_bytes();
            let write = Write::Set { path: path.clone(), bytes, version };
            let is_noted = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                async move {
                    let found = session.read(&path).await?;
                    let found = found.and_then(|now| QueueDefinition::parse(&now.bytes).ok());
                    Ok(found.is_none_or(|now| !is_first(&now)))
                }
            };
            if self.writer.decide(vec![write], deadline, is_noted).await? == Decision::Done {
                break;
            }
        }
        let is_loaded = move |tree: &Tree| tree.as_declared(queue).is_some_and(|it| it.used);
        self.catalog.load_written(vec![path], is_loaded, deadline).await;
        Ok(())
    }

    /// Deletes a queue that its local leader found unused, if it is still unused.
    pub(crate) async fn auto_delete_queue(self, queue: QueueId) {
        let known = self.catalog.tree().queue(queue).map(|(definition, ..)| Arc::clone(definition));
        let Some(definition) = known.filter(|_| self.catalog.connected().is_some()) else { return };
        if self.is_delay_queue_in_use(queue) {
            return;
        }
        let (host, name) = (&definition.virtual_host, &definition.name);
        let (result_tx, decided) = oneshot::channel();
        let tombstone = tombstone(queue, host, name);
        let events = self.catalog.queue_deletion_events(queue);
        tokio::spawn(self.clone().begin_delete(tombstone, DeleteCondition::AutoDelete, result_tx));
        match decided.await {
            Ok(Ok(())) => {
                self.catalog.events().report_all(events);
                tracing::info!(queue = %name, virtual_host = %host, "deleted an unused queue");
            }
            Ok(Err(error)) => {
                tracing::debug!(
                    queue = %name, virtual_host = %host, error = %error.message,
                    "could not delete an unused queue"
                );
            }
            Err(_stopped) => {}
        }
    }
}
