//! A job: what is known about one queue between its turns, and what all jobs share.

use std::cell::{Cell, RefMut};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::plan::QueuePlan;
use crate::progress::{Progress, QueueProgress};
use crate::source::Source;

/// How a migration runs.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Keep moving new messages until stopped, and never give up on an outage.
    pub follow: bool,
    /// The most unacked messages per queue. At least 1.
    pub window: u16,
    /// The most queues to move at once, each over its own connection. At least 1.
    pub concurrency: usize,
    /// Without `follow`, a queue fails after this long without progress.
    pub stall_timeout: Duration,
}

/// What all jobs share.
pub(crate) struct Context<'a> {
    pub source: &'a Source,
    pub options: Options,
    pub progress: &'a Progress,
    pub stop: &'a CancellationToken,
    /// Jobs that are neither done nor failed.
    pub unfinished: Cell<usize>,
}

pub(crate) struct Job<'a, T> {
    /// The queue's position in the plan.
    pub index: usize,
    pub queue: &'a QueuePlan,
    pub target: T,
    /// The earliest time for the next turn.
    pub due: Instant,
    /// When the current series of turns without progress began.
    pub stalled_since: Option<Instant>,
    /// Consecutive turns that took messages from the source and acked none.
    pub wasted_turns: u32,
    /// A stream was last seen copied to its end.
    pub is_at_end: bool,
    /// See [`QueuePlan::is_polled`].
    pub is_polled: bool,
    /// The consumer of a broken connection, which the source may not have removed yet.
    pub stale_consumer: Option<StaleConsumer>,
}

#[derive(Clone, Copy)]
pub(crate) struct StaleConsumer {
    /// The queue's consumer count without it.
    pub others: u32,
    /// By then the source has missed its heartbeats.
    pub gone_by: Instant,
}

impl Context<'_> {
    /// Whether there are more queues than connections, so that they must take turns.
    pub fn is_contended(&self) -> bool {
        self.unfinished.get() > self.options.concurrency
    }

    pub fn has_timed_out(&self, stalled_since: Instant) -> bool {
        !self.options.follow && stalled_since.elapsed() >= self.options.stall_timeout
    }

    pub fn timeout_text(&self, why: &str) -> String {
        format!("no progress for {:?}: {why}", self.options.stall_timeout)
    }
}

impl<'a, T> Job<'a, T> {
    pub fn new(index: usize, queue: &'a QueuePlan, target: T) -> Job<'a, T> {
        let due = Instant::now();
        Job {
            index,
            queue,
            target,
            due,
            stalled_since: None,
            wasted_turns: 0,
            is_at_end: false,
            is_polled: queue.is_polled(),
            stale_consumer: None,
        }
    }

    pub fn progress<'c>(&self, context: &Context<'c>) -> RefMut<'c, QueueProgress> {
        context.progress.queue(self.index)
    }
}
