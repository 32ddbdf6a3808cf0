//! Senders: tells the users of a shared producer apart, so that each learns of its own failures.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::task;

static LAST_HANDLER: AtomicU64 = AtomicU64::new(0);

tokio::task_local! {
    /// Numbers the calls of workers' handlers, which share one task.
    static HANDLER: u64;
}

/// Makes everything that `handler` sends count toward its own flushes.
pub(crate) fn as_own_sender<F: Future>(handler: F) -> impl Future<Output = F::Output> {
    HANDLER.scope(LAST_HANDLER.fetch_add(1, Ordering::Relaxed), handler)
}

/// Where a call runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Origin {
    #[default]
    BlockOn,
    Task(task::Id),
    Handler(u64),
}

/// Who sends or flushes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(super) origin: Origin,
    pub(super) clone: CloneId,
}

/// The number of a clone of the producer, and of the one that it was made from. The original has 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CloneId {
    pub own: u64,
    pub parent: u64,
}

impl Sender {
    pub(super) fn current(clone: CloneId) -> Sender {
        let origin = match HANDLER.try_with(|handler| *handler) {
            Ok(handler) => Origin::Handler(handler),
            Err(_) => task::try_id().map_or(Origin::BlockOn, Origin::Task),
        };
        Sender { origin, clone }
    }
}
