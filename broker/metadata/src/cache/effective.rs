//! A queue's effective definition: its stored definition and its policy go through the option
//! resolver, and the result comes back in the form that the shards use.

use bellwether_coordinator::records::{OperatorCap, QueueBehavior, QueueDefinition};
pub use bellwether_options::DEFAULT_EXPIRES_ARGUMENT;
use bellwether_options::{
    Declaration, OVERRIDDEN_PREFIX, PolicySettings, QueueType, Settings, key,
};
use bellwether_protocol::client::{
    Lifetime, Overflow, PolicyBatch, QueueLimits, QueueOptions, RetryDelays,
};
use bellwether_protocol::deduplication::Deduplication;
use bellwether_protocol::delayed_exchange::DELAY_QUEUE_PREFIX;
use bellwether_protocol::stream::interval_ms;
use bellwether_protocol::topic_log::is_topic_log;
use bellwether_protocol::unroutable::Unroutable;

use super::policy_target::Target;

/// The argument of a delay queue that holds [`Deduplication::generation`].
pub(crate) const GENERATION_ARGUMENT: &str = "x-bellwether-generation";

const OF_EARLIER_RELEASE: &str = "an earlier release declared the queue; to deduplicate, set a \
    policy, or delete the queue and declare it again";

const WHILE_STAGED: &str = "an import has not finished, and the queue has that import's policies; \
    if the import has stopped, run it again";

/// A queue's options in effect, without defaults.
pub(crate) struct Effective {
    pub settings: Settings,
    declaration: Declaration,
    backoff: Option<RetryDelays>,
    unroutable: Unroutable,
    pub byte_limit_counts_backlog: bool,
    pub operator_cap: Option<OperatorCap>,
}

impl Effective {
    pub(super) fn new(
        declared: &QueueDefinition,
        target: &Target<'_>,
        policy: &PolicySettings,
        operator_policy: &PolicySettings,
    ) -> Effective {
        let arguments = declared.amqp.as_ref().map(|amqp| &amqp.arguments);
        let mut declaration = Declaration::new(target.kind, &declared_options(declared), arguments);
        if !declared.reads_deduplication {
            declaration.settings.disable_deduplication(OF_EARLIER_RELEASE);
        }
        // An exchange's cache may have a size without a TTL.
        let mut settings = match is_delay_queue(declared) {
            true => declaration.under_policy(policy),
            false => declaration.in_effect(policy, operator_policy),
        };
        for one in declaration.overridden_keys(policy, &settings) {
            settings.ignore(format!("{OVERRIDDEN_PREFIX}{}", one.name), one.reason);
        }
        Effective {
            backoff: declaration.backoff(policy, &settings),
            unroutable: declaration.unroutable(&settings, target.skips_at_most_once),
            settings,
            declaration,
            byte_limit_counts_backlog: false,
            operator_cap: None,
        }
    }

    /// Turns off what drops stored messages. A TTL stays, because a message that arrived without
    /// one would never leave a wait queue. So do the limits of `policy` and `caps`, which were set
    /// apart from the import.
    pub fn suspend_drops(&mut self, policy: &PolicySettings, caps: &PolicySettings) {
        let bare = Declaration::new(self.declaration.kind, &QueueOptions::default(), None);
        let (lasting, settings) = (bare.in_effect(policy, caps).to_json(), &mut self.settings);
        let drops_head = self.declaration.kind == QueueType::Stream
            || settings.limits().overflow == Overflow::DropHead;
        settings.ignore(PolicyBatch::IGNORED_WHILE_STAGED, WHILE_STAGED);
        let lengths = [key::MAX_LENGTH, key::MAX_BYTES].into_iter().filter(|_| drops_head);
        for key in lengths.chain([key::MAX_AGE, key::EXPIRES]) {
            match lasting.get(key) {
                Some(value) => settings.set(key, value.clone()),
                None => settings.disable(key, "an import has not finished"),
            }
        }
        // The import may still be creating the route.
        self.unroutable = Unroutable::Wait;
    }

    /// The declared definition with these options and the defaults.
    pub fn definition(&self, declared: &QueueDefinition) -> QueueDefinition {
        let Effective { settings, declaration, .. } = self;
        let (limits, default) = (settings.limits(), declaration.default_delivery_limit(settings));
        QueueDefinition {
            limits: QueueLimits {
                delivery_limit: limits.delivery_limit.or(default),
                retries: self.backoff,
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
        let settings = &self.settings;
        let by_cause = settings.retry_delays().filter(|_| settings.has(key::RETRY_TYPE));
        let delay = |cause: &str| {
            let applies =
                settings.text(key::RETRY_TYPE).is_some_and(|it| it == "all" || it == cause);
            by_cause.filter(|_| applies).map_or(0, |it| it.first_ms.min(it.most_ms))
        };
        QueueBehavior {
            group_by: settings.text(key::GROUP_BY).and_then(|text| text.parse().ok()),
            is_delay_queue: is_delay_queue(declared),
            is_exchange_cache: is_delay_queue(declared) && settings.flag(key::DEDUPLICATION),
            deduplication: settings
                .deduplication()
                .map(|it| Deduplication { generation: generation(declared), ..it }),
            max_age_ms: settings.text(key::MAX_AGE).and_then(interval_ms),
            is_quorum: self.declaration.kind == QueueType::Quorum,
            ignores_priorities: settings.flag(key::IGNORE_PRIORITIES),
            forbids_requeue: settings.count(key::DELIVERY_LIMIT) == Some(0),
            unroutable: self.unroutable,
            dead_letters_refused: settings.has(key::DEAD_LETTER_EXCHANGE)
                && settings.text(key::OVERFLOW) == Some("reject-publish-dlx"),
            consumer_timeout_ms: settings.count(key::CONSUMER_TIMEOUT),
            failed_delay_ms: delay("failed"),
            delay_ms_max: by_cause.map_or(0, |it| it.most_ms),
            delay_factor_percent: by_cause.and(settings.percent(key::RETRY_FACTOR)),
            delay_jitter_percent: by_cause.map_or(0, |it| it.jitter_percent),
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
        further: definition.further.clone(),
        // The AMQP declaration states these.
        group_by: None,
        deduplication: None,
    }
}
