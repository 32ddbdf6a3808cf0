//! An operator's reassignment of one queue: its leader, brokers, number of replicas and pin. Pure.
//!
//! *Invariant (G1):* like the balancer, it never touches the ISR. A replica that leaves the replica
//! set stays in sync until the whole new set is.

use bellwether_protocol::client::{Placement, PlacementChange};
use bellwether_protocol::ids::BrokerId;

use crate::balance::{BrokerAvailability, BrokerView};
use crate::racks::Racks;
use crate::records::{OperatorPlacement, QueueDefinition, QueueState, REPLICAS_MAX};

/// Why a change is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReassignError {
    #[error("a queue has 1 to {REPLICAS_MAX} replicas, not {0}")]
    Count(usize),
    #[error("{replicas} replicas were requested, but {brokers} brokers were named")]
    CountDiffers { replicas: usize, brokers: usize },
    #[error(
        "{replicas} replicas were requested, but only {brokers} can be placed; start more brokers"
    )]
    TooFewBrokers { replicas: usize, brokers: usize },
    #[error("broker {0} is named twice")]
    Repeated(BrokerId),
    #[error("broker {0} is not live, or is slow, full or drained; see `bellwether cluster status`")]
    Unavailable(BrokerId),
    #[error("broker {0} holds none of its replicas; name it among the brokers too")]
    LeaderWithoutReplica(BrokerId),
    #[error("it has fewer replicas than it wants; name all the brokers to pin it to")]
    PinIncomplete,
    #[error("it has no live leader, so no replica could catch up; see `bellwether queue explain`")]
    NoLeader,
    #[error("its replicas would all be in one rack, and min-racks is 2; name brokers of two racks")]
    OneRack,
}

/// Where the queue is meant to be.
#[must_use]
pub fn placement_of(definition: &QueueDefinition, state: &QueueState) -> Placement {
    let mut placement = Placement::default();
    placement.brokers.clone_from(&state.replicas);
    (placement.replicas, placement.min_isr) = definition.replication();
    placement.pinned = !definition.pinned().is_empty();
    placement
}

/// Applies `change` to both documents. The controller adds the replicas that `change` does not name.
///
/// # Errors
/// The change is not possible. Neither document has changed.
pub fn reassign(
    definition: &mut QueueDefinition,
    state: &mut QueueState,
    change: &PlacementChange,
    brokers: &[BrokerView],
) -> Result<(), ReassignError> {
    let wanted = requested_count(change)?;
    let mut replicas = match &change.brokers {
        Some(named) => named_replicas(named, state, brokers)?,
        None => state.replicas.clone(),
    };
    if let Some(leader) = change.leader {
        check_available(leader, brokers)?;
        if !replicas.contains(&leader) {
            return Err(ReassignError::LeaderWithoutReplica(leader));
        }
        replicas.sort_by_key(|broker| *broker != leader);
    }
    if let Some(wanted) = wanted {
        resize(&mut replicas, wanted.into(), change.leader, state, brokers)?;
    }
    let is_led = brokers.iter().any(|view| {
        state.leader.is_some_and(|leader| leader.broker == view.broker)
            && view.availability != BrokerAvailability::Offline
    });
    if !is_led && replicas != state.replicas {
        return Err(ReassignError::NoLeader);
    }
    let wanted = wanted.unwrap_or(definition.replication().0);
    let pins = change.pin.unwrap_or(!definition.pinned().is_empty());
    if pins && replicas.len() < usize::from(wanted) {
        return Err(ReassignError::PinIncomplete);
    }
    let racks = Racks::from_iter(brokers.iter().map(|view| (view.broker, view.rack.as_deref())));
    let is_complete_set = wanted > 1 && replicas.len() >= usize::from(wanted);
    let moves_replicas = change.brokers.is_some() || change.replicas.is_some();
    let has_floor = definition.behavior.replication.min_racks > 1;
    if has_floor && moves_replicas && is_complete_set && !racks.span_two(replicas.iter().copied()) {
        return Err(ReassignError::OneRack);
    }
    let names_count = change.replicas.is_some()
        || wanted != definition.replication().0
        || definition.placement.iter().any(|it| it.replicas.is_some());
    let is_changed =
        definition.replication_with(wanted) != definition.replication_without_placement();
    let placement = OperatorPlacement {
        replicas: (names_count && is_changed).then_some(wanted),
        pinned: if pins { replicas.clone() } else { Vec::new() },
        unknown: definition.placement.take().map(|old| old.unknown).unwrap_or_default(),
    };
    definition.placement = (placement != OperatorPlacement::default()).then(|| Box::new(placement));
    state.replicas = replicas;
    // The controller raises it, once enough replicas are in sync.
    state.min_isr = state.min_isr.min(definition.replication().1);
    Ok(())
}

fn requested_count(change: &PlacementChange) -> Result<Option<u8>, ReassignError> {
    let count = match (change.replicas.map(usize::from), change.brokers.as_ref().map(Vec::len)) {
        (Some(replicas), Some(brokers)) if replicas != brokers => {
            return Err(ReassignError::CountDiffers { replicas, brokers });
        }
        (Some(count), _) | (None, Some(count)) => count,
        (None, None) => return Ok(None),
    };
    match u8::try_from(count) {
        Ok(count @ 1..=REPLICAS_MAX) => Ok(Some(count)),
        Ok(_) | Err(_) => Err(ReassignError::Count(count)),
    }
}

/// Checks the named brokers. The preferred leader stays if it is among them.
fn named_replicas(
    named: &[BrokerId],
    state: &QueueState,
    brokers: &[BrokerView],
) -> Result<Vec<BrokerId>, ReassignError> {
    for (at, broker) in named.iter().enumerate() {
        if named[..at].contains(broker) {
            return Err(ReassignError::Repeated(*broker));
        }
        if !state.replicas.contains(broker) && !state.is_in_sync(*broker) {
            check_available(*broker, brokers)?;
        }
    }
    let mut replicas = named.to_vec();
    replicas.sort_by_key(|broker| state.replicas.first() != Some(broker));
    Ok(replicas)
}

fn check_available(broker: BrokerId, brokers: &[BrokerView]) -> Result<(), ReassignError> {
    let is_available = brokers.iter().any(|view| {
        view.broker == broker && view.availability == BrokerAvailability::Active && !view.is_full
    });
    if is_available { Ok(()) } else { Err(ReassignError::Unavailable(broker)) }
}

/// Checks that `wanted` replicas can be placed, and drops the surplus: first those that are out of
/// sync or unavailable, then those that share a rack, and the last among equals.
fn resize(
    replicas: &mut Vec<BrokerId>,
    wanted: usize,
    leader: Option<BrokerId>,
    state: &QueueState,
    brokers: &[BrokerView],
) -> Result<(), ReassignError> {
    let is_available = |broker: BrokerId| check_available(broker, brokers).is_ok();
    let spare =
        brokers.iter().filter(|one| is_available(one.broker) && !replicas.contains(&one.broker));
    let possible = replicas.len() + spare.count();
    if wanted > possible {
        return Err(ReassignError::TooFewBrokers { replicas: wanted, brokers: possible });
    }
    let rack = |broker: BrokerId| brokers.iter().find(|view| view.broker == broker)?.rack.as_ref();
    while replicas.len() > wanted {
        let dropped = replicas.iter().copied().max_by_key(|broker| {
            let in_rack = replicas.iter().filter(|other| rack(**other) == rack(*broker));
            let shares_rack = rack(*broker).is_some() && in_rack.count() > 1;
            (
                Some(*broker) != leader,
                !state.is_in_sync(*broker),
                !is_available(*broker),
                shares_rack,
            )
        });
        replicas.retain(|broker| Some(*broker) != dropped);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::tests::{ids, placed_on};

    /// A queue on brokers 1, 2 and 3. Brokers 1 and 2 share a rack, and broker 6 is offline.
    struct Fixture {
        definition: QueueDefinition,
        state: QueueState,
    }

    impl Fixture {
        fn new() -> Fixture {
            let stored = br#"{"queue":"00000000-0000-4000-8000-000000000001","virtual_host":"/","name":"q","replicas_wanted":3,"min_isr":2}"#;
            Fixture {
                definition: QueueDefinition::parse(stored).unwrap(),
                state: placed_on(&[1, 2, 3]),
            }
        }

        fn change(&mut self, set: impl Fn(&mut PlacementChange)) -> Result<(), ReassignError> {
            let mut change = PlacementChange::default();
            set(&mut change);
            let mut brokers = [1, 2, 3, 4, 5, 6]
                .map(|id| BrokerView::new(BrokerId(id), BrokerAvailability::Active));
            brokers[0].rack = Some("a".to_owned());
            brokers[1].rack = Some("a".to_owned());
            brokers[2].rack = Some("b".to_owned());
            brokers[5].availability = BrokerAvailability::Offline;
            let isr = self.state.isr.clone();
            let result = reassign(&mut self.definition, &mut self.state, &change, &brokers);
            assert_eq!(self.state.isr, isr, "a reassignment never touches the ISR");
            result
        }
    }

    #[test]
    fn shrinking_drops_a_lagging_replica_and_otherwise_keeps_the_racks() {
        let mut queue = Fixture::new();
        queue.change(|change| change.replicas = Some(2)).unwrap();
        assert_eq!(queue.state.replicas, ids(&[1, 3]));
        let mut queue = Fixture::new();
        queue.state.isr.truncate(2);
        queue.change(|change| change.replicas = Some(2)).unwrap();
        assert_eq!(queue.state.replicas, ids(&[1, 2]));
    }

    #[test]
    fn min_isr_follows_the_number_of_replicas_and_the_declaration_stays() {
        let mut queue = Fixture::new();
        queue.change(|change| change.replicas = Some(5)).unwrap();
        assert_eq!((queue.definition.replication(), queue.state.min_isr), ((5, 3), 2));
        queue.change(|change| change.replicas = Some(1)).unwrap();
        assert_eq!((queue.definition.replication(), queue.state.min_isr), ((1, 1), 1));
        queue.change(|change| change.replicas = Some(3)).unwrap();
        assert_eq!(queue.definition, Fixture::new().definition);
    }

    #[test]
    fn min_isr_of_an_amqp_group_size_follows_the_placed_replicas() {
        let mut definition = Fixture::new().definition;
        (definition.replicas_wanted, definition.min_isr) = (5, 3);
        assert_eq!(definition.min_isr_of_fewer(3), None);
        definition.amqp = Some(Default::default());
        let by_placed = [1, 3, 4, 5].map(|placed| definition.min_isr_of_fewer(placed));
        assert_eq!(by_placed, [Some(2), Some(2), None, None]);
        assert_eq!([1, 3, 4, 6].map(|placed| definition.healthy_replicas(placed)), [3, 3, 4, 5]);
        definition.amqp = None;
        assert_eq!(definition.healthy_replicas(3), 5);
    }

    #[test]
    fn rack_floor_refuses_a_move_into_one_rack() {
        let mut queue = Fixture::new();
        queue.definition.behavior.replication.min_racks = 2;
        let into_one = queue.change(|change| change.brokers = Some(ids(&[1, 2])));
        assert_eq!(into_one, Err(ReassignError::OneRack));
        queue.change(|change| change.brokers = Some(ids(&[1, 3]))).unwrap();
        queue.change(|change| change.replicas = Some(1)).unwrap();
        assert!(!queue.definition.needs_two_racks());
    }

    #[test]
    fn default_replicas_apply_until_an_operator_names_another_number() {
        let mut queue = Fixture::new();
        queue.definition.behavior.replication.default_replicas = 4;
        assert_eq!(queue.definition.replication(), (4, 2));
        queue.change(|change| change.replicas = Some(3)).unwrap();
        assert_eq!(queue.definition.replication(), (3, 2));
        queue.change(|change| change.brokers = Some(ids(&[1, 2, 3, 4]))).unwrap();
        assert_eq!((queue.definition.replication(), &queue.definition.placement), ((4, 2), &None));

        (queue.definition.replicas_wanted, queue.definition.min_isr) = (5, 3);
        queue.change(|change| change.replicas = Some(4)).unwrap();
        assert_eq!(queue.definition.replication(), (4, 2), "either of two sites can go on");

        queue.definition.placement = None;
        queue.definition.replicas_wanted = 4;
        queue.change(|change| change.leader = Some(BrokerId(1))).unwrap();
        assert_eq!(queue.definition.replication(), (4, 3));
        queue.change(|change| change.replicas = Some(4)).unwrap();
        assert_eq!(queue.definition.replication(), (4, 2));
    }

    #[test]
    fn pin_follows_later_moves_until_it_is_removed() {
        let mut queue = Fixture::new();
        queue.change(|change| change.pin = Some(true)).unwrap();
        queue.change(|change| change.brokers = Some(ids(&[4, 5, 1]))).unwrap();
        assert_eq!(queue.definition.pinned(), ids(&[1, 4, 5]));
        assert_eq!(
            queue.change(|change| change.replicas = Some(4)),
            Err(ReassignError::PinIncomplete)
        );
        queue.change(|change| change.pin = Some(false)).unwrap();
        assert_eq!(queue.definition.placement, None);
    }

    #[test]
    fn impossible_change_leaves_the_queue_as_it_was() {
        use ReassignError::*;
        let mut queue = Fixture::new();
        for (brokers, error) in [
            (&[][..], Count(0)),
            (&[1, 4, 4], Repeated(BrokerId(4))),
            (&[1, 2, 6], Unavailable(BrokerId(6))),
            (&[1, 2, 9], Unavailable(BrokerId(9))),
        ] {
            assert_eq!(queue.change(|change| change.brokers = Some(ids(brokers))), Err(error));
        }
        let too_many = queue.change(|change| change.replicas = Some(6));
        assert_eq!(too_many, Err(TooFewBrokers { replicas: 6, brokers: 5 }));
        let elsewhere = queue.change(|change| change.leader = Some(BrokerId(4)));
        assert_eq!(elsewhere, Err(LeaderWithoutReplica(BrokerId(4))));
        assert_eq!(
            (queue.definition, queue.state),
            (Fixture::new().definition, Fixture::new().state)
        );
    }
}
