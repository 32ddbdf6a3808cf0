//! The publishes of a link's connection. They carry the ids that their source gave them (G19), and
//! wait in their lanes while a queue is full, so that they keep their order.

use std::sync::Arc;

use bellwether_protocol::deduplication::{Role, Sender};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_queue::LinkProducer;

use super::Outbound;

/// What identifies a link's message, or the first one of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    pub producer: LinkProducer,
    pub id: u64,
    /// The message may have been sent before.
    pub resent: bool,
}

impl Stamp {
    /// The stamp of the message that is `count` places later.
    pub fn plus(self, count: u64) -> Stamp {
        Stamp { id: self.id + count, ..self }
    }
}

/// Where a link's messages come from, which decides whether deduplicating queues screen them.
pub(super) struct LinkSource {
    /// What a queue is told that does not ask who publishes.
    sender: Arc<Sender>,
}

impl LinkSource {
    /// Completes what the route says about the publisher. A link knows neither a message's user nor
    /// whether it is a retry, so a queue that checks message ids must store it.
    pub fn sender(&self, of_route: Option<Arc<Sender>>) -> Option<Arc<Sender>> {
        Some(match of_route.filter(|_| self.sender.is_link_from_elsewhere) {
            Some(sender) => Arc::new(Sender {
                is_link_from_elsewhere: true,
                ..Sender::clone(&sender).retrying()
            }),
            None => Arc::clone(&self.sender),
        })
    }
}

impl Outbound {
    /// A shovel within one virtual host is a redrive, whose messages always arrive. Those of any
    /// other link are screened like a client's (G19).
    pub fn set_link_source(&mut self, is_redrive: bool) {
        // Like a delay queue, such a link passes messages on without saying whose they are.
        let role = if is_redrive { Role::Restore } else { Role::Delayed };
        let sender = Sender { role, is_link_from_elsewhere: !is_redrive, ..Sender::default() };
        self.link_source = Some(LinkSource { sender: Arc::new(sender) });
    }

    /// Makes this the connection of a link, which resends whatever was not confirmed.
    pub fn serve_link(&mut self) {
        self.link_refusal.get_or_insert_default();
    }

    pub fn serves_link(&self) -> bool {
        self.link_refusal.is_some()
    }

    /// Why a queue last had no space for a link's messages.
    pub fn link_refusal(&self) -> Option<&str> {
        self.link_refusal.as_deref()
    }
}

/// Whether an error is final for a link, where that differs from other clients. Notes a lack of
/// space in `refusal`.
pub(super) fn is_final_for_link(error: &ErrorBody, refusal: &mut String) -> Option<bool> {
    match error.code {
        ErrorCode::QueueFull | ErrorCode::DiskFull | ErrorCode::LimitReached => {
            refusal.clone_from(&error.message);
            Some(false)
        }
        ErrorCode::Stale => Some(true),
        _ => None,
    }
}
