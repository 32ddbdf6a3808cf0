//! Appends the records that requeue messages, or remove them at their delivery limit.

use bellwether_coordinator::records::{FEATURE_LEVEL_DEAD_LETTERS, FEATURE_LEVEL_PRIORITIES};
use bellwether_log::{Record, RemovalReason};
use bellwether_protocol::ids::Offset;
use bellwether_queue::merged;

use crate::shard::context::ShardContext;
use crate::shard::feature_level::{broker_below_feature_level, broker_without_limits};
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
/// back to a plain requeue if a live broker could not read the record. It also does so on an
/// isolated leader, whose consumers are detached through no fault of the messages, and instead of a
/// drop that a missed policy may have turned into a dead letter, or lifted.
pub(crate) fn finalize_requeue(log: &ReplicatedLog, ctx: &ShardContext, record: Record) -> Record {
    let why = RemovalReason::Undeliverable;
    let ranges = match record {
        Record::DelayedRequeue { runs }
            if broker_below_feature_level(ctx, FEATURE_LEVEL_PRIORITIES).is_some() =>
        {
            let ranges = runs.iter().map(|postponed| postponed.run);
            return Record::Requeue { ranges: merged(ranges.collect()) };
        }
        Record::Remove { why: RemovalReason::Undeliverable, ranges } => ranges,
        Record::DeadLetter { why, ranges } => {
            let blameless = why == RemovalReason::Undeliverable && log.is_isolated(ctx);
            return match blameless
                || broker_below_feature_level(ctx, FEATURE_LEVEL_DEAD_LETTERS).is_some()
            {
                true => Record::Requeue { ranges },
                false => Record::DeadLetter { why, ranges },
            };
        }
        other => return other,
    };
    if broker_without_limits(ctx).is_some() || log.is_isolated(ctx) || ctx.limits_may_be_outdated()
    {
        return Record::Requeue { ranges };
    }
    Record::Remove { why, ranges }
}
