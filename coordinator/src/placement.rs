//! Replica placement for a new queue: picks the brokers with disk space and the fewest replicas,
//! evenly over the racks if racks are configured. Pure and deterministic.

use std::cmp::Reverse;

use bellwether_protocol::ids::{BrokerId, QueueId};

/// The load of a live broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerLoad {
    pub broker: BrokerId,
    pub rack: Option<String>,
    /// The number of replicas that it holds.
    pub replicas: u32,
    /// The number of queues for which it is the preferred leader.
    pub leaders: u32,
    /// `false` if it is being drained of leaderships. It can still hold replicas.
    pub may_lead: bool,
    pub space: DiskSpace,
}

/// How much disk space a broker has left, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    Ample,
    /// The balancer moves replicas off it.
    Short,
    /// It refuses publishes, so it gets a replica only if the queue would otherwise lack one.
    Full,
}

/// Chooses up to `replicas` live brokers for `queue`. The first is the preferred leader and the
/// rest follow in election order. Brokers that may not lead come last, so one of them is first only
/// if there is no other.
#[must_use]
pub fn place(queue: QueueId, live: &[BrokerLoad], replicas: u8) -> Vec<BrokerId> {
    place_among(queue, live, replicas, &[])
}

/// Like [`place`], for a partition whose `siblings` have these replica sets. Partitions carry about
/// the same load, so spreading them comes before evening out the brokers' other queues.
#[must_use]
pub fn place_among(
    queue: QueueId,
    live: &[BrokerLoad],
    replicas: u8,
    siblings: &[&[BrokerId]],
) -> Vec<BrokerId> {
    let leads = |broker| siblings.iter().filter(|set| set.first() == Some(&broker)).count();
    let holds = |broker| siblings.iter().filter(|set| set.contains(&broker)).count();
    let mut left: Vec<&BrokerLoad> = live.iter().collect();
    let mut chosen: Vec<&BrokerLoad> = Vec::with_capacity(usize::from(replicas));
    while chosen.len() < usize::from(replicas) {
        // Prefer an emptier rack to an idle broker. The next queue can even out the load, but
        // losing a rack that holds every replica is permanent.
        let key = |load: &BrokerLoad| {
            let is_neighbor = |other: &&&BrokerLoad| load.rack.is_some() && other.rack == load.rack;
            let in_rack = chosen.iter().filter(is_neighbor).count();
            // At least one chosen broker must be able to lead.
            let leads_not = chosen.is_empty() && !load.may_lead;
            let is_full = load.space == DiskSpace::Full;
            let led = leads(load.broker);
            // The first one leads. Those that lead little follow last, because they lead next.
            let led_if_first = if chosen.is_empty() { led } else { 0 };
            let siblings_here = (led_if_first, holds(load.broker), Reverse(led));
            (
                leads_not,
                is_full,
                in_rack,
                load.space,
                siblings_here,
                load.replicas,
                load.leaders,
                tie_breaker(queue, load.broker),
            )
        };
        let Some(best) = (0..left.len()).min_by_key(|at| key(left[*at])) else { break };
        let best = left.swap_remove(best);
        chosen.push(best);
    }
    let leader = chosen.first().map(|load| load.broker).filter(|_| !siblings.is_empty());
    chosen.sort_by_key(|load| {
        let is_full = load.space == DiskSpace::Full;
        let follows = Some(load.broker) != leader;
        (
            !load.may_lead,
            is_full,
            follows,
            load.leaders,
            load.replicas,
            tie_breaker(queue, load.broker),
        )
    });
    chosen.into_iter().map(|load| load.broker).collect()
}

/// A pseudo-random tie-breaker that differs per queue, so that concurrent placements from the same
/// view do not all pick the same broker.
pub(crate) fn tie_breaker(queue: QueueId, broker: BrokerId) -> (u64, BrokerId) {
    let (high, low) = queue.0.as_u64_pair();
    let mut hash =
        high ^ low.rotate_left(32) ^ u64::from(broker.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    // The SplitMix64 finalizer.
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (hash ^ (hash >> 31), broker)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use uuid::Uuid;

    use super::*;

    fn idle(broker: u32) -> BrokerLoad {
        BrokerLoad {
            broker: BrokerId(broker),
            rack: None,
            replicas: 0,
            leaders: 0,
            may_lead: true,
            space: DiskSpace::Ample,
        }
    }

    fn only_follows(broker: u32) -> BrokerLoad {
        BrokerLoad { may_lead: false, ..idle(broker) }
    }

    fn in_rack(broker: u32, rack: &str, replicas: u32) -> BrokerLoad {
        BrokerLoad { rack: Some(rack.to_owned()), replicas, ..idle(broker) }
    }

    fn id(n: u128) -> QueueId {
        // Spread as random uuids are.
        QueueId(Uuid::from_u128(n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)))
    }

    /// Places `queues` one after the other, each seeing the load of those before.
    fn placed(live: &mut [BrokerLoad], queues: u128, replicas: u8) {
        for n in 0..queues {
            let chosen = place(id(n), live, replicas);
            for load in live.iter_mut().filter(|load| chosen.contains(&load.broker)) {
                load.replicas += 1;
                load.leaders += u32::from(chosen[0] == load.broker);
            }
        }
    }

    #[test]
    fn replicas_and_leaders_are_spread_evenly() {
        for (brokers, replicas) in [(3, 3), (5, 3), (7, 2), (4, 1)] {
            let mut live: Vec<BrokerLoad> = (1..=brokers).map(idle).collect();
            placed(&mut live, 210, replicas);
            let spread = |count: fn(&BrokerLoad) -> u32| {
                live.iter().map(count).max().unwrap() - live.iter().map(count).min().unwrap()
            };
            assert!(spread(|load| load.replicas) <= 1, "{live:?}");
            assert!(spread(|load| load.leaders) <= 2, "{live:?}");
        }
    }

    #[test]
    fn twelve_partitions_are_spread_over_six_brokers_whatever_else_they_hold() {
        for seed in 0..50 {
            let busy = |broker| BrokerLoad { replicas: seed * broker % 5 * 20, ..idle(broker) };
            let live: Vec<BrokerLoad> = (1..=6).map(busy).collect();
            let mut sets: Vec<Vec<BrokerId>> = Vec::new();
            for partition in 0..12 {
                let siblings = Vec::from_iter(sets.iter().map(Vec::as_slice));
                let set = place_among(id(u128::from(seed * 12 + partition)), &live, 3, &siblings);
                sets.push(set);
            }
            for BrokerLoad { broker, .. } in &live {
                assert_eq!(sets.iter().filter(|set| set[0] == *broker).count(), 2, "{sets:?}");
                assert_eq!(sets.iter().filter(|set| set.contains(broker)).count(), 6, "{sets:?}");
            }
        }
    }

    #[test]
    fn distinct_racks_take_precedence_over_idle_brokers() {
        let live = [in_rack(1, "a", 0), in_rack(2, "a", 0), in_rack(3, "b", 9), in_rack(4, "c", 9)];
        let mut chosen = place(id(1), &live, 3);
        chosen.sort();
        assert!(chosen.contains(&BrokerId(3)) && chosen.contains(&BrokerId(4)), "{chosen:?}");
        assert_eq!(place(id(1), &live, 4).len(), 4, "distinct racks are preferred, not required");
    }

    #[test]
    fn four_replicas_are_split_evenly_between_two_racks() {
        let idle = [1, 2, 3].map(|broker| in_rack(broker, "a", 0));
        let busy = [4, 5, 6].map(|broker| in_rack(broker, "b", 9));
        let chosen = place(id(1), &[idle, busy].concat(), 4);
        assert_eq!(chosen.iter().filter(|broker| broker.0 > 3).count(), 2, "{chosen:?}");
    }

    #[test]
    fn a_broker_drained_of_leaderships_holds_replicas_and_leads_only_as_a_last_resort() {
        let busy = |broker| BrokerLoad { replicas: 90, leaders: 90, ..idle(broker) };
        for n in 0..30 {
            let live = [only_follows(1), busy(2), only_follows(3)];
            let chosen = place(id(n), &live, 3);
            assert_eq!((chosen.len(), chosen[0]), (3, BrokerId(2)), "{chosen:?}");
            // Broker 2 leads whatever the replica count, and despite its load.
            assert_eq!(place(id(n), &live, 1), [BrokerId(2)]);
            assert_eq!(place(id(n), &live, 2)[0], BrokerId(2));
            let live = [only_follows(1), idle(2), idle(3)];
            let chosen = place(id(n), &live, 3);
            assert_eq!(chosen[2], BrokerId(1), "the drained broker comes last: {chosen:?}");
            assert_eq!(place(id(n), &[only_follows(1), only_follows(3)], 2).len(), 2);
        }
        // Being alone in its rack does not make the drained broker the leader either.
        let apart = BrokerLoad { may_lead: false, ..in_rack(1, "b", 0) };
        let live = [apart, in_rack(2, "a", 5), in_rack(3, "a", 5)];
        let chosen = place(id(1), &live, 2);
        assert!(chosen[0] != BrokerId(1) && chosen[1] == BrokerId(1), "{chosen:?}");
    }

    #[test]
    fn brokers_without_disk_space_are_the_last_resort() {
        let live = [
            BrokerLoad { space: DiskSpace::Full, ..in_rack(1, "b", 0) },
            BrokerLoad { space: DiskSpace::Short, ..in_rack(2, "a", 0) },
            in_rack(3, "a", 90),
        ];
        assert_eq!(place(id(1), &live, 1), [BrokerId(3)]);
        assert!(!place(id(1), &live, 2).contains(&BrokerId(1)));
        assert_eq!(place(id(1), &live, 3)[2], BrokerId(1));
    }

    #[test]
    fn with_fewer_brokers_than_replicas_each_broker_is_chosen_once() {
        assert_eq!(place(id(1), &[idle(4)], 3), [BrokerId(4)]);
        assert_eq!(place(id(1), &[], 3), []);
    }

    #[test]
    fn placement_is_deterministic_and_independent_of_broker_order() {
        let live: Vec<BrokerLoad> = (1..=5).map(idle).collect();
        let reversed: Vec<BrokerLoad> = live.iter().rev().cloned().collect();
        assert_eq!(place(id(7), &live, 3), place(id(7), &reversed, 3));
    }

    #[test]
    fn queues_placed_from_the_same_load_get_different_leaders() {
        let live: Vec<BrokerLoad> = (1..=3).map(idle).collect();
        let leaders: HashSet<BrokerId> = (0..30).map(|n| place(id(n), &live, 3)[0]).collect();
        assert_eq!(leaders.len(), 3);
    }
}
