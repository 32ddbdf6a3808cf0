//! Binding and unbinding. A binding is stored with its destination (in one of its pages, or in an
//! exchange's own document), so one write deletes both.
//!
//! A bind must conflict with a concurrent delete of its source exchange, which would otherwise leave
//! the binding behind. It does if its page already has a binding from that exchange. Otherwise it
//! also rewrites the exchange's document, which `bind_batch` does for many binds at once. Ephemeral
//! queues are bound so often that their binds only check the exchange's version, unless it is
//! auto-delete.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bellwether_coordinator::coordinator::{
    Conflict, Coordinator, Document, Path, ReadError, Write,
};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{self, BINDINGS_BYTES_MAX, ExchangeRecord};
use bellwether_protocol::client::{Binding, Destination};
use bellwether_protocol::delayed_exchange::DELAY_QUEUE_PREFIX;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::hash_exchange::HashExchange;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::QueueKind;
use bytes::Bytes;
use tokio::time::Instant;

use super::Declarations;
use super::binding_ends::{BindingsDocument, DestinationState, Ends};
use super::exchanges::{RACES_MAX, reject_default, unreadable};
use super::queues::raced;
use super::quotas::QuotaReservation;
use super::writes::Decision;
use crate::cache::exchange_types::hash_of;
use crate::cache::own_write::OwnWrite;
use crate::cache::quota_usage::ObjectKind;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::cache::tree::{Tree, without_destination};

/// A bind or an unbind in progress.
pub(super) struct BindingChange<'a> {
    pub host: &'a VirtualHost,
    pub binding: &'a Binding,
    /// The binding as it is stored.
    pub stored: records::Binding,
    /// Whether the binding is to exist.
    pub wanted: bool,
    pub deadline: Instant,
    /// The id for the pages of a destination exchange that has none yet.
    pub new_pages: QueueId,
    /// It waited for another change to the same destination through this broker.
    is_queued: bool,
    reservation: Option<QuotaReservation>,
}

impl BindingChange<'_> {
    fn source_path(&self) -> Path {
        paths::exchange(self.host, &self.binding.exchange)
    }

    /// The documents to read again after `writes`.
    fn involved_paths(&self, writes: &[Write]) -> Vec<Path> {
        writes.iter().map(|write| write.path().clone()).chain(self.exchange_paths()).collect()
    }

    /// The exchanges that the cache needs in order to route by the binding.
    fn exchange_paths(&self) -> Vec<Path> {
        let mut all = vec![self.source_path()];
        if let Destination::Exchange(name) = &self.binding.destination {
            all.push(paths::exchange(self.host, name));
        }
        all
    }
}

impl Declarations {
    /// Binds a queue or an exchange to an exchange. Idempotent.
    ///
    /// # Errors
    /// The source or destination does not exist or is the default exchange, the key does
    /// not fit the exchange type, or the coordinator is unreachable.
    pub async fn bind(&self, host: &VirtualHost, binding: &Binding) -> Result<(), ErrorBody> {
        check_ends(binding)?;
        match self.set_binding(host, binding, true).await {
            Err(error)
                if self.writer.may_answer_from_cache(&error)
                    && self.catalog.has_binding(host, binding) =>
            {
                Ok(())
            }
            answer => answer,
        }
    }

    /// Removes a binding. Idempotent. An auto-delete exchange is deleted with its last binding.
    ///
    /// # Errors
    /// As for [`Declarations::bind`].
    pub async fn unbind(&self, host: &VirtualHost, binding: &Binding) -> Result<(), ErrorBody> {
        reject_default(&binding.exchange, "every queue stays bound to it by its own name")?;
        self.set_binding(host, binding, false).await?;
        self.delete_unbound(host, [binding.exchange.clone()]).await;
        Ok(())
    }

    async fn set_binding(
        &self,
        host: &VirtualHost,
        binding: &Binding,
        wanted: bool,
    ) -> Result<(), ErrorBody> {
        let (deadline, locks) = (Instant::now() + REQUEST_TIMEOUT, &self.state.bind_locks);
        let turn = locks.destinations.lock((host, &binding.destination), deadline).await?;
        let (stored, is_queued) = (without_destination(binding), turn.has_waited);
        let mut change = BindingChange {
            host,
            binding,
            stored,
            wanted,
            deadline,
            new_pages: QueueKind::Durable.id(rand::random()),
            is_queued,
            reservation: None,
        };
        let (mut last, mut repeats) = (None, 0);
        while repeats < RACES_MAX && Instant::now() < deadline {
            let ends = match self.cached_ends(&change, last.is_some()) {
                Some(ends) => ends,
                None => self.read_ends(&change).await?,
            };
            // An attempt that lost to another change of the destination does not count, because a
            // burst through another broker can win many times in a row.
            let attempt = Some((ends.destination.path.clone(), ends.destination.version));
            repeats += usize::from(attempt == last);
            last = attempt;
            if self.try_change(&mut change, ends).await? {
                return Ok(());
            }
        }
        // The cache skips a document that it cannot parse, so every write based on it is refused.
        if let Some((path, _)) = last
            && let Some(document) = self.writer.read_document(&path, deadline).await?
            && let Some(Err(error)) = BindingsDocument::parse(&path, &document.bytes)
        {
            return Err(unreadable(&error));
        }
        Err(raced())
    }

    /// Makes one attempt. Returns `false` if the ends were out of date.
    async fn try_change(
        &self,
        change: &mut BindingChange<'_>,
        ends: Ends,
    ) -> Result<bool, ErrorBody> {
        let Ends { source, source_version, destination: mut end, is_cached } = ends;
        let (source_path, deadline) = (change.source_path(), change.deadline);
        if change.wanted {
            check_source(change.binding, &source)?;
        }
        if end.is_bound == change.wanted {
            let mut involved = change.exchange_paths();
            involved.push(end.path);
            self.catalog.refresh_paths(involved, deadline).await;
            return Ok(true);
        }
        if change.wanted {
            self.admit_binding(change, &end).await?;
        }
        let is_own_source = end.path == source_path;
        if let BindingsDocument::Exchange(record) = &mut end.document {
            record.used |= is_own_source && record.options.auto_delete;
        }
        let is_guarded = is_own_source || end.is_guarded_by(&change.binding.exchange);
        if change.wanted {
            end.document.push(change.stored.clone(), !end.is_ephemeral);
        } else {
            end.document.retain(|other| *other != change.stored);
        }
        let mut writes = destination_steps(change, &mut end)?;
        let rewrites_source =
            change.wanted && !is_guarded && (!end.is_ephemeral || source.options.auto_delete);
        if change.wanted && end.is_ephemeral && !rewrites_source {
            // Even the page's other bindings may be left from an exchange that is being deleted.
            writes.push(Write::Check { path: source_path, version: source_version });
        }
        let is_done = match rewrites_source {
            true => self.write_first_bind(change, writes, &end).await?,
            false => self.write_change(change, writes, &end, is_cached).await?,
        };
        if is_done {
            self.catalog.report_binding(change.host, change.binding, change.wanted);
        }
        Ok(is_done)
    }

    /// Checks the quotas for a new binding.
    async fn admit_binding(
        &self,
        change: &mut BindingChange<'_>,
        end: &DestinationState,
    ) -> Result<(), ErrorBody> {
        let (destination, deadline) = (&change.binding.destination, change.deadline);
        self.check_binding_quota(destination, end.count)?;
        if change.reservation.is_none() {
            change.reservation = Some(self.reserve_quota(ObjectKind::Binding, deadline).await?);
        }
        Ok(())
    }

    /// Like [`Declarations::write_change`], for a bind that rewrites its source.
    async fn write_first_bind(
        &self,
        change: &BindingChange<'_>,
        writes: Vec<Write>,
        end: &DestinationState,
    ) -> Result<bool, ErrorBody> {
        let BindingChange { host, binding, deadline, .. } = *change;
        let involved = change.involved_paths(&writes);
        let (decision, source_version) =
            self.write_with_source(host, binding, writes, deadline).await?;
        match decision {
            Decision::Done => {
                let source = (host.clone(), binding.exchange.clone());
                let binding = binding.clone();
                let is_loaded = move |tree: &Tree| {
                    let cached = tree.exchanges.get(&source);
                    cached.is_some_and(|(_, version)| *version > source_version)
                        && tree.has_binding(&source.0, &binding)
                };
                self.catalog.load_written(involved, is_loaded, deadline).await;
            }
            Decision::Refused { index: 0, conflict: Conflict::Missing }
                if end.version.is_none() =>
            {
                self.writer.create_parents(std::slice::from_ref(&end.path)).await?;
            }
            Decision::Refused { .. } => self.catalog.refresh_paths(involved, deadline).await,
        }
        Ok(decision == Decision::Done)
    }

    /// Sends the write and updates the cache. Returns `false` if the write was refused.
    async fn write_change(
        &self,
        change: &BindingChange<'_>,
        writes: Vec<Write>,
        end: &DestinationState,
        is_cached: bool,
    ) -> Result<bool, ErrorBody> {
        let (deadline, was_undecided) = (change.deadline, AtomicBool::new(false));
        // A queued change reads its result back. Back-to-back writes would otherwise starve other
        // brokers, which need a read between two attempts.
        let own_write = (is_cached && !change.is_queued).then(|| self.own_page_write(&writes, end));
        let involved = change.involved_paths(&writes);
        let is_done = |session: Arc<dyn Coordinator>| {
            was_undecided.store(true, Ordering::Relaxed);
            async move { Ok(holds(&*session, &end.path, &change.stored).await? == change.wanted) }
        };
        let decision = self.writer.decide(writes, deadline, is_done).await?;
        let is_current = match (decision, own_write.flatten()) {
            // After an undecided write, the page may be the result of another broker's change.
            (Decision::Done, Some(write)) if !was_undecided.load(Ordering::Relaxed) => {
                self.catalog.cache_own_write(write, deadline).await
            }
            (Decision::Refused { index: 0, conflict: Conflict::Missing }, _)
                if end.version.is_none() =>
            {
                self.writer.create_parents(std::slice::from_ref(&end.path)).await?;
                true
            }
            (Decision::Done | Decision::Refused { .. }, _) => false,
        };
        if !is_current {
            self.catalog.refresh_paths(involved, deadline).await;
        }
        Ok(decision == Decision::Done)
    }

    /// The result of `writes`, if they replace one page and only check everything else.
    fn own_page_write(&self, writes: &[Write], end: &DestinationState) -> Option<OwnWrite> {
        let (Write::Set { path, bytes, version }, others) = writes.split_first()? else {
            return None;
        };
        let (version, own_ephemeral) = (version.successor()?, end.is_ephemeral);
        let document = Document { bytes: bytes.clone(), version, own_ephemeral };
        let is_alone = others.iter().all(|step| matches!(step, Write::Check { .. }));
        is_alone.then(|| OwnWrite::new(&self.catalog.tree(), vec![(path.clone(), Some(document))]))
    }
}

/// The step that writes the destination's document, followed by its other steps.
fn destination_steps(
    change: &BindingChange<'_>,
    end: &mut DestinationState,
) -> Result<Vec<Write>, ErrorBody> {
    let (path, bytes) = (end.path.clone(), encode_within_limit(end, change)?);
    let mut steps = vec![match end.version {
        Some(version) => Write::Set { path, bytes, version },
        None => Write::Create { path, bytes, ephemeral: end.is_ephemeral },
    }];
    steps.append(&mut end.steps);
    Ok(steps)
}

/// Rejects a binding of the default exchange.
pub(super) fn check_ends(binding: &Binding) -> Result<(), ErrorBody> {
    reject_default(
        &binding.exchange,
        "every queue is bound to it by its own name, and no other binding can be added",
    )?;
    if let Destination::Exchange(destination) = &binding.destination {
        reject_default(destination, "it cannot be bound to another exchange")?;
    }
    // Such a binding would bypass the permissions of the queue's exchange.
    let is_delay_queue = |queue: &&QueueName| queue.as_str().starts_with(DELAY_QUEUE_PREFIX);
    if let Some(queue) = binding.destination.queue().filter(is_delay_queue) {
        return Err(super::delay_queues::reserved(queue));
    }
    Ok(())
}

/// Checks a binding's key against its source exchange.
pub(super) fn check_source(binding: &Binding, source: &ExchangeRecord) -> Result<(), ErrorBody> {
    check_key(binding, hash_of(source).as_ref())
}

/// Checks the key of a binding whose source may be a `hash` exchange.
///
/// # Errors
/// The key is no valid weight.
pub fn check_key(binding: &Binding, hash: Option<&HashExchange>) -> Result<(), ErrorBody> {
    let Binding { exchange, routing_key, .. } = binding;
    if hash.is_some_and(|hash| hash.weight(routing_key.as_str()).is_none()) {
        let text = format!(
            "the binding key is {:?}, but exchange {exchange} is x-consistent-hash, where it is a \
             weight: use an integer from 1 to {}",
            routing_key.as_str(),
            u32::MAX
        );
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    Ok(())
}

/// Encodes the document. Fails if a new binding takes the destination over the size limit.
fn encode_within_limit(
    end: &DestinationState,
    change: &BindingChange<'_>,
) -> Result<Bytes, ErrorBody> {
    let bytes = end.document.to_bytes();
    let counted = bytes.len() - end.document.uncounted_bytes() + end.bytes_elsewhere;
    if change.wanted && counted > BINDINGS_BYTES_MAX {
        let what = destination_kind(&change.binding.destination);
        let text = format!(
            "the {what} has {} bindings, which fill the {BINDINGS_BYTES_MAX} bytes allowed for the \
             bindings of one {what}: unbind some, or use shorter names",
            end.count
        );
        return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
    }
    Ok(bytes)
}

/// The destination's kind, for error messages.
pub(crate) fn destination_kind(destination: &Destination) -> &'static str {
    match destination {
        Destination::Queue(_) => "queue",
        Destination::Exchange(_) => "exchange",
    }
}

/// Whether the document at `path` has the binding.
pub(super) async fn holds(
    session: &dyn Coordinator,
    path: &Path,
    binding: &records::Binding,
) -> Result<bool, ReadError> {
    let Some(document) = session.read(path).await? else { return Ok(false) };
    match BindingsDocument::parse(path, &document.bytes) {
        Some(Ok(holder)) => Ok(holder.bindings().contains(binding)),
        Some(Err(error)) => Err(ReadError::Denied(error.to_string())),
        None => Ok(false),
    }
}
