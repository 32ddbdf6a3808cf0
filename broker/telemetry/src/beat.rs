//! The beat: a time grid that the periodic tasks of a process share.
//!
//! Waking a sleeping thread costs far more than most polls do. Tasks that wait for the next multiple
//! of their interval wake together, so an idle broker pays for one wake instead of one per task.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// Only the phase matters, and it must be the same for everything that shares the threads.
static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// Sleeps until [`next`].
pub fn sleep(interval: Duration) -> Sleep {
    tokio::time::sleep_until(next(interval))
}

/// The next multiple of `interval`. It is in the future, and at most `interval` away.
///
/// # Panics
/// If `interval` is zero.
#[must_use]
pub fn next(interval: Duration) -> Instant {
    let origin = Instant::from_std(*ORIGIN);
    let now = Instant::now();
    now + until_next(now.saturating_duration_since(origin), interval)
}

fn until_next(elapsed: Duration, interval: Duration) -> Duration {
    let since_last = elapsed.as_nanos() % interval.as_nanos();
    interval - Duration::from_nanos(since_last as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_wake_at_the_multiples_of_their_interval_whenever_they_began_to_wait() {
        let ms = Duration::from_millis;
        for (began, interval, woken) in
            [(1_003, 100, 1_100), (1_099, 50, 1_100), (1_100, 50, 1_150)]
        {
            assert_eq!(ms(began) + until_next(ms(began), ms(interval)), ms(woken));
        }
    }
}
