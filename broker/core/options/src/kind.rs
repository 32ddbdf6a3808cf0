//! The kinds of values that options have, and how a value is checked.

use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::message::HEADER_NAME_BYTES_MAX;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::stream::interval_ms;
use serde_json::Value;

/// The values of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An integer from the first bound to the second.
    Count(u64, u64),
    /// A number from the first bound to the second, which may have a fraction.
    Number(u8, u8),
    /// Any integer. A negative one means unlimited.
    Limit,
    Flag,
    Choice(&'static [&'static str]),
    Exchange,
    RoutingKey,
    GroupBy,
    HeaderName,
    /// A number and a unit, such as `7D`.
    Interval,
    /// Text that chooses federation upstreams. Only a policy can set it.
    Upstreams,
    /// Any value, because the option has no effect. The text says why.
    Ignored(&'static str),
}

impl Kind {
    /// Checks and normalizes a value. Numbers and flags may be strings, as templates write them. A
    /// count above its maximum becomes the maximum.
    ///
    /// # Errors
    /// What is wrong with the value, as a phrase that follows the option's name.
    pub fn read(self, value: &Value) -> Result<Value, String> {
        let number = || integer(value).ok_or("must be an integer");
        let text = || value.as_str().ok_or("must be a string");
        let invalid = |error| format!("is invalid: {error}");
        Ok(match self {
            Kind::Count(min, max) => match number()? {
                count if count >= min.cast_signed() => count.cast_unsigned().min(max).into(),
                count => return Err(format!("is {count}; it must be at least {min}")),
            },
            Kind::Number(min, max) => {
                let given = value.as_f64().or_else(|| value.as_str()?.parse().ok());
                let valid = given.filter(|it| (f64::from(min)..=f64::from(max)).contains(it));
                let valid = valid.ok_or(format!("must be a number from {min} to {max}"))?;
                integer(value).map_or(valid.into(), Value::from)
            }
            Kind::Limit => number()?.clamp(-1, u32::MAX.into()).into(),
            Kind::Flag => {
                let flag = value.as_bool().or_else(|| value.as_str()?.parse().ok());
                flag.ok_or("must be true or false")?.into()
            }
            Kind::Choice(allowed) => match text()? {
                choice if allowed.contains(&choice) => choice.into(),
                choice => return Err(format!("is {choice:?}; use one of {}", allowed.join(", "))),
            },
            Kind::Exchange => ExchangeName::new(text()?).map_err(invalid)?.as_str().into(),
            Kind::RoutingKey => RoutingKey::new(text()?).map_err(invalid)?.as_str().into(),
            Kind::GroupBy => {
                let group_by = text()?.parse::<GroupBy>();
                group_by.map_err(|error| format!("is invalid: {error}"))?.to_string().into()
            }
            Kind::HeaderName => match text()? {
                name if (1..=HEADER_NAME_BYTES_MAX).contains(&name.len()) => name.into(),
                _ => return Err(format!("must be a name of 1 to {HEADER_NAME_BYTES_MAX} bytes")),
            },
            Kind::Interval => match text()? {
                interval if interval_ms(interval).is_some() => interval.into(),
                other => {
                    return Err(format!(
                        "is {other:?}; use a number and one of Y, M, D, h, m, s, such as 7D"
                    ));
                }
            },
            Kind::Upstreams => text()?.into(),
            Kind::Ignored(_) => value.clone(),
        })
    }
}

/// An integer, also if a template wrote it as `"5"` or `5.0`.
#[must_use]
pub fn integer(value: &Value) -> Option<i64> {
    let whole = value.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 9e15);
    value.as_i64().or(whole.map(|float| float as i64)).or_else(|| value.as_str()?.parse().ok())
}

/// A value as text, which [`Kind::read`] accepts too.
#[must_use]
pub fn value_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
