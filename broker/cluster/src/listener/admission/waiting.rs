//! Connections that wait for a handshake slot, so that a wave of clients is not refused. Addresses
//! take turns, and the connections of one address keep their order.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use tokio::sync::oneshot;

use super::{
    Admission, AdmissionState, ConnectionCount, ConnectionPermit, TLS_BYTES, handshake_bytes,
};
use crate::listener::client_address::address_key;

/// One in this many handshake slots is left to the native port, whose clients do not wait.
/// Operators need that port during a wave.
const RESERVED_DIVISOR: usize = 8;

/// The connections that have asked for a slot.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_address: HashMap<IpAddr, VecDeque<Waiter>>,
    /// The keys of `by_address`, in the order of their turns.
    turns: VecDeque<IpAddr>,
}

#[derive(Debug)]
struct Waiter {
    bytes: u64,
    slot: oneshot::Sender<MemoryCharge>,
}

impl Admission {
    /// Admits a connection without a handshake slot. Without `from`, the per-address limits wait
    /// for [`ConnectionPermit::assign_address`].
    ///
    /// # Errors
    /// An error for the client that names the limit that was reached.
    pub fn admit_waiting(
        self: &Arc<Admission>,
        from: Option<IpAddr>,
    ) -> Result<ConnectionPermit, ErrorBody> {
        let mut present = self.present();
        let checked = present.limits.check_total(present.total);
        checked.inspect_err(|_| self.metrics.client_connections_refused.increment())?;
        present.total.add_waiting();
        drop(present);
        let mut permit = ConnectionPermit {
            admission: Arc::clone(self),
            address: None,
            is_waiting: true,
            slot: None,
            handshake: None,
            _tls: None,
        };
        from.map_or(Ok(()), |from| permit.assign_address(from))?;
        Ok(permit)
    }

    /// Hands the free slots to waiting connections.
    pub(super) fn grant_slots(&self, present: &mut AdmissionState) {
        let AdmissionState { limits, total, by_address, waiters } = present;
        let usable = |max: usize| max - max / RESERVED_DIVISOR;
        let mut skipped = 0;
        while skipped < waiters.turns.len() && total.handshakes < usable(limits.handshakes) {
            let address = waiters.turns[0];
            let queue = waiters.by_address.entry(address).or_default();
            let (Some(count), Some(next)) = (by_address.get_mut(&address), queue.front()) else {
                waiters.by_address.remove(&address);
                waiters.turns.pop_front();
                continue;
            };
            if self.check_memory(next.bytes).is_err() {
                return;
            }
            if count.handshakes >= usable(limits.handshakes_per_address) {
                skipped += 1;
            } else if let Some(Waiter { bytes, slot }) = queue.pop_front() {
                skipped = 0;
                if slot.send(MemoryCharge::new(&self.metrics, Pool::Handshakes, bytes)).is_ok() {
                    count.handshakes += 1;
                    total.handshakes += 1;
                }
            }
            waiters.turns.rotate_left(1);
        }
    }
}

impl AdmissionState {
    /// Keeps a few addresses from filling `connections-max` with clients that never log in.
    fn check_waiting(&self, address: IpAddr) -> Result<(), ErrorBody> {
        let (count, max) = (self.count_of(address), self.limits.connections / 2);
        self.limits.check_address(address, count)?;
        if self.total.waiting <= max || count.waiting < self.limits.handshakes_per_address {
            return Ok(());
        }
        let text = format!(
            "{max} connections are waiting for their handshake, the maximum allowed (half of \
             connections-max); reconnect shortly"
        );
        Err(ErrorBody::not_done(ErrorCode::TooManyHandshakes, text))
    }
}

impl ConnectionCount {
    fn add_waiting(&mut self) {
        self.connections += 1;
        self.waiting += 1;
    }
}

impl ConnectionPermit {
    /// Counts a waiting connection that was admitted without an address as coming from `from`.
    ///
    /// # Errors
    /// An error for the client that names the per-address limit that was reached.
    pub fn assign_address(&mut self, from: IpAddr) -> Result<(), ErrorBody> {
        assert!(self.address.is_none() && self.is_waiting, "the address is set once");
        let (address, mut present) = (address_key(from), self.admission.present());
        let refused = &self.admission.metrics.client_connections_refused;
        present.check_waiting(address).inspect_err(|_| refused.increment())?;
        present.by_address.entry(address).or_default().add_waiting();
        self.address = Some(address);
        Ok(())
    }

    /// Waits for a handshake slot. If this is cancelled, the permit must be dropped.
    pub async fn begin_handshake(&mut self, secure: bool) {
        let address = self.address.expect("the address is assigned before the handshake");
        let (slot, granted) = oneshot::channel();
        {
            let mut present = self.admission.present();
            let Waiters { by_address, turns } = &mut present.waiters;
            let queue = by_address.entry(address).or_insert_with(|| {
                turns.push_back(address);
                VecDeque::new()
            });
            queue.push_back(Waiter { bytes: handshake_bytes(secure), slot });
            self.admission.grant_slots(&mut present);
        }
        self.handshake = self.slot.insert(granted).await.ok();
        self.slot = None;
        self.stop_waiting();
        let metrics = &self.admission.metrics;
        self._tls = secure.then(|| MemoryCharge::new(metrics, Pool::Connections, TLS_BYTES));
    }

    /// Leaves the queue. Takes a slot that was granted meanwhile, so that it is released.
    pub(super) fn stop_waiting(&mut self) {
        if let Some(mut slot) = self.slot.take() {
            slot.close();
            self.handshake = slot.try_recv().ok();
        }
        if std::mem::take(&mut self.is_waiting) {
            self.admission.update_counts(self.address, |count| count.waiting -= 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::super::tests::{A, B, admission};
    use super::*;
    use crate::config::Bounds;

    fn slots(handshakes_max: usize, handshakes_per_address_max: usize) -> Arc<Admission> {
        admission(20, Bounds { handshakes_max, handshakes_per_address_max, ..Bounds::default() })
    }

    fn arrive(admission: &Arc<Admission>, from: IpAddr) -> BoxFuture<'static, ConnectionPermit> {
        let mut permit = admission.admit_waiting(Some(from)).unwrap();
        Box::pin(async move {
            permit.begin_handshake(false).await;
            permit
        })
    }

    #[test]
    fn addresses_take_turns_and_a_waiter_that_leaves_passes_its_slot_on() {
        let admission = slots(1, 1);
        let first = arrive(&admission, A).now_or_never().unwrap();
        let mut waiters = [A, A, A, B].map(|from| arrive(&admission, from));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let [granted, gone, mut last, other] = waiters;
        drop((gone, first, granted));
        assert!((&mut last).now_or_never().is_none());
        drop(other.now_or_never().unwrap());
        drop(last.now_or_never().unwrap());
        let present = admission.present();
        assert!(present.by_address.is_empty() && present.waiters.by_address.is_empty());
        assert_eq!((present.total.handshakes, present.total.waiting), (0, 0));
        assert_eq!(admission.metrics.memory.total(), 0);
    }

    #[test]
    fn a_wave_from_one_address_leaves_room_for_other_addresses_and_the_native_port() {
        let admission = slots(16, 8);
        let _busy = [A; 7].map(|from| arrive(&admission, from).now_or_never().unwrap());
        let mut waiters = [A; 10].map(|from| arrive(&admission, from));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let refusal = admission.admit_waiting(Some(A)).unwrap_err();
        assert!(refusal.message.contains("half of connections-max"), "{}", refusal.message);
        assert!(arrive(&admission, B).now_or_never().is_some());
        admission.admit(A).unwrap();
    }
}
