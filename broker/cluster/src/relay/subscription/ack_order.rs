//! Keeps a connection's acks behind its earlier publishes without confirms. Their sender would not
//! resend them, so an ack that overtook one could remove the only copy of a job (guarantee G28).

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bellwether_telemetry::memory::SPARE_ENTRIES_MAX;
use parking_lot::{Mutex, MutexGuard};

use super::{InboxBudget, Shared};

/// Publishes are numbered in *stages*. An ack ends the current stage, and waits for all up to it.
#[derive(Default)]
pub(super) struct AckOrder(Mutex<Stages>);

#[derive(Default)]
struct Stages {
    /// The number of the first one in `open`.
    first: u64,
    /// The first has an unfinished publish. The connection's credit bounds them.
    open: VecDeque<Stage>,
}

#[derive(Default)]
struct Stage {
    unfinished: u64,
    /// The subscriptions whose acks wait for it.
    waiting: Vec<Weak<Shared>>,
}

/// A publish that later acks wait for. If it is dropped unfinished, they become requeues.
pub struct AwaitedPublish {
    connection: Arc<InboxBudget>,
    stage: u64,
    is_lost: bool,
}

impl InboxBudget {
    /// Makes later acks wait for a publish. `None` if the connection has never consumed.
    #[must_use]
    pub fn await_publish(self: &Arc<Self>) -> Option<AwaitedPublish> {
        if !self.has_consumed() {
            return None;
        }
        let mut stages = self.ack_order.lock();
        if stages.open.back().is_none_or(|last| !last.waiting.is_empty()) {
            stages.open.push_back(Stage::default());
        }
        let last = stages.open.len() - 1;
        stages.open[last].unfinished += 1;
        let stage = stages.first + last as u64;
        Some(AwaitedPublish { connection: Arc::clone(self), stage, is_lost: true })
    }
}

impl AckOrder {
    /// Calls `ack` with the stage that it must wait for, if there is one.
    pub fn ack<T>(&self, subscription: &Arc<Shared>, ack: impl FnOnce(Option<u64>) -> T) -> T {
        let mut stages = self.lock();
        let end = stages.first + stages.open.len() as u64;
        let Some(last) = stages.open.back_mut() else { return ack(None) };
        if !last.waiting.iter().any(|known| known.as_ptr() == Arc::as_ptr(subscription)) {
            last.waiting.retain(|known| known.strong_count() > 0);
            last.waiting.push(Arc::downgrade(subscription));
        }
        ack(Some(end - 1))
    }

    fn finish(&self, stage: u64) {
        let mut stages = self.lock();
        let at = (stage - stages.first) as usize;
        stages.open[at].unfinished -= 1;
        while stages.open.front().is_some_and(|first| first.unfinished == 0) {
            let waiting = stages.open.pop_front().into_iter().flat_map(|first| first.waiting);
            for subscription in waiting.filter_map(|it| it.upgrade()) {
                subscription.update(|state| state.release_acks(stages.first));
            }
            stages.first += 1;
        }
        if stages.open.is_empty() {
            stages.open.shrink_to(SPARE_ENTRIES_MAX);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Stages> {
        self.0.lock()
    }
}

impl AwaitedPublish {
    /// Another publish for which the same acks wait.
    #[must_use]
    pub fn share(&self) -> AwaitedPublish {
        let mut stages = self.connection.ack_order.lock();
        let at = (self.stage - stages.first) as usize;
        stages.open[at].unfinished += 1;
        AwaitedPublish {
            connection: Arc::clone(&self.connection),
            stage: self.stage,
            is_lost: true,
        }
    }

    /// Its queues have stored it, or have dropped it as their owners asked.
    pub fn finish(mut self) {
        self.is_lost = false;
    }
}

impl Drop for AwaitedPublish {
    fn drop(&mut self) {
        if self.is_lost {
            for subscription in self.connection.members() {
                subscription.update(|state| state.void_acks(self.stage));
            }
        }
        self.connection.ack_order.finish(self.stage);
    }
}
