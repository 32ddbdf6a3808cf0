//! Declaring queues. A declare is one multi-write, so the name, definition and state are created
//! atomically.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Conflict, Coordinator, Path, ReadError, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    NameRecord, QueueDefinition, QueueState, REPLICAS_MAX, UnknownFields,
};
use bellwether_protocol::client::{Lifetime, QueueOptions, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::{QueueKind, reply};
use tokio::time::Instant;
use tracing::info;
use uuid::Uuid;

use super::ephemeral::held_exclusively;
use super::placement::Plan;
use super::redeclare::check_redeclared;
use super::virtual_host_deletion::HostAtStart;
use super::writes::Decision;
use super::{Declarations, auto_delete, queue_limits};
use crate::cache::quota_usage::ObjectKind;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::cache::tree::Tree;
use crate::report::listings::summary;

/// Maximum number of attempts at a contended declaration. Each retry means that another client made
/// progress.
pub(crate) const RACES_MAX: usize = 20;

impl Declarations {
    /// Creates a queue, or succeeds if it exists with the same options.
    ///
    /// # Errors
    /// It exists with other options, an option is invalid, there are too few brokers, or the
    /// coordinator is unreachable.
    pub async fn declare_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        options: QueueOptions,
    ) -> Result<Response, ErrorBody> {
        let options = self.checked_new_queue(name, options, None)?;
        let mut in_doubt = false;
        match self.create_or_find(host, name, &options, &mut in_doubt).await {
            Err(error) if in_doubt => Err(ErrorBody { outcome: Outcome::Unknown, ..error }),
            Err(error) if self.writer.may_answer_from_cache(&error) => {
                self.cached_redeclare(host, name, &options).ok_or(error)
            }
            answer => answer,
        }
    }

    /// Answers an unchanged redeclare from the cache. A queue with a lifetime is excluded, because
    /// its redeclare must be recorded.
    fn cached_redeclare(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        options: &QueueOptions,
    ) -> Option<Response> {
        let declared = self.catalog.find_queue(host, name)?;
        let queue = Box::new(self.catalog.summary(declared.queue)?);
        let is_unchanged = queue.lifetime == Lifetime::default()
            && check_redeclared(&declared, options, None).is_ok();
        is_unchanged.then_some(Response::Declared { created: false, queue, warning: None })
    }

    /// Sets `in_doubt` if any attempt may have created the queue, whatever later attempts return
    /// (G11).
    async fn create_or_find(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        options: &QueueOptions,
        in_doubt: &mut bool,
    ) -> Result<Response, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (mut reservation, at_start) = (None, self.host_at_start(host));
        for _ in 0..RACES_MAX {
            if let Some(existing) = self.existing_queue(host, name, deadline).await? {
                match existing.compare(self, options, deadline).await? {
                    Some(declared) => return Ok(declared),
                    // The queue has just expired or been auto-deleted.
                    None => continue,
                }
            }
            if reservation.is_none() {
                match self.reserve_queue(host, ObjectKind::Queue, deadline).await {
                    Ok(found) => reservation = Some(found),
                    // The cache has caught up by now. If another client just created the queue, no
                    // quota is needed.
                    Err(full) => match self.existing_queue(host, name, deadline).await? {
                        Some(existing) => match existing.compare(self, options, deadline).await? {
                            Some(declared) => return Ok(declared),
                            None => continue,
                        },
                        None => return Err(full),
                    },
                }
            }
            let id = QueueId(Uuid::new_v4());
            let plan = self.plan(id, host, name, options)?;
            match self.write_queue(&plan, at_start, deadline).await? {
                Some(Decision::Done) => {
                    let made = || summary(&plan.definition, &plan.state);
                    let queue = Box::new(self.catalog.summary(id).unwrap_or_else(made));
                    return Ok(Response::Declared { created: true, queue, warning: plan.warning });
                }
                // If another client created it first, the next round compares the options.
                Some(Decision::Refused { .. }) => {}
                None => *in_doubt = true,
            }
        }
        Err(raced())
    }

    /// Makes one attempt to create a planned queue, and loads it into the cache. `None` if the
    /// write may have been applied although the queue does not exist now.
    ///
    /// Every attempt needs a new id. The queue may have been created and deleted since, and its
    /// tombstone would destroy the messages of a second queue with the same id (G1, G8).
    pub(super) async fn write_queue(
        &self,
        plan: &Plan,
        at_start: HostAtStart<'_>,
        deadline: Instant,
    ) -> Result<Option<Decision>, ErrorBody> {
        let QueueDefinition { queue: id, virtual_host: host, name, .. } = &plan.definition;
        let (id, name_path) = (*id, paths::name(host, name));
        let _in_flight = self.state.placements_in_flight.add(id, &plan.state);
        let absent_stores = self.absent_stores(deadline).await?;
        let definition = QueueDefinition { absent_stores, ..plan.definition.clone() };
        let writes = vec![
            create(&name_path, NameRecord { queue: id, unknown: UnknownFields::new() }.to_bytes()),
            create(&paths::queue(id), definition.to_bytes()),
            create(&paths::queue_state(id), plan.state.to_bytes()),
        ];
        let is_mine = |session: Arc<dyn Coordinator>| {
            let path = name_path.clone();
            async move { Ok(read_name(&*session, &path).await? == Some(id)) }
        };
        let mut decision = self.writer.decide_once(writes.clone(), deadline, &is_mine).await?;
        if let Some(Decision::Refused { conflict: Conflict::Missing, .. }) = decision {
            // Keep the id, because another one would need another bucket.
            self.create_parents_in(at_start, &[name_path.clone(), paths::queue(id)], deadline)
                .await?;
            decision = self.writer.decide_once(writes, deadline, &is_mine).await?;
        }
        if decision == Some(Decision::Done) {
            info!(
                queue = %name,
                queue.id = %id,
                virtual_host = %host,
                replicas = ?plan.state.replicas,
                "queue declared"
            );
            let written = vec![paths::queue(id), paths::queue_state(id), name_path];
            let named = (host.clone(), name.clone());
            let is_loaded = move |tree: &Tree| {
                tree.queue(id).is_some() && tree.routing.queue(&named.0, &named.1) == Some(id)
            };
            self.catalog.load_written(written, is_loaded, deadline).await;
            self.catalog.report_new_queue(&definition, &plan.state.replicas);
        }
        Ok(decision)
    }

    async fn existing_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        deadline: Instant,
    ) -> Result<Option<Existing>, ErrorBody> {
        let read = |session: Arc<dyn Coordinator>| async move {
            if existing(&*session, host, name).await?.is_none() {
                // No sync needed: if the queue does exist, the create is refused.
                return Ok(None);
            }
            // A lagging server may show a deleted queue, and the client would then publish to a
            // queue that does not exist.
            session.sync().await?;
            existing(&*session, host, name).await
        };
        match self.catalog.read_with_retry(deadline, read).await? {
            Some(NameHolder::Durable(existing)) => Ok(Some(*existing)),
            Some(NameHolder::Ephemeral(id)) if self.state.ephemeral_deletes.contains(id) => {
                self.finish_pending_delete(id, deadline).await.map(|()| None)
            }
            Some(NameHolder::Ephemeral(id)) => Err(held_exclusively(name, id)),
            None => Ok(None),
        }
    }
}

/// The queue that has a name, as read from the coordinator.
enum NameHolder {
    Durable(Box<Existing>),
    Ephemeral(QueueId),
}

/// An existing durable queue, as read from the coordinator.
struct Existing {
    definition: QueueDefinition,
    /// Version of the definition.
    version: Version,
    state: QueueState,
}

impl Existing {
    /// Answers a redeclare of this queue. `None` if it has been deleted in the meantime.
    async fn compare(
        self,
        declarations: &Declarations,
        options: &QueueOptions,
        deadline: Instant,
    ) -> Result<Option<Response>, ErrorBody> {
        check_redeclared(&self.definition, options, None)?;
        if !declarations.record_redeclare(&self.definition, self.version, deadline).await? {
            return Ok(None);
        }
        let id = self.definition.queue;
        if declarations.catalog.queue_named(&self.definition.virtual_host, &self.definition.name)
            != Some(id)
        {
            // Another broker just created the queue. Load it into the cache before reporting that
            // it exists.
            let name = paths::name(&self.definition.virtual_host, &self.definition.name);
            declarations
                .catalog
                .refresh_paths(vec![paths::queue(id), paths::queue_state(id), name], deadline)
                .await;
        }
        let own = || summary(&self.definition, &self.state);
        let queue = Box::new(declarations.catalog.summary(id).unwrap_or_else(own));
        Ok(Some(Response::Declared { created: false, queue, warning: None }))
    }
}

async fn existing(
    session: &dyn Coordinator,
    host: &VirtualHost,
    name: &QueueName,
) -> Result<Option<NameHolder>, ReadError> {
    let Some(id) = read_name(session, &paths::name(host, name)).await? else { return Ok(None) };
    if QueueKind::of(id).is_ephemeral() {
        return Ok(Some(NameHolder::Ephemeral(id)));
    }
    let documents = session.read_many(&[paths::queue(id), paths::queue_state(id)]).await?;
    let (Some(Some(definition)), Some(Some(state))) = (documents.first(), documents.get(1)) else {
        // Deleted between the reads. The caller will find the name free or reused.
        return Ok(None);
    };
    match (QueueDefinition::parse(&definition.bytes), QueueState::parse(&state.bytes)) {
        (Ok(parsed), Ok(state)) => {
            let existing = Existing { definition: parsed, version: definition.version, state };
            Ok(Some(NameHolder::Durable(Box::new(existing))))
        }
        (Err(error), _) | (_, Err(error)) => Err(ReadError::Denied(error.to_string())),
    }
}

async fn read_name(session: &dyn Coordinator, path: &Path) -> Result<Option<QueueId>, ReadError> {
    let Some(document) = session.read(path).await? else { return Ok(None) };
    match NameRecord::parse(&document.bytes) {
        Ok(record) => Ok(Some(record.queue)),
        Err(error) => Err(ReadError::Denied(error.to_string())),
    }
}

pub(super) fn reject_reserved(name: &QueueName) -> Result<(), ErrorBody> {
    if reply::is_reserved(name.as_str()) {
        let text = format!("{name} has the prefix reserved for reply queues; choose another name");
        return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
    }
    Ok(())
}

/// Validates and normalizes the options of a native declaration.
pub(super) fn checked_native(options: QueueOptions) -> Result<QueueOptions, ErrorBody> {
    check_options(&options)?;
    let options = QueueOptions { limits: queue_limits::checked(&options)?, ..options };
    auto_delete::check(options.lifetime)?;
    Ok(options)
}

pub(super) fn check_options(options: &QueueOptions) -> Result<(), ErrorBody> {
    let invalid = |text: String| Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    if options.replicas == 0 || options.replicas > REPLICAS_MAX {
        return invalid(format!(
            "replicas is {}; 1 to {REPLICAS_MAX} are allowed",
            options.replicas
        ));
    }
    match options.min_isr {
        Some(min_isr) if min_isr == 0 || min_isr > options.replicas => invalid(format!(
            "min_isr is {min_isr}; 1 to {} are allowed, the number of replicas",
            options.replicas
        )),
        _ => Ok(()),
    }
}

pub fn create(path: &Path, bytes: bytes::Bytes) -> Write {
    Write::Create { path: path.clone(), bytes, ephemeral: false }
}

pub(crate) fn raced() -> ErrorBody {
    let text = "too many concurrent changes to the same object; try again";
    ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
}
