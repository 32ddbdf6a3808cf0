//! The observer: one broker's recent measurements of its peers' delays.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::peer::{DelayComparison, PeerDelay};

use super::distance::{Distance, RoundTrips};
use super::{WINDOW, total};

/// Samples kept per peer. After a pause, the replies to many probes arrive at once.
const SAMPLES_MAX: usize = 64;

/// The probe replies of each connected peer, from the last second in which it replied.
#[derive(Debug, Default)]
pub struct Observer {
    peers: BTreeMap<BrokerId, VecDeque<(Instant, PeerDelay)>>,
    /// The live peers in other racks. A distance outlasts a connection, which a slow link may lose.
    distances: BTreeMap<BrokerId, Distance>,
}

impl Observer {
    /// Sets the live peers that are in another rack than this broker.
    pub fn set_distant_peers(&mut self, peers: &[BrokerId]) {
        self.distances.retain(|known, _| peers.contains(known));
        for peer in peers {
            self.distances.entry(*peer).or_default();
        }
    }

    /// `None` unless `peer` is in another rack, and has replied.
    #[must_use]
    pub fn round_trips(&self, peer: BrokerId) -> Option<RoundTrips> {
        self.distances.get(&peer)?.round_trips()
    }

    /// Records a probe reply that arrived at `now`.
    pub fn record(&mut self, now: Instant, peer: BrokerId, mut delay: PeerDelay) {
        if let Some(distance) = self.distances.get_mut(&peer) {
            distance.record(now, delay.round_trip_us);
            delay.round_trip_us -= distance.micros();
        }
        let samples = self.peers.entry(peer).or_default();
        samples.retain(|(at, _)| now < *at + WINDOW);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back((now, delay));
    }

    /// Forgets a peer whose connection has ended.
    pub fn forget(&mut self, peer: BrokerId) {
        self.peers.remove(&peer);
    }

    /// Compares `peer` with the median of the other peers that reply. An observer that is slow
    /// itself sees them all alike. Without other peers, its own syncs are the standard.
    #[must_use]
    pub fn compare(
        &self,
        now: Instant,
        peer: BrokerId,
        own_sync_us: u32,
    ) -> Option<DelayComparison> {
        let yours = typical(self.peers.get(&peer)?)?;
        let mut others: Vec<PeerDelay> = (self.peers.iter())
            .filter(|(other, _)| **other != peer)
            .filter(|(_, samples)| samples.back().is_some_and(|(at, _)| now < *at + WINDOW))
            .filter_map(|(_, samples)| typical(samples))
            .collect();
        others.sort_by_key(|delay| total(*delay));
        let own = PeerDelay { round_trip_us: 0, sync_us: own_sync_us };
        Some(DelayComparison { yours, others: *others.get(others.len() / 2).unwrap_or(&own) })
    }
}

/// The mean without the worst sample. A median would miss a throttled process, which answers many
/// probes at once and the rest very late.
fn typical(samples: &VecDeque<(Instant, PeerDelay)>) -> Option<PeerDelay> {
    let mean = |part: fn(&PeerDelay) -> u32| {
        let values = samples.iter().map(|(_, delay)| u64::from(part(delay)));
        let worst = values.clone().max()?;
        let mean = (values.sum::<u64>() - worst).checked_div(samples.len() as u64 - 1)?;
        u32::try_from(mean).ok()
    };
    Some(PeerDelay {
        round_trip_us: mean(|delay| delay.round_trip_us)?,
        sync_us: mean(|delay| delay.sync_us)?,
    })
}
