//! Session caps on a publisher's broker. Under an operator's `reject-publish`, it asks the topic
//! log's leader to refuse the messages that meet a full MQTT session (guarantee G20).

use std::sync::{Arc, OnceLock, Weak};

use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{Offset, QueueId, Seq, SeqRange};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::shard::full_sessions::{Content, SessionPort};
use bellwether_shard::shard::input::{PublishOrigin, QueuePublish};

use super::Catalog;
use super::topic_logs::TopicSubscribers;

/// The messages of a batch that full sessions have refused. All its attempts share this value.
#[derive(Clone, Default)]
pub struct DroppedPositions(Arc<OnceLock<Vec<u64>>>);

/// Takes the report of refused messages, which precedes the outcome of a publish.
struct Reported {
    sent: std::ops::Range<u64>,
    dropped: DroppedPositions,
    publisher: Arc<dyn PublishOrigin>,
}

/// Whether a queue's answer says that it has stored a publish, but that a full MQTT session has not.
#[must_use]
pub fn is_dropped_copy(queue: QueueId, error: &ErrorBody) -> bool {
    is_topic_log_id(queue) && error.code == ErrorCode::Rerouted && error.outcome == Outcome::Unknown
}

impl DroppedPositions {
    /// Their ascending indexes. They are set before the outcome, unless no broker can tell.
    #[must_use]
    pub fn get(&self) -> Option<&[u64]> {
        self.0.get().map(Vec::as_slice)
    }

    /// Keeps the first report, because every attempt concerns the same stored messages.
    pub fn report(&self, positions: Vec<u64>) {
        self.0.get_or_init(|| positions);
    }
}

impl Catalog {
    /// Prepares the publish of a client that can be refused for its way to a leader.
    pub fn apply_session_cap(
        &self,
        publish: &mut QueuePublish,
        dropped: Option<&DroppedPositions>,
    ) {
        let is_for_subscribers = is_topic_log_id(publish.queue) && !publish.exchange.is_default();
        let has_cap = || self.operator_cap(publish.queue).is_some_and(|cap| cap.rejects);
        if !is_for_subscribers || !has_cap() {
            return;
        }
        let dropped = dropped.cloned().unwrap_or_default();
        let end = publish.first.0.saturating_add(publish.messages.count().into());
        let publisher = Arc::clone(&publish.origin);
        publish.origin = Arc::new(Reported { sent: publish.first.0..end, dropped, publisher });
        publish.sender = Some(Sender::refusable(publish.sender.take()));
    }

    fn subscribers(&self) -> Option<Arc<dyn TopicSubscribers>> {
        self.shared.topic_subscribers.get().and_then(Weak::upgrade)
    }
}

impl SessionPort for Catalog {
    fn decide(&self, log: QueueId, contents: &[Content], first: Offset) -> Option<Vec<bool>> {
        self.subscribers()?.decide(log, contents, first)
    }

    fn check_after_commit(&self, publish: &mut QueuePublish, is_resend: bool) {
        match self.subscribers() {
            Some(subscribers) => subscribers.check_after_commit(publish, is_resend),
            None => publish.origin = Arc::new(Unchecked(Arc::clone(&publish.origin))),
        }
    }
}

/// Has a publish sent again while this broker starts or stops, and so follows no topic log.
struct Unchecked(Arc<dyn PublishOrigin>);

impl PublishOrigin for Unchecked {
    fn outcomes(&self, mut outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        let text = "the broker has not loaded the MQTT sessions; send again with the same sequence \
                    number";
        for (_, result) in outcomes.iter_mut().filter(|(_, result)| result.is_ok()) {
            *result = Err(ErrorBody::unknown(ErrorCode::Unconfirmed, text));
        }
        self.0.outcomes(outcomes);
    }
}

impl PublishOrigin for Reported {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.publisher.outcomes(outcomes);
    }

    fn duplicates(&self, _token: u64, ranges: Vec<SeqRange>) {
        let is_refused = |seq: &u64| {
            let at = ranges.partition_point(|range| range.last < Seq(*seq));
            ranges.get(at).is_some_and(|range| range.first <= Seq(*seq))
        };
        let refused = self.sent.clone().filter(is_refused);
        self.dropped.report(refused.map(|seq| seq - self.sent.start).collect());
    }
}
