//! The queue settings of a policy, and the queue types to which it applies.

use bellwether_protocol::client::{
    ApplyTo, Overflow, PolicyDetails, PolicyOptions, QueueLimits, RetryDelays,
};
use serde_json::{Map, Value, json};

use super::native::untyped_keys;
use super::{QueueType, RETRY_KEYS, Settings, Spec, UPSTREAM_KEYS, key};

/// The field of a policy's source that gives its deduplication keys their effect. Releases up to
/// 0.1.4 imported such keys and ignored them, and an upgrade must not start to drop messages.
pub const READS_DEDUPLICATION: &str = "reads_deduplication";

/// What a policy gives to queues. The default is no policy.
#[derive(Clone, Debug, Default)]
pub struct PolicySettings {
    pub settings: Settings,
    /// It was set with the native protocol, so it applies to every type of work queue.
    pub(super) is_native: bool,
    /// The options that its definition names, including those without effect.
    named: Vec<&'static Spec>,
}

impl PolicySettings {
    /// Reads a stored policy. Its original definition counts only if the stored options came from
    /// it, because a backup lets users edit the two separately.
    #[must_use]
    pub fn of(details: &PolicyDetails) -> PolicySettings {
        let stored = PolicyOptions { alternate: None, ..details.policy.options.clone() };
        let source = details.source.as_deref().and_then(|text| text.parse::<Value>().ok());
        let definition = source.as_ref().and_then(|source| source.get("definition")?.as_object());
        let read = |definition: &Map<String, Value>| {
            let mut policy = PolicySettings::of_definition(definition);
            if source.as_ref().is_none_or(|source| source[READS_DEDUPLICATION] != true) {
                let reason = "an earlier release set the policy; set it again to deduplicate";
                policy.settings.disable_deduplication(reason);
            }
            policy
        };
        // Nothing but the definition is stored for streams.
        if let (Some(ApplyTo::Streams), Some(definition)) = (details.apply_to, definition) {
            return read(definition);
        }
        let for_queues = details.apply_to != Some(ApplyTo::Exchanges);
        let original = definition.filter(|_| for_queues).map(read);
        original.filter(|original| original.stored_options() == stored).unwrap_or_else(|| {
            let mut settings =
                Settings::of_native(stored.limits, &stored.dead_letters, stored.expires_ms);
            let further = further_keys(details).unwrap_or_default();
            settings.values.extend(Settings::of_definition(&further).values);
            PolicySettings { settings, is_native: true, named: Vec::new() }
        })
    }

    /// Reads a definition in RabbitMQ's form.
    #[must_use]
    pub fn of_definition(definition: &Map<String, Value>) -> PolicySettings {
        let named = definition.keys().filter_map(|key| Spec::of_policy_key(key)).collect();
        let settings = Settings::of_definition(definition);
        PolicySettings { settings, is_native: false, named }
    }

    /// Whether the policy can apply to such a queue. A native one cannot apply to a stream, because
    /// a length limit that was meant for queues would cut the stream's retention.
    #[must_use]
    pub fn concerns(&self, kind: QueueType) -> bool {
        !self.is_native || kind != QueueType::Stream
    }

    /// A key that such a queue lacks in RabbitMQ, where the whole policy then skips the queue.
    #[must_use]
    pub fn foreign_key(&self, kind: QueueType) -> Option<&'static str> {
        // RabbitMQ has no backoff, which is for every type of work queue.
        let has_backoff = self.backoff().is_some() && kind != QueueType::Stream;
        let mut foreign = self.named.iter().filter(|spec| !spec.is_policy_key_of(kind));
        foreign.find(|spec| !(has_backoff && RETRY_KEYS.contains(&spec.key))).map(|spec| spec.key)
    }

    pub(super) fn backoff(&self) -> Option<RetryDelays> {
        self.settings.backoff()
    }

    /// The nearest valid native options. They are stored beside the definition, for native
    /// clients. This conversion is a stored format: see [`PolicySettings::of`].
    #[must_use]
    pub fn stored_options(&self) -> PolicyOptions {
        let dead_letters = Some(self.settings.dead_letters()).filter(|dead| {
            dead.exchange.as_ref().is_some_and(|to| !to.is_default() || dead.routing_key.is_some())
        });
        let exact = self.settings.limits();
        let positive = |limit: Option<u64>| limit.map(|limit| limit.max(1));
        let has_length = exact.max_length.is_some() || exact.max_bytes.is_some();
        let limits = QueueLimits {
            message_ttl_ms: positive(exact.message_ttl_ms),
            max_length: positive(exact.max_length),
            max_bytes: positive(exact.max_bytes),
            overflow: if has_length { exact.overflow } else { Overflow::default() },
            delivery_limit: exact.delivery_limit.filter(|n| *n > 0 || dead_letters.is_some()),
            ..exact
        };
        PolicyOptions {
            limits,
            dead_letters: dead_letters.unwrap_or_default(),
            expires_ms: self.settings.count(key::EXPIRES),
            alternate: None,
        }
    }
}

/// The keys that a native policy has besides its options, if it has any.
#[must_use]
pub fn further_keys(details: &PolicyDetails) -> Option<Map<String, Value>> {
    let source: Value = details.source.as_deref()?.parse().ok()?;
    Some(untyped(source[0].as_object()?))
}

/// Gives a native policy those keys of `definition` that its options cannot state.
pub fn set_further_keys(details: &mut PolicyDetails, definition: &Map<String, Value>) {
    let further = untyped(definition);
    // In an array, because 0.1.9 shows an object in place of the policy.
    details.source = (!further.is_empty()).then(|| json!([further]).to_string());
}

fn untyped(definition: &Map<String, Value>) -> Map<String, Value> {
    let entries = untyped_keys().filter_map(|key| definition.get_key_value(key));
    entries.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// The key with which a policy chooses federation upstreams, and its value.
#[must_use]
pub fn upstream_choice(details: &PolicyDetails) -> Option<(&'static str, String)> {
    let source: Value = details.source.as_deref()?.parse().ok()?;
    let choice = |key| Some((key, source["definition"][key].as_str()?.to_owned()));
    UPSTREAM_KEYS.into_iter().find_map(choice)
}

impl QueueType {
    /// The type of a queue that RabbitMQ would call `type_name`.
    #[must_use]
    pub fn of_queue(is_stream: bool, is_declared_over_amqp: bool, type_name: &str) -> QueueType {
        match (is_declared_over_amqp, type_name) {
            _ if is_stream => QueueType::Stream,
            (false, _) => QueueType::Native,
            (true, "quorum") => QueueType::Quorum,
            (true, _) => QueueType::Classic,
        }
    }

    /// Whether a policy's `apply-to` covers such a queue.
    #[must_use]
    pub fn is_among(self, type_name: &str, apply_to: ApplyTo) -> bool {
        match apply_to {
            ApplyTo::All | ApplyTo::Queues => true,
            ApplyTo::ClassicQueues => type_name == "classic",
            ApplyTo::QuorumQueues => type_name == "quorum",
            ApplyTo::Streams => self == QueueType::Stream,
            _ => false,
        }
    }
}
