//! Detects stuck rebalancing: replicas and leaderships that cannot be moved or created because no
//! broker may take them. The planner itself reports what a lack of disk space prevents.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::{BrokerId, QueueId};

use crate::balance::{BrokerAvailability, BrokerView, QueueView};
use crate::racks::Racks;

/// Which part of a queue's assignment is stuck.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StuckKind {
    /// A replica is on a leaving broker, and every active broker already has one, or is in the only
    /// rack that would be left (G27).
    LeavingReplica,
    /// The queue has too few replicas, and every active broker already has one.
    MissingReplica,
    /// The leader's broker must not lead, and no active broker has a replica.
    Leadership,
}

/// A queue with a stuck replica or leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stuck {
    pub queue: QueueId,
    pub kind: StuckKind,
    /// The declared number of replicas.
    pub replicas_wanted: u8,
}

/// The brokers that may take replicas and lead: live and not drained.
#[must_use]
pub fn active_brokers(brokers: &[BrokerView]) -> BTreeSet<BrokerId> {
    let serving = brokers.iter().filter(|view| view.availability == BrokerAvailability::Active);
    serving.map(|view| view.broker).collect()
}

/// Everything that is stuck, in the order of `queues`, with a queue's replicas before its
/// leadership.
#[must_use]
pub fn stuck(brokers: &[BrokerView], queues: &[QueueView<'_>]) -> Vec<Stuck> {
    let standings: BTreeMap<BrokerId, BrokerAvailability> =
        brokers.iter().map(|view| (view.broker, view.availability)).collect();
    let standing =
        |broker: &BrokerId| standings.get(broker).copied().unwrap_or(BrokerAvailability::Offline);
    let takers = active_brokers(brokers);
    let racks = Racks::from_iter(brokers.iter().map(|view| (view.broker, view.rack.as_deref())));
    let mut all = Vec::new();
    for view in queues {
        let replicas = &view.state.replicas;
        let of = |kind| Stuck { queue: view.queue, kind, replicas_wanted: view.wanted };
        let leaving =
            replicas.iter().filter(|one| standing(one) == BrokerAvailability::Leaving).count();
        let missing = usize::from(view.wanted).saturating_sub(replicas.len());
        let room = takers.iter().filter(|taker| !replicas.contains(taker)).count();
        let staying = replicas.iter().filter(|one| standing(one) != BrokerAvailability::Leaving);
        let loses_second_rack =
            leaving > 0 && view.needs_two_racks && !racks.span_two(staying.chain(&takers).copied());
        // Leaving replicas have priority, as in the planner.
        if leaving > room || loses_second_rack {
            all.push(of(StuckKind::LeavingReplica));
        } else if leaving + missing > room {
            all.push(of(StuckKind::MissingReplica));
        }
        let leader = view.state.leader.map(|incarnation| standing(&incarnation.broker));
        let elsewhere = replicas.iter().any(|one| takers.contains(one));
        let is_stuck = match leader {
            Some(BrokerAvailability::FollowerOnly) => !elsewhere,
            // A new replica could take over the leadership.
            Some(BrokerAvailability::Leaving) => !elsewhere && room == 0,
            Some(BrokerAvailability::Active | BrokerAvailability::Offline) | None => false,
        };
        if is_stuck {
            all.push(of(StuckKind::Leadership));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Incarnation};
    use uuid::Uuid;

    use super::*;
    use crate::balance::{ClusterView, Memory, Reason, Scope, plan};
    use crate::records::{LeaderHistory, QueueState, UnknownFields};

    fn broker(id: u32, availability: BrokerAvailability) -> BrokerView {
        BrokerView::new(BrokerId(id), availability)
    }

    /// A queue state whose leader is the first of `replicas`.
    fn state(replicas: &[u32]) -> QueueState {
        QueueState {
            epoch: Epoch(1),
            leader: Some(BrokerIncarnation {
                broker: BrokerId(replicas[0]),
                incarnation: Incarnation(1),
            }),
            isr: Vec::new(),
            min_isr: 1,
            replicas: replicas.iter().copied().map(BrokerId).collect(),
            given_up: Vec::new(),
            history: Box::new(LeaderHistory::default()),
            unknown: UnknownFields::new(),
        }
    }

    /// The kinds of blocked move for one queue.
    #[track_caller]
    fn stuck_kinds(brokers: &[BrokerView], wanted: u8, replicas: &[u32]) -> Vec<StuckKind> {
        let state = state(replicas);
        let queue = QueueId(Uuid::from_u128(7));
        let view = QueueView { wanted, ..QueueView::new(queue, &state) };
        stuck(brokers, &[view]).into_iter().map(|one| one.kind).collect()
    }

    use BrokerAvailability::{Active, FollowerOnly, Leaving, Offline};

    #[test]
    fn a_leaving_replica_is_stuck_if_every_other_broker_has_one() {
        let three = [broker(1, Active), broker(2, Active), broker(3, Leaving)];
        assert_eq!(stuck_kinds(&three, 3, &[1, 2, 3]), [StuckKind::LeavingReplica]);
        assert_eq!(stuck_kinds(&three, 2, &[1, 3]), []);
        let four = [&three[..], &[broker(4, Active)]].concat();
        assert_eq!(stuck_kinds(&four, 3, &[1, 2, 3]), []);
    }

    #[test]
    fn an_offline_or_drained_broker_takes_no_replica() {
        for availability in [Offline, FollowerOnly, Leaving] {
            let brokers =
                [broker(1, Active), broker(2, Active), broker(3, Leaving), broker(4, availability)];
            assert_eq!(
                stuck_kinds(&brokers, 3, &[1, 2, 3]),
                [StuckKind::LeavingReplica],
                "{availability:?}"
            );
        }
    }

    #[test]
    fn a_missing_replica_is_distinguished_from_one_that_cannot_leave() {
        let two = [broker(1, Active), broker(2, Active)];
        assert_eq!(stuck_kinds(&two, 3, &[1, 2]), [StuckKind::MissingReplica]);
        assert_eq!(stuck_kinds(&two, 2, &[1]), []);
        let three = [broker(1, Active), broker(2, Leaving), broker(3, Active)];
        assert_eq!(
            stuck_kinds(&three, 3, &[1, 2]),
            [StuckKind::MissingReplica],
            "broker 3 takes the replica of broker 2"
        );
    }

    #[test]
    fn a_replica_on_an_offline_broker_is_not_missing() {
        let brokers = [broker(1, Active), broker(2, Active), broker(3, Offline)];
        assert_eq!(stuck_kinds(&brokers, 3, &[1, 2, 3]), []);
    }

    #[test]
    fn a_leadership_is_stuck_if_no_other_replica_may_lead() {
        let brokers = [broker(1, FollowerOnly), broker(2, Active), broker(3, Offline)];
        assert_eq!(stuck_kinds(&brokers, 1, &[1]), [StuckKind::Leadership]);
        assert_eq!(stuck_kinds(&brokers, 2, &[1, 3]), [StuckKind::Leadership]);
        assert_eq!(stuck_kinds(&brokers, 2, &[1, 2]), []);
        let alone = [broker(1, Leaving)];
        assert_eq!(
            stuck_kinds(&alone, 1, &[1]),
            [StuckKind::LeavingReplica, StuckKind::Leadership]
        );
    }

    #[test]
    fn a_leaving_replica_is_stuck_exactly_when_the_plan_does_not_replace_it() {
        let availabilities = [Active, Offline, FollowerOnly, Leaving];
        for (one, two, three) in triples(&availabilities) {
            let brokers = [broker(1, one), broker(2, two), broker(3, three)];
            for replicas in [&[1][..], &[1, 2], &[1, 2, 3]] {
                let state = state(replicas);
                let queue = QueueId(Uuid::from_u128(7));
                let wanted = u8::try_from(replicas.len()).unwrap();
                let view = QueueView { wanted, ..QueueView::new(queue, &state) };
                let stuck =
                    stuck_kinds(&brokers, wanted, replicas).contains(&StuckKind::LeavingReplica);
                let cluster = ClusterView {
                    brokers: brokers.to_vec(),
                    queues: vec![view],
                    scope: Scope::All,
                };
                let changes = plan(&cluster, &mut Memory::default(), Default::default()).changes;
                let moves = changes.iter().flat_map(|change| &change.moves);
                let replaced = moves.filter(|one| one.reason == Reason::Repair).count();
                let leaves = replicas
                    .iter()
                    .filter(|id| brokers[**id as usize - 1].availability == Leaving)
                    .count();
                assert_eq!(stuck, replaced < leaves, "{brokers:?} {replicas:?}");
            }
        }
    }

    fn triples(
        all: &[BrokerAvailability],
    ) -> Vec<(BrokerAvailability, BrokerAvailability, BrokerAvailability)> {
        let mut triples = Vec::new();
        for one in all {
            for two in all {
                triples.extend(all.iter().map(|three| (*one, *two, *three)));
            }
        }
        triples
    }
}
