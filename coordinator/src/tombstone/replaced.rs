//! Replaced stores: how long tombstones wait for a data directory that its broker no longer uses.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerId, Incarnation, StoreId};

use super::Stores;
use crate::records::StoreRecord;

/// How long a broker must run with a new store, without a restart, before its former store is given
/// up. An unmounted disk is noticed sooner than this.
pub const REPLACED_STORE_GRACE: Duration = Duration::from_mins(10);

/// The controller's record of replaced stores: the broker's incarnation, and when the replacement
/// was first seen.
///
/// The timer restarts with each incarnation, because the broker may have run with the former disk
/// between two checks.
#[derive(Debug, Default)]
pub struct ReplacedStores(HashMap<(BrokerId, StoreId), (Incarnation, Instant)>);

/// Replaced stores, each with the incarnation in which its broker runs with a different store.
pub type LostStores = HashMap<(BrokerId, StoreId), Incarnation>;

impl ReplacedStores {
    /// Starts timers for the stores in `lost` and forgets all others.
    pub fn update(&mut self, lost: &LostStores, now: Instant) {
        self.0.retain(|store, (incarnation, _)| lost.get(store) == Some(incarnation));
        for (store, incarnation) in lost {
            self.0.entry(*store).or_insert((*incarnation, now));
        }
    }

    /// Whether the store has been replaced for at least `REPLACED_STORE_GRACE`.
    #[must_use]
    pub fn is_given_up(&self, store: (BrokerId, StoreId), now: Instant) -> bool {
        let since = self.0.get(&store);
        since
            .is_some_and(|(_, since)| now.saturating_duration_since(*since) >= REPLACED_STORE_GRACE)
    }
}

/// The listed and former stores whose brokers are live with a different store. Offline brokers are
/// skipped, because their disk may be being reinstalled.
pub fn lost(
    listed: impl Iterator<Item = (BrokerId, Option<StoreId>)>,
    stores: &Stores,
    live: &BTreeMap<BrokerId, Incarnation>,
) -> LostStores {
    let former = stores
        .former
        .iter()
        .flat_map(|(broker, former)| former.iter().map(|store| (*broker, Some(*store))));
    let all = listed.chain(former).filter_map(|(broker, store)| Some((broker, store?)));
    let lost = all.filter_map(|(broker, store)| {
        let incarnation = live.get(&broker)?;
        let is_another = stores.present.get(&broker).is_some_and(|present| *present != store);
        is_another.then_some(((broker, store), *incarnation))
    });
    lost.collect()
}

/// The store record without the former stores that are given up, or `None` if nothing changes. A
/// store that a tombstone still lists is kept, so that new tombstones list it too.
#[must_use]
pub fn without_given_up(
    record: &StoreRecord,
    given_up: impl Fn(BrokerId, StoreId) -> bool,
    listed: &HashSet<(BrokerId, Option<StoreId>)>,
) -> Option<StoreRecord> {
    let broker = record.broker;
    let stays =
        |store: &StoreId| listed.contains(&(broker, Some(*store))) || !given_up(broker, *store);
    let former: Vec<StoreId> = record.former.iter().copied().filter(stays).collect();
    (former.len() < record.former.len()).then(|| StoreRecord { former, ..record.clone() })
}
