//! The exponential backoff: retry delays with a factor and no type. The native protocol states it as
//! one value, [`RetryDelays`].

use bellwether_protocol::client::RetryDelays;
use serde_json::{Value, json};

use crate::{RETRY_KEYS, Settings, integer, key};

/// The key of a backoff in an update. Its value is an object with the fields of [`RetryDelays`].
pub const RETRIES: &str = "retries";

/// The defaults of a backoff. The longest delay is at least the first.
pub const DEFAULT_RETRIES: RetryDelays =
    RetryDelays { first_ms: 0, factor_percent: 200, jitter_percent: 10, most_ms: 600_000 };

impl Settings {
    /// The backoff that these options select, if they do.
    #[must_use]
    pub fn backoff(&self) -> Option<RetryDelays> {
        self.retry_delays().filter(|_| self.has(key::RETRY_FACTOR) && !self.has(key::RETRY_TYPE))
    }

    /// The backoff, if it states exactly what the retry options do.
    #[must_use]
    pub fn whole_backoff(&self) -> Option<RetryDelays> {
        let mut stated = self.clone();
        stated.set_backoff(self.backoff());
        self.backoff().filter(|_| stated == *self)
    }

    /// The delays with their defaults, if any requeue is delayed. Linear ones have a factor of 1.
    #[must_use]
    pub fn retry_delays(&self) -> Option<RetryDelays> {
        let first_ms = self.count(key::RETRY_MIN).filter(|_| self.enables_retries())?;
        let factor = self.percent(key::RETRY_FACTOR);
        let (most_ms, jitter) = match factor {
            Some(_) => (DEFAULT_RETRIES.most_ms.max(first_ms), DEFAULT_RETRIES.jitter_percent),
            None => (first_ms, 0),
        };
        Some(RetryDelays {
            first_ms,
            factor_percent: factor.unwrap_or(100),
            jitter_percent: self.percent(key::RETRY_JITTER).map_or(jitter, |given| given as u8),
            most_ms: self.count(key::RETRY_MAX).unwrap_or(most_ms),
        })
    }

    /// Replaces all retry options.
    pub fn set_backoff(&mut self, delays: Option<RetryDelays>) {
        self.values.retain(|key, _| !RETRY_KEYS.contains(key));
        let Some(delays) = delays else { return };
        let ratio = |percent: u32| {
            let ratio = Value::from(f64::from(percent) / 100.0);
            integer(&ratio).map_or(ratio, Value::from)
        };
        self.set(key::RETRY_MIN, delays.first_ms);
        self.set(key::RETRY_MAX, delays.most_ms);
        self.set(key::RETRY_FACTOR, ratio(delays.factor_percent));
        self.set(key::RETRY_JITTER, ratio(delays.jitter_percent.into()));
    }

    /// Applies the value of [`RETRIES`] in an update. A first delay replaces linear delays.
    pub(super) fn merge_retries(&mut self, given: &Value) -> Result<(), String> {
        let has_factor = self.has(key::RETRY_FACTOR);
        let current = self.retry_delays().filter(|_| has_factor || given["first_ms"].is_null());
        let merged = merged_retries(current, given)?;
        let retry_type = self.values.get(key::RETRY_TYPE).cloned();
        self.set_backoff(merged);
        if current.is_some() && merged.is_some() {
            self.set(key::RETRY_TYPE, retry_type);
            if !has_factor && given["factor_percent"].is_null() {
                self.set(key::RETRY_FACTOR, Value::Null);
            }
        }
        Ok(())
    }

    pub(super) fn enables_retries(&self) -> bool {
        self.text(key::RETRY_TYPE).map_or(self.has(key::RETRY_FACTOR), |it| it != "disabled")
    }
}

/// A field that `given` omits keeps its current value. A default maximum follows the first delay,
/// so that a declaration with only that delay matches the result.
fn merged_retries(
    current: Option<RetryDelays>,
    given: &Value,
) -> Result<Option<RetryDelays>, String> {
    let fields = match given {
        Value::Null => return Ok(None),
        Value::Object(fields) => fields,
        _ => return Err("retries must be an object or null".to_owned()),
    };
    if current.is_none() && !fields.contains_key("first_ms") {
        return Err("the queue has no retry delays yet; also give the first delay".to_owned());
    }
    let mut delays = current.unwrap_or(DEFAULT_RETRIES);
    if delays.most_ms == delays.first_ms.max(DEFAULT_RETRIES.most_ms) {
        delays.most_ms = DEFAULT_RETRIES.most_ms;
    }
    for (name, value) in fields {
        let mut all = json!(delays);
        let known = "first_ms, factor_percent, jitter_percent or most_ms";
        *all.get_mut(name).ok_or(format!("retries has no field {name:?}; use {known}"))? =
            value.clone();
        delays = serde_json::from_value(all).map_err(|_| {
            format!("retries.{name} is {value}; it must be an integer in its range")
        })?;
    }
    if !fields.contains_key("most_ms") {
        delays.most_ms = delays.most_ms.max(delays.first_ms);
    }
    Ok(Some(delays))
}
