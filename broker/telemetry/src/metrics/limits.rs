//! The use of tenants' limits: its metrics, and what the shards need to enforce the caps on
//! storage.

use std::collections::HashMap;
use std::ops::AddAssign;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use bellwether_coordinator::records::OperatorCap;
use bellwether_protocol::client::stats::LimitUse;
use bellwether_protocol::names::VirtualHost;
use parking_lot::Mutex;

use super::queues::Column;
use super::{Family, Kind};
use crate::overshoot::{FullHost, Overshoot};

/// The latest measurements.
#[derive(Debug, Default)]
pub struct LimitSamples {
    /// The rows of the metrics.
    pub rows: ArcSwap<Vec<LimitUse>>,
    /// What each virtual host's topic log keeps for sessions and retained messages. The log itself
    /// also holds records that only wait for a trim, which no client could free.
    pub topic_logs: ArcSwap<HashMap<VirtualHost, Stored>>,
    full_hosts: ArcSwap<HashMap<VirtualHost, FullHost>>,
    of_links: Mutex<HashMap<VirtualHost, Weak<Overshoot>>>,
    has_full_host: AtomicBool,
    kept_surpluses: ArcSwap<HashMap<VirtualHost, KeptSurplus>>,
    /// What `max-bytes` leaves, for the virtual hosts that have that limit.
    free_bytes: ArcSwap<HashMap<VirtualHost, u64>>,
    measurements: AtomicU64,
}

/// The bytes of a virtual host's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostBytes {
    /// What `max-bytes` refuses publishes for.
    pub used: u64,
    /// The kept messages, which only get the room that the others leave.
    pub kept: u64,
}

impl AddAssign for HostBytes {
    fn add_assign(&mut self, other: HostBytes) {
        self.used += other.used;
        self.kept += other.kept;
    }
}

/// The kept messages for which a virtual host has no room.
#[derive(Clone, Copy, Debug)]
pub struct KeptSurplus {
    /// Differs for each measurement.
    pub measurement: u64,
    bytes: u64,
    kept_bytes: u64,
}

impl KeptSurplus {
    /// The part that falls to a queue which keeps `own_bytes`.
    #[must_use]
    pub fn part_of(self, own_bytes: u64) -> u64 {
        let part =
            (u128::from(own_bytes) * u128::from(self.bytes)).div_ceil(self.kept_bytes.into());
        u64::try_from(part).unwrap_or(own_bytes)
    }
}

/// An amount of stored messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub messages: u64,
    pub bytes: u64,
}

impl Stored {
    /// The key, the value and the use of the cap that these messages have reached.
    #[must_use]
    pub fn reached(self, cap: OperatorCap) -> Option<(&'static str, u64, u64)> {
        match (cap.messages, cap.bytes) {
            (Some(max), _) if self.messages >= max => Some(("max-length", max, self.messages)),
            (_, Some(max)) if self.bytes >= max => Some(("max-length-bytes", max, self.bytes)),
            _ => None,
        }
    }
}

impl LimitSamples {
    /// Takes the use and the value of each `max-bytes` that is reached.
    pub fn set_full_hosts(&self, hosts: HashMap<VirtualHost, (u64, u64)>) {
        self.has_full_host.store(!hosts.is_empty(), Ordering::Relaxed);
        let before = self.full_hosts.load();
        let continued = |(host, (used, max))| {
            let full = FullHost::new(used, max, before.get(&host));
            (host, full)
        };
        self.full_hosts.store(Arc::new(hosts.into_iter().map(continued).collect()));
    }

    /// Takes the bytes and the `max-bytes` of each virtual host that has that limit.
    pub fn set_kept_surpluses(&self, hosts: impl Iterator<Item = (VirtualHost, HostBytes, u64)>) {
        let measurement = self.measurements.fetch_add(1, Ordering::Relaxed) + 1;
        let hosts: Vec<_> = hosts.collect();
        let free = hosts
            .iter()
            .map(|(host, it, max)| (host.clone(), max.saturating_sub(it.used + it.kept)));
        self.free_bytes.store(Arc::new(free.collect()));
        let with_surplus = |(host, HostBytes { used, kept }, max): (_, _, u64)| {
            let bytes = kept.saturating_sub(max.saturating_sub(used));
            (bytes > 0).then_some((host, KeptSurplus { measurement, bytes, kept_bytes: kept }))
        };
        self.kept_surpluses.store(Arc::new(hosts.into_iter().filter_map(with_surplus).collect()));
    }

    #[must_use]
    pub fn kept_surplus(&self, host: &VirtualHost) -> Option<KeptSurplus> {
        self.kept_surpluses.load().get(host).copied()
    }

    /// What the virtual host's `max-bytes` leaves beside its other and its kept messages.
    #[must_use]
    pub fn free_bytes(&self, host: &VirtualHost) -> Option<u64> {
        self.free_bytes.load().get(host).copied()
    }

    /// A shovel consumes and publishes on two connections, so a virtual host's links share this.
    #[must_use]
    pub fn overshoot_of_links(&self, host: &VirtualHost) -> Arc<Overshoot> {
        let mut all = self.of_links.lock();
        all.retain(|_, overshoot| overshoot.strong_count() > 0);
        let overshoot = all.get(host).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(host.clone(), Arc::downgrade(&overshoot));
        overshoot
    }

    #[inline]
    #[must_use]
    pub fn has_full_host(&self) -> bool {
        self.has_full_host.load(Ordering::Relaxed)
    }

    /// The use and the value of the virtual host's `max-bytes`, if it is reached.
    #[inline]
    #[must_use]
    pub fn full_host(&self, host: &VirtualHost) -> Option<FullHost> {
        if self.has_full_host() { self.full_hosts.load().get(host).cloned() } else { None }
    }

    #[must_use]
    pub fn topic_log(&self, host: &VirtualHost) -> Stored {
        self.topic_logs.load().get(host).copied().unwrap_or_default()
    }
}

/// One series per limit.
pub const LIMIT_METRICS: &[Column<LimitUse, u64>] = &[
    (gauge("bellwether_limit_used", "What counts against the limit."), |limit| limit.used),
    (gauge("bellwether_limit_max", "The limit's value."), |limit| limit.max),
];

/// The labels of a limit's series.
#[must_use]
pub fn labels(limit: &LimitUse) -> [(&'static str, String); 3] {
    let name = match &limit.queue {
        Some(queue) => format!("{queue} in {}", limit.name),
        None => limit.name.clone(),
    };
    [("kind", limit.kind().to_owned()), ("name", name), ("limit", limit.limit.clone())]
}

const fn gauge(name: &'static str, help: &'static str) -> Family {
    Family { name, kind: Kind::Gauge, labels: &["kind", "name", "limit"], help }
}
