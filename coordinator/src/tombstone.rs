//! Tombstone rules: which stores (data directories) must acknowledge a queue's deletion. These are
//! pure functions.
//!
//! A queue's local data is removed only because of a tombstone, never because of "not found"
//! (guarantee G8). A tombstone may therefore be deleted only when no store can return with a
//! replica. It lists every store in the cluster, since a replica may remain wherever the queue once
//! was, and each store acknowledges for itself. The exceptions are a broker that an operator
//! retired, and one that has been offline since before the queue was declared. If a broker runs
//! with a new store, the old entry is not dropped: the new store takes it over.

mod replaced;

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::{BrokerId, StoreId};

use crate::records::{
    FORMER_STORES_MAX, HoldingStore, SetAsideCounts, StoreRecord, TombstoneRecord, UnknownFields,
};
pub use replaced::{LostStores, REPLACED_STORE_GRACE, ReplacedStores, lost, without_given_up};

/// The known stores of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Stores {
    /// Each broker's current or last registered store.
    pub present: BTreeMap<BrokerId, StoreId>,
    /// Each broker's earlier stores that may return, such as a disk that is removed and later
    /// reinstalled.
    pub former: BTreeMap<BrokerId, Vec<StoreId>>,
    /// Brokers that the metadata refers to, whether registered or not.
    pub counted: BTreeSet<BrokerId>,
}

impl Stores {
    /// Every store that may hold a replica of a queue deleted now.
    #[must_use]
    pub fn possible_holders(&self) -> Vec<HoldingStore> {
        let brokers: BTreeSet<BrokerId> =
            self.present.keys().chain(&self.counted).copied().collect();
        let stores = |broker: BrokerId| {
            let former = self.former.get(&broker).into_iter().flatten().copied().map(Some);
            let stores = [self.present.get(&broker).copied()].into_iter().chain(former);
            stores.map(move |store| HoldingStore { broker, store, unknown: UnknownFields::new() })
        };
        brokers.into_iter().flat_map(stores).collect()
    }
}

/// The store record after a broker registers with `store`. The previous store joins the former
/// stores, and a returning store leaves them.
#[must_use]
pub fn registered(before: Option<StoreRecord>, broker: BrokerId, store: StoreId) -> StoreRecord {
    let Some(before) = before else {
        return StoreRecord {
            broker,
            store,
            former: Vec::new(),
            set_aside: SetAsideCounts::new(),
            registered_as: None,
            unknown: UnknownFields::new(),
        };
    };
    let StoreRecord { store: last, mut former, set_aside, unknown, .. } = before;
    former.push(last);
    former.retain(|one| *one != store);
    let mut seen = BTreeSet::new();
    former.retain(|one| seen.insert(*one));
    let beyond = former.len().saturating_sub(FORMER_STORES_MAX);
    former.drain(..beyond);
    StoreRecord { broker, store, former, set_aside, registered_as: None, unknown }
}

/// The update to apply to a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TombstoneUpdate {
    Unchanged,
    /// Write this record in its place.
    Rewrite(TombstoneRecord),
    /// Every store has acknowledged.
    Delete,
}

/// Whether the entry `listed` refers to `broker`, which now has `store`.
#[must_use]
pub fn matches_store(
    listed: (BrokerId, Option<StoreId>),
    broker: BrokerId,
    store: StoreId,
) -> bool {
    listed.0 == broker && listed.1.is_none_or(|listed| listed == store)
}

/// The update when `store` of `broker` acknowledges that it durably holds nothing of the queue.
#[must_use]
pub fn acknowledge(record: &TombstoneRecord, broker: BrokerId, store: StoreId) -> TombstoneUpdate {
    rewritten(record, |listed| {
        (!matches_store((listed.broker, listed.store), broker, store)).then(|| listed.clone())
    })
}

/// The controller's update of a tombstone. It adds the store list to a tombstone of an older
/// version, drops brokers that are permanently `gone`, and replaces a store that is `given_up` with
/// its broker's current one.
#[must_use]
pub fn reconcile(
    record: &TombstoneRecord,
    stores: &Stores,
    gone: impl Fn(BrokerId) -> bool,
    given_up: impl Fn(BrokerId, StoreId) -> bool,
) -> TombstoneUpdate {
    if record.stores.is_none() {
        let stores = Some(stores.possible_holders());
        return TombstoneUpdate::Rewrite(TombstoneRecord { stores, ..record.clone() });
    }
    rewritten(record, |listed| {
        if gone(listed.broker) {
            return None;
        }
        let store = match (listed.store, stores.present.get(&listed.broker)) {
            (Some(lost), Some(present)) if lost != *present && given_up(listed.broker, lost) => {
                Some(*present)
            }
            (as_before, _) => as_before,
        };
        Some(HoldingStore { store, ..listed.clone() })
    })
}

fn rewritten(
    record: &TombstoneRecord,
    next: impl Fn(&HoldingStore) -> Option<HoldingStore>,
) -> TombstoneUpdate {
    let Some(before) = &record.stores else { return TombstoneUpdate::Unchanged };
    let mut after: Vec<HoldingStore> = Vec::with_capacity(before.len());
    for store in before.iter().filter_map(next) {
        // Two entries replaced by the same store become one.
        if !after.iter().any(|one| one.broker == store.broker && one.store == store.store) {
            after.push(store);
        }
    }
    if after.is_empty() {
        TombstoneUpdate::Delete
    } else if after == *before {
        TombstoneUpdate::Unchanged
    } else {
        TombstoneUpdate::Rewrite(TombstoneRecord { stores: Some(after), ..record.clone() })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bellwether_protocol::ids::{Incarnation, QueueId};
    use bellwether_protocol::names::{QueueName, VirtualHost};
    use uuid::Uuid;

    use super::*;

    fn store(n: u128) -> StoreId {
        StoreId(Uuid::from_u128(n))
    }

    fn holding(broker: u32, store: Option<StoreId>) -> HoldingStore {
        HoldingStore { broker: BrokerId(broker), store, unknown: UnknownFields::new() }
    }

    fn tombstone(stores: Option<Vec<HoldingStore>>) -> TombstoneRecord {
        TombstoneRecord {
            queue: QueueId(Uuid::from_u128(9)),
            virtual_host: VirtualHost::default(),
            name: QueueName::new("orders").unwrap(),
            stores,
            unknown: [("colour".to_owned(), "red".into())].into_iter().collect(),
        }
    }

    fn of_three() -> TombstoneRecord {
        tombstone(Some((1..=3).map(|n| holding(n, Some(store(n.into())))).collect()))
    }

    fn listed(update: TombstoneUpdate) -> Vec<(u32, Option<StoreId>)> {
        let TombstoneUpdate::Rewrite(record) = update else { panic!("{update:?}") };
        assert_eq!(record.unknown, of_three().unknown, "fields of a later version survive");
        record.stores.unwrap().into_iter().map(|one| (one.broker.0, one.store)).collect()
    }

    fn none_retired(_: BrokerId) -> bool {
        false
    }

    fn none_given_up(_: BrokerId, _: StoreId) -> bool {
        false
    }

    /// A broker is listed even if it has no replica now: one that was moved away may remain on its
    /// disk while it is offline.
    #[test]
    fn every_store_is_a_possible_holder_and_so_is_an_unregistered_broker() {
        let stores = Stores {
            present: [(BrokerId(1), store(1)), (BrokerId(4), store(4))].into(),
            counted: [BrokerId(1), BrokerId(3)].into(),
            ..Stores::default()
        };
        let expected = [holding(1, Some(store(1))), holding(3, None), holding(4, Some(store(4)))];
        assert_eq!(stores.possible_holders(), expected);
    }

    /// Broker 1's disk is swapped, and then the queue is deleted. If only the new disk were listed,
    /// the old one could return to a cluster with no record of the queue, which looks the same as
    /// an ensemble restored from a backup.
    #[test]
    fn a_disk_removed_before_the_delete_is_listed_with_its_replacement() {
        let before = registered(None, BrokerId(1), store(1));
        let record = registered(Some(before), BrokerId(1), store(11));
        assert_eq!((record.store, &record.former[..]), (store(11), &[store(1)][..]));
        let stores = Stores {
            present: [(BrokerId(1), record.store)].into(),
            former: [(BrokerId(1), record.former.clone())].into(),
            counted: BTreeSet::new(),
        };
        let listed = stores.possible_holders();
        assert_eq!(listed, [holding(1, Some(store(11))), holding(1, Some(store(1)))]);
        let record = tombstone(Some(listed));
        let TombstoneUpdate::Rewrite(record) = acknowledge(&record, BrokerId(1), store(11)) else {
            panic!("the tombstone must wait for the old store")
        };
        assert_eq!(acknowledge(&record, BrokerId(1), store(11)), TombstoneUpdate::Unchanged);
        assert_eq!(
            acknowledge(&record, BrokerId(1), store(1)),
            TombstoneUpdate::Delete,
            "the old store's acknowledgement deletes the tombstone"
        );
    }

    #[test]
    fn a_returning_store_becomes_current_and_the_list_of_former_stores_is_bounded() {
        let mut record = registered(None, BrokerId(1), store(1));
        for n in [1, 2, 1, 2, 2] {
            record = registered(Some(record), BrokerId(1), store(n));
        }
        assert_eq!((record.store, &record.former[..]), (store(2), &[store(1)][..]));
        for n in 3..100 {
            record = registered(Some(record), BrokerId(1), store(n));
        }
        assert_eq!(record.former.len(), FORMER_STORES_MAX);
        assert_eq!(record.former.last(), Some(&store(98)), "the earliest are forgotten");
    }

    #[test]
    fn each_store_acknowledges_once_and_the_last_deletes_the_tombstone() {
        let mut record = of_three();
        assert_eq!(acknowledge(&record, BrokerId(4), store(4)), TombstoneUpdate::Unchanged);
        for n in [2, 1] {
            let update = acknowledge(&record, BrokerId(n), store(n.into()));
            let TombstoneUpdate::Rewrite(next) = update else { panic!("{update:?}") };
            assert_eq!(
                acknowledge(&next, BrokerId(n), store(n.into())),
                TombstoneUpdate::Unchanged
            );
            record = next;
        }
        assert_eq!(acknowledge(&record, BrokerId(3), store(3)), TombstoneUpdate::Delete);
    }

    /// After a disk swap, the new store cannot vouch for the old one. The tombstone lists the old
    /// store until it is given up.
    #[test]
    fn a_store_does_not_acknowledge_for_another_store_of_its_broker() {
        let record = of_three();
        assert_eq!(acknowledge(&record, BrokerId(2), store(22)), TombstoneUpdate::Unchanged);
        let stores = Stores { present: [(BrokerId(2), store(22))].into(), ..Stores::default() };
        assert_eq!(
            reconcile(&record, &stores, none_retired, none_given_up),
            TombstoneUpdate::Unchanged
        );
        let update = reconcile(&record, &stores, none_retired, |broker, lost| {
            (broker, lost) == (BrokerId(2), store(2))
        });
        // The new store takes the old one's entry, because a replica may have been created on it
        // before the queue was deleted.
        let expected = [(1, Some(store(1))), (2, Some(store(22))), (3, Some(store(3)))];
        assert_eq!(listed(update), expected);
    }

    /// Between two checks by the controller, the broker may have run with its former disk, received
    /// a replica there, and restarted with the other disk. If the former store were given up at
    /// once, the tombstone would be removed, and that disk could bring back the deleted queue (G8).
    #[test]
    fn the_grace_period_of_a_replaced_store_restarts_with_each_incarnation() {
        let former = (BrokerId(1), store(1));
        let in_incarnation =
            |incarnation: u64| LostStores::from([(former, Incarnation(incarnation))]);
        let (mut replaced, seen) = (ReplacedStores::default(), Instant::now());
        replaced.update(&in_incarnation(1), seen);
        let restarted = seen + REPLACED_STORE_GRACE;
        replaced.update(&in_incarnation(2), restarted);
        assert!(!replaced.is_given_up(former, restarted));
        replaced.update(&in_incarnation(2), restarted + REPLACED_STORE_GRACE);
        assert!(
            replaced.is_given_up(former, restarted + REPLACED_STORE_GRACE),
            "one incarnation lasted the whole grace period"
        );
    }

    #[test]
    fn an_unregistered_broker_acknowledges_with_any_store() {
        let record = tombstone(Some(vec![holding(1, Some(store(1))), holding(3, None)]));
        let update = acknowledge(&record, BrokerId(3), store(77));
        assert_eq!(listed(update), [(1, Some(store(1)))]);
    }

    #[test]
    fn a_tombstone_waits_for_an_offline_broker_but_not_for_a_retired_one() {
        let record = of_three();
        let stores = Stores {
            present: (1..=3).map(|n| (BrokerId(n), store(n.into()))).collect(),
            ..Stores::default()
        };
        assert_eq!(
            reconcile(&record, &stores, none_retired, none_given_up),
            TombstoneUpdate::Unchanged
        );
        let update = reconcile(&record, &stores, |broker| broker == BrokerId(3), none_given_up);
        assert_eq!(listed(update), [(1, Some(store(1))), (2, Some(store(2)))]);
        assert_eq!(reconcile(&record, &stores, |_| true, none_given_up), TombstoneUpdate::Delete);
    }

    #[test]
    fn a_tombstone_without_a_store_list_gets_one_before_any_acknowledgement() {
        let former = tombstone(None);
        assert_eq!(acknowledge(&former, BrokerId(1), store(1)), TombstoneUpdate::Unchanged);
        let stores = Stores {
            present: [(BrokerId(1), store(1))].into(),
            counted: [BrokerId(2)].into(),
            ..Stores::default()
        };
        // The first write lists all possible holders, even retired ones.
        let update = reconcile(&former, &stores, |_| true, none_given_up);
        assert_eq!(listed(update), [(1, Some(store(1))), (2, None)]);
    }
}
