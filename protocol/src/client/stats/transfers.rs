//! Transfers between queues whose target is blocked.

use crate::names::{QueueName, VirtualHost};

record! {
    /// Dead letters, delayed messages or moved messages that wait for one target queue.
    BlockedTransfer {
        /// The virtual host of both queues.
        virtual_host: VirtualHost,
        /// The queue that keeps the messages.
        source: QueueName,
        /// The queue that does not take them.
        target: QueueName,
    }
    with_defaults {
        /// The number of messages.
        messages: u64,
        /// For how long the target has stored none, as far as the source's leader has seen.
        blocked_ms: u64,
        /// Why the last attempt failed.
        why: String,
    }
}
