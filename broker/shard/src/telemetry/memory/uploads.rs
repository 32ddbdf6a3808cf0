//! Uploads: large frames and bodies that are partly received, on any protocol. They share
//! [`Pool::Frames`], and a slow one holds its part for long.
//!
//! *Invariant:* a reservation leaves half of what its virtual host then holds for other virtual
//! hosts, unless it is the host's first, and an eighth of its own size for smaller uploads.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_protocol::names::VirtualHost;
use parking_lot::{Mutex, MutexGuard};

use super::{MemoryCharge, Pool};
use crate::telemetry::metrics::Metrics;

/// How often an upload that waits asks again.
pub const UPLOAD_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The reservations of a broker.
#[derive(Debug, Default)]
pub struct Uploads {
    ledger: Mutex<Ledger>,
    last_connection: AtomicU64,
}

#[derive(Debug, Default)]
struct Ledger {
    /// The sum of all reservations, without the overdrafts.
    reserved: u64,
    overdrawn: u64,
    last_ticket: u64,
    /// The virtual hosts that have an upload. `None` stands for clients that have not logged in.
    hosts: HashMap<Option<VirtualHost>, HostUploads>,
}

#[derive(Debug, Default)]
struct HostUploads {
    /// Includes its overdrafts.
    held: u64,
    waiting: u64,
    /// The connection of each upload of unknown size that has begun, oldest first.
    growing: BTreeMap<u64, u64>,
}

/// A connection, as the source of uploads.
#[derive(Clone, Debug)]
pub struct Uploader {
    metrics: Arc<Metrics>,
    connection: u64,
    host: Arc<OnceLock<VirtualHost>>,
}

/// The memory of one upload, which is released on drop.
#[derive(Debug)]
pub struct Upload {
    uploader: Uploader,
    host: Option<VirtualHost>,
    charge: MemoryCharge,
    /// The part of the charge that did not fit.
    overdrawn: u64,
    ticket: Option<u64>,
    is_waiting: bool,
}

impl Uploads {
    /// Whether any upload holds more than fitted.
    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.ledger().overdrawn > 0
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }
}

impl Uploader {
    /// A connection that has not logged in.
    #[must_use]
    pub fn new(metrics: &Arc<Metrics>) -> Uploader {
        let connection = metrics.memory.uploads.last_connection.fetch_add(1, Ordering::Relaxed);
        Uploader { metrics: Arc::clone(metrics), connection, host: Arc::default() }
    }

    #[must_use]
    pub fn in_host(metrics: &Arc<Metrics>, host: &VirtualHost) -> Uploader {
        let uploader = Uploader::new(metrics);
        uploader.set_host(host);
        uploader
    }

    /// Makes the next uploads of this uploader and its clones count for `host`.
    pub fn set_host(&self, host: &VirtualHost) {
        self.host.get_or_init(|| host.clone());
    }

    /// An upload that holds nothing yet.
    #[must_use]
    pub fn begin(&self) -> Upload {
        Upload {
            uploader: self.clone(),
            host: self.host.get().cloned(),
            charge: MemoryCharge::new(&self.metrics, Pool::Frames, 0),
            overdrawn: 0,
            ticket: None,
            is_waiting: false,
        }
    }
}

impl Upload {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.charge.bytes()
    }

    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    #[must_use]
    pub fn is_overdrawn(&self) -> bool {
        self.overdrawn > 0
    }

    /// Holds `bytes` in all, if they fit. Otherwise the upload counts as waiting.
    pub fn reserve(&mut self, bytes: u64) -> bool {
        self.update(bytes, Growth::IfFitting)
    }

    /// Holds `bytes` in all, whether or not they fit. It is for an upload that would keep the
    /// memory that it waits for. The excess takes no room from other virtual hosts.
    pub fn overdraw(&mut self, bytes: u64) {
        self.update(bytes, Growth::Always);
    }

    /// Like [`Upload::reserve`], for an upload whose final size is unknown. Such uploads would wait
    /// for each other, so the oldest of each virtual host overdraws instead.
    pub fn grow(&mut self, bytes: u64) -> bool {
        self.update(bytes, Growth::IfFittingOrOldest)
    }

    /// Notes that the connection is not being read. Unless the upload waits for memory, it stops
    /// counting as the oldest, for which the others would wait.
    pub fn pause(&mut self) {
        let Some(ticket) = self.ticket.take_if(|_| !self.is_waiting) else { return };
        let ledger = &mut *self.uploader.metrics.memory.uploads.ledger();
        if let Some(own) = ledger.hosts.get_mut(&self.host) {
            own.growing.remove(&ticket);
        }
    }

    /// Whether this upload may be what another one waits for: one of its own virtual host, or of a
    /// virtual host that holds nothing.
    #[must_use]
    pub fn blocks_others(&self) -> bool {
        let ledger = self.uploader.metrics.memory.uploads.ledger();
        let mut waiting = ledger.hosts.iter().filter(|(_, uploads)| uploads.waiting > 0);
        waiting.any(|(host, uploads)| *host == self.host || uploads.held == 0)
    }

    fn update(&mut self, bytes: u64, growth: Growth) -> bool {
        let more = bytes.saturating_sub(self.bytes());
        let memory = &self.uploader.metrics.memory;
        let ledger = &mut *memory.uploads.ledger();
        let own = ledger.hosts.entry(self.host.clone()).or_default();
        // A virtual host's first upload may use the room that the others have left for it.
        let for_others = (own.held + more.min(own.held)) / 2;
        let needed = ledger.reserved + more + for_others + more / 8;
        let is_alone = ledger.reserved == 0 && own.held == 0;
        let fits = more == 0
            || is_alone
            || memory.limit_of(Pool::Frames).is_none_or(|pool| needed <= pool);
        let connection = self.uploader.connection;
        let is_oldest = |own: &HostUploads| own.growing.values().next() == Some(&connection);
        let is_growing = growth == Growth::IfFittingOrOldest && more > 0;
        if is_growing && self.ticket.is_none() && (fits || self.bytes() > 0 || is_oldest(own)) {
            ledger.last_ticket += 1;
            self.ticket = Some(ledger.last_ticket);
            own.growing.insert(ledger.last_ticket, connection);
        }
        let is_granted = match growth {
            Growth::IfFitting => fits,
            Growth::IfFittingOrOldest => fits || is_oldest(own),
            Growth::Always => true,
        };
        own.waiting -= u64::from(self.is_waiting);
        self.is_waiting = !is_granted;
        own.waiting += u64::from(self.is_waiting);
        if !is_granted {
            return false;
        }
        own.held += more;
        if fits {
            ledger.reserved += more;
        } else {
            ledger.overdrawn += more;
            self.overdrawn += more;
        }
        self.charge.set(self.charge.bytes() + more);
        true
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Growth {
    IfFitting,
    IfFittingOrOldest,
    Always,
}

impl Drop for Upload {
    fn drop(&mut self) {
        let ledger = &mut *self.uploader.metrics.memory.uploads.ledger();
        ledger.reserved -= self.bytes() - self.overdrawn;
        ledger.overdrawn -= self.overdrawn;
        let Some(own) = ledger.hosts.get_mut(&self.host) else { return };
        own.held -= self.bytes();
        own.waiting -= u64::from(self.is_waiting);
        if let Some(ticket) = self.ticket {
            own.growing.remove(&ticket);
        }
        if own.held == 0 && own.waiting == 0 {
            ledger.hosts.remove(&self.host);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MEMORY_LIMIT_MIN, MIB, PoolLimits};
    use super::*;

    const LARGEST: u64 = 16 * MIB + 65_536;

    fn smallest_broker() -> Arc<Metrics> {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(MEMORY_LIMIT_MIN, MIB, MIB));
        metrics
    }

    fn upload(metrics: &Arc<Metrics>, host: &str) -> Upload {
        Uploader::in_host(metrics, &VirtualHost::new(host).unwrap()).begin()
    }

    /// Reserves uploads of one size until one waits, which is the last.
    fn fill(metrics: &Arc<Metrics>, host: &str, bytes: u64) -> Vec<Upload> {
        let mut all: Vec<Upload> = Vec::new();
        while all.last().is_none_or(|last| !last.is_waiting()) {
            all.push(upload(metrics, host));
            all.last_mut().unwrap().reserve(bytes);
        }
        all
    }

    #[test]
    fn virtual_host_leaves_room_for_the_largest_upload_of_another_and_for_smaller_ones_of_its_own()
    {
        for bytes in [LARGEST, 4 * MIB] {
            let metrics = smallest_broker();
            let studio = fill(&metrics, "studio", bytes);
            assert!(studio.len() > 2);
            assert!(upload(&metrics, "studio").reserve(200_000));
            assert!(upload(&metrics, "shop").reserve(LARGEST - MIB), "beside uploads of {bytes}");
            drop(studio);
            assert!(metrics.memory.uploads.ledger().hosts.is_empty());
            assert_eq!(metrics.memory.total(), 0);
        }
    }

    #[test]
    fn paused_upload_does_not_hold_up_the_younger_ones() {
        let metrics = smallest_broker();
        let [mut paused, mut next] = [(); 2].map(|()| upload(&metrics, "studio"));
        assert!(paused.grow(MIB) && next.grow(MIB));
        assert!(!next.grow(4 * LARGEST));
        next.pause();
        paused.pause();
        assert!(paused.grow(MIB) && next.grow(4 * LARGEST));
        assert!(!paused.grow(2 * LARGEST));
        drop(next);
        assert!(paused.grow(4 * LARGEST));
    }

    #[test]
    fn overdraft_takes_no_room_from_other_virtual_hosts() {
        let metrics = smallest_broker();
        let mut studio = fill(&metrics, "studio", LARGEST);
        studio.last_mut().unwrap().overdraw(3 * LARGEST);
        assert!(metrics.memory.uploads.is_overdrawn());
        assert!(upload(&metrics, "shop").reserve(LARGEST));
        studio.clear();
        assert!(!metrics.memory.uploads.is_overdrawn());
    }

    #[test]
    fn only_the_oldest_growing_upload_of_a_virtual_host_goes_on_without_room() {
        let metrics = smallest_broker();
        let [mut first, mut second, mut third] = [(); 3].map(|()| upload(&metrics, "studio"));
        assert!(first.grow(MIB) && second.grow(LARGEST) && third.grow(LARGEST));
        assert!(!second.grow(2 * LARGEST));
        assert!(first.grow(LARGEST) && first.is_overdrawn());
        drop(first);
        assert!(!third.grow(2 * LARGEST) && second.grow(2 * LARGEST));
    }

    #[test]
    fn upload_does_not_block_a_virtual_host_that_waits_for_its_own() {
        let metrics = smallest_broker();
        let mut shop = upload(&metrics, "shop");
        assert!(shop.reserve(MIB));
        let studio = fill(&metrics, "studio", LARGEST);
        assert!(studio[0].blocks_others() && !shop.blocks_others());
    }
}
