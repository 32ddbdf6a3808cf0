//! Which policies and operator policies can apply to a queue, whatever their patterns.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_options::{Ignored, PolicySettings, QueueType, key};
use bellwether_protocol::client::ApplyTo;
use bellwether_shard::names::QueueKind;

use super::effective::is_internal;

/// A queue for which policies are being chosen.
pub(super) struct Target<'a> {
    pub kind: QueueType,
    /// The policies that match the queue, but have a key that its type lacks.
    pub skipped: Vec<Ignored>,
    /// One of those says `at-most-once`. RabbitMQ's classic queues lack the key because they always
    /// behave so, and a skipped policy must still be able to ask for that.
    pub skips_at_most_once: bool,
    type_name: &'a str,
    is_internal: bool,
}

impl<'a> Target<'a> {
    /// `type_name` is the queue's type in RabbitMQ's terms.
    pub fn new(declared: &QueueDefinition, type_name: &'a str) -> Target<'a> {
        let is_stream = QueueKind::of(declared.queue).is_stream();
        let kind = QueueType::of_queue(is_stream, declared.amqp.is_some(), type_name);
        Target {
            kind,
            skipped: Vec::new(),
            skips_at_most_once: false,
            type_name,
            is_internal: is_internal(declared),
        }
    }

    pub fn is_among(&self, apply_to: ApplyTo) -> bool {
        // A catch-all TTL or length limit would lose the messages of a delayed exchange, and
        // retention would remove sessions and retained messages.
        !self.is_internal && self.kind.is_among(self.type_name, apply_to)
    }

    /// Like [`Target::is_among`], for the broker's own queues. An operator's caps reach them only
    /// as refusals.
    pub fn is_internal_among(&self, apply_to: ApplyTo) -> bool {
        self.is_internal && self.kind.is_among(self.type_name, apply_to)
    }

    /// Whether a matching policy applies. `what` and `name` identify it if it is skipped.
    pub fn accepts(&mut self, what: &str, name: &str, settings: &PolicySettings) -> bool {
        let Some(foreign) = settings.foreign_key(self.kind) else {
            return settings.concerns(self.kind);
        };
        let mut reason = format!("it sets {foreign}, which {} queues lack", self.type_name);
        let strategy = settings.settings.text(key::DEAD_LETTER_STRATEGY);
        if self.kind == QueueType::Classic && strategy == Some("at-most-once") {
            self.skips_at_most_once = true;
            reason.push_str("; only its at-most-once counts");
        }
        self.skipped.push(Ignored { name: format!("{what} {name}"), reason });
        false
    }
}
