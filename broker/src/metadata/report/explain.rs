//! Operator reports and recovery: a queue's condition, recent elections, queues that need
//! attention, and unclean leader election, from the initial read to the read that confirms its
//! outcome.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Coordinator, Version};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{Election, QueueDefinition, QueueState};
use bellwether_protocol::client::{
    Attention, CommittedNote, ElectionReport, LiveBroker, QueueCondition, QueueSummary, Recover,
    Resigned, TaintCleared, TaintNote,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerLife, Epoch, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_replication::{ForceError, ForceRequest};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::listings::{PAGE_MAX, summary};
use crate::metadata::Catalog;
use crate::metadata::cache::tree::Tree;
use crate::metadata::declare::queues::no_such_queue;
use crate::metadata::declare::writes::{REQUEST_TIMEOUT, RETRY_DELAY};
use crate::names::QueueKind;
use crate::shard::input::{ForceLeaderRequest, ShardInput};
use election_outcome::{ElectionOutcome, ForcedElection};

/// How long to wait for the coordinator before answering from the cache.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A queue's state and then the live brokers, read in that order after a sync on one session.
struct SyncedState {
    state: QueueState,
    version: Version,
    live: Vec<BrokerLife>,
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
        let read = match self.shared.connected() {
            Some(_) => {
                let read = self.read_state(id, Instant::now() + READ_TIMEOUT);
                let read = tokio::time::timeout(READ_TIMEOUT, read).await;
                read.ok().and_then(Result::ok).flatten()
            }
            None => None,
        };
        let tree = self.shared.tree();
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
        let tree = self.shared.tree();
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
    pub fn health_issues(&self, limit: u32) -> Attention {
        let limit = usize::try_from(limit).unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let tree = self.shared.tree();
        let mut attention = Attention::healthy(self.me());
        let mut hosts: Vec<_> = tree.names.iter().collect();
        hosts.sort_unstable_by_key(|(host, _)| *host);
        for (host, name, id) in hosts
            .into_iter()
            .flat_map(|(host, names)| names.iter().map(move |(n, id)| (host, n, id)))
            .filter(|(_, _, id)| !QueueKind::of(**id).is_ephemeral())
        {
            let Some((definition, state, _)) = tree.queue(*id) else { continue };
            let live = state.isr.iter().filter(|member| tree.broker_by_id(member.broker).is_some());
            let led =
                state.leader.is_some_and(|incarnation| tree.brokers.contains_key(&incarnation));
            let troubles = [
                (!led, &mut attention.without_leader),
                (state.history.uncleared_unclean_election().is_some(), &mut attention.tainted),
                (live.count() < usize::from(state.min_isr), &mut attention.below_min_isr),
                (
                    state.isr.len() < usize::from(definition.replicas_wanted),
                    &mut attention.under_replicated,
                ),
            ];
            for (_, troubled) in troubles.into_iter().filter(|(is_so, _)| *is_so) {
                troubled.count += 1;
                if troubled.first.len() < limit {
                    troubled.first.push((host.clone(), name.clone()));
                }
            }
        }
        attention
    }

    /// Unclean leader election: makes the local replica lead without the in-sync replicas, at the
    /// request of an operator who was shown the data loss.
    ///
    /// # Errors
    /// The queue has changed since the preview, or does not need recovery. The outcome is unknown
    /// if the coordinator connection was lost during the operation.
    pub async fn recover(
        &self,
        host: &VirtualHost,
        asked: Recover,
    ) -> Result<QueueSummary, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let id = self.resolve_queue(host, &asked.queue)?;
        let gone = || no_such_queue(host, &asked.queue);
        let read = self.read_state(id, deadline).await?.ok_or_else(gone)?;
        let shown = Version(i32::try_from(asked.version).unwrap_or(i32::MAX));
        if read.version != shown {
            let what = format!("the queue's state is now at version {}", read.version.0);
            return Err(refusal(&ForceError::Changed { what }));
        }
        let proposal = &self.send_force_order(id, &read, &asked, deadline).await?;
        let order = ForcedElection { before: &read.state, version: shown, proposal };
        loop {
            let now = self.read_state(id, deadline).await.map_err(undecided)?;
            let Some(now) = now else { return Err(gone()) };
            match order.outcome(&now.state, now.version) {
                ElectionOutcome::Pending => {}
                ElectionOutcome::NotDone => {
                    let what = "another change to the queue was applied first".to_owned();
                    return Err(refusal(&ForceError::Changed { what }));
                }
                ElectionOutcome::Unknown => return Err(outcome_undeterminable(&asked.queue)),
                ElectionOutcome::Done => {
                    tracing::warn!(queue = %asked.queue, queue.id = %id, "an operator recovered the queue from the replica on this broker");
                    self.refresh_paths(vec![paths::queue_state(id)], deadline).await;
                    let tree = self.shared.tree();
                    let (definition, ..) = tree.queue(id).ok_or_else(gone)?;
                    return Ok(summary(definition, &now.state));
                }
            }
            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(undecided(crate::metadata::declare::writes::unavailable()));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends the order to the local replica. Returns the state that it proposed to the coordinator.
    async fn send_force_order(
        &self,
        id: QueueId,
        read: &SyncedState,
        asked: &Recover,
        deadline: Instant,
    ) -> Result<Box<QueueState>, ErrorBody> {
        let me = self.me();
        let given_up = |incarnation: &BrokerLife| {
            asked.given_up.iter().any(|m| m.broker == incarnation.broker)
        };
        let incarnations = read
            .live
            .iter()
            .filter(|incarnation| incarnation.broker != me && given_up(incarnation));
        let must_reply = incarnations.copied().collect();
        let order = ForceRequest {
            version: read.version,
            last_epoch: asked.last_epoch.unwrap_or(Epoch(0)),
            log_end: asked.log_end,
            given_up: asked.given_up.clone(),
            must_reply,
            lost: asked.lost,
            maybe_more_lost: asked.more,
        };
        let gone = read.state.leader.filter(|leader| !read.live.contains(leader));
        let (reply, answered) = oneshot::channel();
        let (state, version) = (read.state.clone(), read.version);
        let input = ForceLeaderRequest { queue: id, state, version, gone, order, reply };
        let shard = self.shared.shards.shard_of(id);
        self.shared.shards.send(shard, ShardInput::Force(Box::new(input))).await;
        match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(outcome)) => outcome.map_err(|refused| refusal(&refused)),
            Ok(Err(_)) | Err(_) => Err(undecided(crate::metadata::declare::writes::unavailable())),
        }
    }

    fn resolve_queue(&self, host: &VirtualHost, name: &QueueName) -> Result<QueueId, ErrorBody> {
        self.queue_named(host, name)
            .ok_or_else(|| self.not_found_or_unavailable(no_such_queue(host, name)))
    }

    /// Syncs, then reads the state and then the live brokers on one session. Only in this order
    /// does a missing registration prove that the leader is gone.
    async fn read_state(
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
    live: Option<&Vec<BrokerLife>>,
) -> QueueCondition {
    let is_live = |incarnation: &BrokerLife| live.is_none_or(|live| live.contains(incarnation));
    let registered = tree.brokers.values().filter(|record| is_live(&record.incarnation));
    let past = &state.history;
    QueueCondition {
        queue: summary(definition, state),
        version: u32::try_from(version.0).unwrap_or(0),
        fresh: live.is_some(),
        leader: state.leader,
        isr: state.isr.clone(),
        replicas_wanted: definition.replicas_wanted,
        min_isr_wanted: definition.min_isr,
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
        taint: past.unclean_election.as_ref().map(|taint| TaintNote {
            epoch: taint.epoch,
            by: taint.by,
            at_ms: taint.at_ms,
            end: taint.end,
            lost: taint.lost,
            more: taint.maybe_more_lost,
            cleared: taint
                .cleared
                .as_ref()
                .map(|cleared| TaintCleared { at_ms: cleared.at_ms, by: cleared.by.clone() }),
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

fn refusal(refused: &ForceError) -> ErrorBody {
    let code = match refused {
        ForceError::Changed { .. } => ErrorCode::Changed,
        ForceError::InSync(_) | ForceError::NoReply(_) | ForceError::LeaderAlive(_) => {
            ErrorCode::InSyncCopyLives
        }
        ForceError::NotNeeded { .. } => ErrorCode::NothingToRecover,
        ForceError::Unusable { .. } => ErrorCode::CopyUnusable,
    };
    ErrorBody::not_done(code, refused.to_string())
}

/// The error for an order whose outcome later state changes have obscured.
fn outcome_undeterminable(queue: &QueueName) -> ErrorBody {
    let text = format!(
        "the state of queue {queue} has changed more than once since the recovery was requested, so \
         its outcome is unknown; check `queue explain`"
    );
    ErrorBody::unknown(ErrorCode::Changed, text)
}

/// The error for an order that was sent but whose outcome could not be read.
fn undecided(error: ErrorBody) -> ErrorBody {
    ErrorBody::unknown(ErrorCode::TimedOut, error.message)
}

mod election_outcome;

#[cfg(test)]
mod tests;
