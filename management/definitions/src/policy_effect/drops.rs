//! The options with which a queue drops stored messages, from its declaration and the policies.

use bellwether_client::Overflow;
use bellwether_client::stats::QueueActivity;
use bellwether_options::{PolicySettings, QueueType, Settings, key};
use bellwether_protocol::stream::interval_ms;
use bellwether_protocol::unroutable::Unroutable;

use super::{DeclaredQueue, Rule, winner};

const UNLIMITED: u64 = u64::MAX;

/// A length limit that refuses publishes drops nothing, and so counts as none. Neither does a TTL
/// count, because stored messages keep the one that they have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropLimits {
    messages: u64,
    bytes: u64,
    age_ms: u64,
    unused_ms: u64,
    /// An operator's cap also bounds the messages that a queue keeps for lack of a route.
    kept_messages: u64,
    drops_kept_dead_letters: bool,
    /// The limits beyond which `reject-publish-dlx` passes arriving dead letters on.
    passes_on_messages: u64,
    passes_on_bytes: u64,
    pub(super) dead_letters: Option<DeadLetterRoute>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeadLetterRoute {
    pub exchange: String,
    /// `None` leaves each message its own.
    pub routing_key: Option<String>,
    /// Whether a message that overflowed stays pending if it matches no queue.
    pub waits_for_route: bool,
}

impl DropLimits {
    /// To preview a change of a declaration, pass the changed one with the same `rules`.
    #[must_use]
    pub fn of(queue: DeclaredQueue<'_>, rules: &[Rule]) -> DropLimits {
        let (kind, declaration) = (queue.kind(), queue.declaration());
        let none = PolicySettings::default();
        let [policy, operator_policy] =
            [false, true].map(|of_operator| winner(rules, of_operator, |rule| rule.matches(queue)));
        let caps = operator_policy.map_or(&none, |it| &it.settings);
        let settings = declaration.in_effect(policy.map_or(&none, |it| &it.settings), caps);

        // A classic queue takes this one key from a policy that it skips.
        let is_skipped_at_most_once = |rule: &Rule| {
            is_at_most_once(&rule.settings.settings)
                && rule.unsupported_key(queue).is_some()
                && policy.is_none_or(|applied| rule.rank() < applied.rank())
        };
        let limit = |key| settings.count(key).unwrap_or(UNLIMITED);
        let drops = kind == QueueType::Stream || settings.limits().overflow == Overflow::DropHead;
        let passes_on = settings.text(key::OVERFLOW) == Some("reject-publish-dlx")
            && settings.has(key::DEAD_LETTER_EXCHANGE);
        let route = |exchange: &str| DeadLetterRoute {
            exchange: exchange.to_owned(),
            routing_key: settings.text(key::DEAD_LETTER_KEY).map(str::to_owned),
            waits_for_route: declaration.unroutable(&settings, false) == Unroutable::Wait,
        };
        DropLimits {
            messages: if drops { limit(key::MAX_LENGTH) } else { UNLIMITED },
            bytes: if drops { limit(key::MAX_BYTES) } else { UNLIMITED },
            age_ms: settings.text(key::MAX_AGE).and_then(interval_ms).unwrap_or(UNLIMITED),
            unused_ms: limit(key::EXPIRES),
            kept_messages: caps.settings.count(key::MAX_LENGTH).unwrap_or(UNLIMITED),
            drops_kept_dead_letters: is_at_most_once(&settings)
                || (kind == QueueType::Classic && rules.iter().any(is_skipped_at_most_once)),
            passes_on_messages: if passes_on { limit(key::MAX_LENGTH) } else { UNLIMITED },
            passes_on_bytes: if passes_on { limit(key::MAX_BYTES) } else { UNLIMITED },
            dead_letters: settings.text(key::DEAD_LETTER_EXCHANGE).map(route),
        }
    }

    /// These limits while an import's policies are staged for the queue.
    pub(super) fn suspended(self) -> DropLimits {
        DropLimits {
            messages: UNLIMITED,
            bytes: UNLIMITED,
            age_ms: UNLIMITED,
            unused_ms: UNLIMITED,
            ..self
        }
    }

    /// Whether a change from `before` can destroy anything.
    pub(super) fn is_tighter_than(&self, before: &DropLimits) -> bool {
        self.is_below(before)
            || self.expires_before(before)
            || (self.releases_pending(before) && before.dead_letters.is_some())
            || self.kept_messages < before.kept_messages
            || (self.drops_kept_dead_letters && !before.drops_kept_dead_letters)
    }

    /// Whether a change from `before` can drop messages that are ready.
    pub(super) fn is_below(&self, before: &DropLimits) -> bool {
        self.messages < before.messages || self.bytes < before.bytes || self.age_ms < before.age_ms
    }

    /// Whether a change from `before` deletes an unused queue sooner.
    pub(super) fn expires_before(&self, before: &DropLimits) -> bool {
        self.unused_ms < before.unused_ms
    }

    /// Whether a change from `before` drops the pending dead letters that match no queue. They also
    /// stay pending in a queue that has lost its dead-letter exchange.
    pub(super) fn releases_pending(&self, before: &DropLimits) -> bool {
        before.dead_letters.as_ref().is_none_or(|route| route.waits_for_route)
            && self.dead_letters.as_ref().is_some_and(|route| !route.waits_for_route)
    }

    /// Whether [`DropLimits::excess`] depends on the messages' sizes.
    pub(super) fn is_over_bytes(&self, activity: &QueueActivity) -> bool {
        activity.bytes > self.bytes
    }

    /// The stored messages beyond these limits, if they have equal sizes and arrived steadily.
    pub(super) fn excess(&self, activity: &QueueActivity, now_ms: u64) -> u64 {
        let ready = activity.due();
        let by_bytes = share(activity.messages(), self.bytes, activity.bytes);
        let span_ms = activity.oldest_at_ms.map_or(0, |oldest| now_ms.saturating_sub(oldest));
        let by_age = share(ready, self.age_ms, span_ms);
        ready.saturating_sub(self.messages.min(by_bytes).min(by_age))
    }

    /// The kept messages that a change from `before` drops.
    pub(super) fn kept_excess(&self, before: &DropLimits, activity: &QueueActivity) -> u64 {
        let kept = activity.kept.unwrap_or_default();
        let mut left = kept.messages();
        if self.drops_kept_dead_letters && !before.drops_kept_dead_letters {
            left -= kept.rejected + kept.delivery_limit;
        }
        if self.kept_messages < before.kept_messages {
            left = left.min(self.kept_messages);
        }
        kept.messages() - left
    }

    /// Whether the queue drops nothing while it holds this much.
    pub(super) fn has_room_for(&self, messages: u64, bytes: u64) -> bool {
        messages <= self.messages.min(self.passes_on_messages)
            && bytes <= self.bytes.min(self.passes_on_bytes)
    }
}

/// `part / whole` of `count`, and at most all of it.
pub(super) fn share(count: u64, part: u64, whole: u64) -> u64 {
    match part >= whole {
        true => count,
        false => (u128::from(count) * u128::from(part) / u128::from(whole)) as u64,
    }
}

fn is_at_most_once(settings: &Settings) -> bool {
    settings.text(key::DEAD_LETTER_STRATEGY) == Some("at-most-once")
}
