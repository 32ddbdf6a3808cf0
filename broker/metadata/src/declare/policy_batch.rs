//! Policy batches: setting several policies and operator policies in one transaction, and staging
//! them for the queues that an import creates before that transaction.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicBool, Ordering};

use bellwether_coordinator::coordinator::{Document, Path, WRITE_BYTES_MAX, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    OPERATOR_POLICIES_MAX, ParametersRecord, PoliciesRecord, StagedPolicies,
};
use bellwether_coordinator::users::Pattern;
use bellwether_protocol::client::{
    ApplyTo, Component, Parameter, PolicyBatch, PolicyDetails, PutOutcome,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{QueueName, VirtualHost};
use tokio::time::Instant;
use tracing::info;

use super::exchanges::unreadable;
use super::policies::{self, NextWrites, POLICIES_MAX, replace};
use super::{Declarations, tenant_limits};
use crate::cache::refresh::REQUEST_TIMEOUT;

/// The largest document with staged policies. It leaves room for further policies.
const STAGED_BYTES_MAX: usize = 400 * 1024;

/// A validated batch.
struct Batch {
    /// Each with whether an attempt found that it changes something.
    policies: Vec<(policies::Change, AtomicBool)>,
    operator_policies: Vec<(Parameter, tenant_limits::Change)>,
    staged_for: Option<Vec<QueueName>>,
}

impl Declarations {
    /// Sets all policies and operator policies of the batch or none, or stages them.
    ///
    /// # Errors
    /// A policy is invalid, a limit is reached, or the coordinator is unreachable.
    pub async fn put_policies(
        &self,
        host: &VirtualHost,
        batch: PolicyBatch,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        let batch = Batch::checked(batch)?;
        let is_staging = batch.staged_for.is_some();
        let at_start = self.host_at_start(host);
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        if !dry_run {
            info!(
                virtual_host = %host, policies = batch.policies.len(),
                operator_policies = batch.operator_policies.len(), is_staging, "setting policies"
            );
        }
        let paths = [paths::policies(host), paths::parameters(host)];
        let to_writes = |present: &[Option<Document>]| batch.to_writes(&paths, present);
        let outcome =
            self.change_host_documents(at_start, &paths, &to_writes, dry_run, deadline).await?;
        if !dry_run && !is_staging && outcome != PutOutcome::Unchanged {
            for (change, is_new) in &batch.policies {
                if is_new.load(Ordering::Relaxed) {
                    self.catalog.events().report(|| change.to_event(host));
                }
            }
        }
        Ok(outcome)
    }
}

impl Batch {
    fn checked(batch: PolicyBatch) -> Result<Batch, ErrorBody> {
        let PolicyBatch { policies, operator_policies, staged_for, .. } = batch;
        if policies.len() > POLICIES_MAX || operator_policies.len() > OPERATOR_POLICIES_MAX {
            let text = format!(
                "a virtual host may have {POLICIES_MAX} policies and {OPERATOR_POLICIES_MAX} \
                 operator policies"
            );
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        let mut batch = Batch { policies: Vec::new(), operator_policies: Vec::new(), staged_for };
        for details in policies {
            let change = policies::Change::Set(Box::new(policies::checked(details)?));
            batch.policies.push((change, AtomicBool::new(false)));
        }
        for (name, value) in operator_policies {
            let put = Parameter::new(Component::OperatorPolicy, name, value);
            let change = tenant_limits::Change::parse(&put).map_err(|why| {
                let text = format!("operator policy {}: {why}", put.name);
                ErrorBody::not_done(ErrorCode::InvalidOption, text)
            })?;
            batch.operator_policies.push((put, change));
        }
        Ok(batch)
    }

    /// `present` has the documents at `paths`: the policies and the parameters.
    fn to_writes(&self, paths: &[Path; 2], present: &[Option<Document>]) -> NextWrites {
        let (of_policies, of_parameters) = (present[0].as_ref(), present[1].as_ref());
        let old_policies = policies::read(of_policies).map_err(|error| unreadable(&error))?;
        let parsed = of_parameters.map(|it| ParametersRecord::parse(&it.bytes)).transpose();
        let old_parameters = parsed.map_err(|error| unreadable(&error))?.unwrap_or_default();

        let mut policies = PoliciesRecord { staged: None, ..old_policies.clone() };
        let mut parameters = old_parameters.clone();
        for (change, is_new) in &self.policies {
            is_new.fetch_or(change.apply(&mut policies)?.is_some(), Ordering::Relaxed);
        }
        for (put, change) in &self.operator_policies {
            change.apply(put, &mut parameters)?;
        }
        let mut bytes_max = WRITE_BYTES_MAX;
        if let Some(queues) = &self.staged_for {
            policies = with_staged(old_policies.clone(), queues, policies, &parameters);
            parameters.clone_from(&old_parameters);
            bytes_max = STAGED_BYTES_MAX;
        }

        let mut writes = Vec::new();
        if policies != old_policies {
            writes.push(replace(&paths[0], of_policies, policies.to_bytes()));
        }
        if parameters != old_parameters {
            writes.push(replace(&paths[1], of_parameters, parameters.to_bytes()));
        }
        if Write::total_bytes(&writes) > bytes_max {
            let text = format!(
                "this change of policies takes more than {bytes_max} bytes; set the policies and \
                 the operator policies separately"
            );
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        Ok((!writes.is_empty()).then_some((writes, PutOutcome::Updated)))
    }
}

/// `record` with `policies` and the operator policies staged. The queues of an interrupted import
/// stay staged.
fn with_staged(
    mut record: PoliciesRecord,
    queues: &[QueueName],
    policies: PoliciesRecord,
    parameters: &ParametersRecord,
) -> PoliciesRecord {
    let staged: &mut StagedPolicies = record.staged.get_or_insert_default();
    staged.queues.extend(queues.iter().map(ToString::to_string));
    staged.policies = policies;
    staged.parameters.parameters = parameters.of(Component::OperatorPolicy).cloned().collect();
    // Revisions are random, and a repeated attempt must recognize its own write.
    for stored in &mut staged.parameters.parameters {
        stored.revision = 0;
    }
    record
}

/// Refuses a policy that would lose to one which is only staged, and which no listing shows.
pub(super) fn refuse_outranked(
    new: &PolicyDetails,
    staged: &StagedPolicies,
    listed: &[PolicyDetails],
) -> Result<(), ErrorBody> {
    let rank = |one: &PolicyDetails| (Reverse(one.policy.priority), one.policy.name.clone());
    let Some(pattern) = queue_pattern(new) else { return Ok(()) };
    let named = Vec::from_iter(staged.queues.iter().filter(|queue| pattern.permits(queue)));
    let ahead = staged.policies.policies.iter().filter(|one| rank(one) < rank(new));
    for hidden in ahead.filter(|one| !named.is_empty() && !listed.contains(one)) {
        let Some(pattern) = queue_pattern(hidden) else { continue };
        if let Some(queue) = named.iter().find(|queue| pattern.permits(queue)) {
            let (name, priority) = (&hidden.policy.name, hidden.policy.priority);
            let text = format!(
                "an import has not finished, and its policy {name} outranks this one on queue \
                 {queue}; run the import again, or use a priority above {priority}"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
    }
    Ok(())
}

/// The pattern of a policy for queues. The cache skips an invalid one too.
fn queue_pattern(details: &PolicyDetails) -> Option<Pattern> {
    let concerns_queues = match details.apply_to {
        Some(apply_to) => apply_to != ApplyTo::Exchanges,
        None => details.policy.options.concerns_queues(),
    };
    Pattern::new(&details.policy.pattern).ok().filter(|_| concerns_queues)
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::client::{Policy, PolicyOptions};
    use serde_json::json;

    use super::*;
    use crate::test_support::*;

    const TTL_MS: u64 = 5_000;

    fn batch(max_length: u64, cap: u64) -> PolicyBatch {
        let mut options = PolicyOptions::default();
        options.limits.max_length = Some(max_length);
        options.limits.message_ttl_ms = Some(TTL_MS + max_length);
        let name = "all".parse().unwrap();
        let cap = json!({"pattern": "", "definition": {"max-length": cap}});
        let mut batch = PolicyBatch::default();
        batch.policies.push(Policy { name, pattern: ".*".to_owned(), priority: 0, options }.into());
        batch.operator_policies.push(("cap".parse().unwrap(), cap.to_string()));
        batch
    }

    async fn put(broker: &TestBroker, batch: &PolicyBatch) -> Result<PutOutcome, ErrorCode> {
        let put = broker.declarations.put_policies(&host(), batch.clone(), false).await;
        put.map_err(|error| error.code)
    }

    /// The length limit and the TTL in effect.
    fn limits(broker: &TestBroker, name: &str) -> (Option<u64>, Option<u64>) {
        let id = broker.catalog.queue_named(&host(), &queue(name)).unwrap();
        let limits = broker.catalog.tree().queue(id).unwrap().0.limits;
        (limits.max_length, limits.message_ttl_ms)
    }

    #[tokio::test]
    async fn a_batch_with_an_invalid_part_sets_nothing() {
        let broker = TestBroker::new().await;
        broker.declare("jobs").await;
        let mut invalid = batch(5, 7);
        invalid.operator_policies[0].1 = "{}".to_owned();
        assert_eq!(put(&broker, &invalid).await, Err(ErrorCode::InvalidOption));
        assert_eq!(limits(&broker, "jobs"), (None, None));
        assert_eq!(put(&broker, &batch(9, 7)).await, Ok(PutOutcome::Updated));
        assert_eq!(put(&broker, &batch(9, 7)).await, Ok(PutOutcome::Unchanged));
        assert_eq!(limits(&broker, "jobs"), (Some(7), Some(TTL_MS + 9)));
    }

    #[tokio::test]
    async fn a_later_policy_applies_to_the_staged_queues_that_it_names_and_leaves_the_others() {
        let broker = TestBroker::new().await;
        let mut staged = batch(50, 40);
        staged.staged_for = Some(vec![queue("named"), queue("other")]);
        put(&broker, &staged).await.unwrap();
        broker.declare("named").await;
        broker.declare("other").await;
        let policy = batch(3, 40).policies.remove(0).policy;
        let later = Policy { name: "later".parse().unwrap(), pattern: "named".into(), ..policy };
        let refusal = broker.declarations.set_policy(&host(), later.clone()).await.unwrap_err();
        assert!(refusal.message.contains("policy all outranks this one on queue named"));
        assert_eq!(limits(&broker, "named"), (None, Some(TTL_MS + 50)));

        let later = Policy { priority: 1, ..later };
        broker.declarations.set_policy(&host(), later.clone()).await.unwrap();
        assert_eq!(limits(&broker, "named"), (Some(3), Some(TTL_MS + 3)));
        assert_eq!(limits(&broker, "other"), (None, Some(TTL_MS + 50)));
        broker.declarations.delete_policy(&host(), &later.name).await.unwrap();
        assert_eq!(limits(&broker, "named"), (None, Some(TTL_MS + 50)));
    }

    #[tokio::test]
    async fn a_later_operator_policy_caps_a_staged_queue_until_it_is_deleted() {
        let broker = TestBroker::new().await;
        let mut staged = batch(50, 40);
        staged.staged_for = Some(vec![queue("new")]);
        put(&broker, &staged).await.unwrap();
        broker.declare("new").await;
        let definition = json!({"message-ttl": 5, "max-length": 70});
        let value = json!({"pattern": "new", "priority": 9, "definition": definition});
        let cap =
            Parameter::new(Component::OperatorPolicy, "later".parse().unwrap(), value.to_string());
        broker.declarations.put_limit_parameter(&host(), &cap, false).await.unwrap();
        assert_eq!(limits(&broker, "new"), (Some(70), Some(5)));
        let delete = crate::ParameterChange::Delete { revision: None };
        let key = (Component::OperatorPolicy, "later");
        broker.declarations.change_parameter(&host(), key, delete, false).await.unwrap();
        assert_eq!(limits(&broker, "new"), (None, Some(TTL_MS + 50)));
    }

    #[tokio::test]
    async fn a_staged_queue_has_its_coming_ttl_and_no_length_limit_until_the_batch_is_set() {
        let broker = TestBroker::new().await;
        broker.declare("old").await;
        put(&broker, &batch(1, 2)).await.unwrap();
        let mut staged = batch(50, 40);
        staged.staged_for = Some(vec![queue("new")]);
        assert_eq!(put(&broker, &staged).await, Ok(PutOutcome::Updated));
        assert_eq!(put(&broker, &staged).await, Ok(PutOutcome::Unchanged));
        broker.declare("new").await;
        assert_eq!(limits(&broker, "old"), (Some(1), Some(TTL_MS + 1)));
        assert_eq!(limits(&broker, "new"), (None, Some(TTL_MS + 50)));

        put(&broker, &batch(50, 40)).await.unwrap();
        for name in ["old", "new"] {
            assert_eq!(limits(&broker, name), (Some(40), Some(TTL_MS + 50)));
        }
    }
}
