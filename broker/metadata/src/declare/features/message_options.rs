//! Message options that older brokers do not support: TTLs and schedules. The first message with
//! one raises the cluster format, so that no such broker can join.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_coordinator::records::{FEATURE_LEVEL_LIMITS, FEATURE_LEVEL_SCHEDULES};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::MessageBlock;
use tokio::time::Instant;

use super::FeatureGates;

/// A message option that needs a feature level. A later one includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageOption {
    Ttl,
    Schedule,
}

impl MessageOption {
    /// Its feature level, and its name in error messages.
    fn feature(self) -> (u32, &'static str) {
        match self {
            MessageOption::Ttl => (FEATURE_LEVEL_LIMITS, "per-message TTLs"),
            MessageOption::Schedule => (FEATURE_LEVEL_SCHEDULES, "scheduled messages"),
        }
    }
}

impl FeatureGates {
    /// Checks that every current and future broker supports the options in `messages`.
    ///
    /// # Errors
    /// `NotAllowed` if a live broker is too old. `CoordinatorUnavailable`: see
    /// [`FeatureGates::option_to_enable`].
    pub fn check_message_options(&self, messages: &MessageBlock) -> Result<(), ErrorBody> {
        let Some(option) = self.disabled_option(messages) else { return Ok(()) };
        let (level, what) = option.feature();
        self.catalog.check_live_feature_level(level, what)?;
        let text = format!(
            "the first use of {what} needs the coordinator, to keep older brokers from joining, \
             and the coordinator cannot be reached: try again"
        );
        Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text))
    }

    /// The option to pass to [`FeatureGates::enable_option`] first, because these are the first
    /// messages with it that this broker has seen.
    #[must_use]
    pub fn option_to_enable(&self, messages: &MessageBlock) -> Option<MessageOption> {
        self.disabled_option(messages).filter(|option| {
            let (level, what) = option.feature();
            self.catalog.check_live_feature_level(level, what).is_ok()
        })
    }

    /// Tries for up to `time` to keep brokers without the option from joining the cluster.
    pub async fn enable_option(&self, option: MessageOption, time: Duration) {
        let (level, what) = option.feature();
        if let Err(error) = self.require_level(level, what, Instant::now() + time).await {
            return tracing::debug!(error = %error.message, "{what} could not be enabled yet");
        }
        for included in [MessageOption::Ttl, option] {
            self.is_enabled(included).store(true, Ordering::Release);
        }
    }

    fn disabled_option(&self, messages: &MessageBlock) -> Option<MessageOption> {
        let is_used = |option: &MessageOption| match option {
            MessageOption::Ttl => messages.properties().any(|asked| asked.ttl_ms.is_some()),
            MessageOption::Schedule => messages.has_schedules(),
        };
        if messages.is_plain() {
            return None;
        }
        let options = [MessageOption::Schedule, MessageOption::Ttl].into_iter();
        options.filter(|option| !self.is_enabled(*option).load(Ordering::Acquire)).find(is_used)
    }

    fn is_enabled(&self, option: MessageOption) -> &AtomicBool {
        match option {
            MessageOption::Ttl => &self.ttls_allowed,
            MessageOption::Schedule => &self.schedules_allowed,
        }
    }
}
