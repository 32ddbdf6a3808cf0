//! Flood control: the rate limits on frames that the broker answers at once, such as pings and
//! `basic.qos`. No queue or disk slows those down, so a few clients could otherwise occupy every
//! CPU. A connection that exceeds a limit is not read for a while.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A connection may send 200 idle frames a second.
const IDLE_FRAME_COST: Duration = Duration::from_millis(5);
/// Reading pauses for this long once the idle frames are this far ahead of that rate.
const IDLE_FRAMES_PAUSE: Duration = Duration::from_millis(500);

/// A read with at most this many requests is free, so a client that awaits replies never pauses.
const FREE_REQUESTS: u32 = 32;
/// The pause for each further request of a read, which allows 1,000 a second.
const REQUEST_COST: Duration = Duration::from_millis(1);
/// The longest pause after one read, which a large read buffer could otherwise exceed.
const REQUESTS_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct FloodLimit {
    /// When the idle frames so far would have ended at the allowed rate.
    idle_frames_end: Option<Instant>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl FloodLimit {
    /// Counts a frame that carries no work, such as a ping. Returns whether it starts a pause.
    pub fn count_idle_frame(&mut self) -> bool {
        if self.is_paused() {
            return false;
        }
        let now = Instant::now();
        let start = self.idle_frames_end.unwrap_or(now).max(now);
        let end = start + IDLE_FRAME_COST;
        self.idle_frames_end = Some(end);
        if end < now + IDLE_FRAMES_PAUSE {
            return false;
        }
        self.pause_until(end);
        true
    }

    /// Counts the requests of one read that were answered at once. Returns whether they start a
    /// pause.
    pub fn count_answered_requests(&mut self, now: std::time::Instant, requests: u32) -> bool {
        if requests <= FREE_REQUESTS {
            return false;
        }
        let cost = REQUEST_COST * (requests - FREE_REQUESTS);
        self.pause_until(Instant::from_std(now) + cost.min(REQUESTS_PAUSE_MAX));
        true
    }

    /// Whether reading is paused. Only [`FloodLimit::poll_open`] ends a pause.
    pub fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Ready while the connection may be read.
    pub fn poll_open(&mut self, task: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(task));
            self.pause = None;
        }
        Poll::Ready(())
    }

    fn pause_until(&mut self, end: Instant) {
        self.pause = Some(Box::pin(sleep_until(end)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_flood_of_idle_frames_pauses_reading_and_only_for_a_bounded_time() {
        let mut limit = FloodLimit::default();
        for _ in 0..1_000 {
            assert!(!limit.count_idle_frame());
            tokio::time::advance(IDLE_FRAME_COST).await;
        }
        let began = Instant::now();
        let pauses = (0..10_000).filter(|_| limit.count_idle_frame()).count();
        assert_eq!(pauses, 1);
        std::future::poll_fn(|task| limit.poll_open(task)).await;
        let expected = IDLE_FRAMES_PAUSE..IDLE_FRAMES_PAUSE + IDLE_FRAME_COST;
        assert!(expected.contains(&began.elapsed()));
        assert!(!limit.count_idle_frame());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_flood_of_requests_pauses_reading_and_only_for_a_bounded_time() {
        let now = Instant::now();
        let pause_after = |requests| {
            let mut limit = FloodLimit::default();
            let has_paused = limit.count_answered_requests(now.into_std(), requests);
            assert_eq!(has_paused, limit.is_paused());
            limit.pause.map(|pause| pause.deadline() - now)
        };
        assert_eq!(pause_after(1), None);
        assert_eq!(pause_after(FREE_REQUESTS), None);
        assert_eq!(pause_after(FREE_REQUESTS + 100), Some(Duration::from_millis(100)));
        assert_eq!(pause_after(20_000), Some(REQUESTS_PAUSE_MAX));
    }
}
