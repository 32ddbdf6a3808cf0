//! Binding and unbinding. A binding is stored with its destination (in a queue's bindings document,
//! or in the exchange's document), so one write deletes both. Adding a binding also rewrites the
//! source exchange's document, so a concurrent delete of that exchange fails its version check
//! instead of leaving the binding behind. Ephemeral queues are bound so often that these rewrites
//! would conflict, so their binds only check the exchange's version, unless it is auto-delete.
//! If the two documents are too large for one write, the bind also checks the version, and rewrites
//! the source in a second write.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{
    Conflict, Coordinator, Document, Path, ReadError, Version, WRITE_BYTES_MAX, Write,
};
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::records::{
    self, BINDINGS_BYTES_MAX, BindingsRecord, ExchangeRecord, FEATURE_LEVEL_EXCHANGES, NameRecord,
    RecordError,
};
use bellwether_protocol::client::{Binding, Destination, ExchangeKind};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use bytes::Bytes;
use tokio::time::Instant;

use super::ephemeral::held_exclusively;
use super::exchanges::{RACES_MAX, no_such_exchange, reject_default, unreadable};
use super::queues::{create, no_such_queue, raced};
use super::quotas::ObjectKind;
use super::writes::{Decision, REQUEST_TIMEOUT};
use crate::metadata::Catalog;
use crate::metadata::cache::own_write::OwnWrite;
use crate::names::ephemeral;

/// The document that stores the bindings of one destination.
#[derive(Clone, Debug)]
pub(crate) enum BindingsDocument {
    Queue(BindingsRecord),
    Exchange(Box<ExchangeRecord>),
}

impl BindingsDocument {
    /// Returns `None` if documents at `path` do not hold bindings.
    pub fn parse(path: &Path, bytes: &[u8]) -> Option<Result<BindingsDocument, RecordError>> {
        match paths::parse(path)? {
            PathKind::Bindings(_) => {
                Some(BindingsRecord::parse(bytes).map(BindingsDocument::Queue))
            }
            PathKind::Exchange(..) => Some(
                ExchangeRecord::parse(bytes)
                    .map(|record| BindingsDocument::Exchange(Box::new(record))),
            ),
            _ => None,
        }
    }

    pub fn to_bytes(&self) -> Bytes {
        match self {
            BindingsDocument::Queue(record) => record.to_bytes(),
            BindingsDocument::Exchange(record) => record.to_bytes(),
        }
    }

    fn bindings(&self) -> &Vec<records::Binding> {
        match self {
            BindingsDocument::Queue(record) => &record.bindings,
            BindingsDocument::Exchange(record) => &record.bindings,
        }
    }

    fn bindings_mut(&mut self) -> &mut Vec<records::Binding> {
        match self {
            BindingsDocument::Queue(record) => &mut record.bindings,
            BindingsDocument::Exchange(record) => &mut record.bindings,
        }
    }

    /// Removes the bindings whose source is `exchange`. Returns whether there were any.
    pub fn remove_bindings_from(&mut self, exchange: &ExchangeName) -> bool {
        let before = self.bindings().len();
        self.bindings_mut().retain(|binding| binding.exchange != *exchange);
        self.bindings().len() < before
    }
}

/// A binding's destination, as read from the coordinator.
struct DestinationState {
    path: Path,
    document: BindingsDocument,
    /// `None` if the document does not exist yet.
    version: Option<Version>,
    /// For a queue, a check that it still owns its name.
    check: Option<Write>,
    is_ephemeral: bool,
    /// Both ends came from the cache, which only happens for an ephemeral queue.
    is_cached: bool,
}

/// A binding's source exchange with its version, and its destination.
type Ends = (ExchangeRecord, Version, DestinationState);

impl Catalog {
    /// Binds a queue or an exchange to an exchange. Idempotent.
    ///
    /// # Errors
    /// The source or destination does not exist or is the default exchange, both are the same, the
    /// arguments do not fit the exchange type, or the coordinator is unreachable.
    pub async fn bind(&self, host: &VirtualHost, binding: &Binding) -> Result<(), ErrorBody> {
        check_ends(binding)?;
        match self.set_binding(host, binding, true).await {
            Err(error) if self.may_answer_from_cache(&error) && self.has_binding(host, binding) => {
                Ok(())
            }
            answer => answer,
        }
    }

    /// Removes a binding. Idempotent. An auto-delete exchange is deleted with its last binding.
    ///
    /// # Errors
    /// As for [`Catalog::bind`].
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
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let source_path = paths::exchange(host, &binding.exchange);
        let kept = records::Binding {
            exchange: binding.exchange.clone(),
            routing_key: binding.routing_key.clone(),
            arguments: binding.arguments.clone(),
        };
        let _turn = match wanted && self.cached_ends(host, binding).is_none() {
            true => Some(self.shared.bind_locks.lock(&source_path, deadline).await?),
            false => None,
        };
        let mut reservation = None;
        for race in 0..RACES_MAX {
            let is_first_bind = race == 0 && wanted;
            let cached = is_first_bind.then(|| self.cached_ends(host, binding)).flatten();
            let (source, source_version, mut end) = match cached {
                Some(ends) => ends,
                None => self.read_ends(host, binding, !is_first_bind, deadline).await?,
            };
            if wanted {
                check_arguments(binding, source.options.kind)?;
            }
            if end.document.bindings().contains(&kept) == wanted {
                self.refresh_paths(vec![end.path, source_path], deadline).await;
                return Ok(());
            }
            if wanted {
                if binding.destination.queue().is_none() {
                    let what = "exchange-to-exchange bindings";
                    self.require_feature_level(FEATURE_LEVEL_EXCHANGES, what, deadline).await?;
                }
                self.check_binding_quota(&binding.destination, end.document.bindings().len())?;
                if reservation.is_none() {
                    reservation = Some(self.reserve_quota(ObjectKind::Binding, deadline).await?);
                }
                end.document.bindings_mut().push(kept.clone());
            } else {
                end.document.bindings_mut().retain(|other| *other != kept);
            }
            let bytes = encode_within_limit(&end.document, &binding.destination, wanted)?;
            let own_write = self.ephemeral_bindings_write(&end, &source, &bytes);
            let mut writes: Vec<Write> = vec![match end.version {
                Some(version) => Write::Set { path: end.path.clone(), bytes, version },
                None => create(&end.path, bytes),
            }];
            writes.extend(end.check.take());
            let deferred =
                wanted && add_source_step(&mut writes, &source_path, source, source_version, &end);
            let is_done = |session: Arc<dyn Coordinator>| {
                let (path, kept) = (end.path.clone(), kept.clone());
                async move { holds(&*session, &path, &kept).await.map(|holds| holds == wanted) }
            };
            match self.decide(writes, deadline, is_done).await? {
                Decision::Done => {
                    if deferred {
                        self.rewrite_source(host, &binding.exchange, deadline).await?;
                    }
                    let is_cached = match own_write {
                        Some(write) => self.cache_own_write(write, deadline).await,
                        None => false,
                    };
                    if !is_cached {
                        self.refresh_paths(vec![end.path, source_path], deadline).await;
                    }
                    return Ok(());
                }
                Decision::Refused { index: 0, conflict: Conflict::Missing }
                    if end.version.is_none() =>
                {
                    self.create_parents(&[end.path]).await?;
                }
                // A concurrent bind, or the source or destination was deleted: read again.
                Decision::Refused { .. } => {}
            }
        }
        Err(raced())
    }

    /// The second write of a large bind. From then on, a delete of the exchange that did not see the
    /// binding fails its version check.
    async fn rewrite_source(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        // The binding exists by now, unless it was deleted with its exchange (G11).
        let unknown = |error| ErrorBody { outcome: Outcome::Unknown, ..error };
        let path = &paths::exchange(host, name);
        for _ in 0..RACES_MAX {
            let found = self.read_exchange(path, deadline).await.map_err(unknown)?;
            let (source, version) = found.ok_or_else(|| no_such_exchange(host, name))?;
            let writes = vec![source_write(path, source, version, false)];
            // Rewriting twice is harmless, so an undecided write is simply repeated.
            let decided = self.decide_once(writes, deadline, |_| async { Ok(false) }).await;
            if decided.map_err(unknown)? == Some(Decision::Done) {
                return Ok(());
            }
        }
        Err(unknown(raced()))
    }

    /// The cached ends of a new binding of one of this broker's ephemeral queues, which save the
    /// reads. The write checks both versions, so a stale cache only costs a retry.
    fn cached_ends(&self, host: &VirtualHost, binding: &Binding) -> Option<Ends> {
        let tree = self.shared.tree();
        let id = tree.routing.queue(host, binding.destination.queue()?)?;
        if !ephemeral::is(id)
            || ephemeral::broker(id) != self.me()
            || tree.has_binding(host, binding)
        {
            return None;
        }
        let (source, source_version) =
            tree.exchanges.get(&(host.clone(), binding.exchange.clone()))?.clone();
        check_arguments(binding, source.options.kind).ok()?;
        let (record, version) = tree.queue_bindings(id)?.clone();
        let end = DestinationState {
            path: paths::bindings(id),
            document: BindingsDocument::Queue(record),
            version: Some(version),
            // The bindings document exists exactly as long as the queue has its name.
            check: None,
            is_ephemeral: true,
            is_cached: true,
        };
        Some((source, source_version, end))
    }

    /// The result of replacing an ephemeral queue's bindings with `bytes`, if the cache holds the
    /// version that is replaced and the source exchange stays as it is.
    fn ephemeral_bindings_write(
        &self,
        end: &DestinationState,
        source: &ExchangeRecord,
        bytes: &Bytes,
    ) -> Option<OwnWrite> {
        let version = end.version.filter(|_| end.is_cached && !source.options.auto_delete)?;
        let document =
            Document { bytes: bytes.clone(), version: Version(version.0 + 1), own_ephemeral: true };
        Some(OwnWrite::new(&self.shared.tree(), vec![(end.path.clone(), Some(document))]))
    }

    /// Reads both ends of a binding. For `sync_if_missing`, see [`Catalog::read_destination`].
    async fn read_ends(
        &self,
        host: &VirtualHost,
        binding: &Binding,
        sync_if_missing: bool,
        deadline: Instant,
    ) -> Result<Ends, ErrorBody> {
        let source_path = paths::exchange(host, &binding.exchange);
        let (source, end) = tokio::join!(
            self.read_exchange(&source_path, deadline),
            self.read_destination(host, &binding.destination, sync_if_missing, deadline)
        );
        let (source, version) = source?.ok_or_else(|| no_such_exchange(host, &binding.exchange))?;
        Ok((source, version, end?))
    }

    /// With `sync_if_missing`, a missing bindings document is read again after a sync. Without it,
    /// a queue that just got its first binding may appear to have none, and a write based on that
    /// is refused.
    async fn read_destination(
        &self,
        host: &VirtualHost,
        destination: &Destination,
        sync_if_missing: bool,
        deadline: Instant,
    ) -> Result<DestinationState, ErrorBody> {
        match destination {
            Destination::Queue(queue) => {
                let (id, name_version) = self.read_queue_name(host, queue, deadline).await?;
                let (path, is_ephemeral) = (paths::bindings(id), ephemeral::is(id));
                if is_ephemeral && ephemeral::broker(id) != self.me() {
                    return Err(held_exclusively(queue, id));
                }
                let document = match sync_if_missing {
                    true => self.read_document(&path, deadline).await?,
                    false => {
                        self.read_with_retry(deadline, |session| read_once(session, &path)).await?
                    }
                };
                let record = match &document {
                    Some(document) => BindingsRecord::parse(&document.bytes)
                        .map_err(|error| unreadable(&error))?,
                    // An ephemeral queue is created and deleted together with this document.
                    None if is_ephemeral => return Err(no_such_queue(host, queue)),
                    None => BindingsRecord::default(),
                };
                Ok(DestinationState {
                    path,
                    document: BindingsDocument::Queue(record),
                    version: document.map(|document| document.version),
                    check: Some(Write::Check {
                        path: paths::name(host, queue),
                        version: name_version,
                    }),
                    is_cached: false,
                    is_ephemeral,
                })
            }
            Destination::Exchange(exchange) => {
                let path = paths::exchange(host, exchange);
                let found = self.read_exchange(&path, deadline).await?;
                let (record, version) = found.ok_or_else(|| no_such_exchange(host, exchange))?;
                let holder = BindingsDocument::Exchange(Box::new(record));
                Ok(DestinationState {
                    path,
                    document: holder,
                    version: Some(version),
                    check: None,
                    is_ephemeral: false,
                    is_cached: false,
                })
            }
        }
    }

    /// Reads a document. If it is missing, syncs and reads again, because another broker may have
    /// just created it.
    pub(crate) async fn read_document(
        &self,
        path: &Path,
        deadline: Instant,
    ) -> Result<Option<Document>, ErrorBody> {
        let read = |session: Arc<dyn Coordinator>| async move {
            if let Some(found) = session.read(path).await? {
                return Ok(Some(found));
            }
            session.sync().await?;
            session.read(path).await
        };
        self.read_with_retry(deadline, read).await
    }

    async fn read_queue_name(
        &self,
        host: &VirtualHost,
        queue: &QueueName,
        deadline: Instant,
    ) -> Result<(QueueId, Version), ErrorBody> {
        let document = self.read_document(&paths::name(host, queue), deadline).await?;
        let document = document.ok_or_else(|| no_such_queue(host, queue))?;
        let record = NameRecord::parse(&document.bytes).map_err(|error| unreadable(&error))?;
        Ok((record.queue, document.version))
    }
}

/// Adds [`source_write`] to a bind's `writes`, or only a version check if it does not fit. Returns
/// whether the source still has to be rewritten.
fn add_source_step(
    writes: &mut Vec<Write>,
    path: &Path,
    source: ExchangeRecord,
    version: Version,
    end: &DestinationState,
) -> bool {
    writes.push(source_write(path, source, version, end.is_ephemeral));
    let is_too_large = Write::total_bytes(writes) > WRITE_BYTES_MAX;
    if is_too_large {
        writes.pop();
        writes.push(Write::Check { path: path.clone(), version });
    }
    is_too_large
}

/// The step of a bind that fails if the source exchange has changed or been deleted.
fn source_write(
    path: &Path,
    mut source: ExchangeRecord,
    version: Version,
    to_ephemeral: bool,
) -> Write {
    let path = path.clone();
    if to_ephemeral && !source.options.auto_delete {
        return Write::Check { path, version };
    }
    source.used |= source.options.auto_delete;
    Write::Set { path, bytes: source.to_bytes(), version }
}

async fn read_once(
    session: Arc<dyn Coordinator>,
    path: &Path,
) -> Result<Option<Document>, ReadError> {
    session.read(path).await
}

/// Rejects a binding of the default exchange, or of an exchange to itself.
pub(super) fn check_ends(binding: &Binding) -> Result<(), ErrorBody> {
    reject_default(
        &binding.exchange,
        "every queue is bound to it by its own name, and no other binding can be added",
    )?;
    if let Destination::Exchange(destination) = &binding.destination {
        reject_default(destination, "it cannot be bound to another exchange")?;
        if *destination == binding.exchange {
            let text = format!(
                "exchange {destination} cannot be bound to itself; bind it to another exchange or to a queue"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
    }
    Ok(())
}

/// Checks the arguments of a binding whose source is of this `kind`.
///
/// # Errors
/// The binding has arguments, and the source is not a headers exchange.
pub fn check_arguments(binding: &Binding, kind: ExchangeKind) -> Result<(), ErrorBody> {
    let Binding { exchange, arguments, .. } = binding;
    match kind {
        ExchangeKind::Headers => Ok(()),
        _ if arguments.is_empty() => Ok(()),
        kind => {
            let text = format!(
                "arguments are {arguments}, but exchange {exchange} is {kind}: only headers exchanges \
                 accept binding arguments; omit them"
            );
            Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
        }
    }
}

/// Encodes the document. Fails if a new binding takes it over the size limit.
fn encode_within_limit(
    holder: &BindingsDocument,
    destination: &Destination,
    wanted: bool,
) -> Result<Bytes, ErrorBody> {
    let bytes = holder.to_bytes();
    if wanted && bytes.len() > BINDINGS_BYTES_MAX {
        let what = destination_kind(destination);
        let text = format!(
            "the {what} has {} bindings, which fill the {BINDINGS_BYTES_MAX} bytes allowed for the \
             bindings of one {what}: unbind some, or use shorter names",
            holder.bindings().len() - 1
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

async fn holds(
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
