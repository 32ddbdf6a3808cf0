//! What becomes of a dead letter for which there is no target: the queue drops it, keeps it within
//! bounds, or lets it wait for as long as it takes.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::RemovalReason;
use bellwether_protocol::kept::KeptNote;
use bellwether_protocol::message::Message;
use bellwether_protocol::unroutable::Unroutable;
use bellwether_queue::KeptCause;

use crate::shard::dead_letter_port::DeadMessages;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fallback {
    Drop,
    Keep(KeptCause),
    Wait,
}

impl Fallback {
    /// Splits `dead` into runs with the same fallback.
    pub fn split(
        definition: &QueueDefinition,
        dead: DeadMessages,
    ) -> Vec<(Fallback, DeadMessages)> {
        // A step's message is never dropped, whatever the queue does with its dead letters (G31).
        if dead.step.is_some() {
            return vec![(Fallback::Wait, dead)];
        }
        let of_message = |message| Fallback::of(definition, dead.reason, &message);
        let fallbacks: Vec<_> = dead.messages.iter().map(of_message).collect();
        let mut rest = dead;
        let mut parts = Vec::new();
        for same in fallbacks.chunk_by(|one, next| one == next) {
            let messages = rest.messages.split_to(same.len() as u32);
            parts.push((same[0], DeadMessages { messages, ..rest.clone() }));
            rest.first = rest.first.plus(same.len() as u64);
        }
        parts
    }

    fn of(definition: &QueueDefinition, reason: RemovalReason, message: &Message) -> Fallback {
        let behavior = &definition.behavior;
        let has_note = |note| note_of(message) == Some(note);
        // A kept retry is stored as refused, which reads as this reason.
        if reason == RemovalReason::Dropped
            && let Some(KeptNote::Retry { key }) = note_of(message)
        {
            return Fallback::Keep(KeptCause::Retry { key });
        }
        if behavior.unroutable == Unroutable::Wait || !was_asked_for(definition, reason) {
            return Fallback::Wait;
        }
        match reason {
            _ if behavior.unroutable == Unroutable::Drop => Fallback::Drop,
            RemovalReason::Rejected => Fallback::Keep(KeptCause::Rejected),
            RemovalReason::Undeliverable => Fallback::Keep(KeptCause::DeliveryLimit),
            RemovalReason::Expired if behavior.is_delay_queue && has_note(KeptNote::Mandatory) => {
                Fallback::Keep(KeptCause::Delayed)
            }
            // A later subscriber must not get stale events.
            RemovalReason::Expired | RemovalReason::Dropped | RemovalReason::Moved => {
                Fallback::Drop
            }
            RemovalReason::Step => Fallback::Wait,
        }
    }
}

fn note_of(message: &Message) -> Option<KeptNote> {
    KeptNote::of(message.headers.as_ref()?)
}

/// Whether the declaration or the policy chose this reason for dead-lettering. The default
/// delivery limit is nobody's choice, so it must not destroy a message.
fn was_asked_for(definition: &QueueDefinition, why: RemovalReason) -> bool {
    let QueueDefinition { limits, default_delivery_limit, .. } = definition;
    let has_own_limit = limits.delivery_limit.is_some_and(|n| n > 0) && !default_delivery_limit;
    why != RemovalReason::Undeliverable || has_own_limit
}
