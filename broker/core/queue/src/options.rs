//! The leader's options.

use bellwether_protocol::client::RetryDelays;

use crate::length_limit::LengthLimit;
use crate::retry_delays::CauseDelays;

/// The queue options that only the leader uses. Replicas reach the same state regardless of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderOptions {
    /// One consumer gets all messages, and the others wait for it to leave.
    pub single_active_consumer: bool,
    /// The single active consumer yields to one of higher priority once it holds nothing.
    pub yields_to_priority: bool,
    /// How many times a message may be requeued before it is removed as a poison message. 0:
    /// unlimited.
    pub delivery_limit: u32,
    /// A message may not be requeued at all, whatever `delivery_limit` is.
    pub forbids_requeue: bool,
    /// The limit on ready messages.
    pub length_limit: LengthLimit,
    /// Whether removed messages are kept as dead letters until their target queues have stored
    /// them.
    pub dead_letters: bool,
    /// The backoff for requeued messages. `None`: redeliver at once.
    pub retries: Option<RetryDelays>,
    /// Delays by the cause of a requeue. A cause that has one does not use `retries`.
    pub cause_delays: CauseDelays,
    /// The priorities from [`crate::LOW_PRIORITY_MIN`] up rank below messages without a priority.
    pub low_priorities: bool,
    /// Each group has at most one message in flight, in offset order.
    pub is_grouped: bool,
    /// Scheduled messages become dead letters when they are due, instead of ready.
    pub is_delay_queue: bool,
    /// No consumer gets a further message.
    pub is_paused: bool,
}

impl LeaderOptions {
    /// All consumers are served, with no limits, dead-lettering or retry delays.
    pub const DEFAULT: LeaderOptions = LeaderOptions {
        single_active_consumer: false,
        yields_to_priority: false,
        delivery_limit: 0,
        forbids_requeue: false,
        length_limit: LengthLimit::UNLIMITED,
        dead_letters: false,
        retries: None,
        cause_delays: CauseDelays::NONE,
        low_priorities: false,
        is_grouped: false,
        is_delay_queue: false,
        is_paused: false,
    };
}
