//! Eviction from a full producer table (guarantee G7). A user who opens many producer names must
//! not evict other users' producers, whose retries would then be refused, or stored twice if the
//! client starts over.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bellwether_protocol::names::UserName;
use proptest::prelude::*;

use super::*;

/// The table's capacity in these tests.
const MOST: usize = 12;

fn owned(user: usize, name: usize) -> ProducerName {
    let name = ProducerName::new(format!("p{name}")).unwrap();
    match user {
        // An unauthenticated client.
        0 => name,
        user => name.owned_by(&UserName::new(format!("user/{user}")).unwrap()),
    }
}

/// A producer table and the number of records applied to it.
#[derive(Clone, Default)]
struct Table {
    producers: Producers,
    used: u64,
}

impl Table {
    fn publishes(&mut self, user: usize, name: usize) {
        let known =
            ProducerState { last_seq: Seq(1), last_offset: Offset(self.used), time_ms: self.used };
        self.producers.record(owned(user, name), known);
        self.producers.evict_beyond(MOST, self.used);
        self.used += 1;
    }

    fn knows(&self, user: usize, name: usize) -> bool {
        self.producers.last_seq(&owned(user, name)).is_some()
    }

    fn restored(&self) -> Table {
        let all = self.producers.iter().map(|(name, known)| (name.clone(), known));
        let producers = Producers::restore(self.producers.forgotten(), all).unwrap();
        Table { producers, used: self.used }
    }
}

#[test]
fn user_with_too_many_producers_evicts_only_its_own() {
    let mut table = Table::default();
    for name in 0..4 {
        table.publishes(1, name);
    }
    for name in 0..10 * MOST {
        table.publishes(2, name);
    }
    assert!(
        (0..4).all(|name| table.knows(1, name)),
        "the other user's producers must stay although they are the oldest"
    );
    assert!(table.knows(2, 10 * MOST - 1) && !table.knows(2, 0));
    assert_eq!(table.producers.len(), MOST);
}

/// All unauthenticated clients count as one owner.
#[test]
fn unauthenticated_producers_have_one_common_share() {
    let mut table = Table::default();
    for name in 0..5 {
        table.publishes(3, name);
    }
    for name in 0..10 * MOST {
        table.publishes(0, name);
    }
    assert!((0..5).all(|name| table.knows(3, name)));
}

#[test]
fn tie_between_users_evicts_the_least_recently_used_producer() {
    let mut table = Table::default();
    for user in 1..=MOST {
        table.publishes(user, 0);
    }
    table.publishes(1, 0);
    table.publishes(MOST + 1, 0);
    assert!(table.knows(1, 0) && !table.knows(2, 0) && table.knows(3, 0));
}

/// The next producer to evict according to the reference model, which scans all owners.
fn victim(model: &BTreeMap<(usize, usize), u64>) -> (usize, usize) {
    let mut by_user: BTreeMap<usize, Vec<(u64, usize)>> = BTreeMap::new();
    for ((user, name), used) in model {
        by_user.entry(*user).or_default().push((*used, *name));
    }
    let oldest =
        |names: &Vec<(u64, usize)>| *names.iter().min().expect("every listed owner has a producer");
    let largest = by_user.iter().max_by_key(|(_, names)| (names.len(), Reverse(oldest(names).0)));
    let (user, names) = largest.expect("the table is over capacity, so it has an owner");
    (*user, oldest(names).1)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 400, rng_seed: proptest::test_runner::RngSeed::Fixed(2026),
        failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn user_within_an_equal_share_is_never_evicted_and_replicas_agree(
        steps in proptest::collection::vec((0..5_usize, 0..9_usize, any::<bool>()), 1..200),
    ) {
        let (mut table, mut follower) = (Table::default(), Table::default());
        let mut model: BTreeMap<(usize, usize), u64> = BTreeMap::new();
        for (user, name, restarts) in steps {
            let before = model.clone();
            model.insert((user, name), table.used);
            table.publishes(user, name);
            follower.publishes(user, name);
            if model.len() > MOST {
                let (loser, lost) = victim(&model);
                let has = |user| model.keys().filter(|(owner, _)| *owner == user).count();
                let users = (0..5).filter(|user| has(*user) > 0).count();
                prop_assert!(has(loser) * users > MOST, "user {loser} was evicted within its share");
                model.remove(&(loser, lost));
            }
            for (user, name) in before.keys().chain(model.keys()) {
                prop_assert_eq!(table.knows(*user, *name), model.contains_key(&(*user, *name)));
            }
            if restarts {
                // Restore from a checkpoint, which does not store shares.
                follower = follower.restored();
            }
            prop_assert!(table.producers == follower.producers);
            prop_assert!(table.producers.iter().eq(follower.producers.iter()));
        }
    }
}

/// A displaced producer can be newer than most of the table, which then expires (G7).
#[test]
fn a_small_restored_table_allows_for_a_recent_eviction_for_size() {
    let known = ProducerState { last_seq: Seq(1), last_offset: Offset(1), time_ms: 5 };
    for (forgotten, expected) in [(super::PRODUCERS_MAX - 1, false), (super::PRODUCERS_MAX, true)] {
        let survivor = (ProducerName::new("survivor").unwrap(), known);
        let restored = Producers::restore(forgotten as u64, [survivor]).unwrap();
        assert_eq!(restored.may_have_forgotten_within(0, 5), expected);
    }
}
