//! Publisher confirms: collects a producer's confirmed sequence numbers as ranges and sends them in
//! one frame.

use bellwether_protocol::client::BrokerFrame;
use bellwether_protocol::ids::{ProducerHandle, SeqRange};

/// Adds a range, merging it with the last one if they are adjacent.
pub(super) fn add_range(confirmed: &mut Vec<SeqRange>, range: SeqRange) {
    match confirmed.last_mut() {
        Some(last) if last.last.0.checked_add(1) == Some(range.first.0) => last.last = range.last,
        _ => confirmed.push(range),
    }
}

/// Pushes one `Confirmed` frame with sorted, disjoint ranges, unless `confirmed` is empty.
pub(super) fn push_frame(
    producer: ProducerHandle,
    mut confirmed: Vec<SeqRange>,
    out: &mut Vec<BrokerFrame>,
) {
    if confirmed.is_empty() {
        return;
    }
    confirmed.sort_unstable();
    let mut ranges: Vec<SeqRange> = Vec::with_capacity(confirmed.len());
    for range in confirmed {
        match ranges.last_mut() {
            // A sequence number that was sent twice may be confirmed twice.
            Some(last) if range.first.0 <= last.last.0.saturating_add(1) => {
                last.last = last.last.max(range.last)
            }
            _ => ranges.push(range),
        }
    }
    out.push(BrokerFrame::Confirmed { producer, ranges });
}
