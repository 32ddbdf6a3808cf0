//! Appends the records that requeue messages, or remove them at their delivery limit.

use bellwether_log::{Record, RemovalReason};
use bellwether_protocol::ids::Offset;

use crate::shard::context::ShardContext;
use crate::shard::log::ReplicatedLog;

/// The time from which the retry delay of messages requeued now counts. Rounded up, so that no
/// retry comes early.
pub(super) fn requeue_time_ms(log: &mut ReplicatedLog, ctx: &ShardContext) -> u64 {
    log.next_time(ctx).saturating_add(1)
}

/// Appends the state machine's records for settled or revoked messages. Returns the log end.
pub(super) fn append_outcomes(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    records: impl IntoIterator<Item = Record>,
) -> Offset {
    let mut end = ctx.logs.end(log.id());
    for record in records {
        let record = finalize_requeue(log, ctx, record);
        end = log.append(ctx, &record);
    }
    end
}

/// Turns a removal at the delivery limit into a plain requeue.
pub(super) fn without_removal(record: Record) -> Record {
    match record {
        Record::Remove { why: RemovalReason::Undeliverable, ranges }
        | Record::DeadLetter { why: RemovalReason::Undeliverable, ranges } => {
            Record::Requeue { ranges }
        }
        other => other,
    }
}

/// Returns the record to append in place of a requeue record from the state machine. It falls
/// back to a plain requeue on an isolated leader, whose consumers are detached through no fault of
/// the messages, and instead of a drop that a missed policy may have turned into a dead letter, or
/// lifted.
pub(crate) fn finalize_requeue(log: &ReplicatedLog, ctx: &ShardContext, record: Record) -> Record {
    match record {
        Record::Remove { why: RemovalReason::Undeliverable, ranges }
            if log.is_isolated(ctx) || ctx.limits_may_be_outdated() =>
        {
            Record::Requeue { ranges }
        }
        Record::DeadLetter { why: RemovalReason::Undeliverable, ranges }
            if log.is_isolated(ctx) =>
        {
            Record::Requeue { ranges }
        }
        other => other,
    }
}
