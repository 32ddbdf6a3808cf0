//! Slow client detection. A client is disconnected if it reads nothing for the write timeout, or
//! reads too little while the shared pool for unread responses is full.

use std::io;

use tokio::time::{Duration, Instant};

/// The window over which a client's read rate is measured.
const WINDOW: Duration = Duration::from_secs(1);

/// Bytes that a client must read per window while it blocks others. Slower than any usable network.
const WINDOW_BYTES_MIN: usize = 64 * 1024;

/// Tracks a client's progress during one flush.
pub struct SlowClientDetector {
    timeout: Duration,
    /// When the socket last accepted bytes.
    last_progress_at: Instant,
    window_started_at: Instant,
    window_bytes: usize,
}

impl SlowClientDetector {
    pub fn new(timeout: Duration) -> SlowClientDetector {
        let now = Instant::now();
        SlowClientDetector {
            timeout,
            last_progress_at: now,
            window_started_at: now,
            window_bytes: 0,
        }
    }

    /// The longest wait for the client before [`SlowClientDetector::record_stall`] must be called.
    pub fn check_interval(&self) -> Duration {
        self.timeout.min(WINDOW)
    }

    /// Records that the socket accepted `bytes`. `blocks_others` is evaluated only once per window.
    pub fn record_write(
        &mut self,
        bytes: usize,
        blocks_others: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        let now = Instant::now();
        self.last_progress_at = now;
        self.window_bytes += bytes;
        if now - self.window_started_at < WINDOW {
            return Ok(());
        }
        self.end_window(now, blocks_others())
    }

    /// Records that the socket accepted nothing for a check interval.
    pub fn record_stall(&mut self, blocks_others: bool) -> io::Result<()> {
        let now = Instant::now();
        if now - self.last_progress_at >= self.timeout {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read"));
        }
        if now - self.window_started_at < WINDOW {
            return Ok(());
        }
        self.end_window(now, blocks_others)
    }

    fn end_window(&mut self, now: Instant, blocks_others: bool) -> io::Result<()> {
        let slow = self.window_bytes < WINDOW_BYTES_MIN;
        (self.window_started_at, self.window_bytes) = (now, 0);
        if slow && blocks_others {
            let text = "the client reads too slowly, and the memory for responses is used up";
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn seconds(number: u64) {
        tokio::time::sleep(Duration::from_secs(number)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_client_fails_after_the_timeout_or_sooner_when_memory_is_exhausted() {
        let mut detector = SlowClientDetector::new(Duration::from_secs(3));
        for _ in 0..2 {
            seconds(1).await;
            detector.record_stall(false).unwrap();
        }
        seconds(1).await;
        assert!(detector.record_stall(false).unwrap_err().to_string().contains("does not read"));
        let mut detector = SlowClientDetector::new(Duration::from_secs(3));
        seconds(1).await;
        assert!(detector.record_stall(true).unwrap_err().to_string().contains("used up"));
    }

    #[tokio::test(start_paused = true)]
    async fn trickling_client_fails_only_while_memory_is_exhausted() {
        let mut detector = SlowClientDetector::new(Duration::from_secs(3));
        for _ in 0..20 {
            seconds(1).await;
            detector.record_write(1, || false).unwrap();
        }
        seconds(1).await;
        detector.record_write(WINDOW_BYTES_MIN, || true).unwrap();
        seconds(1).await;
        detector.record_write(1, || true).unwrap_err();
    }
}
