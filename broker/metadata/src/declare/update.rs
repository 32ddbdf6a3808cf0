//! Updating a queue's options in place. An update rewrites the stored declaration, so policies,
//! leaders and listings treat its values as declared ones. The values that it replaces stay beside
//! the declaration, and only a redeclare reads them.

use std::sync::Arc;

use bellwether_amqp::ARGUMENTS_JSON_BYTES_MAX;
use bellwether_coordinator::coordinator::{Coordinator, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_options::{Update, is_further, key, parse_earlier_values};
use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::QueueKind;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::create::checked_queue;
use super::exchanges::unreadable;
use super::queue_limits::invalid;
use super::queues::{RACES_MAX, raced};
use super::redeclare::compared;
use super::writes::Decision;
use super::{Declarations, queue_limits};
use crate::cache::effective::{DEFAULT_EXPIRES_ARGUMENT, declared_options, is_internal};
use crate::cache::refresh::REQUEST_TIMEOUT;

/// A valid request to update a queue.
pub struct QueueUpdate {
    pub values: Update,
    /// From a backup or an export. They replace the queue's own.
    earlier_values: Option<Map<String, Value>>,
}

impl QueueUpdate {
    /// # Errors
    /// `InvalidOption` for an unknown key or an invalid value.
    pub fn parse(values: &str, earlier_values: Option<&str>) -> Result<QueueUpdate, ErrorBody> {
        Ok(QueueUpdate {
            values: Update::parse(values).map_err(invalid)?,
            earlier_values: earlier_values
                .map(parse_earlier_values)
                .transpose()
                .map_err(invalid)?,
        })
    }

    /// The result is a fixed point, so repeating an update changes nothing.
    fn apply(&self, stored: &QueueDefinition) -> Result<QueueDefinition, ErrorBody> {
        let mut updated = stored.clone();
        let mut options = declared_options(stored);
        let arguments = updated.amqp.as_mut().map(|amqp| &mut amqp.arguments);
        self.values.apply(&mut options, arguments).map_err(invalid)?;
        if let Some(amqp) = updated.amqp.as_mut().filter(|_| self.values.has(key::EXPIRES)) {
            amqp.arguments.remove(DEFAULT_EXPIRES_ARGUMENT);
        }
        let changes_window = self.values.has(key::CACHE_TTL) || self.values.has(key::CACHE_SIZE);
        if changes_window && !stored.reads_deduplication {
            let text = "an earlier release declared the queue; set the window with a policy";
            return Err(invalid(text));
        }
        let options = checked(&updated, options)?;
        updated.default_delivery_limit =
            updated.amqp.is_none() && queue_limits::has_default_delivery_limit(&options);
        updated.limits = queue_limits::stored(&options);
        (updated.dead_letters, updated.lifetime) = (options.dead_letters, options.lifetime);
        updated.further = options.further;
        match &self.earlier_values {
            Some(restored) => updated.earlier_values.clone_from(restored),
            None => {
                let after = compared(&updated);
                compared(stored).record(&self.values, &after, &mut updated.earlier_values);
            }
        }
        Ok(updated)
    }
}

impl Declarations {
    /// Changes a queue's options, and returns once this broker has loaded the change.
    ///
    /// # Errors
    /// The queue is missing or cannot have the values, or the coordinator is unreachable.
    pub async fn update_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        update: &QueueUpdate,
    ) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.catalog.catch_up(deadline).await?;
        let Some(found) = self.catalog.find_queue(host, name) else {
            let text = format!("queue {name} does not exist; declare it first");
            return Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text));
        };
        check_updatable(&found)?;
        self.store_update(found.queue, update, deadline).await?;
        if self.catalog.try_refresh_paths(vec![paths::queue(found.queue)], deadline).await {
            return Ok(());
        }
        let text = "the update is stored, but this broker has not loaded it yet; try again";
        Err(ErrorBody::unknown(ErrorCode::CoordinatorUnavailable, text))
    }

    /// Writes an unchanged definition too, because only the version check proves that the read was
    /// current.
    async fn store_update(
        &self,
        queue: QueueId,
        update: &QueueUpdate,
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
            let updated = update.apply(&stored)?;
            let further = updated.further.iter().map(|(key, _)| key);
            if let Some(key) =
                further.chain(updated.earlier_values.keys()).find(|it| is_further(it))
            {
                self.catalog.require_finalized(&format!("an update of {key}"))?;
            }
            let bytes = updated.to_bytes();
            let write = Write::Set { path: path.clone(), bytes, version: document.version };
            let is_stored = |session: Arc<dyn Coordinator>| async move {
                let Some(now) = session.read(path).await? else { return Ok(false) };
                let now = QueueDefinition::parse(&now.bytes);
                Ok(now.is_ok_and(|now| update.apply(&now).is_ok_and(|again| again == now)))
            };
            if self.writer.decide(vec![write], deadline, is_stored).await? == Decision::Done {
                return Ok(());
            }
        }
        Err(raced())
    }
}

fn check_updatable(queue: &QueueDefinition) -> Result<(), ErrorBody> {
    let kind = QueueKind::of(queue.queue);
    let text = if is_internal(queue) {
        "the broker keeps this queue for itself, so it cannot be updated"
    } else if kind.is_stream() {
        "a stream cannot be updated; change its retention with a policy"
    } else if kind.is_ephemeral() || kind.is_reply() {
        "an exclusive queue cannot be updated; its connection can declare a new one"
    } else {
        return Ok(());
    };
    Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
}

/// Validates updated options like those of a declaration. `queue` has the updated arguments.
fn checked(queue: &QueueDefinition, options: QueueOptions) -> Result<QueueOptions, ErrorBody> {
    let arguments_bytes = queue.amqp.as_ref().map_or(0, |it| json!(it.arguments).to_string().len());
    if arguments_bytes > ARGUMENTS_JSON_BYTES_MAX {
        return Err(invalid(format!(
            "the queue's arguments would exceed {ARGUMENTS_JSON_BYTES_MAX} bytes; use a policy"
        )));
    }
    // An AMQP declaration has no retry delays, so its validation skips them.
    queue_limits::check_retries(options.limits, options.single_active_consumer)?;
    checked_queue(&queue.name, QueueOptions { min_isr: None, ..options }, queue.amqp.as_ref())
}
