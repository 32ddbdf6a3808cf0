//! Create-if-absent declarations, which AMQP and ephemeral queues use. An object that is in the
//! cache is returned without asking the coordinator, and the caller compares its options.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Conflict, Coordinator};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    AmqpDeclaration, ExchangeRecord, QueueDefinition, REPLICAS_MAX,
};
use bellwether_options::settle_further;
use bellwether_protocol::client::{ExchangeOptions, QueueOptions};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{POSITION_MAX, QueueId};
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use bellwether_protocol::topic_log;
use bellwether_shard::names::QueueKind;
use tokio::time::Instant;
use uuid::Uuid;

use super::bind_locks::Turn;
use super::exchanges::{check_amqp_declaration, reject_default};
use super::placement::definition;
use super::queues::{RACES_MAX, check_options, checked_native, create, raced, reject_reserved};
use super::virtual_host_deletion::HostAtStart;
use super::writes::Decision;
use super::{Declarations, arguments, delay_queues, queue_limits, streams};
use crate::cache::exchange_types::has_delay_queue;
use crate::cache::quota_usage::ObjectKind;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::cache::tree::Tree;

impl Declarations {
    /// Creates a queue unless one has that name. Returns the queue as declared, and whether this
    /// call created it. `is_ephemeral` makes it an ephemeral queue, which the caller must delete with
    /// [`Declarations::delete_ephemeral`]; if the call fails or is dropped, no such queue remains.
    ///
    /// With `amqp`, the options may have the values that RabbitMQ accepts, such as a TTL of 0.
    /// Without it they are validated like those of [`Declarations::declare_queue`].
    ///
    /// # Errors
    /// The name is reserved, an option is invalid, a quota is reached, or the queue is new and the
    /// coordinator is unreachable.
    pub async fn create_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        options: QueueOptions,
        amqp: Option<AmqpDeclaration>,
        is_ephemeral: bool,
    ) -> Result<(Arc<QueueDefinition>, bool), ErrorBody> {
        let options = self.checked_new_queue(name, options, amqp.as_ref())?;
        // Each attempt chooses its own id.
        let mut wanted =
            QueueDefinition { amqp, ..definition(QueueId(Uuid::nil()), host, name, &options) };
        if let Some(amqp) = &wanted.amqp {
            (wanted.limits, wanted.default_delivery_limit) = (options.limits, false);
            // As in RabbitMQ, a later change of the default must not change the queue.
            let inherits = !is_ephemeral && !amqp.arguments.contains_key("x-queue-type");
            let inherited = || self.catalog.tree().policies.queue_type(&wanted).to_owned();
            wanted.inherited_type = inherits.then(inherited);
        }
        wanted.reads_deduplication = arguments::names_deduplication(wanted.amqp.as_ref());
        let _turn = self.wait_for_siblings(&wanted).await?;
        let mut in_doubt = false;
        match self.find_or_create_queue(&wanted, &options, is_ephemeral, &mut in_doubt).await {
            Err(error) if in_doubt => Err(ErrorBody { outcome: Outcome::Unknown, ..error }),
            answer => answer,
        }
    }

    /// Creates an exchange unless one has that name. Returns the exchange as declared, and whether
    /// this call created it. Its alternate exchange need not exist.
    ///
    /// # Errors
    /// It is the default exchange, a quota is reached, or the exchange is new and the coordinator
    /// is unreachable.
    pub async fn create_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        options: ExchangeOptions,
        amqp: AmqpDeclaration,
    ) -> Result<(ExchangeOptions, Option<AmqpDeclaration>, bool), ErrorBody> {
        reject_default(name, "it always exists and cannot be declared")?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (path, at_start) = (&paths::exchange(host, name), self.host_at_start(host));
        check_amqp_declaration(name, &options, &amqp)?;
        let record = ExchangeRecord { amqp: Some(amqp), ..ExchangeRecord::from(options) };
        for _ in 0..RACES_MAX {
            if let Some((options, amqp)) = self.catalog.find_exchange(host, name) {
                return Ok((options, amqp, false));
            }
            let _reservation = match self.reserve_quota(ObjectKind::Exchange, deadline).await {
                Err(_) if self.catalog.find_exchange(host, name).is_some() => continue,
                reserved => reserved?,
            };
            let is_there = |session: Arc<dyn Coordinator>| async move {
                Ok(session.read(path).await?.is_some())
            };
            let mut writes = vec![create(path, record.to_bytes())];
            if let Some(amqp) = record.amqp.as_ref().filter(|amqp| has_delay_queue(Some(amqp))) {
                let Some(check) = self.create_delay_queue(host, name, amqp, deadline).await? else {
                    self.catalog.catch_up(deadline).await?;
                    continue;
                };
                writes.push(check);
            }
            let written = writes.iter().rev().map(|write| write.path().clone()).collect();
            match self.writer.decide(writes, deadline, is_there).await? {
                Decision::Done => {
                    let (key, own) = ((host.clone(), name.clone()), record.clone());
                    let is_loaded = move |tree: &Tree| {
                        let cached = tree.exchanges.get(&key);
                        !has_delay_queue(own.amqp.as_ref())
                            && cached.is_some_and(|(cached, _)| *cached == own)
                    };
                    self.catalog.load_written(written, is_loaded, deadline).await;
                    self.catalog.report_new_exchange(host, name, &record);
                    // If the response was lost, another client's write may be the one that applied.
                    let found = self.catalog.find_exchange(host, name);
                    let written = (record.options, record.amqp);
                    let created = found.as_ref().is_none_or(|found| *found == written);
                    let (options, amqp) = found.unwrap_or(written);
                    return Ok((options, amqp, created));
                }
                Decision::Refused { index: 0, conflict: Conflict::Missing } => {
                    self.create_parents_in(at_start, std::slice::from_ref(path), deadline).await?;
                }
                Decision::Refused { .. } => self.catalog.catch_up(deadline).await?,
            }
        }
        Err(raced())
    }

    /// Like [`checked_queue`], and refuses the options that the previous release would skip.
    pub(super) fn checked_new_queue(
        &self,
        name: &QueueName,
        options: QueueOptions,
        amqp: Option<&AmqpDeclaration>,
    ) -> Result<QueueOptions, ErrorBody> {
        let options = checked_queue(name, options, amqp)?;
        if let Some((key, _)) = options.further.first() {
            self.catalog.require_finalized(&format!("{key} in a native declaration"))?;
        }
        Ok(options)
    }

    /// Partitions that are created at once, as by an import, would all get the same brokers.
    async fn wait_for_siblings(
        &self,
        wanted: &QueueDefinition,
    ) -> Result<Option<Turn<'_>>, ErrorBody> {
        let QueueDefinition { virtual_host: host, name, amqp, .. } = wanted;
        if !streams::is_stream(amqp.as_ref()) || self.catalog.queue_named(host, name).is_some() {
            return Ok(None);
        }
        let prefix = self.catalog.tree().sibling_prefix(host, name);
        let Some(prefix) = prefix else { return Ok(None) };
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.state.bind_locks.partitions.lock((host, prefix), deadline).await.map(Some)
    }

    /// Sets `in_doubt` if an attempt may have created a durable queue (G11).
    async fn find_or_create_queue(
        &self,
        wanted: &QueueDefinition,
        options: &QueueOptions,
        is_ephemeral: bool,
        in_doubt: &mut bool,
    ) -> Result<(Arc<QueueDefinition>, bool), ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (host, name) = (&wanted.virtual_host, &wanted.name);
        let at_start = self.host_at_start(host);
        let kind = if is_ephemeral { ObjectKind::EphemeralQueue } else { ObjectKind::Queue };
        for _ in 0..RACES_MAX {
            if let Some(id) = self.catalog.queue_named(host, name) {
                self.finish_pending_delete(id, deadline).await?;
            }
            if let Some(existing) = self.catalog.find_queue(host, name) {
                return Ok((existing, false));
            }
            arguments::check_new_queue(wanted.amqp.as_ref())?;
            streams::check_new_queue(wanted)?;
            // A virtual host has one topic log. It counts, but refusing it would lock out all MQTT
            // clients.
            let reserved = match topic_log::is_topic_log(wanted.name.as_str()) {
                true => self.reserve_quota(kind, deadline).await,
                false => self.reserve_queue(host, kind, deadline).await,
            };
            let reservation = match reserved {
                // The cache has caught up by now. An existing queue needs no quota.
                Err(_) if self.catalog.find_queue(host, name).is_some() => continue,
                reserved => reserved?,
            };
            if let Some(id) = self.deferrable_id(wanted).filter(|_| is_ephemeral) {
                return Ok((self.defer_create((id, wanted), reservation, deadline).await?, true));
            }
            let created = match is_ephemeral {
                true => self.try_create_ephemeral(wanted, deadline).await?,
                false => {
                    self.try_create_durable(wanted, options, at_start, deadline, in_doubt).await?
                }
            };
            if let Some(definition) = created {
                return Ok((definition, true));
            }
        }
        Err(raced())
    }

    /// Makes one attempt under a new id. Returns `None` if the caller must look the name up and try
    /// again.
    async fn try_create_durable(
        &self,
        wanted: &QueueDefinition,
        options: &QueueOptions,
        at_start: HostAtStart<'_>,
        deadline: Instant,
        in_doubt: &mut bool,
    ) -> Result<Option<Arc<QueueDefinition>>, ErrorBody> {
        let is_stream = streams::is_stream(wanted.amqp.as_ref());
        let kind = if is_stream { QueueKind::Stream } else { QueueKind::Durable };
        let id = match is_stream && topic_log::is_topic_log(wanted.name.as_str()) {
            true => topic_log::id(Uuid::new_v4().as_u128()),
            false => kind.id(Uuid::new_v4().as_u128()),
        };
        let mut plan = self.plan(id, &wanted.virtual_host, &wanted.name, options)?;
        let QueueDefinition { replicas_wanted, min_isr, .. } = plan.definition;
        plan.definition = QueueDefinition { queue: id, replicas_wanted, min_isr, ..wanted.clone() };
        match self.write_queue(&plan, at_start, deadline).await? {
            Some(Decision::Done) => return Ok(Some(Arc::new(plan.definition))),
            Some(Decision::Refused { .. }) => self.catalog.catch_up(deadline).await?,
            None => *in_doubt = true,
        }
        Ok(None)
    }
}

/// Validates a queue's name and options. Returns the options to store.
pub(super) fn checked_queue(
    name: &QueueName,
    mut options: QueueOptions,
    amqp: Option<&AmqpDeclaration>,
) -> Result<QueueOptions, ErrorBody> {
    reject_reserved(name)?;
    settle_further(&mut options, amqp.map(|amqp| amqp.arguments.clone()).as_mut())
        .map_err(|text| ErrorBody::not_done(ErrorCode::InvalidOption, text))?;
    delay_queues::check_declaration(name, &options, amqp)?;
    let Some(amqp) = amqp else { return checked_native(options) };
    if streams::is_stream(Some(amqp)) {
        return streams::check(&options, amqp).and_then(|()| checked_amqp(options));
    }
    let mut options = checked_amqp(options)?;
    if arguments::groups_or_deduplicates(amqp) {
        arguments::check_groups(&options, amqp)?;
        queue_limits::check_retries(options.limits, false)?;
        options.limits = queue_limits::stored(&options);
    }
    Ok(options)
}

/// Validates the options of an AMQP declaration. Limits above what this broker can represent are
/// lowered to its maximum, because RabbitMQ accepts them.
fn checked_amqp(mut options: QueueOptions) -> Result<QueueOptions, ErrorBody> {
    options.replicas = options.replicas.min(REPLICAS_MAX);
    check_options(&options)?;
    if options.lifetime.expires_ms == Some(0) {
        let text = "expires_ms is 0; use at least 1, or omit it for a queue that never expires";
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    for (limit, max) in [
        (&mut options.limits.message_ttl_ms, TTL_MS_MAX),
        (&mut options.lifetime.expires_ms, TTL_MS_MAX),
        (&mut options.limits.max_length, POSITION_MAX),
        (&mut options.limits.max_bytes, POSITION_MAX),
    ] {
        *limit = limit.map(|limit| limit.min(max));
    }
    options.limits.max_priority = options.limits.max_priority.filter(|max| *max > 0);
    Ok(options)
}
