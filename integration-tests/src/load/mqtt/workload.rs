//! What the publishers and subscribers of one QoS level share.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::checker::Subscriptions;

pub const PUBLISHERS: u32 = 2;
/// Once all faults have ended, each client must finish its work within this time (G10).
pub const DONE_WITHIN: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Workload {
    pub name: String,
    pub qos: u8,
    pub per_second: u32,
    pub bytes: usize,
    history: Mutex<Subscriptions>,
}

impl Workload {
    pub fn new(name: String, qos: u8, per_second: u32, bytes: usize) -> Workload {
        let history = Mutex::new(Subscriptions::new(&name, qos, PUBLISHERS));
        Workload { name, qos, per_second, bytes, history }
    }

    pub fn topic(&self, publisher: u32) -> String {
        format!("{}/{publisher}", self.name)
    }

    pub fn filter(&self) -> String {
        format!("{}/+", self.name)
    }

    pub fn history(&self) -> MutexGuard<'_, Subscriptions> {
        self.history.lock()
    }

    /// Waits for the subscribers. What they lack after [`DONE_WITHIN`] counts as lost.
    pub async fn drain(&self) {
        let begun = Instant::now();
        while !self.history().is_drained() && begun.elapsed() < DONE_WITHIN {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
