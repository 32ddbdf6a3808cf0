//! What policies would do to a virtual host's queues, computed before any is set or deleted.
//! [`Loss`] is the one estimate of what a change destroys, for every command, route and screen.

mod batch;
mod declared;
mod drops;
mod loss;
mod routes;
mod rule;
mod update;

use bellwether_client::admin::{ManageError, PolicyBatch};
use bellwether_client::stats::{QueueQuery, QueueStats};
use bellwether_client::{Client, QueryError};

pub use self::batch::{PolicySteps, is_policy_step, plan_policies};
pub use self::declared::DeclaredQueue;
pub use self::drops::DropLimits;
pub use self::loss::{Additions, Loss, QueueChange};
pub use self::rule::Rule;
use crate::{Invalid, parameter};

/// The queues that the broker keeps for itself, to which no policy applies.
const INTERNAL_PREFIX: &str = "amq.bellwether.";

/// A virtual host's policies, operator policies and queues.
pub struct Situation {
    pub rules: Vec<Rule>,
    pub queues: Vec<QueueStats>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Manage(#[from] ManageError),
}

impl Situation {
    /// # Errors
    /// The cluster did not answer.
    pub async fn read(client: &Client) -> Result<Situation, ReadError> {
        let mut rules = Vec::new();
        for details in client.policy_details().await? {
            rules.push(Rule::of_policy(&details)?);
        }
        for body in parameter::operator_policies(client).await? {
            rules.push(Rule::of_operator_policy(body["name"].as_str().unwrap_or_default(), &body)?);
        }
        let mut query = QueueQuery::default();
        query.virtual_host = Some(client.virtual_host().clone());
        let mut queues = client.queue_stats(&query).await?.items;
        queues.retain(|queue| !queue.summary.name.as_str().starts_with(INTERNAL_PREFIX));
        Ok(Situation { rules, queues })
    }

    /// Each queue's limits now and under `rules`. A queue of an unfinished import drops nothing
    /// until a change `reaches` it.
    #[must_use]
    pub fn changes(&self, rules: &[Rule], reaches: impl Fn(&str) -> bool) -> Vec<QueueChange<'_>> {
        let mut changes = Vec::new();
        let rules = self.rules_by_queue(&self.rules).into_iter().zip(self.rules_by_queue(rules));
        for (queue, (old_rules, new_rules)) in self.queues.iter().zip(rules) {
            let mut before = DropLimits::of(queue.into(), &old_rules);
            let mut after = DropLimits::of(queue.into(), &new_rules);
            if queue.ignored.iter().any(|it| it.name == PolicyBatch::IGNORED_WHILE_STAGED) {
                before = before.suspended();
                if !reaches(queue.summary.name.as_str()) {
                    after = before.clone();
                }
            }
            changes.push(QueueChange { queue, before, after });
        }
        changes
    }

    /// For each queue, the rules that name it. A rule is tried only on the names with its prefix,
    /// because there may be thousands of both.
    fn rules_by_queue(&self, rules: &[Rule]) -> Vec<Vec<Rule>> {
        let mut names =
            Vec::from_iter(self.queues.iter().map(|it| it.summary.name.as_str()).zip(0_usize..));
        names.sort_unstable();
        let mut by_queue = vec![Vec::new(); names.len()];
        for rule in rules {
            let prefix = rule.pattern.prefix();
            let first = names.partition_point(|(name, _)| name.as_bytes() < prefix);
            let near =
                names[first..].iter().take_while(|(name, _)| name.as_bytes().starts_with(prefix));
            for &(_, at) in near.filter(|(name, _)| rule.names(name)) {
                by_queue[at].push(rule.clone());
            }
        }
        by_queue
    }
}

/// `rules` once `new` is set.
#[must_use]
pub fn with_rule(rules: &[Rule], new: &Rule) -> Vec<Rule> {
    rules.iter().filter(|old| !new.replaces(old)).chain([new]).cloned().collect()
}

/// The policy, or the operator policy, that applies among those that `matches` accepts.
pub fn winner(rules: &[Rule], of_operator: bool, matches: impl Fn(&Rule) -> bool) -> Option<&Rule> {
    let candidates = rules.iter().filter(|rule| rule.is_operators == of_operator && matches(rule));
    candidates.min_by_key(|rule| rule.rank())
}
