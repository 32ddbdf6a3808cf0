//! Limits the memory and the time of a large frame that is partly received. Only bytes that have
//! arrived are charged, so an announced length costs nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::config::BrokerConfig;
use bellwether_shard::telemetry::memory::{Pool, Upload, Uploader};
use bellwether_shard::telemetry::metrics::Metrics;

/// Input beyond this size belongs to the pool for large frames.
const LARGE_BYTES: u64 = 128 * 1024;
/// How far the frames that cannot wait may exceed the pool.
const OVERDRAFT_FACTOR: u64 = 2;
/// Minimum transfer rate, on top of the frame timeout.
const BYTES_PER_SECOND: u64 = 256 * 1024;

pub struct PartialFrame {
    metrics: Arc<Metrics>,
    uploader: Uploader,
    upload: Option<Upload>,
    timeout: Duration,
    since: Instant,
    /// Whether a new frame waits for memory. One that a WebSocket already holds must not, because
    /// it would keep the memory that it waits for.
    pub waits: bool,
}

impl PartialFrame {
    pub fn new(metrics: &Arc<Metrics>, uploader: Uploader, config: &BrokerConfig) -> PartialFrame {
        PartialFrame {
            metrics: Arc::clone(metrics),
            uploader,
            upload: None,
            timeout: config.limits.bounds.frame_timeout,
            since: Instant::now(),
            waits: true,
        }
    }

    pub fn uploader(&self) -> &Uploader {
        &self.uploader
    }

    /// The bytes that are charged. 0 unless a large frame is being received.
    pub fn bytes(&self) -> u64 {
        self.upload.as_ref().map_or(0, Upload::bytes)
    }

    /// Records the size of the unparsed input. Returns whether there is memory to read more.
    pub fn update(&mut self, bytes: u64) -> Result<bool, &'static str> {
        if bytes < self.bytes() || bytes <= LARGE_BYTES {
            self.finish();
        }
        if bytes <= LARGE_BYTES {
            return Ok(true);
        }
        let memory = &self.metrics.memory;
        let before = self.bytes();
        if before == 0 && self.waits && memory.is_above_limit() {
            return Ok(false);
        }
        let upload = self.upload.get_or_insert_with(|| self.uploader.begin());
        if before == 0 || upload.is_waiting() {
            self.since = Instant::now();
        }
        if before == 0 && !self.waits {
            upload.overdraw(bytes);
        }
        if !upload.grow(bytes) {
            return Ok(false);
        }
        let is_far_beyond = |pool| memory.held(Pool::Frames).get() > pool * OVERDRAFT_FACTOR;
        if bytes > before
            && upload.is_overdrawn()
            && memory.limit_of(Pool::Frames).is_some_and(is_far_beyond)
        {
            self.finish();
            return Err("too many large messages are being sent at once (memory-limit)");
        }
        let transfer_time = Duration::from_secs(bytes / BYTES_PER_SECOND);
        if self.since.elapsed() > self.timeout + transfer_time {
            return Err("a large message was not sent in time (frame-timeout)");
        }
        Ok(true)
    }

    /// Notes that the frame is complete.
    pub fn finish(&mut self) {
        self.upload = None;
    }

    /// Restarts the timeout, because the broker was not reading.
    pub fn restart(&mut self, now: Instant) {
        self.since = now;
        if let Some(upload) = &mut self.upload {
            upload.pause();
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_shard::telemetry::memory::PoolLimits;

    use super::*;
    use crate::test_config;

    #[test]
    fn a_new_large_frame_waits_for_the_pool_and_a_stalled_one_fails() {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(96 << 20, 1 << 20, 1 << 20));
        let pool = metrics.memory.limit_of(Pool::Frames).unwrap();
        let [mut first, mut second] =
            [(); 2].map(|()| PartialFrame::new(&metrics, Uploader::new(&metrics), &test_config()));
        assert_eq!(first.update(pool), Ok(true));
        assert_eq!(second.update(LARGE_BYTES), Ok(true));
        assert_eq!(second.update(LARGE_BYTES + 1), Ok(false));
        assert!(first.update(3 * pool).unwrap_err().contains("memory-limit"));
        assert_eq!(second.update(LARGE_BYTES + 1), Ok(true));
        second.restart(Instant::now() - 2 * second.timeout);
        assert!(second.update(LARGE_BYTES + 2).unwrap_err().contains("frame-timeout"));
        assert_eq!((second.update(0), metrics.memory.total()), (Ok(true), 0));
    }
}
