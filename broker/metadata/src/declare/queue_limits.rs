//! Queue limits (message TTL, delivery limit, maximum length, priorities, retries) and dead-
//! lettering options: validation.

use bellwether_options::DEFAULT_DELIVERY_LIMIT;
use bellwether_protocol::client::{DeadLetters, Overflow, QueueLimits, QueueOptions, RetryDelays};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::message::{PRIORITY_MAX, TTL_MS_MAX};

/// Whether a native declaration leaves the delivery limit to the default.
pub(super) fn has_default_delivery_limit(options: &QueueOptions) -> bool {
    options.limits.delivery_limit.is_none() && options.dead_letters.exchange.is_some()
}

pub(super) fn invalid(text: impl Into<String>) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::InvalidOption, text.into())
}

/// The limits that a declaration stores. They include the default delivery limit.
pub(super) fn stored(options: &QueueOptions) -> QueueLimits {
    let default = has_default_delivery_limit(options).then_some(DEFAULT_DELIVERY_LIMIT);
    QueueLimits { delivery_limit: options.limits.delivery_limit.or(default), ..options.limits }
}

/// Validates the limits and dead-lettering options. Returns the normalized limits.
pub fn checked(options: &QueueOptions) -> Result<QueueLimits, ErrorBody> {
    let limits = checked_limits(options.limits)?;
    check_retries(limits, options.single_active_consumer)?;
    let DeadLetters { exchange, routing_key } = &options.dead_letters;
    match (exchange, routing_key) {
        (None, Some(key)) => Err(invalid(format!(
            "dead_letter_routing_key is {key:?}, but there is no dead_letter_exchange; set one, or \
             omit the key"
        ))),
        (Some(exchange), None) if exchange.is_default() => Err(invalid(
            "dead_letter_exchange is the default exchange, which routes by queue name; set \
             dead_letter_routing_key to the name of a queue",
        )),
        (Some(_), _) => Ok(options.limits),
        (None, None) => Ok(limits),
    }
}

fn checked_limits(asked: QueueLimits) -> Result<QueueLimits, ErrorBody> {
    let QueueLimits { message_ttl_ms, max_length, max_bytes, overflow, max_priority, .. } = asked;
    for (what, given, max) in [
        ("message_ttl_ms", message_ttl_ms, TTL_MS_MAX),
        ("max_length", max_length, POSITION_MAX),
        ("max_bytes", max_bytes, POSITION_MAX),
        ("max_priority", max_priority.map(u64::from), PRIORITY_MAX.into()),
    ] {
        if let Some(given) = given.filter(|given| !(1..=max).contains(given)) {
            return Err(invalid(format!("{what} is {given}; 1 to {max} are allowed, or omit it")));
        }
    }
    if overflow != Overflow::default() && max_length.is_none() && max_bytes.is_none() {
        return Err(invalid(format!(
            "overflow is {overflow}, but the queue has no length limit; set max_length or max_bytes, \
             or omit overflow"
        )));
    }
    Ok(QueueLimits { delivery_limit: asked.delivery_limit.filter(|limit| *limit > 0), ..asked })
}

/// Maximum retry delay: 30 days.
const RETRY_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// Maximum backoff factor: 100 times the previous delay.
const RETRY_FACTOR_PERCENT_MAX: u32 = 10_000;

pub(super) fn check_retries(limits: QueueLimits, is_ordered: bool) -> Result<(), ErrorBody> {
    let Some(delays) = limits.retries else { return Ok(()) };
    let RetryDelays { first_ms, factor_percent, jitter_percent, most_ms } = delays;
    let text = if first_ms == 0 || first_ms > most_ms {
        format!("retries.first_ms is {first_ms}; 1 to {most_ms} (retries.most_ms) are allowed")
    } else if most_ms > RETRY_MS_MAX {
        format!("retries.most_ms is {most_ms}; up to {RETRY_MS_MAX} are allowed (30 days)")
    } else if !(100..=RETRY_FACTOR_PERCENT_MAX).contains(&factor_percent) {
        format!(
            "retries.factor_percent is {factor_percent}; 100 to {RETRY_FACTOR_PERCENT_MAX} are \
             allowed (200 doubles the delay each time)"
        )
    } else if jitter_percent > 100 {
        format!("retries.jitter_percent is {jitter_percent}; 0 to 100 are allowed")
    } else if is_ordered {
        "a queue with a single active consumer delivers in order, and delayed retries would \
         reorder messages; omit single_active_consumer or retries"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(invalid(text))
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::names::{ExchangeName, RoutingKey};

    use super::*;

    #[test]
    fn invalid_ttl_is_refused_with_the_allowed_range() {
        let limits = |ttl| QueueLimits { message_ttl_ms: Some(ttl), ..QueueLimits::default() };
        for ttl in [1, TTL_MS_MAX] {
            assert_eq!(checked_limits(limits(ttl)), Ok(limits(ttl)));
        }
        for ttl in [0, TTL_MS_MAX + 1] {
            let error = checked_limits(limits(ttl)).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidOption);
            let text = format!("message_ttl_ms is {ttl}; 1 to 315360000000 are allowed");
            assert!(error.message.starts_with(&text), "{}", error.message);
        }
    }

    #[test]
    fn invalid_length_limits_are_refused_with_the_allowed_range() {
        let none = QueueLimits::default();
        let refuses = Overflow::RejectPublish;
        for (limits, text) in [
            (QueueLimits { max_length: Some(0), ..none }, "max_length is 0; 1 to "),
            (QueueLimits { max_bytes: Some(u64::MAX), ..none }, "max_bytes is 184467440737095516"),
            (
                QueueLimits { overflow: refuses, ..none },
                "overflow is reject-publish, but the queue",
            ),
        ] {
            let error = checked_limits(limits).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidOption);
            assert!(error.message.starts_with(text), "{}", error.message);
        }
        let limits = QueueLimits { max_length: Some(1), overflow: refuses, ..none };
        assert_eq!(checked_limits(limits), Ok(limits));
    }

    #[test]
    fn delivery_limit_of_zero_means_unlimited() {
        let limits = QueueLimits { delivery_limit: Some(0), ..QueueLimits::default() };
        assert_eq!(checked_limits(limits), Ok(QueueLimits::default()));
    }

    fn dying(
        exchange: Option<&str>,
        key: Option<&str>,
        delivery_limit: Option<u32>,
    ) -> QueueOptions {
        QueueOptions {
            limits: QueueLimits { delivery_limit, ..QueueLimits::default() },
            dead_letters: DeadLetters {
                exchange: exchange.map(|name| ExchangeName::new(name).unwrap()),
                routing_key: key.map(|key| RoutingKey::new(key).unwrap()),
            },
            ..QueueOptions::default()
        }
    }

    /// Without a dead-letter exchange, a default limit would discard messages although the user
    /// never asked for that.
    #[test]
    fn delivery_limit_defaults_to_twenty_only_with_a_dead_letter_exchange() {
        let limit = |exchange, asked| {
            let options = dying(exchange, None, asked);
            stored(&QueueOptions { limits: checked(&options).unwrap(), ..options }).delivery_limit
        };
        assert_eq!(limit(None, None), None);
        assert_eq!(limit(Some("lost"), None), Some(20));
        assert_eq!(limit(Some("lost"), Some(3)), Some(3));
        assert_eq!(limit(Some("lost"), Some(0)), Some(0), "an explicit 0 must stay unlimited");
    }

    #[test]
    fn incomplete_dead_letter_target_is_refused_with_the_missing_option() {
        for (exchange, key, text) in [
            (None, Some("orders"), "dead_letter_routing_key is \"orders\", but there is no"),
            (Some(""), None, "dead_letter_exchange is the default exchange, which"),
        ] {
            let error = checked(&dying(exchange, key, None)).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidOption);
            assert!(error.message.starts_with(text), "{}", error.message);
        }
        checked(&dying(Some(""), Some("graveyard"), None)).unwrap();
    }
}
