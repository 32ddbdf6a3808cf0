//! Linger: reads ahead before dispatching publishes, so that those for one queue arrive together
//! and are batched into one record.
//!
//! A producer that rotates over a hundred queues has no two messages for the same queue in one
//! read. A connection with many small frames therefore first reads everything available. If its
//! confirms are already slow, it also waits briefly for more, which lowers latency because the
//! brokers have less work. Other connections never wait.

use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Duration, Instant, timeout_at};

use super::{CloseReason, Session};

/// A connection lingers if one read holds this many publish frames. Publishes to a single address
/// arrive in one or two.
const READ_FRAMES_MIN: usize = 8;

/// A connection also lingers with this many unconfirmed frames. A window for a single address is a
/// few dozen.
const OPEN_FRAMES_MIN: usize = 128;

/// The most consecutive reads: 2 MiB in total.
const READS_MAX: usize = 32;

/// The linger time is the last confirm latency divided by this.
const CONFIRM_LATENCY_DIVISOR: u32 = 8;

/// Shorter waits are skipped, because this is the timer resolution.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Caps the wait, because the last confirm may have been delayed by an election.
const WAIT_MAX: Duration = Duration::from_millis(5);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Reads ahead after a read with `publishes_read` publish frames, if batching is likely to
    /// help. Settles and requests in that data are not delayed.
    pub(super) async fn linger(&mut self, publishes_read: usize) -> Result<(), CloseReason> {
        let are_many = publishes_read >= READ_FRAMES_MIN
            || self.publisher.frames_in_flight() >= OPEN_FRAMES_MIN;
        if publishes_read == 0 || !are_many {
            return Ok(());
        }
        let until =
            linger_time(self.publishing.last_confirm_latency()).map(|time| Instant::now() + time);
        for _ in 0..READS_MAX {
            if !self.may_keep_reading() {
                break;
            }
            self.reserve_read_buffer();
            let read = self.socket.read_buf(&mut self.read_buffer);
            let read = match until {
                Some(until) => timeout_at(until, read).await.ok(),
                None => read.now_or_never(),
            };
            let Some(read) = read else { break };
            self.process_read(read).await?;
        }
        Ok(())
    }
}

/// The total time to wait for more data.
fn linger_time(confirm_latency: Duration) -> Option<Duration> {
    Some((confirm_latency / CONFIRM_LATENCY_DIVISOR).min(WAIT_MAX)).filter(|time| *time >= WAIT_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linger_applies_only_to_slow_confirms_and_is_a_fraction_of_their_latency() {
        let ms = Duration::from_millis;
        assert_eq!(linger_time(ms(7)), None, "fast confirms need no linger");
        assert_eq!(linger_time(ms(24)), Some(ms(3)));
        assert_eq!(
            linger_time(ms(2_000)),
            Some(WAIT_MAX),
            "the linger must be capped, as after a failover"
        );
    }
}
