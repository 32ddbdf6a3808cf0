//! The options of deduplication by key, under the names that RabbitMQ's plug-in and LavinMQ use.

use bellwether_protocol::deduplication::{DeduplicateBy, Deduplication, KEY_HEADER};

use super::{BY_MESSAGE_ID, DEDUPLICATION_KEYS, Object, QueueType, Settings, Spec, key};

/// Whether an argument of this name is one of the [`DEDUPLICATION_KEYS`].
#[must_use]
pub fn is_deduplication_argument(name: &str) -> bool {
    Spec::of_argument(name).is_some_and(|spec| DEDUPLICATION_KEYS.contains(&spec.key))
}

/// Reads only the deduplication options among `arguments`.
///
/// # Errors
/// What is wrong with the first invalid one.
pub fn deduplication_arguments(arguments: &Object) -> Result<Settings, String> {
    let mut own = arguments.clone();
    own.retain(|name, _| is_deduplication_argument(name));
    let settings = Settings::of_arguments(&own);
    match settings.ignored.first() {
        Some(invalid) => Err(format!("invalid arg '{}': {}", invalid.name, invalid.reason)),
        None => Ok(settings),
    }
}

impl Settings {
    /// How these options recognize duplicates, if they do.
    #[must_use]
    pub fn deduplication(&self) -> Option<Deduplication> {
        let header = self.text(key::DEDUPLICATION_HEADER).unwrap_or(KEY_HEADER);
        self.flag(key::DEDUPLICATION).then(|| Deduplication {
            by: match self.text(key::DEDUPLICATE_BY) {
                Some(BY_MESSAGE_ID) => DeduplicateBy::MessageId,
                _ => DeduplicateBy::Header(header.to_owned()),
            },
            ttl_ms: self.count(key::CACHE_TTL),
            size: self.count(key::CACHE_SIZE),
            generation: 0,
        })
    }

    /// Disables every deduplication option.
    pub fn disable_deduplication(&mut self, reason: &str) {
        for key in DEDUPLICATION_KEYS {
            self.disable(key, reason);
        }
    }

    /// Disables a queue's deduplication options that depend on a missing one.
    pub fn disable_incomplete_deduplication(&mut self, kind: QueueType) {
        if !self.flag(key::DEDUPLICATION) {
            for key in DEDUPLICATION_KEYS.into_iter().filter(|it| *it != key::DEDUPLICATION) {
                self.disable(key, "message-deduplication is not enabled");
            }
        } else if !self.has(key::CACHE_TTL) && kind == QueueType::Stream {
            self.disable_deduplication("a stream needs cache-ttl");
        } else if !self.has(key::CACHE_TTL) {
            self.disable(key::CACHE_SIZE, "without cache-ttl, a key leaves with its message");
        }
        if self.text(key::DEDUPLICATE_BY) == Some(BY_MESSAGE_ID) {
            self.disable(key::DEDUPLICATION_HEADER, "the queue deduplicates by message id");
        }
    }
}
