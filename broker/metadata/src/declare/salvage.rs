//! The coordinator's part of a salvage: one write makes the salvaging replica the whole ISR and
//! taints the queue. It names no leader, and comes before the salvaged log is installed. After a
//! crash in between, the ISR names a member that does not exist, every damaged log is as it was, and
//! the salvage can be repeated.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, ReadError, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{LeaderHistory, QueueState, UncleanElection};
use bellwether_protocol::client::SalvageReport;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, Member, Offset, OffsetRange, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use tokio::time::Instant;

use super::Declarations;
use super::queues::{RACES_MAX, raced};
use super::writes::Decision;
use crate::cache::lookups::no_such_queue;
use crate::cache::refresh::{REQUEST_TIMEOUT, unavailable};
use crate::wall_clock::now_ms;

impl Declarations {
    /// The queue's id and current state, and the live brokers.
    pub async fn state_for_salvage(
        &self,
        host: &VirtualHost,
        name: &QueueName,
    ) -> Result<(QueueId, QueueState, Vec<BrokerIncarnation>), ErrorBody> {
        let id = self.catalog.resolve_queue(host, name)?;
        let read = self.catalog.read_state(id, Instant::now() + REQUEST_TIMEOUT).await?;
        let read = read.ok_or_else(|| no_such_queue(host, name))?;
        Ok((id, read.state, read.live))
    }

    /// Makes `member`, whose salvaged log will end at `end`, the only member of the ISR.
    pub async fn record_salvage(
        &self,
        id: QueueId,
        member: Member,
        end: Offset,
        gaps: &[OffsetRange],
        report: &SalvageReport,
    ) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = paths::queue_state(id);
        for _ in 0..RACES_MAX {
            let read = self.catalog.read_state(id, deadline).await?;
            let read = read.filter(|read| is_still_needed(&read.state, &read.live, report));
            let read = read.ok_or_else(overtaken)?;
            let me = read.live.iter().find(|live| live.broker == member.broker);
            let mut next =
                salvaged(&read.state, (*me.ok_or_else(unavailable)?, member), end, report);
            for gap in gaps {
                next.history.salvage_gaps.add(*gap);
            }
            let write =
                Write::Set { path: path.clone(), bytes: next.to_bytes(), version: read.version };
            let done = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                let next = &next;
                async move {
                    let Some(document) = session.read(&path).await? else { return Ok(false) };
                    let state = QueueState::parse(&document.bytes)
                        .map_err(|error| ReadError::Denied(error.to_string()))?;
                    Ok(state.history.unclean_election == next.history.unclean_election)
                }
            };
            if self.writer.decide(vec![write], deadline, done).await? == Decision::Done {
                self.catalog.refresh_paths(vec![path], deadline).await;
                return Ok(());
            }
        }
        Err(raced())
    }
}

/// Whether nobody has led since the logs were read, and no in-sync replica has returned (G1).
fn is_still_needed(state: &QueueState, live: &[BrokerIncarnation], report: &SalvageReport) -> bool {
    let has_returned = |broker: &BrokerIncarnation| {
        state.isr.iter().any(|member| member.broker == broker.broker)
            && !report.sources.contains(&broker.broker)
    };
    state.epoch == report.epoch
        && state.leader.is_none_or(|leader| !live.contains(&leader))
        && !live.iter().any(has_returned)
}

fn salvaged(
    state: &QueueState,
    (by, member): (BrokerIncarnation, Member),
    end: Offset,
    report: &SalvageReport,
) -> QueueState {
    // A taint for the next epoch was left by an interrupted attempt, with the same losses.
    let earlier = state.history.uncleared_unclean_election();
    let interrupted = earlier.filter(|taint| taint.epoch > state.epoch);
    let lost = match interrupted {
        Some(taint) => taint.lost.max(report.lost),
        None => report.lost.saturating_add(earlier.map_or(0, |taint| taint.lost)),
    };
    let taint = UncleanElection {
        epoch: state.epoch.next(),
        by,
        at_ms: now_ms(),
        end,
        lost,
        maybe_more_lost: report.unreadable > 0
            || report.may_lack_tail
            || earlier.is_some_and(|taint| taint.maybe_more_lost),
        cleared: None,
    };
    let history = Box::new(LeaderHistory {
        unclean_election: Some(taint),
        committed: None,
        ..LeaderHistory::clone(&state.history)
    });
    QueueState { leader: None, isr: vec![member], min_isr: 1, history, ..state.clone() }
}

fn overtaken() -> ErrorBody {
    let text = "the queue was deleted or another replica returned during the salvage, which \
                changed nothing; check `bellwether queue explain`";
    ErrorBody::not_done(ErrorCode::Changed, text)
}
