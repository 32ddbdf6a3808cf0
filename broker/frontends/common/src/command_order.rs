//! The order between a broker's topic log commands and its clients' messages. Commands have their
//! own producer, so that they can overtake messages that wait for disk space. They wait for any
//! other earlier message, so a subscription or a will follows what its client has published.

use bellwether_cluster::dead_letter::Refused;
use bellwether_cluster::metadata::DroppedPositions;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::MessageBlock;
use bellwether_shard::publish::{Dispatch, Leadership};

use super::leaders::Ports;
use super::outbound::{Leaders, Outbound, Route};

/// The ports for commands. They send none before the earlier of `messages`.
pub(super) struct AfterMessages<'a> {
    pub ports: &'a Ports<'a>,
    pub messages: &'a Outbound,
}

impl Leaders for AfterMessages<'_> {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.ports.leader(queue)
    }

    fn stopped_error(&self, queue: QueueId) -> ErrorBody {
        self.ports.stopped_error(queue)
    }

    fn rejects_overflow(&self, queue: QueueId) -> bool {
        self.ports.rejects_overflow(queue)
    }

    fn dead_letters(&self, queue: QueueId, route: &Route, messages: &MessageBlock) -> Vec<Refused> {
        self.ports.dead_letters(queue, route, messages)
    }

    fn send(&self, attempt: Dispatch, dropped: Option<&DroppedPositions>) -> bool {
        let unsent_since = self.messages.unsent_since(attempt.queue);
        let is_next = unsent_since.is_none_or(|since| since > attempt.created_at);
        (is_next || self.messages.lacks_space_in(attempt.queue))
            && self.ports.send(attempt, dropped)
    }
}
