//! Uploads: large frames and bodies that are partly received, on any protocol. They share
//! [`Pool::Frames`], and each holds only the memory of what has arrived.
//!
//! Uploads that have filled the pool would wait for each other. So a connection can take a *turn*,
//! with which it overdraws the pool. Each virtual host has one turn for slow uploads and one for
//! fast ones, so that a fast upload does not wait until a slow one has ended. A third turn is for
//! uploads that may use the reserve, because the holders of the others may have to wait there.
//!
//! *Invariant:* a reservation leaves half of what its virtual host then holds for other virtual
//! hosts, unless it is the host's only one, and an eighth of its upload's size for smaller uploads.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::pace::is_slow;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::intake::has_room_for_message;
use super::{LARGE_MESSAGE_BYTES, MIB, MemoryCharge, MemoryRetry, Pool, is_near_reserve};
use crate::metrics::Metrics;

/// A broker has one turn per lane for this much of the pool, which is four of the largest messages.
const POOL_BYTES_PER_TURN: u64 = 64 * MIB;

/// The fewest turns per lane. One virtual host can then never have them all.
const TURNS_MIN: u64 = 2;

/// An upload that has become slow gives up its turn only while its virtual host has overdrawn less
/// than this, because it keeps its overdraft and the next upload adds to it.
const HANDOVER_OVERDRAFT_MAX: u64 = 8 * MIB;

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
    /// The turns that are taken, by [`Lane`].
    turns: [u64; 3],
    /// The virtual hosts that have an upload. `None` stands for clients that have not logged in.
    hosts: HashMap<Option<VirtualHost>, HostUploads>,
}

#[derive(Debug, Default)]
struct HostUploads {
    reserved: u64,
    overdrawn: u64,
    /// The connection that has the turn, by [`Lane`].
    turns: [Option<u64>; 3],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Fast,
    Slow,
    Reserve,
}

/// A connection, as the source of uploads.
#[derive(Clone, Debug)]
pub struct Uploader {
    metrics: Arc<Metrics>,
    connection: u64,
    shared: Arc<Shared>,
}

/// What the clones of an [`Uploader`] have in common.
#[derive(Debug, Default)]
struct Shared {
    host: OnceLock<VirtualHost>,
    tunneled_bytes: AtomicU64,
    is_for_full_queue: AtomicBool,
}

/// The memory of one upload, which is released on drop.
#[derive(Debug)]
pub struct Upload {
    uploader: Uploader,
    host: Option<VirtualHost>,
    charge: MemoryCharge,
    /// The part of the charge that did not fit.
    overdrawn: u64,
    turn: Option<Lane>,
    is_waiting: bool,
    /// Whether it waits for [`Uploader::has_room_for`]. Only a frame without messages need not.
    pub holds_messages: bool,
    /// For how long the broker has been ready to read it, until `measured_at`.
    read_time: Duration,
    measured_at: Instant,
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
        Uploader { metrics: Arc::clone(metrics), connection, shared: Arc::default() }
    }

    #[must_use]
    pub fn in_host(metrics: &Arc<Metrics>, host: &VirtualHost) -> Uploader {
        let uploader = Uploader::new(metrics);
        uploader.set_host(host);
        uploader
    }

    /// Makes the next uploads of this uploader and its clones count for `host`.
    pub fn set_host(&self, host: &VirtualHost) {
        self.shared.host.get_or_init(|| host.clone());
    }

    /// Says whether what the connection is receiving may join the publishes that wait for a full
    /// queue. If not, it may be what drains that queue.
    #[inline]
    pub fn set_for_full_queue(&self, is_for_full_queue: bool) {
        self.shared.is_for_full_queue.store(is_for_full_queue, Ordering::Relaxed);
    }

    /// Whether more of a message of `bytes` may be read now.
    #[inline]
    #[must_use]
    pub fn has_room_for(&self, bytes: u64) -> bool {
        has_room_for_message(&self.metrics, bytes, self.may_use_reserve())
    }

    #[inline]
    fn may_use_reserve(&self) -> bool {
        !self.metrics.memory.full_queues.is_empty()
            && !self.shared.is_for_full_queue.load(Ordering::Relaxed)
    }

    /// When an upload that waits asks again.
    pub fn retry_at(&self, retry: &mut MemoryRetry) -> Instant {
        retry.next(&self.metrics.memory, Instant::now().into_std()).into()
    }

    /// Counts bytes that a WebSocket has received. The protocol above it sees only whole messages.
    pub fn count_tunneled(&self, bytes: u64) {
        self.shared.tunneled_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The bytes that were counted since the last call.
    #[must_use]
    pub fn take_tunneled(&self) -> u64 {
        match self.shared.tunneled_bytes.load(Ordering::Relaxed) {
            0 => 0,
            _ => self.shared.tunneled_bytes.swap(0, Ordering::Relaxed),
        }
    }

    /// An upload that holds nothing yet.
    #[must_use]
    pub fn begin(&self) -> Upload {
        Upload {
            uploader: self.clone(),
            host: self.shared.host.get().cloned(),
            charge: MemoryCharge::new(&self.metrics, Pool::Frames, 0),
            overdrawn: 0,
            turn: None,
            is_waiting: false,
            holds_messages: true,
            read_time: Duration::ZERO,
            measured_at: Instant::now(),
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

    /// Whether this upload is overdrawn while all uploads take more than `factor` times the pool.
    #[must_use]
    pub fn is_far_beyond_pool(&self, factor: u64) -> bool {
        let memory = &self.uploader.metrics.memory;
        let is_beyond = |pool| memory.held(Pool::Frames).get() > pool * factor;
        self.is_overdrawn() && memory.limit_of(Pool::Frames).is_some_and(is_beyond)
    }

    /// Whether the broker's unanswered publishes keep an upload of `size` waiting.
    #[must_use]
    pub fn waits_for_publishes(&self, size: u64) -> bool {
        self.lacks_room(size) || self.needs_turn(size)
    }

    fn lacks_room(&self, size: u64) -> bool {
        self.holds_messages && !self.uploader.has_room_for(size)
    }

    fn needs_turn(&self, size: u64) -> bool {
        self.holds_messages && size > LARGE_MESSAGE_BYTES && is_near_reserve(&self.uploader.metrics)
    }

    /// Holds `bytes` in all, if the broker has room for the message, and they fit or the connection
    /// gets a turn. Otherwise the upload counts as waiting. `size` is its final size, or `bytes` if
    /// that is unknown.
    pub fn grow(&mut self, bytes: u64, size: u64) -> bool {
        self.is_waiting = !self.update(bytes, size, Growth::IfFittingOrInTurn);
        !self.is_waiting
    }

    /// Holds `bytes` in all, whether or not they fit. It is for an upload that would keep the
    /// memory that it waits for. The excess takes no room from other virtual hosts.
    pub fn overdraw(&mut self, bytes: u64) {
        self.is_waiting = !self.update(bytes, bytes, Growth::Always);
    }

    /// Notes that the connection is not being read, and gives up the turn that others wait for.
    pub fn pause(&mut self) {
        self.measured_at = Instant::now();
        if let Some(lane) = self.turn.take() {
            self.uploader.metrics.memory.uploads.ledger().end_turn(&self.host, lane);
        }
    }

    fn update(&mut self, bytes: u64, size: u64, growth: Growth) -> bool {
        let more = bytes.saturating_sub(self.bytes());
        if more == 0 {
            return true;
        }
        let lane = self.measure(bytes);
        // It keeps its turn, or else every upload that waits could add to the overdraft.
        if growth != Growth::Always && self.lacks_room(size) {
            return false;
        }
        let metrics = Arc::clone(&self.uploader.metrics);
        let pool = metrics.memory.limit_of(Pool::Frames).unwrap_or(u64::MAX);
        let needs_turn = self.needs_turn(size);
        let ledger = &mut *metrics.memory.uploads.ledger();
        if !needs_turn && self.fits(ledger, (bytes, size), pool) {
            ledger.remove(&self.host, 0, self.overdrawn);
            ledger.add(&self.host, more + self.overdrawn, 0);
            self.overdrawn = 0;
            self.end_turn(ledger);
        } else if growth == Growth::Always || self.seek_turn(ledger, lane, pool) {
            ledger.add(&self.host, 0, more);
            self.overdrawn += more;
        } else {
            return false;
        }
        self.charge.set(bytes);
        true
    }

    /// The lane of this upload, now that `bytes` have arrived.
    fn measure(&mut self, bytes: u64) -> Lane {
        let now = Instant::now();
        if !self.is_waiting {
            self.read_time += now.saturating_duration_since(self.measured_at);
        }
        self.measured_at = now;
        if self.uploader.may_use_reserve() && is_near_reserve(&self.uploader.metrics) {
            return Lane::Reserve;
        }
        if is_slow(bytes, self.read_time) { Lane::Slow } else { Lane::Fast }
    }

    /// Whether the pool has room for all of `bytes`, including what is overdrawn so far.
    fn fits(&self, ledger: &mut Ledger, (bytes, size): (u64, u64), pool: u64) -> bool {
        let reserved = self.bytes() - self.overdrawn;
        let others = ledger.reserved - reserved;
        let own = ledger.host(&self.host);
        let of_host = own.reserved - reserved;
        let is_first = others == 0 && own.reserved + own.overdrawn == 0;
        // A virtual host's only upload may use the room that the others have left for it.
        let for_other_hosts = (of_host + bytes.min(of_host)) / 2;
        is_first || others + bytes + for_other_hosts + size / 8 <= pool
    }

    /// Takes the turn of `lane` if it is free. Returns whether the upload may overdraw.
    fn seek_turn(&mut self, ledger: &mut Ledger, lane: Lane, pool: u64) -> bool {
        let connection = self.uploader.connection;
        let has_spare_turn =
            ledger.turns[lane as usize] < TURNS_MIN.max(pool / POOL_BYTES_PER_TURN);
        let overdrawn = ledger.overdrawn;
        let own = ledger.host(&self.host);
        // The uploads of a connection share its turn, because one can be behind another.
        let shares_turn = self.turn.is_none() && own.turns.contains(&Some(connection));
        if shares_turn || self.turn == Some(lane) {
            return true;
        }
        let may_hand_over = own.overdrawn < HANDOVER_OVERDRAFT_MAX && overdrawn < pool;
        if has_spare_turn && own.turns[lane as usize].is_none() {
            self.end_turn(ledger);
            ledger.host(&self.host).turns[lane as usize] = Some(connection);
            ledger.turns[lane as usize] += 1;
            self.turn = Some(lane);
        } else if may_hand_over {
            self.end_turn(ledger);
        }
        self.turn.is_some()
    }

    fn end_turn(&mut self, ledger: &mut Ledger) {
        if let Some(lane) = self.turn.take() {
            ledger.end_turn(&self.host, lane);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Growth {
    IfFittingOrInTurn,
    Always,
}

impl Ledger {
    fn host(&mut self, host: &Option<VirtualHost>) -> &mut HostUploads {
        self.hosts.entry(host.clone()).or_default()
    }

    fn add(&mut self, host: &Option<VirtualHost>, reserved: u64, overdrawn: u64) {
        self.reserved += reserved;
        self.overdrawn += overdrawn;
        let own = self.host(host);
        own.reserved += reserved;
        own.overdrawn += overdrawn;
    }

    fn remove(&mut self, host: &Option<VirtualHost>, reserved: u64, overdrawn: u64) {
        self.reserved -= reserved;
        self.overdrawn -= overdrawn;
        let own = self.host(host);
        own.reserved -= reserved;
        own.overdrawn -= overdrawn;
    }

    fn end_turn(&mut self, host: &Option<VirtualHost>, lane: Lane) {
        self.turns[lane as usize] -= 1;
        self.host(host).turns[lane as usize] = None;
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let ledger = &mut *self.uploader.metrics.memory.uploads.ledger();
        if let Some(lane) = self.turn {
            ledger.end_turn(&self.host, lane);
        }
        ledger.remove(&self.host, self.bytes() - self.overdrawn, self.overdrawn);
        // An upload with a turn is overdrawn, so this forgets no turn.
        let own = ledger.host(&self.host);
        if own.reserved + own.overdrawn == 0 {
            ledger.hosts.remove(&self.host);
        }
    }
}

#[cfg(test)]
mod tests;
