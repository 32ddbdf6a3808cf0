//! The fence of a topic log: its leader refuses commands from before a loss of records.
//!
//! Commands name deliveries, wills and offsets by numbers that the log reuses after a loss. A late
//! acknowledgement would remove a newer message, and a late snapshot would replace newer records
//! (guarantees G20 and G24). A hub cannot recall what it has sent, so the leader must check.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_topics::{Basis, forced_epoch_of};

use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;
use crate::shard::log::ReplicatedLog;

pub(super) fn check(
    log: &ReplicatedLog,
    ctx: &ShardContext,
    publish: &QueuePublish,
) -> Result<(), ErrorBody> {
    if !publish.may_hold_topic_commands() {
        return Ok(());
    }
    let forced = log.replica().last_forced_epoch();
    let starts = ctx.logs.epochs(log.id()).starts();
    let is_lost = |basis: Basis| !holds(starts, basis, |at| log.machine().to_stream_offset(at));
    let mut rest = publish.messages.clone();
    while let Some((key, run)) = rest.split_by_key(&publish.routing_key) {
        if !key.as_str().is_empty() {
            continue;
        }
        for batch in run.iter() {
            if forced > Epoch(0) && forced_epoch_of(&batch.body) < Some(forced) {
                return Err(refusal("has had an unclean leader election"));
            }
            if batch.headers.as_ref().and_then(Basis::of).is_some_and(is_lost) {
                return Err(refusal("has lost records that this broker had applied"));
            }
        }
    }
    Ok(())
}

/// Whether a leader's log with these epoch `starts` has all the records of `basis`.
fn holds(
    starts: &[(Epoch, Offset)],
    basis: Basis,
    to_stream_offset: impl Fn(Offset) -> Offset,
) -> bool {
    let (earlier, later) = starts.split_at(starts.partition_point(|(it, _)| *it <= basis.epoch));
    // The basis is from this leader, or from a successor, in which case nothing commits here (G2).
    let Some((_, epoch_end)) = later.first() else { return true };
    let has_epoch = earlier.last().is_some_and(|(epoch, _)| *epoch == basis.epoch);
    has_epoch && basis.end <= to_stream_offset(*epoch_end)
}

/// The outcome is unknown, because an earlier attempt may be stored (G11).
fn refusal(what: &str) -> ErrorBody {
    ErrorBody::unknown(ErrorCode::NotAllowed, format!("the topic log {what}; connect again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basis_is_lost_only_if_its_epoch_is_missing_or_has_ended_earlier() {
        let starts = [(1, 0), (2, 10), (4, 30)].map(|(epoch, at)| (Epoch(epoch), Offset(at)));
        for (epoch, end, is_held) in [
            (1, 9, true),
            (1, 10, false),
            (2, 29, true),
            (3, 5, false),
            (4, 99, true),
            (5, 99, true),
        ] {
            let basis = Basis { epoch: Epoch(epoch), end: Offset(end) };
            assert_eq!(holds(&starts, basis, |at| Offset(at.0 - 1)), is_held, "{basis:?}");
        }
    }
}
