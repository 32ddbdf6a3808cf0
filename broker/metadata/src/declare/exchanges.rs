//! Declaring and deleting exchanges. Deleting an exchange also removes its outgoing bindings from
//! their destinations' documents. A bind that rewrites one of those or the source exchange's
//! document cannot slip in behind a delete. Others can (see `bindings`), and are removed
//! afterwards.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{
    Conflict, Coordinator, Path, Version, Write, WriteError,
};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{AmqpDeclaration, ExchangeRecord};
use bellwether_protocol::client::ExchangeOptions;
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use bellwether_shard::names::shell_quote::vhost_flag;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::Declarations;
use super::binding_ends::BindingsDocument;
use super::binding_pages::delete_steps;
use super::queues::{create, raced};
use super::writes::Decision;
use crate::cache::exchange_types::{declared_type, is_delayed};
use crate::cache::quota_usage::ObjectKind;
use crate::cache::refresh::{REQUEST_TIMEOUT, unavailable};

/// Maximum number of attempts at a contended change. Many clients may bind to one exchange at once.
pub(crate) const RACES_MAX: usize = 100;

/// Maximum number of exchanges named in an error message.
const NAMED_MAX: usize = 5;

/// The condition that prevents an exchange from being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unless {
    /// Delete unconditionally.
    Nothing,
    /// The exchange is the source of a binding, or the alternate of another exchange.
    Used,
    /// The exchange is the source of a binding, is not auto-delete, or has never had a binding.
    NotAutoDeletable,
}

impl Declarations {
    /// Creates an exchange, or succeeds if it exists with the same options.
    ///
    /// # Errors
    /// It exists with other options, an option is invalid, it is the default exchange, its
    /// alternate does not exist, a live broker does not support it, or the coordinator is
    /// unreachable.
    pub async fn declare_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        options: impl Into<ExchangeOptions>,
    ) -> Result<(), ErrorBody> {
        let options = options.into();
        let is_cached = || {
            self.catalog.find_exchange(host, name).is_some_and(|(is, amqp)| {
                is == options && declared_type(&is, amqp.as_ref()) == options.kind.name()
            })
        };
        match self.create_or_compare_exchange(host, name, &options).await {
            Err(error) if self.writer.may_answer_from_cache(&error) && is_cached() => Ok(()),
            answer => answer,
        }
    }

    async fn create_or_compare_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        options: &ExchangeOptions,
    ) -> Result<(), ErrorBody> {
        reject_default(name, "it always exists and cannot be declared")?;
        check_options(name, options)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = paths::exchange(host, name);
        let (mut reservation, at_start) = (None, self.host_at_start(host));
        for _ in 0..RACES_MAX {
            let mut found = self.read_exchange(&path, deadline).await?;
            if found.is_some() {
                // A lagging server may still show a deleted exchange.
                self.catalog
                    .read_with_retry(deadline, |session| async move { session.sync().await })
                    .await?;
                found = self.read_exchange(&path, deadline).await?;
            }
            if let Some((record, _)) = found {
                self.catalog.refresh_paths(vec![path], deadline).await;
                return check_same_options(name, &record, options);
            }
            if reservation.is_none() {
                reservation = Some(self.reserve_quota(ObjectKind::Exchange, deadline).await?);
            }
            let mut writes = vec![create(&path, ExchangeRecord::from(options.clone()).to_bytes())];
            if let Some(alternate) = &options.alternate {
                let path = paths::exchange(host, alternate);
                let (_, version) =
                    self.read_exchange(&path, deadline).await?.ok_or_else(|| ErrorBody {
                        message: format!(
                            "alternate is {alternate}, but there is no such exchange in virtual \
                             host {host}; declare it first"
                        ),
                        ..no_such_exchange(host, alternate)
                    })?;
                writes.push(Write::Check { path, version });
            }
            let is_there = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                async move { Ok(session.read(&path).await?.is_some()) }
            };
            match self.writer.decide(writes, deadline, is_there).await? {
                // Another client may have created it. The next round compares the options.
                Decision::Refused { conflict: Conflict::Exists, .. } => {}
                Decision::Done => {
                    self.catalog.report_new_exchange(host, name, &options.clone().into())
                }
                Decision::Refused { index: 0, .. } => {
                    self.create_parents_in(at_start, std::slice::from_ref(&path), deadline).await?;
                }
                // The alternate exchange got a binding or was deleted.
                Decision::Refused { .. } => {}
            }
        }
        Err(raced())
    }

    /// Deletes an exchange with its incoming and outgoing bindings.
    ///
    /// # Errors
    /// It does not exist, it is the default exchange, `unless` applies, or the coordinator is
    /// unreachable.
    pub async fn delete_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        unless: Unless,
    ) -> Result<(), ErrorBody> {
        reject_default(name, "it cannot be deleted")?;
        let mut partial = false;
        let sources = match self.delete_one(host, name, unless, &mut partial).await {
            Err(error) if partial && error.code != ErrorCode::NoSuchExchange => {
                let message = format!(
                    "{}. Exchange {name} may have lost some of its bindings; delete it again to finish",
                    error.message
                );
                return Err(ErrorBody { outcome: Outcome::Unknown, message, ..error });
            }
            deleted => deleted?,
        };
        self.delete_unbound(host, sources).await;
        Ok(())
    }

    /// Deletes one exchange. Returns the exchanges it was bound to, which may have lost their last
    /// binding. Sets `partial` once it removes bindings ahead of the exchange (G11).
    async fn delete_one(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        unless: Unless,
        partial: &mut bool,
    ) -> Result<BTreeSet<ExchangeName>, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = paths::exchange(host, name);
        for _ in 0..RACES_MAX {
            // After catching up, the cache holds all bindings of the version read here.
            let Some((record, version)) = self.read_exchange(&path, deadline).await? else {
                return Err(no_such_exchange(host, name));
            };
            self.catalog.catch_up(deadline).await?;
            let mut bound = self.catalog.tree().binding_documents(host, name);
            self.check_deletable(host, name, &record, &bound, unless)?;
            // A binding to itself is stored in the document that is deleted.
            bound.remove(&path);
            let unbinds = self.unbind_all(name, &bound, deadline).await?;
            let mut delete = vec![Write::Delete { path: path.clone(), version: Some(version) }];
            delete.extend(self.page_deletes(&record, deadline).await?);
            let paged = record.pages.map(|id| self.catalog.tree().binding_sources(id));
            let mut sources = paged.unwrap_or_default();
            sources.extend(record.bindings.into_iter().map(|binding| binding.exchange));
            let mut batches = Write::batches(&delete, unbinds.clone());
            if batches.len() > 1 {
                // Too much for one atomic write: remove the bindings first, then read again.
                *partial = true;
                self.write_unbinds(&[], unbinds, deadline).await?;
                continue;
            }
            let deleted = delete.iter().map(|step| step.path().clone());
            let touched: Vec<Path> = bound.into_iter().chain(deleted).collect();
            let writes = batches.pop().unwrap_or(delete);
            let is_gone = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                async move { Ok(session.read(&path).await?.is_none()) }
            };
            let events = self.catalog.exchange_deletion_events(host, name);
            if self.writer.decide(writes, deadline, is_gone).await? == Decision::Done {
                self.catalog.events().report_all(events);
                self.catalog.refresh_paths(touched, deadline).await;
                if let Err(error) = self.remove_late_bindings(host, name, deadline).await {
                    warn!(
                        exchange = %name, virtual_host = %host, error = %error.message,
                        "could not check a deleted exchange for late bindings"
                    );
                }
                return Ok(sources);
            }
        }
        Err(raced())
    }

    /// The steps that delete an exchange's pages. They belong in the write that deletes this
    /// version of its `record`, so that no page outlives it.
    pub(super) async fn page_deletes(
        &self,
        record: &ExchangeRecord,
        deadline: Instant,
    ) -> Result<Vec<Write>, ErrorBody> {
        let Some(id) = record.pages else { return Ok(Vec::new()) };
        let first = self.writer.read_document(&paths::bindings(id), deadline).await?;
        Ok(first.map(|first| delete_steps(id, &first)).unwrap_or_default())
    }

    /// Removes the bindings that were added while an exchange was being deleted. They would
    /// otherwise apply to the next exchange of that name.
    async fn remove_late_bindings(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let path = paths::exchange(host, name);
        self.catalog.catch_up(deadline).await?;
        for _ in 0..RACES_MAX {
            let bound = self.catalog.tree().binding_documents(host, name);
            if bound.is_empty() || self.catalog.find_exchange(host, name).is_some() {
                return Ok(());
            }
            let unbinds = self.unbind_all(name, &bound, deadline).await?;
            // Bindings to a new exchange of that name must stay.
            self.write_unbinds(&Write::absent(path.clone()), unbinds, deadline).await?;
        }
        Err(raced())
    }

    fn check_deletable(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        record: &ExchangeRecord,
        bound: &BTreeSet<Path>,
        unless: Unless,
    ) -> Result<(), ErrorBody> {
        let in_use = |text: String| Err(ErrorBody::not_done(ErrorCode::InUse, text));
        match unless {
            Unless::Nothing => Ok(()),
            Unless::NotAutoDeletable => match record.options.auto_delete && record.used {
                true if bound.is_empty() => Ok(()),
                _ => in_use(format!("exchange {name} is in use")),
            },
            Unless::Used if !bound.is_empty() => in_use(format!(
                "exchange {name} has bindings to {} queues or exchanges",
                self.catalog.tree().binding_targets(host, name).len().max(1)
            )),
            Unless::Used => {
                let of = self.alternate_of(host, name);
                if of.is_empty() {
                    return Ok(());
                }
                let more = of.len().saturating_sub(NAMED_MAX);
                let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
                let named: Vec<_> = of.iter().take(NAMED_MAX).map(ExchangeName::as_str).collect();
                in_use(format!(
                    "exchange {name} is used: it is the alternate of {}{rest}",
                    named.join(", ")
                ))
            }
        }
    }

    /// Deletes the auto-delete exchanges among `names` that have no bindings left, and cascades to
    /// the exchanges they were bound to. Iterates instead of recursing because clients can build
    /// chains of any length. The controller finishes whatever is left at the deadline.
    pub(crate) async fn delete_unbound(
        &self,
        host: &VirtualHost,
        names: impl IntoIterator<Item = ExchangeName>,
    ) {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut ahead: Vec<ExchangeName> = names.into_iter().collect();
        while let Some(name) = ahead.pop().filter(|_| Instant::now() < deadline) {
            // Another broker may have just removed the last of the other bindings.
            if self.catalog.tree().is_auto_delete_in_use(host, &name) {
                self.catalog.try_catch_up(deadline.saturating_duration_since(Instant::now())).await;
            }
            if !self.catalog.tree().is_auto_deletable(host, &name) {
                continue;
            }
            match self.delete_one(host, &name, Unless::NotAutoDeletable, &mut false).await {
                Ok(sources) => {
                    info!(
                        exchange = %name, virtual_host = %host,
                        "auto-deleted an exchange after its last binding was removed"
                    );
                    ahead.extend(sources);
                }
                Err(error) => {
                    debug!(
                        exchange = %name, virtual_host = %host, error = %error.message,
                        "could not auto-delete an unbound exchange"
                    );
                }
            }
        }
    }

    /// Deletes all auto-delete exchanges that have lost their last binding. The controller calls
    /// this because the broker that removed the binding may have been interrupted.
    pub async fn delete_unbound_exchanges(&self) {
        let unbound = self.catalog.tree().auto_deletable_exchanges();
        for (host, name) in unbound {
            self.delete_unbound(&host, [name]).await;
        }
    }

    /// Applies unbinds in as many writes as their size needs, each under `conditions`. If a write is
    /// refused or undecided, the caller's next round reads the result.
    async fn write_unbinds(
        &self,
        conditions: &[Write],
        unbinds: Vec<Write>,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        for batch in Write::batches(conditions, unbinds) {
            if Instant::now() >= deadline {
                let text = format!("the bindings were not all removed within {REQUEST_TIMEOUT:?}");
                return Err(ErrorBody::unknown(ErrorCode::TimedOut, text));
            }
            match self.catalog.connected().ok_or_else(unavailable)?.write(batch).await {
                Ok(_) => {}
                Err(WriteError::Invalid(why)) => {
                    return Err(ErrorBody::not_done(ErrorCode::InvalidOption, why));
                }
                Err(
                    error @ (WriteError::Refused { .. }
                    | WriteError::Undecided(_)
                    | WriteError::SessionOver),
                ) => debug!(%error, "failed to remove a batch of an exchange's bindings; retrying"),
            }
        }
        self.catalog.catch_up(deadline).await
    }

    /// The writes that remove the bindings of `exchange` from these documents.
    async fn unbind_all(
        &self,
        exchange: &ExchangeName,
        bound: &BTreeSet<Path>,
        deadline: Instant,
    ) -> Result<Vec<Write>, ErrorBody> {
        let paths: Vec<Path> = bound.iter().cloned().collect();
        let all = &paths;
        let documents = self
            .catalog
            .read_with_retry(deadline, |session| async move { session.read_many(all).await })
            .await?;
        let mut writes = Vec::with_capacity(paths.len());
        for (path, document) in paths.into_iter().zip(documents) {
            let Some(document) = document else { continue };
            let Some(parsed) = BindingsDocument::parse(&path, &document.bytes) else { continue };
            let mut holder = parsed.map_err(|error| unreadable(&error))?;
            if holder.remove_bindings_from(exchange) {
                let (bytes, version) = (holder.to_bytes(), document.version);
                writes.push(Write::Set { path, bytes, version });
            }
        }
        Ok(writes)
    }

    fn alternate_of(&self, host: &VirtualHost, name: &ExchangeName) -> Vec<ExchangeName> {
        let tree = self.catalog.tree();
        let exchanges = tree.routing.exchanges(host);
        let of = exchanges.filter(|(_, options, _)| options.alternate.as_ref() == Some(name));
        let mut of: Vec<_> = of.map(|(name, ..)| name.clone()).collect();
        of.sort_unstable();
        of
    }

    pub(crate) async fn read_exchange(
        &self,
        path: &Path,
        deadline: Instant,
    ) -> Result<Option<(ExchangeRecord, Version)>, ErrorBody> {
        let Some(document) = self.writer.read_document(path, deadline).await? else {
            return Ok(None);
        };
        let record = ExchangeRecord::parse(&document.bytes).map_err(|error| unreadable(&error))?;
        Ok(Some((record, document.version)))
    }
}

/// Refuses an AMQP declaration of an invalid hash, delayed or deduplicating exchange.
pub(super) fn check_amqp_declaration(
    name: &ExchangeName,
    options: &ExchangeOptions,
    amqp: &AmqpDeclaration,
) -> Result<(), ErrorBody> {
    bellwether_amqp::hash_exchange(options.kind, &amqp.arguments)
        .map_err(|error| ErrorBody::not_done(ErrorCode::InvalidOption, error.to_string()))?;
    let deduplicates = !super::delay_queues::cache_arguments(amqp)?.is_empty();
    if deduplicates || is_delayed(Some(amqp)) {
        super::delay_queues::checked_name(name)?;
    }
    Ok(())
}

pub(super) fn check_options(
    name: &ExchangeName,
    options: &ExchangeOptions,
) -> Result<(), ErrorBody> {
    let invalid = |text: String| Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    match &options.alternate {
        Some(alternate) if alternate.is_default() => invalid(
            "alternate is the default exchange; use another one, such as a fanout exchange bound to \
             the queue for unroutable messages"
                .to_owned(),
        ),
        Some(alternate) if alternate == name => invalid(format!(
            "alternate is {alternate}, the exchange itself; use another existing exchange"
        )),
        _ => Ok(()),
    }
}

pub(crate) fn reject_default(name: &ExchangeName, why: &str) -> Result<(), ErrorBody> {
    if name.is_default() {
        let text = format!("the default exchange is reserved: {why}");
        return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
    }
    Ok(())
}

fn check_same_options(
    name: &ExchangeName,
    record: &ExchangeRecord,
    asked: &ExchangeOptions,
) -> Result<(), ErrorBody> {
    let (is, mut differences) = (&record.options, Vec::new());
    let kind = declared_type(is, record.amqp.as_ref());
    if kind != asked.kind.name() {
        differences.push(format!("it is {kind}, not {}", asked.kind));
    }
    for (what, is, asked) in [
        ("internal", is.internal, asked.internal),
        ("auto_delete", is.auto_delete, asked.auto_delete),
    ] {
        if is != asked {
            differences.push(format!("{what} is {is}, not {asked}"));
        }
    }
    if is.alternate != asked.alternate {
        let named = |name: &Option<ExchangeName>| {
            name.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string)
        };
        let (is, asked) = (named(&is.alternate), named(&asked.alternate));
        differences.push(format!("alternate is {is}, not {asked}"));
    }
    if differences.is_empty() {
        return Ok(());
    }
    let text = format!(
        "exchange {name} exists with other options: {}; declare it with the same options, or delete it first",
        differences.join("; ")
    );
    Err(ErrorBody::not_done(ErrorCode::OptionsDiffer, text))
}

pub(crate) fn no_such_exchange(host: &VirtualHost, name: &ExchangeName) -> ErrorBody {
    let text = format!(
        "there is no exchange {name} in virtual host {host}; run `bellwether exchange list{}` to \
         see the exchanges",
        vhost_flag(host)
    );
    ErrorBody::not_done(ErrorCode::NoSuchExchange, text)
}

pub(crate) fn unreadable(error: &bellwether_coordinator::records::RecordError) -> ErrorBody {
    ErrorBody::not_done(
        ErrorCode::Internal,
        format!("a document in the coordinator was written by a newer version: {error}"),
    )
}
