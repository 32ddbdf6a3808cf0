//! How long a declaration waits for each peer, and which peers declarations have skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bellwether_protocol::client::BrokerRole;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};

use super::TICK;

/// How long a declaration waits for a peer that is silent, or that lacks an earlier declaration.
pub const SILENT_PEER_WAIT: Duration = Duration::from_secs(2);

/// How long it waits for a peer that answers.
pub const DECLARATION_WAIT_MAX: Duration = Duration::from_secs(8);

/// A peer that has not confirmed a declaration within this time is asked whether it is alive.
const ASK_AFTER: Duration = Duration::from_millis(100);

/// How long an unregistered peer is remembered after its last sign of life.
const DEPARTED_PEER_TTL: Duration = Duration::from_secs(3);

/// A declaration that waits for the peers.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    pub began: Instant,
    /// It has changed nothing. It waits only because the object's creator may still be waiting.
    pub is_repeat: bool,
}

/// Bounded by the peers that are registered, or have been heard within [`DEPARTED_PEER_TTL`].
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// Each peer's last sign of life, and its role then.
    heard: BTreeMap<BrokerIncarnation, (Instant, BrokerRole)>,
    /// The latest skip of each peer that has not caught up since.
    skipped: BTreeMap<BrokerIncarnation, Instant>,
    /// When a declaration last waited for each peer, if that is at most two ticks ago.
    awaited: BTreeMap<BrokerIncarnation, Instant>,
}

impl Peers {
    pub fn on_heard(&mut self, at: Instant, peer: BrokerIncarnation, role: BrokerRole) {
        self.heard.insert(peer, (at, role));
    }

    /// Adds the peers that still serve because they have yet to hear that their session has ended.
    pub fn with_unregistered(&self, mut peers: Vec<BrokerIncarnation>) -> Vec<BrokerIncarnation> {
        for (peer, (_, role)) in &self.heard {
            if *role == BrokerRole::Serving && peers.iter().all(|it| it.broker != peer.broker) {
                peers.push(*peer);
            }
        }
        peers
    }

    pub fn waits_for(
        &mut self,
        now: Instant,
        peer: BrokerIncarnation,
        declaration: Declaration,
    ) -> bool {
        let Declaration { began, is_repeat } = declaration;
        let was_skipped = self.was_skipped(peer);
        if was_skipped && is_repeat {
            return false;
        }
        let heard = self.heard.get(&peer).filter(|(at, _)| *at >= began);
        let ends_at = match heard {
            // It routes nothing before it has read the tree.
            Some((_, BrokerRole::Starting | BrokerRole::LeftBehind)) => now,
            Some((at, BrokerRole::Serving)) if !was_skipped => {
                (*at + SILENT_PEER_WAIT).min(began + DECLARATION_WAIT_MAX)
            }
            Some((_, BrokerRole::Serving)) | None => began + SILENT_PEER_WAIT,
        };
        if now >= ends_at {
            self.skip(now, peer);
            return false;
        }
        if now >= began + ASK_AFTER {
            self.awaited.insert(peer, now);
        }
        true
    }

    pub fn skip(&mut self, now: Instant, peer: BrokerIncarnation) {
        self.skipped.insert(peer, now);
    }

    pub fn was_skipped(&self, peer: BrokerIncarnation) -> bool {
        self.skipped.contains_key(&peer)
    }

    pub fn on_caught_up(&mut self, peer: BrokerIncarnation, asked_at: Instant) {
        if self.skipped.get(&peer).is_some_and(|skipped_at| asked_at >= *skipped_at) {
            self.skipped.remove(&peer);
        }
    }

    pub fn awaited(&self) -> BTreeSet<BrokerIncarnation> {
        self.awaited.keys().copied().collect()
    }

    pub fn left_behind(&self) -> Vec<BrokerId> {
        let left = self.heard.iter().filter(|(_, (_, role))| *role == BrokerRole::LeftBehind);
        left.map(|(peer, _)| peer.broker).collect()
    }

    pub fn with_clients(&self) -> Vec<BrokerId> {
        let staying = self.heard.iter().filter(|(_, (_, role))| *role != BrokerRole::LeftBehind);
        staying.map(|(peer, _)| peer.broker).collect()
    }

    pub fn forget_departed(&mut self, now: Instant, registered: &[BrokerIncarnation]) {
        self.heard
            .retain(|peer, (at, _)| registered.contains(peer) || now < *at + DEPARTED_PEER_TTL);
        self.skipped.retain(|peer, _| registered.contains(peer));
        self.awaited.retain(|_, at| now <= *at + TICK);
    }
}
