//! Reads the keys of a definition. Each is taken once, and whatever is left over is unknown.

use std::ops::RangeInclusive;
use std::time::Duration;

use bellwether_amqp::{Table, table_of};
use bellwether_coordinator::records::has_masked_password;
use bellwether_options::integer;
use bellwether_protocol::names::{NAME_BYTES_MAX, RoutingKey};
use bellwether_shovel::{AckMode, Uri};
use serde_json::{Map, Value};

/// RabbitMQ's default, and a day.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_secs(5);
const RECONNECT_SECONDS_MAX: u64 = 86_400;
/// Keeps a link that cannot connect from spinning.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(50);

/// Every link of an upstream holds a copy of its URIs.
const URIS_MAX: usize = 16;
const URI_BYTES_MAX: usize = 4_096;

/// The error is a message for the definition's author.
pub(super) type Parsed<T> = Result<T, String>;

/// A JSON object. A key whose value is `null` is not set.
pub(super) struct Fields(Map<String, Value>);

impl Fields {
    pub fn of(value: &Value) -> Parsed<Fields> {
        let mut fields = value.as_object().ok_or("the value must be a JSON object")?.clone();
        fields.retain(|_, value| !value.is_null());
        Ok(Fields(fields))
    }

    /// Accepts an earlier name of a key. The present name wins.
    pub fn alias(&mut self, earlier: &str, key: &str) {
        if let Some(value) = self.0.remove(earlier) {
            self.0.entry(key).or_insert(value);
        }
    }

    /// `expected` describes the values that `read` accepts.
    pub fn take<T>(
        &mut self,
        key: &str,
        expected: &str,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Parsed<Option<T>> {
        let Some(value) = self.0.remove(key) else { return Ok(None) };
        match read(&value) {
            Some(parsed) => Ok(Some(parsed)),
            None => Err(format!("{key} must be {expected}")),
        }
    }

    pub fn text(&mut self, key: &str) -> Parsed<Option<String>> {
        let expected = format!("text of up to {NAME_BYTES_MAX} bytes without control characters");
        self.take(key, &expected, |value| {
            // A routing key has exactly these rules.
            let valid = RoutingKey::new(value.as_str()?).ok()?;
            Some(valid.to_string())
        })
    }

    /// Forms and templates send an empty name for one that is not set.
    pub fn name(&mut self, key: &str) -> Parsed<Option<String>> {
        Ok(self.text(key)?.filter(|name| !name.is_empty()))
    }

    pub fn flag(&mut self, key: &str) -> Parsed<bool> {
        Ok(self.take(key, "true or false", Value::as_bool)?.unwrap_or(false))
    }

    pub fn number<T: TryFrom<u64>>(
        &mut self,
        key: &str,
        range: RangeInclusive<u64>,
    ) -> Parsed<Option<T>> {
        let expected = format!("an integer from {} to {}", range.start(), range.end());
        self.take(key, &expected, |value| {
            let number = u64::try_from(integer(value)?).ok()?;
            if !range.contains(&number) {
                return None;
            }
            T::try_from(number).ok()
        })
    }

    pub fn choice(&mut self, key: &str, all: &[&'static str]) -> Parsed<Option<&'static str>> {
        self.take(key, &all.join(" or "), |value| all.iter().copied().find(|one| value == one))
    }

    /// RabbitMQ exports an empty object as an empty list.
    pub fn object(&mut self, key: &str) -> Parsed<Fields> {
        let read = |value: &Value| match value {
            Value::Array(items) if items.is_empty() => Some(Map::new()),
            value => value.as_object().cloned(),
        };
        let object = self.take(key, "a JSON object", read)?;
        Ok(Fields(object.unwrap_or_default()))
    }

    pub fn table(&mut self, key: &str) -> Parsed<Table> {
        Ok(table_of(&self.object(key)?.0))
    }

    /// A URI without a virtual host gets `default_host`.
    pub fn uris(&mut self, key: &str, default_host: &str) -> Parsed<Vec<Uri>> {
        let values = match self.0.remove(key).ok_or_else(|| format!("{key} is missing"))? {
            Value::Array(values) => values,
            value => vec![value],
        };
        if !(1..=URIS_MAX).contains(&values.len()) {
            return Err(format!("{key} must have 1 to {URIS_MAX} URIs"));
        }
        values
            .iter()
            .map(|value| uri(value, default_host).map_err(|why| format!("{key}: {why}")))
            .collect()
    }

    pub fn ack_mode(&mut self) -> Parsed<AckMode> {
        Ok(match self.choice("ack-mode", &["on-confirm", "on-publish", "no-ack"])? {
            Some("on-publish") => AckMode::OnPublish,
            Some("no-ack") => AckMode::NoAck,
            _ => AckMode::OnConfirm,
        })
    }

    pub fn reconnect_delay(&mut self) -> Parsed<Duration> {
        let expected = format!("a number of seconds from 0 to {RECONNECT_SECONDS_MAX}");
        let delay = self.take("reconnect-delay", &expected, |value| {
            let seconds = value.as_f64().or_else(|| Some(integer(value)? as f64))?;
            let delay = Duration::try_from_secs_f64(seconds).ok()?;
            (delay <= Duration::from_secs(RECONNECT_SECONDS_MAX)).then_some(delay)
        })?;
        Ok(match delay {
            None => RECONNECT_DELAY,
            Some(Duration::ZERO) => Duration::ZERO,
            Some(delay) => delay.max(RECONNECT_DELAY_MIN),
        })
    }

    /// AMQP cannot ask for more than 65,535 messages.
    pub fn prefetch(&mut self, key: &str) -> Parsed<Option<u16>> {
        let count: Option<u64> = self.number(key, 0..=u32::MAX.into())?;
        Ok(count.map(|count| u16::try_from(count).unwrap_or(u16::MAX)))
    }

    /// Refuses a key that nobody has taken.
    pub fn finish(self) -> Parsed<()> {
        match self.0.keys().next() {
            Some(key) => Err(format!("the key {key:?} is unknown")),
            None => Ok(()),
        }
    }
}

fn uri(value: &Value, default_host: &str) -> Parsed<Uri> {
    let text = value.as_str().filter(|text| text.len() <= URI_BYTES_MAX);
    let text = text.ok_or_else(|| format!("a URI must be text of up to {URI_BYTES_MAX} bytes"))?;
    if has_masked_password(text) {
        return Err("the password is masked; define the link with the real one".to_owned());
    }
    let uri = text.parse::<Uri>().map_err(|error| error.to_string())?;
    Ok(uri.or_virtual_host(default_host))
}
