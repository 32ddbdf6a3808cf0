//! Flapping connections: ones that are established and lost again and again, as when a network
//! passes handshakes and drops full-size packets. Such a peer never looks unreachable, although no
//! message gets through.
//!
//! A stall of this process also ends its connections. Those losses do not count, or a burst of
//! publishes on a busy machine would disconnect all clients.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_shard::shard::input::Side;
use parking_lot::{Mutex, MutexGuard};

/// Two losses further apart are unrelated. It is twice the longest idle timeout.
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// How long after a stall this broker may still learn of the losses that the stall has caused.
const STALL_AFTERMATH: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Flapping {
    /// The recent losses of each connection.
    losses: Mutex<HashMap<(BrokerIncarnation, Side), Loss>>,
    stalled_at: Mutex<Option<Instant>>,
}

struct Loss {
    at: Instant,
    /// The time since the loss before it, or zero if that was long ago.
    interval: Duration,
}

impl Loss {
    /// The connection flaps until it has lasted twice as long as it did last time.
    fn flaps_until(&self) -> Instant {
        self.at + 2 * self.interval
    }
}

impl Flapping {
    pub fn record_loss(&self, peer: BrokerIncarnation, side: Side, now: Instant) {
        if self.stalled_at.lock().is_some_and(|at| now < at + STALL_AFTERMATH) {
            return;
        }
        let mut losses = self.lock();
        losses.retain(|_, loss| now < loss.flaps_until().max(loss.at + INTERVAL_MAX));
        let interval = losses.get(&(peer, side)).map(|previous| now - previous.at);
        let interval = interval.filter(|interval| *interval < INTERVAL_MAX).unwrap_or_default();
        losses.insert((peer, side), Loss { at: now, interval });
    }

    /// Records that this process has stalled until `now`.
    pub fn record_own_stall(&self, now: Instant) {
        *self.stalled_at.lock() = Some(now);
        self.lock().clear();
    }

    /// The peers with a flapping connection. One that died lost each connection only once.
    pub fn peers(&self, now: Instant) -> Vec<BrokerIncarnation> {
        let mut peers = Vec::new();
        for ((peer, _), loss) in self.lock().iter() {
            if now < loss.flaps_until() && !peers.contains(peer) {
                peers.push(*peer);
            }
        }
        peers
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(BrokerIncarnation, Side), Loss>> {
        self.losses.lock()
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::{BrokerId, Incarnation};

    use super::*;

    const PEER: BrokerIncarnation =
        BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };

    #[test]
    fn connection_flaps_from_its_second_loss_until_it_lasts() {
        let flapping = Flapping::default();
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        flapping.record_loss(PEER, Side::Dialed, at(0));
        flapping.record_loss(PEER, Side::Accepted, at(0));
        assert_eq!(flapping.peers(at(1)), []);

        flapping.record_loss(PEER, Side::Dialed, at(2));
        assert_eq!(flapping.peers(at(5)), [PEER]);
        assert_eq!(flapping.peers(at(6)), []);

        flapping.record_loss(PEER, Side::Dialed, at(30));
        assert_eq!(flapping.peers(at(31)), []);
    }

    #[test]
    fn losses_around_a_stall_of_this_process_are_no_flapping() {
        let flapping = Flapping::default();
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        flapping.record_loss(PEER, Side::Accepted, at(0));
        flapping.record_own_stall(at(0));
        flapping.record_own_stall(at(2));
        flapping.record_loss(PEER, Side::Accepted, at(2));
        flapping.record_loss(PEER, Side::Accepted, at(4));
        assert_eq!(flapping.peers(at(5)), []);

        flapping.record_loss(PEER, Side::Accepted, at(6));
        assert_eq!(flapping.peers(at(7)), [PEER]);
    }
}
