//! Policies: options applied to queues and exchanges by name pattern. Each broker evaluates them in
//! its own cache, so changing a policy takes one write, and a definition read from the cache
//! already has its policy applied.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    OperatorCap, ParametersRecord, PoliciesRecord, QueueDefinition, ReplicationSettings,
    StagedPolicies, StoredParameter,
};
use bellwether_coordinator::users::Pattern;
use bellwether_options::{PolicySettings, Settings, key};
use bellwether_protocol::client::{
    ApplyTo, Component, ExchangeOptions, Overflow, Policy, PolicyDetails, limit,
};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, PolicyName, VirtualHost};
use bellwether_shard::names::QueueKind;
use serde_json::json;
use tracing::warn;

use super::Catalog;
use super::effective::{Effective, is_internal};
use super::operator_policy::OperatorPolicy;
use super::policy_target::Target;
use crate::users::PatternCache;

/// A policy with its compiled pattern.
#[derive(Debug)]
struct CompiledPolicy {
    pattern: Arc<Pattern>,
    details: PolicyDetails,
    for_queues: PolicySettings,
    counts_backlog: bool,
}

impl CompiledPolicy {
    /// The lowest value applies.
    fn rank(&self) -> (Reverse<i16>, &PolicyName) {
        (Reverse(self.details.policy.priority), &self.details.policy.name)
    }
}

/// The names whose options a change can affect. Matching every queue against a thousand policies
/// would hold the cache's lock for long.
pub enum Affected {
    All,
    Matching(Vec<Arc<Pattern>>),
}

impl Affected {
    /// Both lists are in order of precedence.
    fn by_change(before: &[CompiledPolicy], after: &[CompiledPolicy]) -> Affected {
        let is_in = |all: &[CompiledPolicy], one: &CompiledPolicy| {
            let found = all.binary_search_by(|other| other.rank().cmp(&one.rank()));
            found.is_ok_and(|at| {
                all[at].details == one.details && all[at].counts_backlog == one.counts_backlog
            })
        };
        let removed = before.iter().filter(|one| !is_in(after, one));
        let added = after.iter().filter(|one| !is_in(before, one));
        Affected::Matching(removed.chain(added).map(|one| Arc::clone(&one.pattern)).collect())
    }

    pub fn includes(&self, name: &str) -> bool {
        match self {
            Affected::All => true,
            Affected::Matching(patterns) => patterns.iter().any(|pattern| pattern.permits(name)),
        }
    }
}

#[derive(Debug)]
struct CompiledOperatorPolicy {
    name: String,
    pattern: Arc<Pattern>,
    policy: OperatorPolicy,
    caps: PolicySettings,
    counts_backlog: bool,
}

impl CompiledOperatorPolicy {
    fn length_cap(&self) -> Option<OperatorCap> {
        let messages = self.caps.settings.count(key::MAX_LENGTH);
        let bytes = self.caps.settings.count(key::MAX_BYTES);
        let rejects = self.caps.settings.limits().overflow == Overflow::RejectPublish;
        (messages.is_some() || bytes.is_some()).then_some(OperatorCap { messages, bytes, rejects })
    }
}

/// A queue's options in effect, and the policies that apply to it.
struct Resolved<'a> {
    effective: Effective,
    policy: Option<&'a Policy>,
    operator_policy: Option<&'a CompiledOperatorPolicy>,
}

/// The policies of an unfinished import, and the queues to which they already apply.
#[derive(Debug)]
struct Staged {
    queues: BTreeSet<String>,
    policies: Vec<CompiledPolicy>,
    operator_policies: Vec<CompiledOperatorPolicy>,
}

/// The policies of all virtual hosts.
#[derive(Debug, Default)]
pub struct Policies {
    /// In order of precedence: by descending priority, then by name.
    by_host: HashMap<VirtualHost, Vec<CompiledPolicy>>,
    /// In the same order. Has no empty list.
    operator_policies: HashMap<VirtualHost, Vec<CompiledOperatorPolicy>>,
    staged: HashMap<VirtualHost, Staged>,
    /// The type of the queues that declare none, where it is not `classic`.
    default_queue_types: HashMap<VirtualHost, String>,
    /// The virtual hosts that have `max-bytes`.
    limited_hosts: HashSet<VirtualHost>,
    patterns: PatternCache,
    /// The cluster's settings, which are part of every effective definition.
    pub replication: ReplicationSettings,
}

impl Policies {
    /// Replaces the policies of a virtual host with those in its document.
    pub fn replace(&mut self, host: &VirtualHost, record: Option<PoliciesRecord>) -> Affected {
        // The old policies keep their compiled patterns alive for the new ones.
        let (before, staged_before) = (self.by_host.remove(host), self.staged.remove(host));
        let Some(mut record) = record else { return Affected::All };
        if let Some(staged) = record.staged.take() {
            let StagedPolicies { queues, policies, parameters, .. } = *staged;
            let policies = self.compile(host, policies);
            let operator_policies = self.compile_operator_policies(host, &parameters);
            self.staged.insert(host.clone(), Staged { queues, policies, operator_policies });
        }
        let all = self.compile(host, record);
        let affected = match staged_before.is_some() || self.staged.contains_key(host) {
            true => Affected::All,
            false => Affected::by_change(&before.unwrap_or_default(), &all),
        };
        self.by_host.insert(host.clone(), all);
        affected
    }

    fn compile(&mut self, host: &VirtualHost, record: PoliciesRecord) -> Vec<CompiledPolicy> {
        let matching = |details: PolicyDetails| match self.patterns.compile(&details.policy.pattern)
        {
            Ok(pattern) => {
                let counts_backlog = record.counting_backlog.contains(&details.policy.name);
                let for_queues = PolicySettings::of(&details);
                Some(CompiledPolicy { pattern, for_queues, counts_backlog, details })
            }
            Err(error) => {
                warn!(
                    policy = %details.policy.name, virtual_host = %host, %error,
                    "ignoring a policy with an invalid pattern"
                );
                None
            }
        };
        let mut all: Vec<CompiledPolicy> =
            record.policies.into_iter().filter_map(matching).collect();
        all.sort_by(|one, two| one.rank().cmp(&two.rank()));
        all
    }

    /// Replaces the operator policies of a virtual host with those among its parameters.
    pub fn replace_operator_policies(&mut self, host: &VirtualHost, record: &ParametersRecord) {
        let all = self.compile_operator_policies(host, record);
        if all.is_empty() {
            self.operator_policies.remove(host);
        } else {
            self.operator_policies.insert(host.clone(), all);
        }
    }

    fn compile_operator_policies(
        &mut self,
        host: &VirtualHost,
        record: &ParametersRecord,
    ) -> Vec<CompiledOperatorPolicy> {
        let mut all = Vec::new();
        for stored in record.of(Component::OperatorPolicy) {
            match self.compile_operator_policy(stored) {
                Ok(compiled) => all.push(compiled),
                Err(error) => warn!(
                    policy = %stored.name, virtual_host = %host, %error,
                    "ignoring an invalid operator policy"
                ),
            }
        }
        // The sort is stable, and the record is sorted by name.
        all.sort_by_key(|one| Reverse(one.policy.priority));
        all
    }

    fn compile_operator_policy(
        &mut self,
        stored: &StoredParameter,
    ) -> Result<CompiledOperatorPolicy, String> {
        let policy = OperatorPolicy::parse(&stored.value)?;
        let pattern =
            self.patterns.compile(&policy.native_pattern).map_err(|error| error.to_string())?;
        let caps = PolicySettings::of_definition(&policy.definition);
        Ok(CompiledOperatorPolicy {
            name: stored.name.clone(),
            pattern,
            policy,
            caps,
            counts_backlog: stored.counts_backlog,
        })
    }

    /// Sets a virtual host's default queue type. Returns whether it changed.
    pub fn set_default_queue_type(&mut self, host: &VirtualHost, kind: Option<String>) -> bool {
        let before = match kind.clone() {
            Some(kind) => self.default_queue_types.insert(host.clone(), kind),
            None => self.default_queue_types.remove(host),
        };
        before != kind
    }

    /// Notes whether a virtual host's parameters set `max-bytes`. Returns whether that changed.
    pub fn set_byte_limit(&mut self, host: &VirtualHost, record: &ParametersRecord) -> bool {
        match record.of(Component::VirtualHostLimits).any(|it| it.value[limit::BYTES].is_u64()) {
            true => self.limited_hosts.insert(host.clone()),
            false => self.limited_hosts.remove(host),
        }
    }

    /// The policies that match a name, in order of precedence.
    fn matching(
        &self,
        host: &VirtualHost,
        name: &str,
        applies: impl Fn(&PolicyDetails) -> bool,
    ) -> impl Iterator<Item = &CompiledPolicy> {
        let all = self.by_host.get(host).into_iter().flatten();
        all.filter(move |one| applies(&one.details) && one.pattern.permits(name))
    }

    /// A queue's type in RabbitMQ's terms.
    pub fn queue_type<'a>(&'a self, declared: &'a QueueDefinition) -> &'a str {
        let given = || declared.amqp.as_ref()?.arguments.get("x-queue-type")?.as_str();
        // In RabbitMQ only classic queues can be exclusive, transient or auto-delete.
        let is_temporary = declared.owner.is_some()
            || declared
                .amqp
                .as_ref()
                .is_some_and(|it| !it.durable || declared.lifetime.auto_delete);
        let default = declared
            .inherited_type
            .as_ref()
            .or(self.default_queue_types.get(&declared.virtual_host));
        let name = given().or(default.filter(|_| !is_temporary).map(String::as_str));
        // Only the id makes a queue a stream.
        name.filter(|name| *name != "stream" || QueueKind::of(declared.queue).is_stream())
            .unwrap_or("classic")
    }

    fn resolve(&self, declared: &QueueDefinition) -> Resolved<'_> {
        let host = &declared.virtual_host;
        let name = declared.name.as_str();
        let mut target = Target::new(declared, self.queue_type(declared));
        let staged = self.staged.get(host).filter(|staged| staged.queues.contains(name));
        let (policies, operator_policies) = match staged {
            Some(staged) => (Some(&staged.policies), Some(&staged.operator_policies)),
            None => (self.by_host.get(host), self.operator_policies.get(host)),
        };
        let chosen = policies.into_iter().flatten().find(|one| {
            let PolicyDetails { policy, apply_to, .. } = &one.details;
            let implied = policy.options.concerns_queues().then_some(ApplyTo::Queues);
            apply_to.or(implied).is_some_and(|apply_to| target.is_among(apply_to))
                && one.pattern.permits(name)
                && target.accepts("policy", policy.name.as_str(), &one.for_queues)
        });
        let operator_policy = operator_policies.into_iter().flatten().find(|one| {
            target.is_among(one.policy.apply_to)
                && one.pattern.permits(name)
                && target.accepts("operator policy", &one.name, &one.caps)
        });
        let (policy, none) = (chosen.map(|one| &one.details.policy), PolicySettings::default());
        let given = chosen.map_or(&none, |one| &one.for_queues);
        let caps = operator_policy.map_or(&none, |one| &one.caps);
        let mut effective = Effective::new(declared, &target, given, caps);
        if staged.is_some() && !is_internal(declared) {
            let mut listed = self.by_host.get(host).into_iter().flatten();
            let is_listed = chosen.is_some_and(|one| listed.any(|it| it.details == one.details));
            let mut listed = self.operator_policies.get(host).into_iter().flatten();
            let are_caps_listed = operator_policy
                .is_some_and(|one| listed.any(|it| it.name == one.name && it.policy == one.policy));
            effective.suspend_drops(
                if is_listed { given } else { &none },
                if are_caps_listed { caps } else { &none },
            );
        }
        let counting = [
            chosen.filter(|one| one.counts_backlog).map(|one| &one.for_queues),
            operator_policy.filter(|one| one.counts_backlog).map(|one| &one.caps),
        ];
        let byte_limit = effective.settings.count(key::MAX_BYTES);
        let is_source = |given: &PolicySettings| given.settings.count(key::MAX_BYTES) == byte_limit;
        let is_updated = declared.earlier_values.contains_key(key::MAX_BYTES)
            && declared.limits.max_bytes == byte_limit;
        effective.byte_limit_counts_backlog =
            byte_limit.is_some() && (is_updated || counting.into_iter().flatten().any(is_source));
        let operator_policy = operator_policy.or_else(|| {
            let mut all = operator_policies.into_iter().flatten();
            all.find(|one| {
                target.is_internal_among(one.policy.apply_to) && one.pattern.permits(name)
            })
        });
        effective.operator_cap = operator_policy.and_then(CompiledOperatorPolicy::length_cap);
        effective.settings.ignored.extend(target.skipped);
        Resolved { effective, policy, operator_policy }
    }

    /// A queue's effective definition, and the policy that applies to it.
    pub fn queue(
        &self,
        declared: &Arc<QueueDefinition>,
    ) -> (Arc<QueueDefinition>, Option<PolicyName>) {
        let Resolved { effective, policy, .. } = self.resolve(declared);
        let mut definition = effective.definition(declared);
        definition.behavior.replication = self.replication;
        definition.behavior.has_limited_host = self.limited_hosts.contains(&declared.virtual_host);
        let definition = match definition {
            same if same == **declared => Arc::clone(declared),
            changed => Arc::new(changed),
        };
        (definition, policy.map(|policy| policy.name.clone()))
    }

    /// An exchange's effective options, and the policy that applies to it.
    pub fn exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        declared: &ExchangeOptions,
    ) -> (ExchangeOptions, Option<PolicyName>) {
        let applies = |details: &PolicyDetails| match details.apply_to {
            None => details.policy.options.concerns_exchanges(),
            Some(apply_to) => matches!(apply_to, ApplyTo::All | ApplyTo::Exchanges),
        };
        let first = self.matching(host, name.as_str(), applies).next();
        let Some(policy) = first.map(|one| &one.details.policy) else {
            return (declared.clone(), None);
        };
        // A catch-all pattern also matches the alternate exchange, which must not be its own
        // alternate.
        let given = policy.options.alternate.clone().filter(|alternate| alternate != name);
        let alternate = declared.alternate.clone().or(given);
        (ExchangeOptions { alternate, ..declared.clone() }, Some(policy.name.clone()))
    }

    /// The policies of a virtual host, sorted by name.
    pub fn list(&self, host: &VirtualHost) -> Vec<PolicyDetails> {
        let all = self.by_host.get(host).into_iter().flatten();
        let mut all: Vec<PolicyDetails> = all.map(|one| one.details.clone()).collect();
        all.sort_by(|one, two| one.policy.name.cmp(&two.policy.name));
        all
    }

    /// The virtual hosts that have a policy.
    pub fn hosts(&self) -> impl Iterator<Item = &VirtualHost> {
        self.by_host.keys().filter(|host| self.has_any(host))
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

impl Catalog {
    /// The options in effect for a queue, and what has no effect on it.
    #[must_use]
    pub fn effective_settings(&self, declared: &QueueDefinition) -> Settings {
        self.shared.tree().policies.resolve(declared).effective.settings
    }

    /// Whether any virtual host has an operator policy.
    #[must_use]
    pub fn has_operator_policies(&self) -> bool {
        !self.shared.tree().policies.operator_policies.is_empty()
    }

    /// The length caps of the operator policy that applies to a queue.
    #[must_use]
    pub fn operator_cap(&self, queue: QueueId) -> Option<OperatorCap> {
        self.shared.tree().queue(queue)?.0.behavior.operator_cap
    }

    /// The name of the operator policy that applies to a queue, and its definition as JSON.
    #[must_use]
    pub fn operator_policy_of(&self, declared: &QueueDefinition) -> Option<(String, String)> {
        let tree = self.shared.tree();
        if !tree.policies.operator_policies.contains_key(&declared.virtual_host) {
            return None;
        }
        let chosen = tree.policies.resolve(declared).operator_policy?;
        Some((chosen.name.clone(), json!(chosen.policy.definition).to_string()))
    }

    /// The policies of a virtual host, sorted by name.
    #[must_use]
    pub fn policies(&self, host: &VirtualHost) -> Vec<Policy> {
        self.policy_details(host).into_iter().map(|details| details.policy).collect()
    }

    /// The policies of a virtual host with their details, sorted by name.
    #[must_use]
    pub fn policy_details(&self, host: &VirtualHost) -> Vec<PolicyDetails> {
        self.shared.tree().policies.list(host)
    }
}
