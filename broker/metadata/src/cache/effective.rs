//! A queue's effective definition: its stored definition and its policy go through the option
//! resolver, and the result comes back in the form that the shards use.

use bellwether_coordinator::records::{OperatorCap, QueueBehavior, QueueDefinition};
pub use bellwether_options::DEFAULT_EXPIRES_ARGUMENT;
use bellwether_options::{
    DEFAULT_RETRIES, OVERRIDDEN_PREFIX, PolicySettings, QueueType, RETRY_KEYS, Settings, cap,
    default_delivery_limit, key, overridden_keys, resolve,
};
use bellwether_protocol::client::{
    Lifetime, Overflow, PolicyBatch, QueueLimits, QueueOptions, RetryDelays,
};
use bellwether_protocol::deduplication::Deduplication;
use bellwether_protocol::delayed_exchange::DELAY_QUEUE_PREFIX;
use bellwether_protocol::stream::interval_ms;
use bellwether_protocol::topic_log::is_topic_log;

/// The argument of a delay queue that holds [`Deduplication::generation`].
pub(crate) const GENERATION_ARGUMENT: &str = "x-bellwether-generation";

const OF_EARLIER_RELEASE: &str = "an earlier release declared the queue; to deduplicate, set a \
    policy, or delete the queue and declare it again";

const WHILE_STAGED: &str = "an import has not finished, and the queue has that import's policies; \
    if the import has stopped, run it again";

/// A queue's options in effect, without defaults.
pub(crate) struct Effective {
    pub settings: Settings,
    kind: QueueType,
    /// The native retry delays, which have no key.
    retries: Option<RetryDelays>,
    pub byte_limit_counts_backlog: bool,
    pub operator_cap: Option<OperatorCap>,
    /// A policy that the queue otherwise ignores says `at-most-once`.
    pub drops_failures: bool,
    /// An import may still be creating the route of its dead letters.
    awaits_routes: bool,
}

impl Effective {
    /// `policy_retries` are the native retry delays of the policy.
    pub fn new(
        declared: &QueueDefinition,
        kind: QueueType,
        policy: &PolicySettings,
        policy_retries: Option<RetryDelays>,
        operator_policy: Option<&PolicySettings>,
    ) -> Effective {
        let options = declared_options(declared);
        let mut own = match &declared.amqp {
            Some(amqp) => Settings::of_declaration(&options, &amqp.arguments),
            None => Settings::of_options(&options),
        };
        if !declared.reads_deduplication {
            own.disable_deduplication(OF_EARLIER_RELEASE);
        }
        let mut settings = resolve(kind, &own, policy);
        let has_default_expiry = declared
            .amqp
            .as_ref()
            .is_some_and(|it| it.arguments.get(DEFAULT_EXPIRES_ARGUMENT).is_some());
        if has_default_expiry && let Some(expires_ms) = policy.settings.count(key::EXPIRES) {
            settings.set(key::EXPIRES, expires_ms);
        }
        if !is_delay_queue(declared) {
            settings.disable_incomplete_deduplication(kind);
        }
        if let Some(operator_policy) = operator_policy {
            cap(kind, &own, operator_policy, &mut settings);
        }
        if declared.limits.retries.is_some() {
            for key in RETRY_KEYS {
                settings.disable(key, "the queue was declared with retry delays");
            }
        }
        for one in overridden_keys(&options, &own, policy, &settings) {
            settings.ignore(format!("{OVERRIDDEN_PREFIX}{}", one.name), one.reason);
        }
        // A single active consumer needs ordered delivery, which delayed retries would break.
        let given = policy_retries.filter(|_| !declared.single_active_consumer);
        Effective {
            settings,
            kind,
            retries: declared.limits.retries.or(given),
            byte_limit_counts_backlog: false,
            operator_cap: None,
            drops_failures: false,
            awaits_routes: false,
        }
    }

    /// Turns off what drops stored messages. A TTL stays, because a message that arrived without
    /// one would never leave a wait queue.
    pub fn suspend_drops(&mut self) {
        let settings = &mut self.settings;
        let drops_head =
            self.kind == QueueType::Stream || settings.limits().overflow == Overflow::DropHead;
        settings.ignore(PolicyBatch::IGNORED_WHILE_STAGED, WHILE_STAGED);
        let lengths = [key::MAX_LENGTH, key::MAX_BYTES].into_iter().filter(|_| drops_head);
        for key in lengths.chain([key::MAX_AGE, key::EXPIRES]) {
            settings.disable(key, "an import has not finished");
        }
        self.awaits_routes = true;
    }

    /// The declared definition with these options and the defaults.
    pub fn definition(&self, declared: &QueueDefinition) -> QueueDefinition {
        let Effective { settings, kind, retries, .. } = self;
        let (limits, default) = (settings.limits(), default_delivery_limit(*kind, settings));
        QueueDefinition {
            limits: QueueLimits {
                delivery_limit: limits.delivery_limit.or(default),
                retries: *retries,
                ..limits
            },
            dead_letters: settings.dead_letters(),
            lifetime: Lifetime { expires_ms: settings.count(key::EXPIRES), ..declared.lifetime },
            default_delivery_limit: default.is_some(),
            behavior: self.behavior(declared),
            ..declared.clone()
        }
    }

    fn behavior(&self, declared: &QueueDefinition) -> QueueBehavior {
        let Effective { settings, kind, .. } = self;
        let has_exchange = settings.has(key::DEAD_LETTER_EXCHANGE);
        let factor_percent = settings.percent(key::RETRY_FACTOR);
        let defaults = factor_percent.map(|_| DEFAULT_RETRIES);
        let default_max = settings.count(key::RETRY_MIN).max(defaults.map(|it| it.most_ms));
        let delay_max = settings.count(key::RETRY_MAX).or(default_max);
        let jitter_percent = settings.percent(key::RETRY_JITTER).map(|percent| percent as u8);
        let delay = |cause: &str| {
            let applies =
                settings.text(key::RETRY_TYPE).is_some_and(|it| it == "all" || it == cause);
            settings.count(key::RETRY_MIN).min(delay_max).filter(|_| applies).unwrap_or(0)
        };
        QueueBehavior {
            group_by: settings.text(key::GROUP_BY).and_then(|text| text.parse().ok()),
            is_delay_queue: is_delay_queue(declared),
            is_exchange_cache: is_delay_queue(declared) && settings.flag(key::DEDUPLICATION),
            deduplication: settings
                .deduplication()
                .map(|it| Deduplication { generation: generation(declared), ..it }),
            max_age_ms: settings.text(key::MAX_AGE).and_then(interval_ms),
            is_quorum: *kind == QueueType::Quorum,
            ignores_priorities: settings.flag(key::IGNORE_PRIORITIES),
            forbids_requeue: settings.count(key::DELIVERY_LIMIT) == Some(0),
            drops_unroutable: has_exchange
                && !self.awaits_routes
                && *kind != QueueType::Native
                && settings.text(key::DEAD_LETTER_STRATEGY) != Some("at-least-once"),
            keeps_failures: has_exchange
                && *kind != QueueType::Native
                && !settings.has(key::DEAD_LETTER_STRATEGY)
                && !self.drops_failures,
            dead_letters_refused: has_exchange
                && settings.text(key::OVERFLOW) == Some("reject-publish-dlx"),
            consumer_timeout_ms: settings.count(key::CONSUMER_TIMEOUT),
            failed_delay_ms: delay("failed"),
            delay_ms_max: delay_max.unwrap_or(0),
            delay_factor_percent: factor_percent,
            delay_jitter_percent: jitter_percent
                .or(defaults.map(|it| it.jitter_percent))
                .unwrap_or(0),
            returned_delay_ms: delay("returned"),
            byte_limit_counts_backlog: self.byte_limit_counts_backlog,
            operator_cap: self.operator_cap,
            has_limited_host: false,
            replication: declared.behavior.replication,
        }
    }
}

/// Whether the broker keeps the queue for itself, so that policies leave it alone.
pub(crate) fn is_internal(declared: &QueueDefinition) -> bool {
    is_delay_queue(declared) || is_topic_log(declared.name.as_str())
}

/// Whether the queue holds the messages of a delayed exchange.
pub(crate) fn is_delay_queue(declared: &QueueDefinition) -> bool {
    declared.name.as_str().starts_with(DELAY_QUEUE_PREFIX)
        && super::exchange_types::is_delayed(declared.amqp.as_ref())
}

/// How many exchanges have used this delay queue for their keys before the current one.
pub(crate) fn generation(declared: &QueueDefinition) -> u64 {
    let stored = declared.amqp.as_ref().and_then(|amqp| amqp.arguments.get(GENERATION_ARGUMENT));
    stored.and_then(serde_json::Value::as_u64).unwrap_or(0)
}

/// The options that would declare this queue again.
pub fn declared_options(definition: &QueueDefinition) -> QueueOptions {
    let delivery_limit =
        definition.limits.delivery_limit.filter(|_| !definition.default_delivery_limit);
    QueueOptions {
        replicas: definition.replicas_wanted,
        min_isr: Some(definition.min_isr),
        strict: false,
        class: definition.class,
        single_active_consumer: definition.single_active_consumer,
        limits: QueueLimits { delivery_limit, ..definition.limits },
        dead_letters: definition.dead_letters.clone(),
        lifetime: definition.lifetime,
        // The AMQP declaration states these.
        group_by: None,
        deduplication: None,
    }
}
