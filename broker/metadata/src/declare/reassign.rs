//! Writes an operator's placement of a queue: its definition and its state, in one conditional write.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, ReadError, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::reassignment::{placement_of, reassign};
use bellwether_coordinator::records::{QueueDefinition, QueueState, ReplicationSettings};
use bellwether_protocol::client::{Placement, PlacementChange};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::QueueKind;
use tokio::time::Instant;
use tracing::info;

use super::Declarations;
use super::queues::{RACES_MAX, raced};
use super::writes::Decision;
use crate::cache::lookups::no_such_queue;
use crate::cache::refresh::REQUEST_TIMEOUT;

/// A queue's documents, with their versions.
struct Stored {
    definition: (QueueDefinition, Version),
    state: (QueueState, Version),
}

impl Declarations {
    /// Applies `change` to a queue's placement, and returns the result. Idempotent.
    ///
    /// # Errors
    /// The queue does not exist, the change is not possible, or the coordinator is unreachable.
    pub async fn reassign(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        change: &PlacementChange,
    ) -> Result<Placement, ErrorBody> {
        let gone = || no_such_queue(host, name);
        if change.is_empty() {
            let id = self.catalog.resolve_queue(host, name)?;
            let tree = self.catalog.tree();
            let (definition, state, _) = tree.queue(id).ok_or_else(gone)?;
            return Ok(placement_of(definition, state));
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        // The queue or a named broker may be new.
        self.catalog.catch_up(deadline).await?;
        let id = self.catalog.resolve_queue(host, name)?;
        let refused = |why: String| {
            ErrorBody::not_done(
                ErrorCode::InvalidOption,
                format!("queue {name} cannot move: {why}"),
            )
        };
        if self.catalog.tree().is_standalone {
            return Err(refused("a standalone broker is its only place".to_owned()));
        }
        if !QueueKind::of(id).is_replicated() {
            return Err(refused("an exclusive queue stays with its connection".to_owned()));
        }
        for _ in 0..RACES_MAX {
            let settings = self.catalog.tree().replication_settings();
            let read = |session| read(session, id, settings);
            let stored = self.catalog.read_with_retry(deadline, read).await?;
            let mut stored = stored.ok_or_else(gone)?;
            let brokers = self.catalog.placements().broker_views();
            let (definition, state) = (&mut stored.definition.0, &mut stored.state.0);
            reassign(definition, state, change, &brokers)
                .map_err(|why| refused(why.to_string()))?;
            let placement = placement_of(definition, state);
            // On a refusal, the leader or the controller changed the state first: retry.
            if change.dry_run || self.write_placement(&stored, deadline).await? {
                return Ok(placement);
            }
        }
        Err(raced())
    }

    /// Returns whether the documents still had their versions.
    async fn write_placement(&self, next: &Stored, deadline: Instant) -> Result<bool, ErrorBody> {
        let (definition, state) = (&next.definition.0, &next.state.0);
        let id = definition.queue;
        // The definition comes first, so that no cache pairs the new state with the old definition.
        let writes = vec![
            Write::Set {
                path: paths::queue(id),
                bytes: definition.to_bytes(),
                version: next.definition.1,
            },
            Write::Set {
                path: paths::queue_state(id),
                bytes: state.to_bytes(),
                version: next.state.1,
            },
        ];
        let done = |session| async move {
            let Some(found) = read(session, id, definition.behavior.replication).await? else {
                return Ok(false);
            };
            Ok(placement_of(&found.definition.0, &found.state.0) == placement_of(definition, state))
        };
        if self.writer.decide(writes, deadline, done).await? != Decision::Done {
            return Ok(false);
        }
        info!(queue = %definition.name, queue.id = %id, replicas = ?state.replicas, "an operator placed the queue");
        self.catalog.refresh_paths(vec![paths::queue(id), paths::queue_state(id)], deadline).await;
        Ok(true)
    }
}

async fn read(
    session: Arc<dyn Coordinator>,
    id: QueueId,
    settings: ReplicationSettings,
) -> Result<Option<Stored>, ReadError> {
    let Some(definition) = session.read(&paths::queue(id)).await? else { return Ok(None) };
    let Some(state) = session.read(&paths::queue_state(id)).await? else { return Ok(None) };
    let unreadable = |error| ReadError::Denied(format!("{error}"));
    let mut parsed = QueueDefinition::parse(&definition.bytes).map_err(unreadable)?;
    parsed.behavior.replication = settings;
    Ok(Some(Stored {
        definition: (parsed, definition.version),
        state: (QueueState::parse(&state.bytes).map_err(unreadable)?, state.version),
    }))
}
