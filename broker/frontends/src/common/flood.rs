//! The rate limit on frames that carry no work, such as pings. No queue or disk slows those down, so
//! a few clients could otherwise occupy every CPU.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A connection may send 200 such frames a second.
const FRAME_COST: Duration = Duration::from_millis(5);
/// Reading pauses for this long once the frames are this far ahead of that rate.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct FloodLimit {
    /// When the counted frames would end at the allowed rate.
    due: Option<Instant>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl FloodLimit {
    /// Counts a frame. Returns whether it starts a pause.
    pub fn count(&mut self) -> bool {
        if self.pause.is_some() {
            return false;
        }
        let now = Instant::now();
        let due = *self.due.insert(self.due.unwrap_or(now).max(now) + FRAME_COST);
        self.pause = (due >= now + PAUSE).then(|| Box::pin(sleep_until(due)));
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_flood_pauses_reading_and_only_for_a_bounded_time() {
        let mut limit = FloodLimit::default();
        for _ in 0..1_000 {
            assert!(!limit.count());
            tokio::time::advance(FRAME_COST).await;
        }
        let began = Instant::now();
        assert_eq!((0..10_000).filter(|_| limit.count()).count(), 1);
        std::future::poll_fn(|task| limit.poll_open(task)).await;
        assert!((PAUSE..PAUSE + FRAME_COST).contains(&began.elapsed()));
        assert!(!limit.count());
    }
}
