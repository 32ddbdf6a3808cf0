//! Skips: what this broker knows of the declarations that were answered without other brokers.
//!
//! A broker that cannot read the coordinator asks whether it was skipped, and renews its route lease
//! if not. That answer is a *grant*. *Invariant:* a declaration is answered only after the grants to
//! the brokers that it skips have ended, or those brokers have heard of it (G29).

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerId;
use tokio::sync::Notify;

use crate::metadata::RouteLease;

#[derive(Default)]
pub(super) struct Skips {
    times: Mutex<SkipTimes>,
    /// Notified when this broker learns that it was skipped.
    pub of_this_broker: Notify,
    /// Notified when a skip may be unreported.
    pub to_report: Notify,
}

/// Each map has at most one entry for each broker id that the cluster has had.
#[derive(Default)]
struct SkipTimes {
    of_registered: HashMap<BrokerId, Instant>,
    /// Every declaration skips the brokers that are not registered.
    of_unregistered: Option<Instant>,
    /// The skips by this broker's declarations that the skipped brokers have not heard of.
    unreported: HashMap<BrokerId, Instant>,
    /// When each broker was last told that it was not skipped.
    granted: HashMap<BrokerId, Instant>,
}

impl Skips {
    /// Grants a lease, unless a declaration of the last `within` has skipped `broker`.
    pub fn try_grant(&self, broker: BrokerId, is_registered: bool, within: Duration) -> bool {
        let mut times = self.lock();
        let of_unregistered = times.of_unregistered.filter(|_| !is_registered);
        let latest = times.of_registered.get(&broker).copied().max(of_unregistered);
        if latest.is_some_and(|at| at.elapsed() <= within) {
            return false;
        }
        times.granted.insert(broker, Instant::now());
        true
    }

    /// The time until the grants to the selected brokers have ended.
    pub fn granted_for(&self, is_selected: impl Fn(BrokerId) -> bool) -> Duration {
        let times = self.lock();
        let selected = times.granted.iter().filter(|(broker, _)| is_selected(**broker));
        let left = selected.map(|(_, at)| RouteLease::DURATION.saturating_sub(at.elapsed()));
        left.max().unwrap_or_default()
    }

    pub fn add(&self, brokers: &[BrokerId], declared_at: Instant) {
        raise(&mut self.lock().of_registered, brokers, declared_at);
    }

    pub fn add_unregistered(&self, declared_at: Instant) {
        let mut times = self.lock();
        times.of_unregistered = times.of_unregistered.max(Some(declared_at));
    }

    pub fn add_unreported(&self, brokers: &[BrokerId], declared_at: Instant) {
        raise(&mut self.lock().unreported, brokers, declared_at);
    }

    /// The brokers that have yet to hear of a skip, and the time of the latest skip.
    pub fn unreported(&self) -> Option<(Vec<BrokerId>, Instant)> {
        let unreported = &self.lock().unreported;
        Some((unreported.keys().copied().collect(), *unreported.values().max()?))
    }

    /// These brokers need no further report of the skips up to `declared_at`.
    pub fn remove_reported(&self, brokers: &[BrokerId], declared_at: Instant) {
        self.lock().unreported.retain(|broker, at| !brokers.contains(broker) || *at > declared_at);
    }

    fn lock(&self) -> MutexGuard<'_, SkipTimes> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Raises the time of each of `brokers` to `at`.
fn raise(times: &mut HashMap<BrokerId, Instant>, brokers: &[BrokerId], at: Instant) {
    for broker in brokers {
        let latest = times.entry(*broker).or_insert(at);
        *latest = at.max(*latest);
    }
}
