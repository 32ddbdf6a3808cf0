//! Applies the recovery rule to the logs that a salvage has found.

use bellwether_coordinator::records::QueueState;
use bellwether_coordinator::recovery::{Answer, Evidence, ReportedLog, judge};
use bellwether_protocol::ids::{BrokerId, Epoch, Member, Offset, StoreId};

use super::source::Source;

/// The brokers whose logs are in use, but lack committed records. Such a replica is not whole even
/// if it is in the ISR, and its end is not the queue's (guarantee G21).
pub(super) fn short_brokers(state: &QueueState, sources: &[Source]) -> Vec<BrokerId> {
    let answer = |broker: BrokerId| {
        let source = sources.iter().find(|source| source.broker() == broker);
        source.map_or(Answer::Silent, |source| Answer::Log(reported(source)))
    };
    let verdict = judge(&Evidence::new(state, answer));
    let in_use = sources.iter().filter_map(|source| source.head().member_in_use(source.broker()));
    in_use.filter(|member| verdict.is_short(*member)).map(|member| member.broker).collect()
}

fn reported(source: &Source) -> ReportedLog {
    let head = source.head();
    let in_use = head.member_in_use(source.broker());
    // A discarded log is no member's.
    let nobody = Member { broker: source.broker(), store: StoreId(uuid::Uuid::nil()) };
    let point = |(epoch, _, end): &(u64, u64, u64)| (Epoch(*epoch), Offset(*end));
    let counts =
        |(_, first, end): &&(u64, u64, u64)| end - first > 1 || *end <= head.high_watermark;
    let last = head.epochs.last().map(point).unwrap_or_default();
    let rank = head.epochs.iter().rfind(counts).map(point).unwrap_or_default();
    // The rank of the committed part leaves out final epoch starts.
    let is_committed =
        |(_, first, end): &&(u64, u64, u64)| first + 1 < head.high_watermark.min(*end);
    let (epoch, end) = head.epochs.iter().rfind(is_committed).map(point).unwrap_or_default();
    ReportedLog {
        committed: (epoch, end.min(Offset(head.high_watermark))),
        is_corrupt: in_use.is_none(),
        ..ReportedLog::new(in_use.unwrap_or(nobody), last, rank)
    }
}
