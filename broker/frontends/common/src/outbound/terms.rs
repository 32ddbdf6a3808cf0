//! How a publish is treated at a tenant's limits, and what waits for its outcome.

use std::sync::Arc;

use bellwether_cluster::relay::AwaitedPublish;
use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::delayed_exchange::may_have_delay;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::{Outbound, Route};

/// The messages of a batch have the same terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// Its publisher cannot be told of a refusal.
    pub waits: bool,
    /// It also holds deliveries.
    pub delays_acks: bool,
    /// The leader stores it although the virtual host has reached `max-bytes`.
    pub may_overshoot: bool,
    /// It is mandatory and may be delayed, so that it could lack a route long after its confirm.
    pub is_kept_without_route: bool,
}

impl Terms {
    /// The same terms for a message with these headers, which may be mandatory.
    #[must_use]
    pub fn with_mandatory(self, is_mandatory: bool, headers: Option<&[u8]>) -> Terms {
        Terms { is_kept_without_route: is_mandatory && headers.is_some_and(may_have_delay), ..self }
    }

    pub(super) fn add_to(
        self,
        cannot_wait: bool,
        sender: Option<Arc<Sender>>,
    ) -> Option<Arc<Sender>> {
        let sender =
            if self.is_kept_without_route { Some(Sender::mandatory(sender)) } else { sender };
        if !self.may_overshoot {
            return sender;
        }
        let mut sender = Sender::overshooting(sender);
        if self.delays_acks {
            Arc::make_mut(&mut sender).delays_acks = true;
        }
        if cannot_wait && self.waits {
            Arc::make_mut(&mut sender).cannot_wait = true;
        }
        Some(sender)
    }
}

impl Outbound {
    /// Sets the terms of the next messages.
    pub fn set_terms(&mut self, terms: Terms) {
        self.terms = terms;
    }

    /// Whether publishes wait at an operator's cap.
    pub fn is_capped(&self) -> bool {
        self.capped.is_some_and(|queue| self.lacks_space_in(queue))
    }

    /// Finishes `awaited` with the message that was just published on `route`.
    pub fn finish_with_last(&mut self, route: &Route, awaited: AwaitedPublish) {
        self.last_batch(route).awaited.push(awaited);
    }
}

/// Whether a refusal means that the publisher's jobs must be done again. A queue's own
/// `reject-publish` drops the message, and an invalid message would only fail again.
pub(super) fn voids_acks(refusal: &ErrorBody) -> bool {
    matches!(refusal.code, ErrorCode::QueueStopped | ErrorCode::LimitReached)
}
