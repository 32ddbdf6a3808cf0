//! Policies: options applied to queues and exchanges by name pattern. Each broker evaluates them in
//! its own cache, so changing a policy takes one write, and a definition read from the cache
//! already has its policy applied.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    FEATURE_LEVEL_POLICIES, PoliciesRecord, QueueDefinition, RecordError, UnknownEntryFields,
    UnknownFields,
};
use bellwether_coordinator::users::Pattern;
use bellwether_protocol::client::{
    DeadLetters, ExchangeOptions, Lifetime, Policy, PolicyOptions, QueueLimits, QueueOptions,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, PolicyName, VirtualHost};
use tokio::time::Instant;
use tracing::{info, warn};

use super::queues::{RACES_MAX, create, raced};
use super::writes::{Decision, REQUEST_TIMEOUT};
use super::{auto_delete, exchanges, queue_limits};
use crate::metadata::Catalog;

/// Maximum number of policies per virtual host. A policy change matches every name against all of
/// them.
pub const POLICIES_MAX: usize = 100;

/// A policy with its compiled pattern.
#[derive(Debug)]
struct CompiledPolicy {
    pattern: Pattern,
    policy: Policy,
}

/// The policies of all virtual hosts.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    /// In order of precedence: by descending priority, then by name.
    by_host: HashMap<VirtualHost, Vec<CompiledPolicy>>,
}

impl Policies {
    /// Replaces the policies of a virtual host with those in its document.
    pub fn replace(&mut self, host: &VirtualHost, record: Option<PoliciesRecord>) {
        let Some(record) = record else {
            self.by_host.remove(host);
            return;
        };
        let matching = |policy: Policy| match Pattern::new(&policy.pattern) {
            Ok(pattern) => Some(CompiledPolicy { pattern, policy }),
            Err(error) => {
                warn!(policy = %policy.name, virtual_host = %host, %error, "ignoring a policy with an invalid pattern");
                None
            }
        };
        let mut all: Vec<CompiledPolicy> =
            record.policies.into_iter().filter_map(matching).collect();
        all.sort_by(|one, two| {
            let key =
                |one: &CompiledPolicy| (Reverse(one.policy.priority), one.policy.name.clone());
            key(one).cmp(&key(two))
        });
        self.by_host.insert(host.clone(), all);
    }

    fn first_match(
        &self,
        host: &VirtualHost,
        name: &str,
        concerns: impl Fn(&PolicyOptions) -> bool,
    ) -> Option<&Policy> {
        let mut all = self.by_host.get(host)?.iter();
        let counts =
            |one: &&CompiledPolicy| concerns(&one.policy.options) && one.pattern.permits(name);
        all.find(counts).map(|one| &one.policy)
    }

    /// A queue's effective definition, and the policy that applies to it.
    pub fn queue(
        &self,
        declared: &Arc<QueueDefinition>,
    ) -> (Arc<QueueDefinition>, Option<PolicyName>) {
        let name = declared.name.as_str();
        match self.first_match(&declared.virtual_host, name, PolicyOptions::concerns_queues) {
            Some(policy) => {
                (Arc::new(apply_to_queue(declared, &policy.options)), Some(policy.name.clone()))
            }
            None => (Arc::clone(declared), None),
        }
    }

    /// An exchange's effective options, and the policy that applies to it.
    pub fn exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        declared: &ExchangeOptions,
    ) -> (ExchangeOptions, Option<PolicyName>) {
        let Some(policy) = self.first_match(host, name.as_str(), PolicyOptions::concerns_exchanges)
        else {
            return (declared.clone(), None);
        };
        // A catch-all pattern also matches the alternate exchange, which must not be its own
        // alternate.
        let given = policy.options.alternate.clone().filter(|alternate| alternate != name);
        let alternate = declared.alternate.clone().or(given);
        (ExchangeOptions { alternate, ..declared.clone() }, Some(policy.name.clone()))
    }

    /// The policies of a virtual host, sorted by name.
    pub fn list(&self, host: &VirtualHost) -> Vec<Policy> {
        let all = self.by_host.get(host).into_iter().flatten();
        let mut all: Vec<Policy> = all.map(|one| one.policy.clone()).collect();
        all.sort_by(|one, two| one.name.cmp(&two.name));
        all
    }

    /// Whether the virtual host has a policy.
    pub fn has_any(&self, host: &VirtualHost) -> bool {
        self.by_host.get(host).is_some_and(|all| !all.is_empty())
    }

    /// The paths of all cached policy documents.
    pub fn paths(&self) -> impl Iterator<Item = Path> {
        self.by_host.keys().map(paths::policies)
    }
}

/// Applies a policy to a definition. Declared options take precedence, except that the smaller of
/// two limits wins.
fn apply_to_queue(declared: &QueueDefinition, given: &PolicyOptions) -> QueueDefinition {
    let own = &declared.limits;
    let mut limits = *own;
    limits.message_ttl_ms = smaller(own.message_ttl_ms, given.limits.message_ttl_ms);
    limits.max_length = smaller(own.max_length, given.limits.max_length);
    limits.max_bytes = smaller(own.max_bytes, given.limits.max_bytes);
    limits.max_priority = own.max_priority.or(given.limits.max_priority);
    // A single active consumer needs ordered delivery, which delayed retries would break.
    let given_retries = given.limits.retries.filter(|_| !declared.single_active_consumer);
    limits.retries = own.retries.or(given_retries);
    if own.max_length.is_none() && own.max_bytes.is_none() {
        limits.overflow = given.limits.overflow;
    }
    let dead_letters = match &declared.dead_letters.exchange {
        Some(_) => declared.dead_letters.clone(),
        None => given.dead_letters.clone(),
    };
    let configured = [own.delivery_limit, given.limits.delivery_limit];
    // 0 means unlimited. If neither side sets a limit, a queue with a dead-letter exchange gets the
    // default.
    limits.delivery_limit = match configured.into_iter().flatten().filter(|limit| *limit > 0).min()
    {
        Some(limit) => Some(limit),
        None if configured.iter().any(Option::is_some) || dead_letters.exchange.is_none() => {
            configured.into_iter().flatten().next()
        }
        None => Some(queue_limits::DELIVERY_LIMIT_WITH_DEAD_LETTERS),
    };
    let expires_ms = smaller(declared.lifetime.expires_ms, given.expires_ms);
    let lifetime = Lifetime { expires_ms, ..declared.lifetime };
    QueueDefinition { limits, dead_letters, lifetime, ..declared.clone() }
}

fn smaller(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

/// Validates and normalizes a policy.
pub(super) fn checked(policy: Policy) -> Result<Policy, ErrorBody> {
    let invalid = |text: String| Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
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
            "alternate is the default exchange; use another one, such as a fanout exchange bound to the queue for unroutable messages".to_owned(),
        );
    }
    // Without dead-lettering, a delivery limit of 0 is the same as none.
    let keeps_zero = *dead_letters != DeadLetters::default();
    let delivery_limit = limits.delivery_limit.filter(|limit| *limit > 0 || keeps_zero);
    let limits = QueueLimits { delivery_limit, ..*limits };
    let options = PolicyOptions { limits, ..policy.options.clone() };
    if options == PolicyOptions::default() {
        return invalid(format!(
            "policy {} sets no options; give it a limit, a dead-letter exchange, a queue expiry or \
             an alternate exchange",
            policy.name
        ));
    }
    Ok(Policy { options, ..policy })
}

/// A change to the policies of a virtual host.
#[derive(Clone, Debug)]
enum Change {
    Set(Policy),
    Delete(PolicyName),
}

impl Change {
    /// The write that applies the change, or `None` if it is already applied.
    fn to_write(&self, path: Path, present: Option<&Document>) -> Result<Option<Write>, ErrorBody> {
        let mut record = read(present).map_err(|error| exchanges::unreadable(&error))?;
        let name = match self {
            Change::Set(policy) => &policy.name,
            Change::Delete(name) => name,
        };
        let at = record.policies.binary_search_by(|one| one.name.cmp(name));
        match (self, at) {
            (Change::Set(policy), Ok(at)) if record.policies[at] == *policy => return Ok(None),
            (Change::Set(policy), Ok(at)) => record.policies[at] = policy.clone(),
            (Change::Set(policy), Err(at)) if record.policies.len() < POLICIES_MAX => {
                record.policies.insert(at, policy.clone());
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
        let bytes = record.to_bytes();
        Ok(Some(match present {
            None => create(&path, bytes),
            Some(document) => Write::Set { path, bytes, version: document.version },
        }))
    }
}

fn read(document: Option<&Document>) -> Result<PoliciesRecord, RecordError> {
    let mut record = match document {
        Some(document) => PoliciesRecord::parse(&document.bytes)?,
        None => PoliciesRecord {
            policies: Vec::new(),
            entry_fields: UnknownEntryFields::default(),
            unknown: UnknownFields::new(),
        },
    };
    record.policies.sort_by(|one, two| one.name.cmp(&two.name));
    Ok(record)
}

impl Catalog {
    /// The policies of a virtual host, sorted by name.
    #[must_use]
    pub fn policies(&self, host: &VirtualHost) -> Vec<Policy> {
        self.shared.tree().policies.list(host)
    }

    /// Creates a policy, or replaces the one with the same name.
    ///
    /// # Errors
    /// The policy is invalid, a live broker does not support policies, or the coordinator is
    /// unreachable.
    pub async fn set_policy(&self, host: &VirtualHost, policy: Policy) -> Result<(), ErrorBody> {
        let policy = checked(policy)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.require_feature_level(FEATURE_LEVEL_POLICIES, "policies", deadline).await?;
        info!(policy = %policy.name, virtual_host = %host, pattern = policy.pattern, "setting a policy");
        self.change_policies(host, Change::Set(policy), deadline).await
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
        self.change_policies(host, Change::Delete(policy.clone()), deadline).await
    }

    async fn change_policies(
        &self,
        host: &VirtualHost,
        change: Change,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let path = paths::policies(host);
        let next = |session: Arc<dyn Coordinator>| {
            let (path, change) = (path.clone(), change.clone());
            async move {
                // Another broker may have just changed the policies.
                session.sync().await?;
                let document = session.read(&path).await?;
                Ok(change.to_write(path, document.as_ref()))
            }
        };
        for _ in 0..RACES_MAX {
            let Some(write) = self.read_with_retry(deadline, next).await?? else {
                self.refresh_paths(vec![path], deadline).await;
                return Ok(());
            };
            let done = |session: Arc<dyn Coordinator>| {
                let next = next(session);
                async move { Ok(matches!(next.await?, Ok(None))) }
            };
            match self.decide(vec![write], deadline, done).await? {
                Decision::Done => {
                    self.refresh_paths(vec![path], deadline).await;
                    return Ok(());
                }
                Decision::Refused { .. } => {
                    self.create_parents(std::slice::from_ref(&path)).await?;
                }
            }
        }
        Err(raced())
    }
}

#[cfg(test)]
mod tests;
