//! The fanouts of a broker that stops. They reach their queues only as memory allows, and giving up
//! on one would leave its message in some of its queues. A publisher without confirms would not
//! send it again.

use std::time::Duration;

use bellwether_telemetry::memory::CopyTotals;
use tokio::time::{Instant, sleep};

/// Fanouts that store nothing for this long wait for something other than memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A wait that lasts while fanouts advance, up to a deadline.
pub(crate) struct LastFanouts<'a> {
    copies: &'a CopyTotals,
    deadline: Instant,
    stored: u64,
    stored_at: Instant,
}

impl LastFanouts<'_> {
    pub fn until(copies: &CopyTotals, deadline: Instant) -> LastFanouts<'_> {
        LastFanouts { copies, deadline, stored: copies.stored(), stored_at: Instant::now() }
    }

    /// Waits for the fanouts that have begun. A leader that hands its queue over accepts nothing
    /// more, even if its followers stop too.
    pub async fn finish_begun(mut self) {
        self.copies.begin_stop();
        while self.copies.awaited_fanouts() > 0 && self.may_go_on() {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until no copy has had to wait for `quiet`.
    pub async fn finish_all(mut self, quiet: Duration) {
        loop {
            let waits = self.copies.waits();
            sleep(quiet).await;
            if self.copies.waits() == waits || !self.may_go_on() {
                return;
            }
        }
    }

    fn may_go_on(&mut self) -> bool {
        let (now, stored) = (Instant::now(), self.copies.stored());
        if stored != self.stored {
            (self.stored, self.stored_at) = (stored, now);
        }
        now < self.deadline && now - self.stored_at < STALL_TIMEOUT
    }
}
