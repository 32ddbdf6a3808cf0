//! Validating, setting and deleting policies. The cache applies them (`cache/policies.rs`).

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, Path, Write};
use bellwether_coordinator::paths;
pub use bellwether_coordinator::records::POLICIES_MAX;
use bellwether_coordinator::records::{PoliciesRecord, RecordError};
use bellwether_coordinator::users::Pattern;
use bellwether_options::{PolicySettings, key};
use bellwether_protocol::client::{
    DeadLetters, Lifetime, Policy, PolicyDetails, PolicyOptions, PutOutcome, QueueLimits,
    QueueOptions,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, PolicyName, VirtualHost};
use bytes::Bytes;
use serde_json::json;
use tokio::time::Instant;
use tracing::info;

use super::policy_batch::refuse_outranked;
use super::queues::{RACES_MAX, create, raced};
use super::virtual_host_deletion::HostAtStart;
use super::writes::Decision;
use super::{Declarations, auto_delete, exchanges, queue_limits};
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::events::Event;
use crate::report::changes::policy_set;

/// Longest source of a policy, in bytes. All policies of a virtual host share one document.
const SOURCE_BYTES_MAX: usize = 4_096;

/// The size beyond which that document may not grow: one write, minus the write's other steps.
const DOCUMENT_BYTES_MAX: usize = 900_000;

/// Validates and normalizes a policy.
pub(super) fn checked(details: impl Into<PolicyDetails>) -> Result<PolicyDetails, ErrorBody> {
    let invalid = |text: String| Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    let mut details = details.into();
    if details.source.as_ref().is_some_and(|source| source.len() > SOURCE_BYTES_MAX) {
        return invalid(format!("the policy's definition is longer than {SOURCE_BYTES_MAX} bytes"));
    }
    let policy = &details.policy;
    if let Err(error) = Pattern::new(&policy.pattern) {
        return invalid(format!("pattern: {error}"));
    }
    let PolicyOptions { limits, dead_letters, expires_ms, alternate } = &policy.options;
    let as_declared = QueueOptions {
        limits: *limits,
        dead_letters: dead_letters.clone(),
        ..QueueOptions::default()
    };
    queue_limits::checked(&as_declared)?;
    auto_delete::check(Lifetime { expires_ms: *expires_ms, auto_delete: false })?;
    if alternate.as_ref().is_some_and(ExchangeName::is_default) {
        return invalid(
            "alternate is the default exchange; use another one, such as a fanout exchange bound \
             to the queue for unroutable messages"
                .to_owned(),
        );
    }
    // Without dead-lettering, a delivery limit of 0 is the same as none.
    let keeps_zero = *dead_letters != DeadLetters::default();
    let delivery_limit = limits.delivery_limit.filter(|limit| *limit > 0 || keeps_zero);
    let limits = QueueLimits { delivery_limit, ..*limits };
    let options = PolicyOptions { limits, ..policy.options.clone() };
    // With `apply_to`, a policy without options still hides those of lower priority.
    if options == PolicyOptions::default() && details.apply_to.is_none() {
        return invalid(format!(
            "policy {} sets no options; give it a limit, a dead-letter exchange, a queue expiry or \
             an alternate exchange",
            policy.name
        ));
    }
    details.policy.options = options;
    Ok(details)
}

/// The write that applies a change and its outcome, or `None` if it is already applied.
pub(super) type NextWrite = Result<Option<(Write, PutOutcome)>, ErrorBody>;

/// Like [`NextWrite`], for several documents.
pub(super) type NextWrites = Result<Option<(Vec<Write>, PutOutcome)>, ErrorBody>;

/// A change to the policies of a virtual host.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Set(Box<PolicyDetails>),
    Delete(PolicyName),
}

impl Change {
    pub fn to_event(&self, host: &VirtualHost) -> Event {
        match self {
            Change::Set(details) => policy_set(host, details),
            Change::Delete(name) => Event::change(
                "policy.cleared",
                json!({"name": name.as_str(), "vhost": host.as_str()}),
            ),
        }
    }

    fn to_write(&self, path: Path, present: Option<&Document>) -> NextWrite {
        let mut record = read(present).map_err(|error| exchanges::unreadable(&error))?;
        let restaged = self.restage(&mut record)?.and(Some(PutOutcome::Updated));
        let outcome = self.apply(&mut record)?.or(restaged);
        let Some(outcome) = outcome else { return Ok(None) };
        let bytes = record.to_bytes();
        if bytes.len() > DOCUMENT_BYTES_MAX.max(present.map_or(0, |it| it.bytes.len())) {
            let text = format!(
                "the policies of this virtual host would exceed {DOCUMENT_BYTES_MAX} bytes; delete \
                 some, or use one pattern for several names"
            );
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        Ok(Some((replace(&path, present, bytes), outcome)))
    }

    fn name(&self) -> &PolicyName {
        match self {
            Change::Set(details) => &details.policy.name,
            Change::Delete(name) => name,
        }
    }

    /// Changes the policies that an unfinished import has staged too, so that its queues follow.
    fn restage(&self, record: &mut PoliciesRecord) -> Result<Option<PutOutcome>, ErrorBody> {
        let Some(staged) = &mut record.staged else { return Ok(None) };
        let outcome = self.apply(&mut staged.policies)?;
        if let (Change::Set(details), Some(_)) = (self, outcome) {
            refuse_outranked(details, staged, &record.policies)?;
        }
        Ok(outcome)
    }

    /// `None` if the record already has the change.
    pub fn apply(&self, record: &mut PoliciesRecord) -> Result<Option<PutOutcome>, ErrorBody> {
        let name = self.name();
        let at = record.policies.binary_search_by(|one| one.policy.name.cmp(name));
        let is_newly_counting = match self {
            Change::Set(details) if has_byte_limit(details) => {
                record.counting_backlog.insert(name.clone())
            }
            Change::Set(_) | Change::Delete(_) => {
                record.counting_backlog.remove(name);
                false
            }
        };
        match (self, at) {
            (Change::Set(policy), Ok(at))
                if record.policies[at] == **policy && !is_newly_counting =>
            {
                return Ok(None);
            }
            (Change::Set(policy), Ok(at)) => record.policies[at] = (**policy).clone(),
            (Change::Set(policy), Err(at)) if record.policies.len() < POLICIES_MAX => {
                record.policies.insert(at, (**policy).clone());
            }
            (Change::Set(_), Err(_)) => {
                let text = format!(
                    "this virtual host has the maximum of {POLICIES_MAX} policies; delete some, or \
                     use one pattern for several names"
                );
                return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
            }
            (Change::Delete(_), Ok(at)) => drop(record.policies.remove(at)),
            (Change::Delete(_), Err(_)) => return Ok(None),
        }
        Ok(Some(if at.is_ok() { PutOutcome::Updated } else { PutOutcome::Created }))
    }
}

/// The write that gives a document these bytes, unless it has changed since it was read.
pub(super) fn replace(path: &Path, present: Option<&Document>, bytes: Bytes) -> Write {
    match present {
        None => create(path, bytes),
        Some(document) => Write::Set { path: path.clone(), bytes, version: document.version },
    }
}

fn has_byte_limit(details: &PolicyDetails) -> bool {
    PolicySettings::of(details).settings.has(key::MAX_BYTES)
}

pub(super) fn read(document: Option<&Document>) -> Result<PoliciesRecord, RecordError> {
    let mut record = match document {
        Some(document) => PoliciesRecord::parse(&document.bytes)?,
        None => PoliciesRecord::default(),
    };
    record.policies.sort_by(|one, two| one.policy.name.cmp(&two.policy.name));
    Ok(record)
}

impl Declarations {
    /// Creates a policy, or replaces the one with the same name.
    ///
    /// # Errors
    /// The policy is invalid, a live broker does not support policies, or the coordinator is
    /// unreachable.
    pub async fn set_policy(&self, host: &VirtualHost, policy: Policy) -> Result<(), ErrorBody> {
        self.put_policy(host, policy.into(), false).await.map(drop)
    }

    /// Like [`Declarations::set_policy`], and reports what changed, or in a dry run what would.
    ///
    /// # Errors
    /// As for [`Declarations::set_policy`].
    pub async fn put_policy(
        &self,
        host: &VirtualHost,
        details: PolicyDetails,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        let details = checked(details)?;
        let at_start = self.host_at_start(host);
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        if !dry_run {
            let policy = &details.policy;
            info!(policy = %policy.name, virtual_host = %host, pattern = policy.pattern, "setting a policy");
        }
        self.change_policies(at_start, &Change::Set(Box::new(details)), dry_run, deadline).await
    }

    /// Removes a policy. Idempotent.
    ///
    /// # Errors
    /// The coordinator is unreachable.
    pub async fn delete_policy(
        &self,
        host: &VirtualHost,
        policy: &PolicyName,
    ) -> Result<(), ErrorBody> {
        info!(%policy, virtual_host = %host, "deleting a policy");
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.change_policies(
            self.host_at_start(host),
            &Change::Delete(policy.clone()),
            false,
            deadline,
        )
        .await
        .map(drop)
    }

    async fn change_policies(
        &self,
        at_start: HostAtStart<'_>,
        change: &Change,
        dry_run: bool,
        deadline: Instant,
    ) -> Result<PutOutcome, ErrorBody> {
        let path = &paths::policies(at_start.host);
        let to_write = |present: Option<&Document>| change.to_write(path.clone(), present);
        let outcome =
            self.change_host_document(at_start, path, &to_write, dry_run, deadline).await?;
        if !dry_run && outcome != PutOutcome::Unchanged {
            self.catalog.events().report(|| change.to_event(at_start.host));
        }
        Ok(outcome)
    }

    /// Changes a document that belongs to a virtual host, and retries if another broker was faster.
    pub(super) async fn change_host_document(
        &self,
        at_start: HostAtStart<'_>,
        path: &Path,
        to_write: &(dyn Fn(Option<&Document>) -> NextWrite + Sync),
        dry_run: bool,
        deadline: Instant,
    ) -> Result<PutOutcome, ErrorBody> {
        let to_writes = |present: &[Option<Document>]| -> NextWrites {
            Ok(to_write(present[0].as_ref())?.map(|(write, outcome)| (vec![write], outcome)))
        };
        let paths = std::slice::from_ref(path);
        self.change_host_documents(at_start, paths, &to_writes, dry_run, deadline).await
    }

    /// Like [`Declarations::change_host_document`], for several documents in one transaction.
    pub(super) async fn change_host_documents(
        &self,
        at_start: HostAtStart<'_>,
        paths: &[Path],
        to_writes: &(impl Fn(&[Option<Document>]) -> NextWrites + Sync),
        dry_run: bool,
        deadline: Instant,
    ) -> Result<PutOutcome, ErrorBody> {
        let next = |session: Arc<dyn Coordinator>| async move {
            // Another broker may have just changed the documents.
            session.sync().await?;
            Ok(to_writes(&session.read_many(paths).await?))
        };
        let done = |session| async move { Ok(matches!(next(session).await?, Ok(None))) };
        for _ in 0..RACES_MAX {
            let (writes, outcome) = match self.catalog.read_with_retry(deadline, next).await?? {
                Some((writes, outcome)) => (Some(writes), outcome),
                None => (None, PutOutcome::Unchanged),
            };
            if let Some(writes) = writes.filter(|_| !dry_run)
                && self.writer.decide([writes, at_start.checks()].concat(), deadline, done).await?
                    != Decision::Done
            {
                self.prepare_host_checks(at_start, deadline).await?;
                self.writer.create_parents(paths).await?;
                continue;
            }
            self.catalog.refresh_paths(paths.to_vec(), deadline).await;
            return Ok(outcome);
        }
        Err(raced())
    }
}

#[cfg(test)]
mod tests;
