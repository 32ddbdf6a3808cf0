//! Full sessions: how a topic log's leader learns of them, and how it reports them. Under an
//! operator's `reject-publish`, no confirmed message is dropped at a session's cap (guarantee G20).

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, QueueId, Seq, SeqRange};
pub use bellwether_topics::Content;

use crate::shard::input::QueuePublish;

/// The most ranges in one report, which must fit into a frame.
const RANGES_MAX: usize = 1_000;

/// The MQTT sessions, as this broker has read them from its topic logs.
pub trait SessionPort: Send + Sync {
    /// Whether each message is refused, because a matching session is full. The caller must append
    /// them all from the stream offset `first` on. `None` if this broker cannot tell now.
    fn decide(&self, log: QueueId, contents: &[Content], first: Offset) -> Option<Vec<bool>>;

    /// Makes the confirm of an undecided publish wait until this broker has read its messages.
    fn check_after_commit(&self, publish: &mut QueuePublish, is_resend: bool);
}

/// The messages of a publish, with the addresses that the topic log stores.
#[must_use]
pub fn contents_of(publish: &QueuePublish, escapes_sparkplug: bool) -> Vec<Content> {
    let addressed = |mut content: Content| {
        if escapes_sparkplug && let Some(address) = content.sparkplug_address() {
            content.address = Some(address.into());
        }
        content
    };
    let contents = Content::all_of(&publish.exchange, &publish.routing_key, &publish.messages);
    contents.map(addressed).collect()
}

/// The sequence numbers of the refused messages. The last range that fits covers all later ones.
#[must_use]
pub fn refused_ranges(first: Seq, is_refused: &[bool]) -> Vec<SeqRange> {
    let mut ranges: Vec<SeqRange> = Vec::new();
    for (index, _) in is_refused.iter().enumerate().filter(|(_, is_refused)| **is_refused) {
        let seq = Seq(first.0.saturating_add(index as u64));
        let is_at_limit = ranges.len() == RANGES_MAX;
        match ranges.last_mut() {
            Some(last) if is_at_limit || last.last.0 == seq.0 - 1 => last.last = seq,
            Some(_) | None => ranges.push(SeqRange { first: seq, last: seq }),
        }
    }
    ranges
}

/// The answer to a publish that is stored, but not for every matching session. Native clients would
/// resend after any other unknown outcome.
#[must_use]
pub fn refusal() -> ErrorBody {
    let text = "an MQTT session is at its operator policy's length limit, and may not get the \
                message; other subscribers have it. A retry must be a new publish, with a new \
                sequence number";
    ErrorBody::unknown(ErrorCode::Rerouted, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_bounded_and_covers_every_refused_message() {
        let range = |first, last| SeqRange { first: Seq(first), last: Seq(last) };
        let few = refused_ranges(Seq(5), &[true, true, false, true]);
        assert_eq!(few, [range(5, 6), range(8, 8)]);
        let alternating = Vec::from_iter((1..=4_000).map(|seq| seq % 2 == 0));
        let many = refused_ranges(Seq(1), &alternating);
        assert_eq!((many.len(), many[RANGES_MAX - 1]), (RANGES_MAX, range(2_000, 4_000)));
    }
}
