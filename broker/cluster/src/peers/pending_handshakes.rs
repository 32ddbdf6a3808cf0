//! Limits on pending handshakes at the peer port. When a limit is reached the oldest connection is
//! evicted, so unauthenticated connections cannot lock a broker out.

use std::collections::VecDeque;
use std::net::IpAddr;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::listener::client_address::address_key;
use crate::listener::connection_slots::ConnectionSlots;

/// The most pending handshakes. Each holds a few KiB, so this bounds their memory.
pub(super) const PENDING_MAX: usize = 64;

/// The most pending handshakes per address, or per network for unknown addresses. A broker needs
/// two at once: its stream and a snapshot fetch.
pub(super) const PER_ADDRESS_MAX: usize = 8;

/// The most recently seen broker addresses to remember: several times the size of a large cluster.
const KNOWN_MAX: usize = 1024;

/// All pending handshakes of the peer port.
#[derive(Debug, Default)]
pub(super) struct PendingHandshakes {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    slots: ConnectionSlots<IpAddr>,
    /// Addresses where brokers of this cluster were seen, most recent last.
    known: VecDeque<IpAddr>,
}

impl PendingHandshakes {
    /// Takes a slot for a new connection. The receiver resolves if the connection is evicted, and
    /// dropping it frees the slot.
    pub fn register(&self, from: IpAddr) -> oneshot::Receiver<()> {
        let mut state = self.locked();
        state.evict_for(from);
        state.slots.occupy(from)
    }

    /// Records a broker's address. Connections from it are evicted last.
    pub fn add_known_address(&self, address: IpAddr) {
        let mut state = self.locked();
        state.known.retain(|known| *known != address);
        if state.known.len() >= KNOWN_MAX {
            state.known.pop_front();
        }
        state.known.push_back(address);
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn evict_for(&mut self, from: IpAddr) {
        let State { slots, known } = self;
        // Many brokers may share a network, so each known address is counted separately.
        let counted = |from: IpAddr| if known.contains(&from) { from } else { address_key(from) };
        let here = |one: &IpAddr| counted(*one) == counted(from);
        if slots.count(here) >= PER_ADDRESS_MAX {
            slots.evict_oldest(here);
        }
        if slots.count(|_| true) >= PENDING_MAX && !slots.evict_oldest(|one| !known.contains(one)) {
            slots.evict_oldest(|_| true);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn address(last: usize) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(192, 0, 2, u8::try_from(last).unwrap()))
    }

    fn is_evicted(handshake: &mut oneshot::Receiver<()>) -> bool {
        handshake.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    #[test]
    fn oldest_handshake_is_evicted_at_the_per_address_limit() {
        let handshakes = PendingHandshakes::default();
        let mut other = handshakes.register(address(1));
        let mut here: Vec<_> =
            (0..=PER_ADDRESS_MAX).map(|_| handshakes.register(address(2))).collect();
        assert!(is_evicted(&mut here[0]) && !is_evicted(&mut here[1]) && !is_evicted(&mut other));
        here.clear();
        let mut again = handshakes.register(address(2));
        assert!(!is_evicted(&mut again), "closed connections must not count toward the limit");
    }

    /// A host with one IPv6 address usually controls all 2^64 addresses of its network.
    #[test]
    fn ipv6_network_counts_as_one_address_except_for_known_brokers() {
        let address = |last: usize| format!("2001:db8::{last:x}").parse().unwrap();
        let handshakes = PendingHandshakes::default();
        handshakes.add_known_address(address(1));
        let mut broker = handshakes.register(address(1));
        let mut others: Vec<_> =
            (2..3 + PER_ADDRESS_MAX).map(|n| handshakes.register(address(n))).collect();
        assert!(is_evicted(&mut others[0]) && !is_evicted(&mut others[1]));
        assert!(!is_evicted(&mut broker), "a known broker must not be evicted, even as the oldest");
    }

    /// Otherwise idle unauthenticated sockets could keep brokers from connecting to each other.
    #[test]
    fn known_broker_is_not_evicted_by_unauthenticated_connections() {
        let handshakes = PendingHandshakes::default();
        handshakes.add_known_address(address(1));
        let mut broker = handshakes.register(address(1));
        let mut others: Vec<_> =
            (0..2 * PENDING_MAX).map(|n| handshakes.register(address(2 + n % 100))).collect();
        assert!(!is_evicted(&mut broker), "a known broker must not be evicted, even as the oldest");
        let present = others.iter_mut().map(is_evicted).filter(|is_evicted| !is_evicted);
        assert_eq!(present.count(), PENDING_MAX - 1);
    }

    #[test]
    fn known_addresses_are_bounded() {
        let handshakes = PendingHandshakes::default();
        for n in 0..2 * KNOWN_MAX as u32 {
            handshakes.add_known_address(IpAddr::V4(Ipv4Addr::from_bits(n)));
        }
        let state = handshakes.locked();
        assert_eq!(state.known.len(), KNOWN_MAX);
        assert_eq!(
            state.known.back(),
            Some(&IpAddr::V4(Ipv4Addr::from_bits(2 * KNOWN_MAX as u32 - 1)))
        );
    }
}
