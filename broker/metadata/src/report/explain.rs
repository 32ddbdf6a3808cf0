//! Operator reports: a queue's condition, recent elections and queues that need attention.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Coordinator, Version};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{Election, QueueDefinition, QueueState};
use bellwether_protocol::client::{
    CommittedNote, ElectionReport, HealthReport, LiveBroker, QueueCondition, Resigned,
    TaintCleared, TaintNote,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::names::QueueKind;
use tokio::time::Instant;

use super::conditions::{add_queue, queues_by_name};
use super::listings::{PAGE_MAX, summary};
use crate::cache::Catalog;
use crate::cache::lookups::no_such_queue;
use crate::cache::tree::Tree;

/// How long to wait for the coordinator before answering from the cache.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A queue's state and then the live brokers, read in that order after a sync on one session.
pub(crate) struct SyncedState {
    pub state: QueueState,
    pub version: Version,
    pub live: Vec<BrokerIncarnation>,
}

impl Catalog {
    /// A queue's condition, read from the coordinator, or from the cache if that is unreachable.
    ///
    /// # Errors
    /// There is no such queue.
    pub async fn condition(
        &self,
        host: &VirtualHost,
        name: &QueueName,
    ) -> Result<QueueCondition, ErrorBody> {
        let id = self.resolve_queue(host, name)?;
        let read = match self.connected() {
            Some(_) => {
                let read = self.read_state(id, Instant::now() + READ_TIMEOUT);
                let read = tokio::time::timeout(READ_TIMEOUT, read).await;
                read.ok().and_then(Result::ok).flatten()
            }
            None => None,
        };
        let tree = self.tree();
        let (definition, state, version) = tree
            .queue(id)
            .ok_or_else(|| self.not_found_or_unavailable(no_such_queue(host, name)))?;
        Ok(match &read {
            Some(read) => condition(&tree, definition, &read.state, read.version, Some(&read.live)),
            None => condition(&tree, definition, state, version, None),
        })
    }

    /// Recent leader changes, newest first, of one queue or of all queues in the virtual host.
    ///
    /// # Errors
    /// There is no such queue.
    pub fn elections(
        &self,
        host: &VirtualHost,
        queue: Option<&QueueName>,
        limit: u32,
    ) -> Result<Vec<ElectionReport>, ErrorBody> {
        let only = queue.map(|name| self.resolve_queue(host, name)).transpose()?;
        let tree = self.tree();
        let of_host = tree.names.get(host).filter(|_| only.is_none());
        let all = of_host.into_iter().flat_map(|names| names.values().copied());
        let mut elections: Vec<(&QueueDefinition, &Election)> = all
            .chain(only)
            .filter_map(|id| tree.queue(id))
            .flat_map(|(definition, state, _)| {
                state.history.elections.iter().map(move |election| (&**definition, election))
            })
            .collect();
        elections.sort_by(|(one, a), (two, b)| {
            (b.at_ms, b.epoch, &one.name).cmp(&(a.at_ms, a.epoch, &two.name))
        });
        elections.truncate(usize::try_from(limit).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX));
        Ok(elections
            .into_iter()
            .map(|(definition, election)| report(definition, election))
            .collect())
    }

    /// Counts the unhealthy queues in each category, and names the first `limit` of each. The
    /// caller adds issues that only this broker knows of.
    #[must_use]
    pub fn health_issues(&self, limit: u32) -> HealthReport {
        let limit = usize::try_from(limit).unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let tree = self.tree();
        let links = self.rack_links(&tree);
        let mut attention = HealthReport::healthy(self.me());
        let is_lasting = |queue: QueueId| !QueueKind::of(queue).is_ephemeral();
        for (definition, state) in queues_by_name(&tree).filter(|(it, _)| is_lasting(it.queue)) {
            let led =
                state.leader.is_some_and(|incarnation| tree.brokers.contains_key(&incarnation));
            let troubles = [
                (!led, &mut attention.without_leader),
                (state.history.uncleared_unclean_election().is_some(), &mut attention.tainted),
                (
                    tree.is_below_floor(definition, state) || links.pause(definition, state),
                    &mut attention.below_min_isr,
                ),
                (
                    state.isr.len() < usize::from(tree.healthy_replicas(definition, state)),
                    &mut attention.under_replicated,
                ),
            ];
            for (_, troubled) in troubles.into_iter().filter(|(is_so, _)| *is_so) {
                add_queue(troubled, definition, limit);
            }
        }
        attention
    }

    /// Syncs, then reads the state and then the live brokers on one session. Only in this order
    /// does a missing registration prove that the leader is gone.
    pub(crate) async fn read_state(
        &self,
        id: QueueId,
        deadline: Instant,
    ) -> Result<Option<SyncedState>, ErrorBody> {
        let read = |session: Arc<dyn Coordinator>| async move {
            session.sync().await?;
            let document = session.read(&paths::queue_state(id)).await?;
            let live = session.children(&paths::live_brokers()).await?;
            Ok(document.map(|document| (document, live)))
        };
        let Some((document, live)) = self.read_with_retry(deadline, read).await? else {
            return Ok(None);
        };
        let state = QueueState::parse(&document.bytes)
            .map_err(|error| ErrorBody::not_done(ErrorCode::Internal, error.to_string()))?;
        let live =
            live.iter().filter_map(|incarnation| paths::parse_incarnation(incarnation)).collect();
        Ok(Some(SyncedState { state, version: document.version, live }))
    }
}

fn condition(
    tree: &Tree,
    definition: &QueueDefinition,
    state: &QueueState,
    version: Version,
    live: Option<&Vec<BrokerIncarnation>>,
) -> QueueCondition {
    let is_live =
        |incarnation: &BrokerIncarnation| live.is_none_or(|live| live.contains(incarnation));
    let registered = tree.brokers.values().filter(|record| is_live(&record.incarnation));
    let replicas_wanted = tree.healthy_replicas(definition, state);
    let min_isr_wanted = tree.min_isr_target(definition, state);
    let past = &state.history;
    QueueCondition {
        queue: summary(definition, state),
        version: version.0.cast_unsigned(),
        fresh: live.is_some(),
        leader: state.leader,
        isr: state.isr.clone(),
        replicas_wanted,
        min_isr_wanted,
        live: registered
            .map(|record| LiveBroker {
                life: record.incarnation,
                address: record.client_address.clone(),
            })
            .collect(),
        resigned: past
            .resignation
            .as_ref()
            .filter(|_| state.leader.is_none())
            .map(|resigned| Resigned { by: resigned.by, why: resigned.why.clone() }),
        committed: past.committed.map(|committed| CommittedNote {
            end: committed.end,
            enqueued: committed.enqueued,
            settled: committed.settled,
            at_ms: committed.at_ms,
            term: committed.term,
        }),
        taint: past.taint().map(|taint| TaintNote {
            epoch: taint.epoch,
            by: taint.by,
            at_ms: taint.at_ms,
            end: taint.end,
            lost: taint.lost,
            more: taint.maybe_more_lost,
            cleared: taint.cleared.as_ref().map(|cleared| TaintCleared {
                at_ms: cleared.at_ms,
                by: cleared.by.as_str().to_owned(),
            }),
        }),
        drained: tree.drained.iter().map(|(broker, drain)| (*broker, *drain)).collect(),
    }
}

fn report(definition: &QueueDefinition, election: &Election) -> ElectionReport {
    ElectionReport {
        virtual_host: definition.virtual_host.clone(),
        queue: definition.name.clone(),
        epoch: election.epoch,
        at_ms: election.at_ms,
        from: election.from,
        to: election.to,
        trigger: election.trigger.as_str().to_owned(),
        why: election.why.clone(),
        took_ms: election.took_ms,
    }
}
