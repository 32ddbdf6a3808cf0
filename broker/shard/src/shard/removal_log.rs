//! Counts and logs the messages that leave a queue without an ack, with the reason. The first
//! removal per queue and reason is logged at once, and later ones as periodic totals.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::{Record, RemovalReason, SettleKind};
use bellwether_protocol::ids::QueueId;
use tracing::{info, warn};

use bellwether_telemetry::metrics::Metrics;

/// The time between two totals for one queue and reason.
const TOTAL_INTERVAL: Duration = Duration::from_secs(30);

/// Why messages left a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Removal {
    Expired,
    DeliveryLimit,
    LengthLimit,
    Rejected,
    Purged,
    QueueDeleted,
    DeadLetterCycle,
    UnroutableDeadLetter,
    KeptBeyondBounds,
}

impl Removal {
    /// Why `record` removes or dead-letters messages. `None` for acks and transfers.
    pub fn of(record: &Record) -> Option<Removal> {
        match record {
            Record::Remove { why, .. } | Record::DeadLetter { why, .. } => match why {
                RemovalReason::Expired => Some(Removal::Expired),
                RemovalReason::Undeliverable => Some(Removal::DeliveryLimit),
                RemovalReason::Dropped => Some(Removal::LengthLimit),
                RemovalReason::Rejected => Some(Removal::Rejected),
                RemovalReason::Moved | RemovalReason::Step => None,
            },
            Record::Settle { kind: SettleKind::Reject, .. } => Some(Removal::Rejected),
            Record::Purge { .. } => Some(Removal::Purged),
            Record::Settle { kind: SettleKind::Ack, .. }
            | Record::EpochStart { .. }
            | Record::Enqueue(_)
            | Record::Requeue { .. }
            | Record::DelayedRequeue { .. }
            | Record::Transfer(_)
            | Record::Consumers(_)
            | Record::Release { .. }
            | Record::Trim { .. }
            | Record::Cursors(_)
            | Record::Backup(_)
            | Record::ForgetProducers(_)
            | Record::Annotate(_)
            | Record::Keep { .. }
            | Record::Keys(_)
            | Record::Clock(_)
            | Record::TransferProgress { .. }
            | Record::CompleteTransfer { .. } => None,
        }
    }

    pub fn drops_dead_letters(self) -> bool {
        use Removal::{DeadLetterCycle, KeptBeyondBounds, UnroutableDeadLetter};
        matches!(self, DeadLetterCycle | UnroutableDeadLetter | KeptBeyondBounds)
    }

    pub fn count(self, metrics: &Metrics, messages: u64) {
        match self {
            Removal::Expired => metrics.expired_messages.add(messages),
            Removal::DeliveryLimit => metrics.undeliverable_messages.add(messages),
            Removal::LengthLimit => metrics.dropped_messages.add(messages),
            // Counted when the consumer settled them.
            Removal::Rejected => {}
            Removal::Purged | Removal::QueueDeleted => metrics.purged_messages.add(messages),
            Removal::DeadLetterCycle => metrics.dead_letters_cyclic.add(messages),
            Removal::UnroutableDeadLetter | Removal::KeptBeyondBounds => {
                metrics.dead_letters_dropped.add(messages);
            }
        }
    }

    fn log(self, definition: &QueueDefinition, messages: u64) {
        let (queue, vhost) = (&definition.name, &definition.virtual_host);
        let exchange = definition.dead_letters.exchange.as_ref();
        let verb = if exchange.is_some() { "dead-lettered" } else { "removed" };
        match self {
            Removal::Expired => {
                info!(%queue, %vhost, messages, reason = "expired", "{verb} messages whose TTL passed");
            }
            Removal::DeliveryLimit => {
                warn!(
                    %queue,
                    %vhost,
                    messages,
                    reason = "delivery_limit",
                    limit = definition.limits.delivery_limit,
                    "{verb} messages that exceeded the queue's delivery limit"
                );
            }
            Removal::LengthLimit => {
                info!(
                    %queue, %vhost, messages, reason = "maxlen",
                    "{verb} the oldest messages at the queue's length limit"
                );
            }
            Removal::Rejected => {
                info!(%queue, %vhost, messages, reason = "rejected", "{verb} messages that a consumer rejected");
            }
            Removal::Purged => {
                info!(%queue, %vhost, messages, reason = "purged", "purged messages");
            }
            Removal::QueueDeleted => {
                info!(%queue, %vhost, messages, reason = "queue_deleted", "removed messages with their queue");
            }
            Removal::DeadLetterCycle => {
                warn!(
                    %queue, %vhost, messages, reason = "cycle",
                    "dropped dead letters that would loop forever without reaching a consumer"
                );
            }
            Removal::UnroutableDeadLetter => {
                warn!(
                    %queue,
                    %vhost,
                    messages,
                    reason = "unroutable",
                    exchange = exchange.map(|name| name.as_str()),
                    "dropped unroutable dead letters; bind a queue to the dead-letter exchange, or \
                     set x-dead-letter-strategy to at-least-once to keep them"
                );
            }
            Removal::KeptBeyondBounds => {
                warn!(
                    %queue, %vhost, messages, reason = "kept_limit",
                    "dropped the oldest kept messages for their number, size or age, or to free \
                     space; `bellwether queue explain` says why the queue keeps messages"
                );
            }
        }
    }
}

/// A shard's removals that are not logged yet. It has at most one entry per reason for each queue
/// that removed messages within the last two intervals.
#[derive(Default)]
pub(crate) struct RemovalLog {
    unlogged: BTreeMap<(QueueId, Removal), (Arc<QueueDefinition>, u64)>,
    totals_at: Option<Instant>,
}

impl RemovalLog {
    /// Logs the totals, if they are due.
    pub fn tick(&mut self, now: Instant) {
        if self.totals_at.take_if(|at| *at <= now).is_some() {
            self.log_totals();
        }
        if !self.unlogged.is_empty() {
            self.totals_at.get_or_insert(now + TOTAL_INTERVAL);
        }
    }

    #[cfg(test)]
    pub fn unlogged(&self) -> Vec<(Removal, u64)> {
        self.unlogged.iter().map(|((_, why), (_, messages))| (*why, *messages)).collect()
    }

    pub fn record(&mut self, definition: &Arc<QueueDefinition>, why: Removal, messages: u64) {
        match self.unlogged.entry((definition.queue, why)) {
            Entry::Occupied(mut entry) => {
                *entry.get_mut() = (Arc::clone(definition), entry.get().1 + messages);
            }
            Entry::Vacant(entry) => {
                why.log(definition, messages);
                entry.insert((Arc::clone(definition), 0));
            }
        }
    }

    fn log_totals(&mut self) {
        self.unlogged.retain(|_, (_, messages)| *messages > 0);
        for ((_, why), (definition, messages)) in &mut self.unlogged {
            why.log(definition, std::mem::take(messages));
        }
    }
}

impl Drop for RemovalLog {
    fn drop(&mut self) {
        self.log_totals();
    }
}
