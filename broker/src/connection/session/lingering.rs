//! Reading on before publishes are handed over, so that those for one queue reach it together and become one record.
//!
//! A producer that writes to a hundred queues in turn has no two messages for the same one in a read. A connection with many small frames
//! therefore reads all that has arrived first; and where its confirms take long anyway it waits a moment for more, which makes them come
//! sooner, for the brokers have less to do. Nobody else waits.

use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Duration, Instant, timeout_at};

use super::{End, Session};

/// Publishes in one read from which on a connection lingers. Those for one address come in one or two.
const READ_FRAMES_MIN: usize = 8;

/// It does so, too, with so many open. A window for one address is a few dozen.
const OPEN_FRAMES_MIN: usize = 128;

/// Reads in a row, at most: 2 MiB.
const READS_MAX: usize = 32;

/// It waits for one of so many parts of what the last confirm took.
const PART_OF_CONFIRM: u32 = 8;

/// Less is not waited for: timers are no finer.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// No longer, however long a confirm took: that may have waited for an election.
const WAIT_MAX: Duration = Duration::from_millis(5);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// A read has brought so many publishes: takes what follows them, if that is worth it. Settles and requests among it are not held up.
    pub(super) async fn linger(&mut self, came: usize) -> Result<(), End> {
        let are_many = came >= READ_FRAMES_MIN || self.publisher.frames_open() >= OPEN_FRAMES_MIN;
        if came == 0 || !are_many {
            return Ok(());
        }
        let until = wait_for(self.confirm_took).map(|time| Instant::now() + time);
        for _ in 0..READS_MAX {
            if !self.may_read_on() {
                break;
            }
            self.make_room();
            let read = self.socket.read_buf(&mut self.arrived);
            let read = match until {
                Some(until) => timeout_at(until, read).await.ok(),
                None => read.now_or_never(),
            };
            let Some(read) = read else { break };
            self.take_read(read).await?;
        }
        Ok(())
    }
}

/// How long more is waited for, in all.
fn wait_for(confirm_took: Duration) -> Option<Duration> {
    Some((confirm_took / PART_OF_CONFIRM).min(WAIT_MAX)).filter(|time| *time >= WAIT_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_is_waited_for_only_where_confirms_are_slow_and_for_a_small_part_of_that() {
        let ms = Duration::from_millis;
        assert_eq!(wait_for(ms(7)), None, "the brokers keep up");
        assert_eq!(wait_for(ms(24)), Some(ms(3)));
        assert_eq!(wait_for(ms(2_000)), Some(WAIT_MAX), "behind a failover");
    }
}
