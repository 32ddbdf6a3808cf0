//! Senders: tells the users of a shared producer apart, so that each learns of its own failures.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use tokio::task;

static LAST_HANDLER: AtomicU64 = AtomicU64::new(0);

tokio::task_local! {
    /// Numbers the calls of workers' handlers, from 1.
    static HANDLER: u64;
}

/// Makes everything that `handler` sends count toward its own flushes, however it nests futures.
pub(crate) fn as_own_sender<F: Future>(handler: F) -> impl Future<Output = F::Output> {
    HANDLER.scope(LAST_HANDLER.fetch_add(1, Ordering::Relaxed) + 1, handler)
}

/// The number of the handler that was called last.
pub(super) fn newest_handler() -> u64 {
    LAST_HANDLER.load(Ordering::Relaxed)
}

/// Who sends or flushes. The handlers of a worker, and the futures of a `buffer_unordered`, share
/// one task, but each is polled with a waker of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Sender {
    /// `None` in `block_on`.
    pub(super) task: Option<task::Id>,
    /// 0 outside a worker.
    pub(super) handler: u64,
    pub(super) waker: usize,
    /// Which clone of the producer it uses. The original has 0.
    pub(super) handle: u64,
}

impl Sender {
    pub(super) fn on_any_handle(self) -> Sender {
        Sender { handle: 0, ..self }
    }
}

/// One call of `send` or `flush`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(super) sender: Sender,
    /// The address of the call's future. The branches of a `join!` share even their waker, but each
    /// has its own memory. A loop makes all its calls at one address.
    pub(super) branch: usize,
}

impl Caller {
    pub(super) fn on_handle(mut self, handle: u64) -> Caller {
        self.sender.handle = handle;
        self
    }

    /// Never waits.
    pub(crate) async fn current() -> Caller {
        // It is borrowed across the await, so it lies inside the future.
        let mut caller = Caller::default();
        poll_fn(|context| {
            caller.branch = std::ptr::from_ref(&caller).addr();
            caller.sender.waker = context.waker().data().addr();
            Poll::Ready(())
        })
        .await;
        caller.sender.task = task::try_id();
        caller.sender.handler = HANDLER.try_with(|handler| *handler).unwrap_or(0);
        caller
    }
}
