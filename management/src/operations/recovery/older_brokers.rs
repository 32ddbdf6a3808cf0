//! Guesses the evidence of brokers before 0.1.6, which report only a replica's status.

use bellwether_client::admin::{Epoch, Offset, QueueCondition, ReplicaDetail, ReplicaRole};
use bellwether_coordinator::records::Committed;
use bellwether_coordinator::recovery::{Evidence, ReportedLog};

/// Part of the status of a replica that waits because it is short.
const LACKS_COMMITTED_RECORDS: &str = "it lacks committed records";

/// The part of the evidence that `condition` shows, without any answer.
pub(super) fn evidence(condition: &QueueCondition) -> Evidence<'_> {
    let committed = condition.committed.map(|note| Committed {
        end: note.end,
        enqueued: note.enqueued,
        settled: note.settled,
        at_ms: note.at_ms,
        term: note.term,
        content: None,
    });
    Evidence {
        isr: &condition.isr,
        committed,
        // A complete replica elects itself at once, so no operator has to judge it.
        shutdown: None,
        forced_epoch: condition.taint.as_ref().map_or(Epoch(0), |taint| taint.epoch),
        answers: Vec::new(),
    }
}

pub(super) fn reported(copy: &ReplicaDetail) -> ReportedLog {
    let epoch = copy.last_epoch.unwrap_or_default();
    let start = copy.epoch_start.unwrap_or_default();
    let last = (epoch, copy.log_end);
    // The status names only the last epoch. The one before it is at most one lower.
    let has_only_start = copy.log_end == start.plus(1) && copy.high_watermark <= start;
    let rank = if has_only_start { (Epoch(epoch.0.saturating_sub(1)), start) } else { last };
    let mut log = ReportedLog::at(copy.member, last, rank);
    if copy.epoch_start.is_some() && copy.high_watermark > start.plus(1) {
        log.committed = (epoch, copy.high_watermark);
    }
    // The count of an uncounted log ends at its applied offset.
    if !copy.counted || copy.high_watermark == copy.log_end {
        log.committed_messages = copy.enqueued;
    }
    // The status does not name the sender, so the records of every epoch count toward it.
    let heard = if copy.is_unverified() { copy.heard_committed } else { Offset(0) };
    log.heard_committed = (Epoch(u64::MAX), heard);
    log.is_verified = !copy.is_unverified();
    log.is_corrupt = copy.is_damaged() || copy.role == ReplicaRole::Fetches;
    log
}

/// Whether an ISR member is about to campaign. It has evidence that its status omits, so it may
/// wait although it `is_compared` by the guesses (G21).
pub(super) fn campaigns(copy: &ReplicaDetail, is_compared: bool) -> bool {
    let is_short = copy.why.as_deref().is_some_and(|why| why.contains(LACKS_COMMITTED_RECORDS));
    !copy.is_unverified() || is_compared && !is_short
}
