//! The client's share of the application's runtime: background tasks that report their own end, and
//! yielding to those tasks from loops that never wait.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The longest duration that is added to a clock. A longer one could overflow it.
pub(crate) const FOREVER: Duration = Duration::from_hours(100 * 365 * 24);

/// How long an application's loop may run before the client's tasks get a turn.
pub(crate) const TIME_SLICE: Duration = Duration::from_millis(5);

/// The first yield lets the runtime poll its sockets and timers, and the second runs the tasks that
/// this woke.
const YIELDS: u8 = 2;

/// Spawns `task`. If it panics or its runtime shuts down, `on_abort` gets the cause, and must fail
/// all that waits for the task.
pub(crate) fn spawn_guarded(
    task: impl Future<Output = ()> + Send + 'static,
    on_abort: impl FnOnce(&str) + Send + 'static,
) {
    // Created here, because a runtime may drop a task that it has never polled.
    let guard = AbortGuard(Some(on_abort));
    tokio::spawn(async move {
        let mut guard = guard;
        task.await;
        guard.0 = None;
    });
}

/// Why the current task is being dropped before it has finished.
pub(crate) fn abort_cause() -> &'static str {
    match std::thread::panicking() {
        true => "a background task of the client has panicked",
        false => "the Tokio runtime that ran the client's background task has shut down",
    }
}

/// Lets the client's tasks run.
pub(crate) async fn yield_to_client() {
    for _ in 0..YIELDS {
        tokio::task::yield_now().await;
    }
}

/// Yields between messages once [`TIME_SLICE`] has passed. Tokio's own budget counts operations, so
/// a handler that computes would keep acks and heartbeats unsent for a hundred messages.
#[derive(Debug)]
pub(crate) struct Yielder {
    yielded_at: Instant,
    /// The application has had a message since the clock was last read.
    has_worked: bool,
    yields_left: u8,
}

impl Default for Yielder {
    fn default() -> Yielder {
        Yielder { yielded_at: Instant::now(), has_worked: false, yields_left: 0 }
    }
}

impl Yielder {
    /// Yields if that is due. Cancel safe.
    pub(crate) async fn between_messages(&mut self) {
        self.note_message();
        poll_fn(|context| self.poll_yield(context)).await;
    }

    pub(crate) fn note_message(&mut self) {
        self.has_worked = true;
    }

    pub(crate) fn poll_yield(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // A caller without a waker, such as `now_or_never`, only asks for what is buffered.
        if context.waker().data().is_null() {
            return Poll::Ready(());
        }
        if std::mem::take(&mut self.has_worked) && self.yielded_at.elapsed() >= TIME_SLICE {
            (self.yields_left, self.yielded_at) = (YIELDS, Instant::now());
        }
        if self.yields_left == 0 {
            return Poll::Ready(());
        }
        self.yields_left -= 1;
        pin!(tokio::task::yield_now()).poll(context)
    }
}

struct AbortGuard<F: FnOnce(&str)>(Option<F>);

impl<F: FnOnce(&str)> Drop for AbortGuard<F> {
    fn drop(&mut self) {
        if let Some(on_abort) = self.0.take() {
            on_abort(abort_cause());
        }
    }
}
