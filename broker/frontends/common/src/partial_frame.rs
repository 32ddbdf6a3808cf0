//! Limits the memory and the time of a large frame that is partly received. Only bytes that have
//! arrived are charged, so an announced length costs nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::config::BrokerConfig;
use bellwether_protocol::pace::Pace;
use bellwether_telemetry::memory::{Pool, SMALL_MESSAGE_BYTES_MAX, Upload, Uploader};
use bellwether_telemetry::metrics::Metrics;

/// Input beyond this size belongs to the pool for large frames. While memory is short, so does all
/// input beyond a small message.
const LARGE_BYTES: u64 = 128 * 1024;
/// How far the frames that cannot wait may exceed the pool.
const OVERDRAFT_FACTOR: u64 = 2;

pub struct PartialFrame {
    metrics: Arc<Metrics>,
    uploader: Uploader,
    upload: Option<Upload>,
    timeout: Duration,
    /// Set while a large frame is being read.
    pace: Option<Pace>,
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
            pace: None,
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

    /// Whether the read buffers or the unanswered publishes have used up their memory.
    pub fn is_memory_short(&self) -> bool {
        self.metrics.memory.is_full(Pool::Connections) || !self.uploader.has_room_for(LARGE_BYTES)
    }

    /// Records the size of the unparsed input. Returns whether there is memory to read more.
    pub fn update(&mut self, bytes: u64) -> Result<bool, &'static str> {
        if bytes < self.bytes() {
            self.finish();
        }
        let is_ordinary =
            || bytes <= SMALL_MESSAGE_BYTES_MAX || bytes <= LARGE_BYTES && !self.is_memory_short();
        if self.bytes() == 0 && is_ordinary() {
            self.finish();
            return Ok(true);
        }
        let memory = &self.metrics.memory;
        let before = self.bytes();
        if before == 0 && self.waits && memory.is_above_limit() {
            return Ok(false);
        }
        let upload = self.upload.get_or_insert_with(|| self.uploader.begin());
        if before == 0 && !self.waits {
            upload.overdraw(bytes);
        }
        if !upload.grow(bytes, bytes) {
            self.pace = None;
            return Ok(false);
        }
        if bytes > before && upload.is_far_beyond_pool(OVERDRAFT_FACTOR) {
            self.finish();
            return Err("too many large messages are being sent at once (memory-limit)");
        }
        Ok(true)
    }

    /// Fails if a large frame arrives too slowly. `received` counts the connection's bytes.
    pub fn check_pace(&mut self, received: u64) -> Result<(), &'static str> {
        if self.upload.as_ref().is_none_or(Upload::is_waiting) {
            return Ok(());
        }
        self.check_pace_at(Instant::now(), received)
    }

    fn check_pace_at(&mut self, now: Instant, received: u64) -> Result<(), &'static str> {
        let pace = self.pace.get_or_insert(Pace::new(self.timeout, now, received));
        pace.record(now, received);
        if now >= pace.deadline() {
            return Err("a large message arrived at less than 1 kB a second (frame-timeout)");
        }
        Ok(())
    }

    /// Notes that the frame is complete.
    pub fn finish(&mut self) {
        self.upload = None;
        self.pace = None;
    }

    /// Restarts the timeout, because the broker was not reading.
    pub fn restart(&mut self) {
        self.pace = None;
        if let Some(upload) = &mut self.upload {
            upload.pause();
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_telemetry::memory::PoolLimits;

    use super::*;
    use crate::test_config;

    fn frame(metrics: &Arc<Metrics>) -> PartialFrame {
        PartialFrame::new(metrics, Uploader::new(metrics), &test_config())
    }

    #[test]
    fn a_new_large_frame_waits_for_the_pool_and_one_far_beyond_it_fails() {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(96 << 20, 1 << 20, 1 << 20));
        let pool = metrics.memory.limit_of(Pool::Frames).unwrap();
        let [mut first, mut second] = [(); 2].map(|()| frame(&metrics));
        assert_eq!((first.update(pool), first.update(pool + 1)), (Ok(true), Ok(true)));
        assert_eq!(second.update(LARGE_BYTES), Ok(true));
        assert_eq!(second.update(LARGE_BYTES + 1), Ok(false));
        assert!(first.update(3 * pool).unwrap_err().contains("memory-limit"));
        assert_eq!(second.update(LARGE_BYTES + 1), Ok(true));
        assert_eq!((second.update(0), metrics.memory.total()), (Ok(true), 0));
    }

    #[test]
    fn only_a_small_message_is_read_while_publishes_have_used_up_their_memory() {
        let metrics = Arc::<Metrics>::default();
        metrics.memory.set_limits(PoolLimits::split(96 << 20, 1 << 20, 1 << 20));
        let mut one = frame(&metrics);
        metrics.publish_bytes_in_flight.set(96 << 20);
        assert_eq!((one.update(8_000), one.update(20_000)), (Ok(true), Ok(false)));
        metrics.publish_bytes_in_flight.set(0);
        assert_eq!((one.update(20_000), one.bytes()), (Ok(true), 0));
    }

    #[test]
    fn a_slow_frame_goes_on_and_a_stalled_one_fails_unless_the_broker_has_paused() {
        let mut large = frame(&Arc::default());
        let start = Instant::now();
        let timeout = large.timeout;
        for window in 0..100 {
            let received = u64::from(window) * timeout.as_millis() as u64;
            assert_eq!(large.check_pace_at(start + window * timeout, received), Ok(()));
        }
        assert!(large.check_pace_at(start + 100 * timeout, 0).unwrap_err().contains("timeout"));
        large.restart();
        assert_eq!(large.check_pace_at(start + 100 * timeout, 0), Ok(()));
    }
}
