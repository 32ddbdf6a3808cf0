//! The options with which a queue drops messages, under a given set of policies.

use bellwether_amqp::options::{
    DEDUPLICATION_KEYS, PolicySettings, QueueType, Settings, cap, key, resolve,
};
use bellwether_client::Overflow;
use bellwether_client::stats::{QueueActivity, QueueStats};
use bellwether_protocol::stream::interval_ms;
use serde_json::Value;

use super::rule::type_of;
use super::{Rule, winner};

const UNLIMITED: u64 = u64::MAX;

/// A length limit that refuses publishes drops nothing, and so counts as none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropLimits {
    messages: u64,
    bytes: u64,
    age_ms: u64,
    ttl_ms: u64,
    deliveries: u64,
    unused_ms: u64,
    /// Its options, if the queue deduplicates.
    deduplication: Option<[Option<Value>; DEDUPLICATION_KEYS.len()]>,
    pub has_dead_letter_exchange: bool,
    /// That exchange, and the routing key.
    dead_letter_route: [Option<String>; 2],
    /// Whether a dead letter without a route waits for one.
    is_at_least_once: bool,
}

impl DropLimits {
    #[must_use]
    pub fn of(queue: &QueueStats, rules: &[Rule]) -> DropLimits {
        let kind = type_of(queue);
        let arguments = queue.amqp.as_ref().and_then(|it| serde_json::from_str(&it.arguments).ok());
        let declared = match &arguments {
            Some(arguments) => Settings::of_declaration(&queue.declared, arguments),
            None => Settings::of_options(&queue.declared),
        };
        let none = PolicySettings::default();
        let [policy, operator_policy] = [false, true].map(|of_operator| {
            winner(rules, of_operator, |rule| rule.matches(queue)).map_or(&none, |it| &it.settings)
        });
        let mut settings = resolve(kind, &declared, policy);
        cap(kind, &declared, operator_policy, &mut settings);

        let limit = |key| settings.count(key).unwrap_or(UNLIMITED);
        let drops = kind == QueueType::Stream || settings.limits().overflow == Overflow::DropHead;
        let deduplicates = settings.flag(key::DEDUPLICATION) || settings.has(key::DEDUPLICATE_BY);
        DropLimits {
            messages: if drops { limit(key::MAX_LENGTH) } else { UNLIMITED },
            bytes: if drops { limit(key::MAX_BYTES) } else { UNLIMITED },
            age_ms: settings.text(key::MAX_AGE).and_then(interval_ms).unwrap_or(UNLIMITED),
            ttl_ms: limit(key::MESSAGE_TTL),
            deliveries: limit(key::DELIVERY_LIMIT),
            unused_ms: limit(key::EXPIRES),
            deduplication: deduplicates.then(|| {
                let mut options = settings.to_json();
                DEDUPLICATION_KEYS.map(|key| options.remove(key))
            }),
            has_dead_letter_exchange: settings.has(key::DEAD_LETTER_EXCHANGE),
            dead_letter_route: [key::DEAD_LETTER_EXCHANGE, key::DEAD_LETTER_KEY]
                .map(|key| settings.text(key).map(str::to_owned)),
            is_at_least_once: settings.text(key::DEAD_LETTER_STRATEGY) == Some("at-least-once"),
        }
    }

    /// Whether a change from `before` can drop messages that are already stored.
    #[must_use]
    pub fn is_below(&self, before: &DropLimits) -> bool {
        self.messages < before.messages || self.bytes < before.bytes || self.age_ms < before.age_ms
    }

    pub(super) fn discards_overflow(&self) -> bool {
        !self.has_dead_letter_exchange && self.messages.min(self.bytes) < UNLIMITED
    }

    /// Whether [`DropLimits::excess`] depends on the messages' sizes.
    #[must_use]
    pub fn is_over_bytes(&self, activity: &QueueActivity) -> bool {
        activity.bytes > self.bytes
    }

    /// Whether a change from `before` deletes an unused queue sooner.
    #[must_use]
    pub fn expires_before(&self, before: &DropLimits) -> bool {
        self.unused_ms < before.unused_ms
    }

    /// The stored messages beyond these limits, if they have equal sizes and arrived steadily.
    #[must_use]
    pub fn excess(&self, activity: &QueueActivity, now_ms: u64) -> u64 {
        let share = |count: u64, allowed: u64, of: u64| match allowed >= of {
            true => count,
            false => (u128::from(count) * u128::from(allowed) / u128::from(of)) as u64,
        };
        let ready = activity.ready.saturating_sub(activity.delayed);
        let by_bytes = share(activity.ready + activity.unacked, self.bytes, activity.bytes);
        let span_ms = activity.oldest_at_ms.map_or(0, |oldest| now_ms.saturating_sub(oldest));
        let by_age = share(ready, self.age_ms, span_ms);
        ready.saturating_sub(self.messages.min(by_bytes).min(by_age))
    }

    /// Whether these limits drop only what `old` or `new` would drop too.
    pub(super) fn is_between(&self, old: &DropLimits, new: &DropLimits) -> bool {
        let has_known_route = self.has_dead_letter_exchange
            && [old, new].iter().any(|side| side.dead_letter_route == self.dead_letter_route);
        let keeps_dead_letters = |side: &DropLimits| {
            let is_as_safe = has_known_route && (self.is_at_least_once || !side.is_at_least_once);
            is_as_safe || !side.has_dead_letter_exchange
        };
        let is_covered = |(at, limit): (usize, u64)| {
            let covers = |side: &DropLimits| limit >= side.all()[at] && keeps_dead_letters(side);
            covers(old) || covers(new)
        };
        self.all().into_iter().enumerate().all(is_covered)
            && [&None, &old.deduplication, &new.deduplication].contains(&&self.deduplication)
    }

    /// Whether a change from `before` makes more dead letters, or sends them on another route.
    pub(super) fn adds_dead_letters(&self, before: &DropLimits) -> bool {
        let is_rerouted = self.dead_letter_route != before.dead_letter_route
            || self.is_at_least_once != before.is_at_least_once;
        self.has_dead_letter_exchange && (is_rerouted || self.is_stricter_than(before))
    }

    pub(super) fn is_stricter_than(&self, other: &DropLimits) -> bool {
        self.all().into_iter().zip(other.all()).any(|(own, others)| own < others)
    }

    fn all(&self) -> [u64; 6] {
        [self.messages, self.bytes, self.age_ms, self.ttl_ms, self.deliveries, self.unused_ms]
    }
}
