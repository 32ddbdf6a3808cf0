//! Stalled clients: finds the connections that do not read their output. When others need the
//! memory, they give back the deliveries that can wait on disk, and the longest-stalled ones are
//! closed if that is not enough.
//!
//! Connections only count bytes. Time is counted in samples, so a pause of this process stalls no
//! client.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::KIB;

/// The time between two calls of [`StalledClients::sample`].
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// A client is stalled after this many samples without progress: 2 s.
const STALLED_SAMPLES: u32 = 10;

/// A client gives deliveries back after this many samples without progress.
const SHED_SAMPLES: u32 = 2;

/// The samples that a client has for that, before it may be closed.
const SHED_GRACE_SAMPLES: u32 = 4;

/// Progress is reading `1 / PROGRESS_DIVISOR` of the unread output, and at least
/// `PROGRESS_BYTES_MIN` if there is as much. A trickle therefore keeps no memory.
const PROGRESS_DIVISOR: u64 = 8;
const PROGRESS_BYTES_MIN: u64 = 64 * KIB;

/// The output of one client connection.
pub trait ClientOutput: Send + Sync {
    /// The bytes that wait for the client.
    fn unread_bytes(&self) -> u64;
    /// The bytes that its socket has accepted so far.
    fn written_bytes(&self) -> u64;
    /// Makes the connection return what it has not begun to write, if it can. Must not block.
    fn shed(&self) {}
    /// Closes the connection and frees its output. Must not block.
    fn evict(&self);
}

/// Tracks the progress of all client connections.
#[derive(Debug, Default)]
pub struct StalledClients(Mutex<Vec<Tracked>>);

#[derive(Debug)]
struct Tracked {
    output: Weak<dyn ClientOutput>,
    unread: u64,
    /// The written bytes at which the client has made progress.
    goal: u64,
    /// The samples since its last progress.
    samples: u32,
    /// The value of `samples` when it was first asked to give deliveries back.
    shed_at: Option<u32>,
    is_evicted: bool,
}

impl StalledClients {
    /// Tracks a connection until `output` is dropped.
    pub fn track<O: ClientOutput + 'static>(&self, output: &Arc<O>) {
        let output = Arc::<O>::downgrade(output);
        self.lock().push(Tracked {
            output,
            unread: 0,
            goal: 0,
            samples: 0,
            shed_at: None,
            is_evicted: false,
        });
    }

    /// Updates each client's progress, and returns the number of stalled ones.
    pub(super) fn sample(&self) -> u64 {
        let mut all = self.lock();
        all.retain_mut(|one| one.output.upgrade().map(|output| one.sample(&*output)).is_some());
        all.iter().filter(|one| one.is_stalled()).count() as u64
    }

    /// Asks the clients that do not read to give deliveries back. Returns the unread bytes that may
    /// become free without closing a client.
    pub(super) fn shed(&self) -> u64 {
        let mut all = self.lock();
        let is_moving = |one: &&Tracked| !one.may_be_evicted() && !one.is_evicted;
        let moving = all.iter().filter(is_moving).map(|one| one.unread).sum();
        let mut outputs = Vec::new();
        for one in all.iter_mut().filter(|one| one.samples >= SHED_SAMPLES) {
            one.shed_at.get_or_insert(one.samples);
            outputs.extend(one.output.upgrade());
        }
        drop(all);
        outputs.iter().for_each(|output| output.shed());
        moving
    }

    /// Closes stalled clients, the longest-stalled first, until `bytes` are about to be freed.
    /// Returns their number.
    pub(super) fn evict(&self, bytes: u64) -> u64 {
        let mut all = self.lock();
        let mut freed: u64 = all.iter().filter(|one| one.is_evicted).map(|one| one.unread).sum();
        let mut stalled: Vec<_> = all.iter_mut().filter(|one| one.may_be_evicted()).collect();
        stalled.sort_by_key(|one| Reverse((one.samples, one.unread)));
        let mut evicted = Vec::new();
        for one in stalled {
            if freed >= bytes {
                break;
            }
            (freed, one.is_evicted) = (freed + one.unread, true);
            evicted.extend(one.output.upgrade());
        }
        drop(all);
        evicted.iter().for_each(|output| output.evict());
        evicted.len() as u64
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Tracked>> {
        self.0.lock()
    }
}

impl Tracked {
    fn sample(&mut self, output: &dyn ClientOutput) {
        let written = output.written_bytes();
        self.unread = output.unread_bytes();
        self.samples = self.samples.saturating_add(1);
        if self.unread == 0 || written >= self.goal {
            let step = (self.unread / PROGRESS_DIVISOR).max(PROGRESS_BYTES_MIN).min(self.unread);
            (self.goal, self.samples, self.shed_at) = (written + step, 0, None);
        }
    }

    fn may_be_evicted(&self) -> bool {
        let has_shed = |at: u32| self.samples >= at.saturating_add(SHED_GRACE_SAMPLES);
        self.is_stalled() && self.shed_at.is_some_and(has_shed)
    }

    fn is_stalled(&self) -> bool {
        self.samples >= STALLED_SAMPLES && !self.is_evicted
    }
}

#[cfg(test)]
mod tests {
    use super::super::MIB;
    use super::*;
    use crate::metrics::Gauge;

    #[derive(Default)]
    struct Client {
        unread: Gauge,
        written: Gauge,
        evictions: Gauge,
        sheds: Gauge,
    }

    impl ClientOutput for Client {
        fn unread_bytes(&self) -> u64 {
            self.unread.get()
        }

        fn written_bytes(&self) -> u64 {
            self.written.get()
        }

        fn shed(&self) {
            self.sheds.add(1);
        }

        fn evict(&self) {
            self.evictions.add(1);
        }
    }

    #[test]
    fn only_stalled_clients_are_closed_the_longest_stalled_first_and_no_more_than_needed() {
        let (clients, all) = (StalledClients::default(), <[Arc<Client>; 4]>::default());
        all.iter().for_each(|one| clients.track(one));
        let [idle, reading, later, trickling] = &all;
        let evict = |bytes| (clients.evict(bytes), all.each_ref().map(|one| one.evictions.get()));
        reading.unread.set(8 * MIB);
        trickling.unread.set(MIB);
        for _ in 0..STALLED_SAMPLES {
            assert_eq!((clients.sample(), clients.evict(u64::MAX)), (0, 0));
            reading.written.add(MIB / 4);
            trickling.written.add(KIB);
            later.unread.set(2 * MIB);
        }
        assert_eq!([clients.sample(), clients.sample()], [1, 2]);
        assert_eq!((clients.shed(), clients.evict(u64::MAX)), (11 * MIB, 0));
        assert_eq!([idle, later, trickling].map(|one| one.sheds.get()), [0, 1, 1]);
        for _ in 0..SHED_GRACE_SAMPLES {
            reading.written.add(MIB);
            clients.sample();
        }
        assert_eq!(clients.shed(), 8 * MIB);
        assert_eq!(evict(MIB), (1, [0, 0, 0, 1]));
        assert_eq!(evict(MIB), (0, [0, 0, 0, 1]), "that memory is about to be freed");
        assert_eq!(evict(u64::MAX), (1, [0, 0, 1, 1]));
        drop(all);
        assert_eq!((clients.sample(), clients.lock().len()), (0, 0));
    }
}
