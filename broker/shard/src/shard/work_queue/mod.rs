//! The work queue: the kind whose consumers compete for messages and remove them by settling.
//!
//! Each feature is a type with private fields in a module of its own, and its methods borrow only
//! the log and the other features that they need. `service/` owns them and runs them in order.

mod ack_delay;
mod attach;
mod attributes;
mod auto_delete;
mod backlog_sizes;
mod barrier;
mod chosen;
mod consumers;
mod dead_letter;
mod delay_queue;
mod expiry;
mod groups;
mod length_limit;
pub(super) mod message_move;
mod options;
mod priority;
pub(super) mod requeue;
mod schedule;
pub(super) mod service;
mod settle;
mod steps;
pub(super) mod waiting;

use std::time::Duration;

pub use auto_delete::is_used_flag_update;

use super::service::KindBehavior;

/// How long consumers have to return if the log does not name them, like a log from before
/// `Consumers` records.
const UNLOGGED_WAIT: Duration = Duration::from_millis(100);

pub(super) static WORK_QUEUE: KindBehavior = KindBehavior {
    publish_rules: &options::WorkQueueRules,
    unlogged_wait: UNLOGGED_WAIT,
    new_service: |log| Box::new(service::WorkQueue::new(log)),
};

pub(super) static DELAY_QUEUE: KindBehavior =
    KindBehavior { publish_rules: &delay_queue::DelayQueueRules, ..WORK_QUEUE };
