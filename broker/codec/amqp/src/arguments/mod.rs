//! Arguments: the tables of `queue.declare`, `exchange.declare`, bindings and `basic.consume`.
//!
//! Known arguments are validated as RabbitMQ 4 validates them and become Bellwether's options.
//! Unknown ones are accepted. Every error is `PRECONDITION_FAILED`, which closes only the channel.

mod exchange_type;
mod federation;
mod json;
mod queue;
#[cfg(test)]
mod queue_tests;
pub(crate) mod reader;
mod routing;

use std::fmt::Display;
use std::ops::RangeInclusive;

use bellwether_protocol::message::TTL_MS_MAX;

pub use self::exchange_type::{
    exchange_arguments, exchange_cache, hash_exchange, is_deduplicating, is_delayed,
};
pub use self::federation::{binding_hops, downstream_of};
pub use self::json::{ARGUMENTS_JSON_BYTES_MAX, arguments_json, field_json, table_of};
pub use self::queue::queue_options;
pub use self::reader::{check_not_reading, read_terms};
pub use self::routing::{
    EVENT_EXCHANGE, STANDARD_EXCHANGES, binding_arguments, built_in_exchange, exchange_options,
    routing_arguments,
};
use crate::{Exception, Field, ReplyCode, Table};

/// The priority of a consumer, from `x-priority`, clamped to the range of `i16`.
pub fn consumer_priority(arguments: &Table) -> Result<i16, Exception> {
    let arguments = Lookup { table: arguments, subject: &"consumer" };
    let priority = arguments.integer("x-priority")?.unwrap_or(0);
    Ok(priority.clamp(i16::MIN.into(), i16::MAX.into()) as i16)
}

/// A consumer's own `x-consumer-timeout`. It replaces the queue's, and 0 means no timeout.
pub fn consumer_timeout_ms(arguments: &Table) -> Result<Option<u64>, Exception> {
    let arguments = Lookup { table: arguments, subject: &"consumer" };
    let timeout = arguments.integer_in("x-consumer-timeout", 0..=i64::MAX.cast_unsigned())?;
    Ok(timeout.map(|ms| ms.min(TTL_MS_MAX)))
}

/// Typed access to arguments. A missing argument is `None`, and a wrong type is an error.
struct Lookup<'a> {
    table: &'a Table,
    /// What the arguments belong to, for error texts.
    subject: &'a dyn Display,
}

impl<'a> Lookup<'a> {
    fn integer(&self, name: &str) -> Result<Option<i64>, Exception> {
        self.typed(name, "an integer", Field::as_integer)
    }

    fn integer_in(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Exception> {
        let Some(value) = self.integer(name)? else { return Ok(None) };
        match u64::try_from(value) {
            Ok(value) if range.contains(&value) => Ok(Some(value)),
            _ => {
                let (min, max) = range.into_inner();
                Err(self.invalid(name, format_args!("expected {min} to {max}, got {value}")))
            }
        }
    }

    fn boolean(&self, name: &str) -> Result<Option<bool>, Exception> {
        self.typed(name, "a boolean", |field| match field {
            Field::Bool(value) => Some(*value),
            _ => None,
        })
    }

    fn text(&self, name: &str) -> Result<Option<&'a str>, Exception> {
        self.typed(name, "a UTF-8 string", Field::as_str)
    }

    /// A string that must be one of `allowed`.
    fn choice(&self, name: &str, allowed: &[&str]) -> Result<Option<&'a str>, Exception> {
        match self.text(name)? {
            Some(text) if !allowed.contains(&text) => {
                let allowed = allowed.join(", ");
                Err(self.invalid(name, format_args!("expected one of {allowed}, got {text:?}")))
            }
            text => Ok(text),
        }
    }

    /// A string that must be a valid exchange name or routing key.
    fn parsed<T>(&self, name: &str) -> Result<Option<T>, Exception>
    where
        T: std::str::FromStr<Err: Display>,
    {
        let parsed = self.text(name)?.map(str::parse).transpose();
        parsed.map_err(|error| self.invalid(name, error))
    }

    fn typed<T>(
        &self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(&'a Field) -> Option<T>,
    ) -> Result<Option<T>, Exception> {
        let Some(field) = self.table.get(name) else { return Ok(None) };
        convert(field).map(Some).ok_or_else(|| {
            self.invalid(name, format_args!("expected {expected}, got {}", field.type_name()))
        })
    }

    fn invalid(&self, name: &str, reason: impl Display) -> Exception {
        precondition_failed(format!("invalid arg '{name}' for {}: {reason}", self.subject))
    }
}

/// A decimal as a float. Clients read `value` as signed. The result is stored and compared, so the
/// divisor is a product: `powi` may round differently on another platform.
fn decimal(scale: u8, value: u32) -> f64 {
    f64::from(value.cast_signed()) / std::iter::repeat_n(10.0, scale.into()).product::<f64>()
}

fn precondition_failed(text: String) -> Exception {
    Exception::new(ReplyCode::PreconditionFailed, text)
}
