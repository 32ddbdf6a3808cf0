//! Pacing of a hub's loops. A loop runs at its interval while the hub is active, and has no timer
//! while it is idle.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// Tells all loops of a hub that they may have work.
pub(super) struct Activity(watch::Sender<()>);

/// The waiting of one loop. It misses no wake that follows its creation or its last rest.
pub(super) struct Pacer {
    wakes: watch::Receiver<()>,
    interval: Duration,
}

impl Activity {
    pub fn new() -> Activity {
        Activity(watch::Sender::new(()))
    }

    pub fn wake(&self) {
        self.0.send_replace(());
    }

    pub fn pacer(&self, interval: Duration) -> Pacer {
        Pacer { wakes: self.0.subscribe(), interval }
    }
}

impl Pacer {
    /// Waits for the interval, and then for a wake unless the loop `has_work` left.
    pub async fn rest(&mut self, has_work: bool) {
        self.rest_until(has_work.then(Instant::now)).await;
    }

    /// Waits for the interval, and then for a wake or for `deadline`.
    pub async fn rest_until(&mut self, deadline: Option<Instant>) {
        sleep(self.interval).await;
        let woken = async { self.wakes.changed().await.expect("a hub outlasts its loops") };
        match deadline {
            Some(deadline) => {
                let _is_due = timeout_at(deadline, woken).await;
            }
            None => woken.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn loop_runs_once_for_earlier_wakes_and_then_only_at_its_deadline() {
        const INTERVAL: Duration = Duration::from_secs(1);
        const HOUR: Duration = Duration::from_hours(1);
        let activity = Activity::new();
        let mut pacer = activity.pacer(INTERVAL);
        let began = Instant::now();
        activity.wake();
        activity.wake();
        pacer.rest(false).await;
        pacer.rest(true).await;
        assert_eq!(began.elapsed().as_secs(), 2);
        pacer.rest_until(Some(began + HOUR)).await;
        assert_eq!(began.elapsed().as_secs(), HOUR.as_secs());
        assert!(timeout(HOUR, pacer.rest(false)).await.is_err());
    }
}
