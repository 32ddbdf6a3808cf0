//! Conversions between [`Settings`] and the native option types, which are also the stored form.
//!
//! The native types lack some options and values. Those come from the stored arguments.

use bellwether_protocol::client::{DeadLetters, Overflow, QueueLimits, QueueOptions};
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::{Home, Object, RETRY_KEYS, SPECS, Settings, Spec, key};

/// The delivery limit of a quorum or native queue that has a dead-letter exchange and sets none. A
/// poison message is then kept as a dead letter instead of crashing consumers forever.
pub const DEFAULT_DELIVERY_LIMIT: u32 = 20;

/// The options that the native types lack, so that only an argument or a policy key states them.
pub(super) fn untyped_keys() -> impl Iterator<Item = &'static str> {
    SPECS.iter().filter(|spec| spec.home != Home::Field).map(|spec| spec.key)
}

impl Settings {
    pub(super) fn of_native(
        limits: QueueLimits,
        dead_letters: &DeadLetters,
        expires_ms: Option<u64>,
    ) -> Settings {
        let DeadLetters { exchange, routing_key } = dead_letters;
        let overflow = Some(limits.overflow).filter(|overflow| *overflow != Overflow::default());
        let delivery_limit = limits.delivery_limit.map(|n| if n == 0 { -1 } else { i64::from(n) });
        let mut settings = Settings::default();
        settings.set(key::MESSAGE_TTL, limits.message_ttl_ms);
        settings.set(key::EXPIRES, expires_ms);
        settings.set(key::MAX_LENGTH, limits.max_length);
        settings.set(key::MAX_BYTES, limits.max_bytes);
        settings.set(key::OVERFLOW, overflow.map(Overflow::name));
        settings.set(key::MAX_PRIORITY, limits.max_priority);
        settings.set(key::DELIVERY_LIMIT, delivery_limit);
        settings.set(key::DEAD_LETTER_EXCHANGE, exchange.as_ref().map(ExchangeName::as_str));
        settings.set(key::DEAD_LETTER_KEY, routing_key.as_ref().map(RoutingKey::as_str));
        settings.set_backoff(limits.retries);
        settings
    }

    /// The settings of a native declaration.
    #[must_use]
    pub fn of_options(options: &QueueOptions) -> Settings {
        let QueueOptions { limits, dead_letters, lifetime, .. } = options;
        let mut settings = Settings::of_native(*limits, dead_letters, lifetime.expires_ms);
        settings.set(key::SINGLE_ACTIVE_CONSUMER, options.single_active_consumer.then_some(true));
        let further = Settings::read(&further_object(&options.further), Spec::of_key);
        settings.values.extend(further.values);
        Settings { ignored: further.ignored, ..settings }
    }

    /// The settings of a queue that is stored with `options`, and with `arguments` unless it is
    /// native. Where the two disagree the options win, because a request may state them separately.
    #[must_use]
    pub fn of_declaration(options: &QueueOptions, arguments: Option<&Object>) -> Settings {
        let mut settings = Settings::of_options(options);
        let Some(sent) = arguments.map(Settings::of_arguments) else { return settings };
        let stored = sent.stored_limits();
        let agrees = [
            (key::OVERFLOW, stored.overflow == options.limits.overflow),
            (key::DELIVERY_LIMIT, stored.delivery_limit == options.limits.delivery_limit),
        ];
        let exact = agrees.into_iter().filter_map(|(key, agrees)| agrees.then_some(key));
        let is_stated = |key: &&str| options.limits.retries.is_some() && RETRY_KEYS.contains(key);
        for key in exact.chain(untyped_keys().filter(|key| !is_stated(key))) {
            settings.set(key, sent.values.get(key).cloned());
        }
        Settings { ignored: sent.ignored, ..settings }
    }

    /// Removes a delivery limit that a declaration without one would also store.
    #[must_use]
    pub fn without_implied_delivery_limit(mut self) -> Settings {
        let implied = self.has(key::DEAD_LETTER_EXCHANGE).then_some(DEFAULT_DELIVERY_LIMIT.into());
        if self.count(key::DELIVERY_LIMIT) == implied {
            self.values.remove(key::DELIVERY_LIMIT);
        }
        self
    }

    /// The nearest native limits. There a delivery limit of 0 means unlimited, so "never requeue"
    /// becomes 1.
    #[must_use]
    pub fn limits(&self) -> QueueLimits {
        let is_unlimited = self.has(key::DELIVERY_LIMIT) && self.has(key::DEAD_LETTER_EXCHANGE);
        let limit = self.count(key::DELIVERY_LIMIT).map(|limit| limit.max(1) as u32);
        QueueLimits {
            message_ttl_ms: self.count(key::MESSAGE_TTL),
            delivery_limit: limit.or(is_unlimited.then_some(0)),
            max_length: self.count(key::MAX_LENGTH),
            max_bytes: self.count(key::MAX_BYTES),
            overflow: match self.text(key::OVERFLOW) {
                None | Some("drop-head") => Overflow::DropHead,
                Some(_) => Overflow::RejectPublish,
            },
            max_priority: self.count(key::MAX_PRIORITY).filter(|max| *max > 0).map(|max| max as u8),
            retries: None,
        }
    }

    /// The limits that a declaration stores, and that a redeclare compares. Every queue type stores
    /// the default delivery limit, whether or not it applies.
    #[must_use]
    pub fn stored_limits(&self) -> QueueLimits {
        let limits = self.limits();
        let default = self.has(key::DEAD_LETTER_EXCHANGE).then_some(DEFAULT_DELIVERY_LIMIT);
        QueueLimits { delivery_limit: limits.delivery_limit.or(default), ..limits }
    }

    #[must_use]
    pub fn dead_letters(&self) -> DeadLetters {
        // Both were checked when they were set.
        DeadLetters {
            exchange: self.text(key::DEAD_LETTER_EXCHANGE).and_then(|name| name.parse().ok()),
            routing_key: self.text(key::DEAD_LETTER_KEY).and_then(|key| key.parse().ok()),
        }
    }
}

pub(super) fn further_object(further: &[(String, String)]) -> Object {
    further.iter().map(|(key, value)| (key.clone(), value.as_str().into())).collect()
}
