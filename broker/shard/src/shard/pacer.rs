//! Rate limit for bulk reads from disk, such as snapshots, so that they do not starve publishes.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bellwether_protocol::ids::BrokerId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Rate-limits the data sent to each broker for new replicas, across all queues.
pub struct Pacer {
    bytes_per_second: AtomicU64,
    free_at: Mutex<HashMap<BrokerId, Instant>>,
}

impl Pacer {
    pub fn new(bytes_per_second: u64) -> Pacer {
        Pacer {
            bytes_per_second: AtomicU64::new(bytes_per_second.max(1)),
            free_at: Mutex::default(),
        }
    }

    /// Changes the rate.
    pub fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Relaxed);
    }

    /// Waits until `bytes` more may be sent to `to`.
    pub async fn wait(&self, to: BrokerId, bytes: usize) {
        let takes =
            Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.load(Relaxed) as f64);
        let now = Instant::now();
        let until = {
            let mut free_at = self.free_at.lock();
            let free_at = free_at.entry(to).or_insert(now);
            *free_at = (*free_at).max(now) + takes;
            *free_at
        };
        tokio::time::sleep_until(until).await;
    }
}
