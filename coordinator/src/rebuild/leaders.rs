//! A queue's state after a rebuild. Pure.
//!
//! The leader of an epoch had every record that was committed before it. The log with the last
//! epoch, and among those the longest, therefore has every confirmed message (G1). Only such logs
//! form the new ISR, which then elects its leader as usual. The copied ISR decides nothing.

use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Incarnation, Member, Offset};

use super::report::LogReport;
use crate::election::resigned;
use crate::records::{Election, QueueState, UncleanElection};

/// Why a queue may lose confirmed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Risk {
    #[error("none of its last known in-sync replicas is present and intact")]
    NoInSyncReplica,
    #[error("it stored records under the outdated tree that conflict with its real history")]
    Forked,
    #[error("another queue has its name, so its logs are kept but not served")]
    NameTaken,
}

/// One reported log of the queue.
pub(super) struct Replica<'a> {
    pub member: Member,
    pub log: &'a LogReport,
    pub is_usable: bool,
    /// For a broker that may have used an outdated tree, the elections that it knows.
    pub suspect_elections: Option<Vec<Election>>,
}

pub(super) struct Choice {
    pub state: QueueState,
    /// The last epoch and the end of the chosen logs.
    pub position: (u64, u64),
    pub superseded: Vec<Member>,
    pub risk: Option<Risk>,
}

/// Chooses the state. `present` has the data directories that take part, and is not empty.
pub(super) fn choose(
    copied: &QueueState,
    replicas: &[Replica<'_>],
    present: &[Member],
    now_ms: u64,
) -> Choice {
    let usable = || replicas.iter().filter(|replica| replica.is_usable);
    let rank = |replica: &Replica<'_>| (replica.real_position(copied), replica.position());
    let best = usable().map(rank).max();
    let (winners, losers): (Vec<_>, Vec<_>) = usable().partition(|it| Some(rank(it)) == best);

    let mut state = resigned(copied, "the coordinator was rebuilt");
    let last_epoch = replicas.iter().map(|replica| Epoch(replica.position().0)).max();
    state.epoch = copied.epoch.max(last_epoch.unwrap_or_default()).next();
    state.given_up.clear();
    state.isr = match (winners.is_empty(), replicas.is_empty()) {
        (false, _) => winners.iter().map(|replica| replica.member).collect(),
        // An empty leader would overwrite the corrupt logs, so the queue waits for an operator.
        (true, false) => replicas.iter().map(|replica| replica.member).collect(),
        (true, true) => empty_replicas(&mut state.replicas, present),
    };
    let order = |member: &Member| state.replicas.iter().position(|it| *it == member.broker);
    state.isr.sort_by_key(|member| order(member).unwrap_or(usize::MAX));

    let position = best.unwrap_or_default().1;
    // An in-sync replica that never created its log shows that nothing was confirmed.
    let is_intact = |member: &Member| match replicas.iter().find(|it| it.member == *member) {
        Some(replica) => replica.is_usable,
        None => present.contains(member),
    };
    let risk = match copied.isr.iter().any(is_intact) {
        false => Some(Risk::NoInSyncReplica),
        true => losers.iter().any(|it| it.has_forked_records(copied)).then_some(Risk::Forked),
    };
    if risk.is_some() && (!winners.is_empty() || replicas.is_empty()) {
        state.history.unclean_election = Some(taint(&state, Offset(position.1), now_ms));
    }
    let superseded = losers.iter().filter(|replica| replica.may_conflict(copied));
    Choice { state, position, superseded: superseded.map(|it| it.member).collect(), risk }
}

/// The ISR of a queue without any log. It moves the queue if all its brokers are missing.
fn empty_replicas(replicas: &mut Vec<BrokerId>, present: &[Member]) -> Vec<Member> {
    if !present.iter().any(|member| replicas.contains(&member.broker)) {
        *replicas = present.iter().take(replicas.len().max(1)).map(|it| it.broker).collect();
    }
    present.iter().filter(|member| replicas.contains(&member.broker)).copied().collect()
}

fn taint(state: &QueueState, end: Offset, at_ms: u64) -> UncleanElection {
    let by = BrokerLife { broker: state.isr[0].broker, incarnation: Incarnation(0) };
    let epoch = state.epoch.next();
    UncleanElection { epoch, by, at_ms, end, lost: 0, maybe_more_lost: true, cleared: None }
}

impl Replica<'_> {
    fn position(&self) -> (u64, u64) {
        (self.log.epochs.last().map_or(0, |(epoch, _)| *epoch), self.log.end)
    }

    /// The position before the first epoch that was elected in an outdated tree. Such an epoch's
    /// leader may have lacked confirmed messages.
    fn real_position(&self, real: &QueueState) -> (u64, u64) {
        let (kept, forked) = self.log.epochs.split_at(self.real_epochs(real));
        let end = forked.first().map_or(self.log.end, |(_, start)| *start);
        (kept.last().map_or(0, |(epoch, _)| *epoch), end)
    }

    fn real_epochs(&self, real: &QueueState) -> usize {
        let Some(elections) = &self.suspect_elections else { return self.log.epochs.len() };
        let oldest = real.history.elections.first().map_or(real.epoch, |election| election.epoch);
        let is_forked = |epoch: Epoch| {
            let mut own = elections.iter().filter(|election| election.epoch == epoch);
            epoch > real.epoch || epoch >= oldest && own.any(|election| !is_in(real, election))
        };
        self.log.epochs.iter().take_while(|(epoch, _)| !is_forked(Epoch(*epoch))).count()
    }

    /// Whether the forked epochs hold more than their start records.
    fn has_forked_records(&self, real: &QueueState) -> bool {
        let starts = (self.log.epochs.len() - self.real_epochs(real)) as u64;
        self.log.end > self.real_position(real).1 + starts
    }

    /// Whether the log's last epoch is not proven to be part of the real history.
    fn may_conflict(&self, real: &QueueState) -> bool {
        let last = Epoch(self.position().0);
        let proves = |election: &Election| election.epoch == last && is_in(real, election);
        self.log.end > 0 && self.suspect_elections.as_ref().is_some_and(|it| !it.iter().any(proves))
    }
}

fn is_in(real: &QueueState, election: &Election) -> bool {
    real.history.elections.iter().any(|it| (it.epoch, it.to) == (election.epoch, election.to))
}
