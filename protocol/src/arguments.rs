//! Binding arguments: validation, and matching against message headers.

use std::collections::BTreeMap;

use crate::headers::{HeaderValue, Headers};
use crate::names::NAME_BYTES_MAX;

/// Maximum number of headers in one binding. Each adds a lookup for every candidate message.
pub const ARGUMENTS_MAX: usize = 64;

/// Maximum total bytes of names and string values in one binding's arguments. Many bindings of a
/// queue must fit in one metadata document.
pub const ARGUMENTS_BYTES_MAX: usize = 4096;

/// The argument that selects the match mode.
pub const X_MATCH: &str = "x-match";

/// AMQP-style binding arguments: `x-match` selects the match mode and the other entries are headers
/// to match. On other exchanges than headers exchanges, they only tell bindings apart.
///
/// *Invariant:* the arguments are within the limits, and `x-match` is one of the four valid modes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Arguments(BTreeMap<String, Argument>);

/// The condition on one header.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Argument {
    /// The header exists, with any value. Encoded as nil.
    Present,
    /// The header equals this boolean.
    Bool(bool),
    /// The header equals this integer.
    Number(i64),
    /// The header equals this float.
    Real(Real),
    /// The header equals this string.
    Text(String),
}

/// A finite float that can be compared and hashed. Negative zero is normalized to zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Real(u64);

impl Real {
    /// Returns `None` if `value` is infinite or NaN.
    #[must_use]
    pub fn new(value: f64) -> Option<Real> {
        // -0.0 + 0.0 is 0.0.
        value.is_finite().then(|| Real((value + 0.0).to_bits()))
    }

    /// The value as an `f64`.
    #[must_use]
    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// The `x-match` mode: whether all headers or any header must match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MatchMode {
    /// All headers must match, ignoring those that start with `x-`.
    #[default]
    All,
    /// At least one header must match, ignoring those that start with `x-`.
    Any,
    /// All headers must match, including those that start with `x-`.
    AllWithX,
    /// At least one header must match, including those that start with `x-`.
    AnyWithX,
}

impl MatchMode {
    /// Every mode.
    pub const EVERY: [MatchMode; 4] =
        [MatchMode::All, MatchMode::Any, MatchMode::AllWithX, MatchMode::AnyWithX];

    /// The value of `x-match`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            MatchMode::All => "all",
            MatchMode::Any => "any",
            MatchMode::AllWithX => "all-with-x",
            MatchMode::AnyWithX => "any-with-x",
        }
    }

    /// Whether one match is enough.
    #[must_use]
    pub fn is_any(self) -> bool {
        matches!(self, MatchMode::Any | MatchMode::AnyWithX)
    }

    fn includes_x_headers(self) -> bool {
        matches!(self, MatchMode::AllWithX | MatchMode::AnyWithX)
    }

    fn named(name: &str) -> Option<MatchMode> {
        MatchMode::EVERY.into_iter().find(|mode| mode.name() == name)
    }
}

/// Why binding arguments are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidArguments {
    /// `x-match` is not a valid mode.
    #[error("x-match is {found}; allowed are all, any, all-with-x and any-with-x")]
    Match {
        /// The value given.
        found: String,
    },
    /// The mode requires at least one match, but there is no header to match.
    #[error(
        "x-match is {mode} but there is no header to match, so the binding matches no message; \
         add a header (x- headers count only with all-with-x and any-with-x)"
    )]
    Nothing {
        /// `any` or `any-with-x`.
        mode: &'static str,
    },
    /// A value of a type that cannot be matched.
    #[error(
        "header {name:?} is {found}; allowed are text, integers from -2^63 to 2^63-1, finite \
         floats, booleans, and nil to require only that the header is present"
    )]
    Value {
        /// The header's name.
        name: String,
        /// A description of the value.
        found: &'static str,
    },
    /// A header name is empty or too long.
    #[error("a header name has {bytes} bytes; 1 to {NAME_BYTES_MAX} are allowed")]
    Name {
        /// The name's length.
        bytes: usize,
    },
    /// Too many headers.
    #[error("a binding names {count} headers; {ARGUMENTS_MAX} are allowed")]
    TooMany {
        /// The number of headers.
        count: usize,
    },
    /// The total size exceeds the limit.
    #[error(
        "a binding's header names and text values total {bytes} bytes; {ARGUMENTS_BYTES_MAX} are allowed"
    )]
    TooLong {
        /// The total size.
        bytes: usize,
    },
}

impl TryFrom<Headers> for Arguments {
    type Error = InvalidArguments;

    fn try_from(headers: Headers) -> Result<Arguments, InvalidArguments> {
        let mut arguments = BTreeMap::new();
        for (name, value) in headers.0 {
            if name.is_empty() || name.len() > NAME_BYTES_MAX {
                return Err(InvalidArguments::Name { bytes: name.len() });
            }
            let argument = match Argument::try_from(value) {
                Ok(argument) => argument,
                Err(found) => return Err(InvalidArguments::Value { name, found }),
            };
            arguments.insert(name, argument);
        }
        let arguments = Arguments(arguments);
        arguments.check()?;
        Ok(arguments)
    }
}

impl TryFrom<HeaderValue> for Argument {
    /// A description of the unsupported value.
    type Error = &'static str;

    fn try_from(value: HeaderValue) -> Result<Argument, &'static str> {
        Ok(match value {
            HeaderValue::Nil => Argument::Present,
            HeaderValue::Bool(value) => Argument::Bool(value),
            HeaderValue::UInt(value) => {
                Argument::Number(i64::try_from(value).map_err(|_| "a number over 2^63-1")?)
            }
            HeaderValue::Int(value) => Argument::Number(value),
            HeaderValue::Float(value) => {
                Argument::Real(Real::new(value).ok_or("a float that is not finite")?)
            }
            HeaderValue::Text(text) => Argument::Text(text),
            HeaderValue::Binary(bytes) => {
                Argument::Text(String::from_utf8(bytes.to_vec()).map_err(|_| "binary")?)
            }
            HeaderValue::List(_) => return Err("a list"),
            HeaderValue::Map(_) => return Err("a map"),
        })
    }
}

impl From<&Argument> for HeaderValue {
    fn from(argument: &Argument) -> HeaderValue {
        match argument {
            Argument::Present => HeaderValue::Nil,
            Argument::Bool(value) => HeaderValue::Bool(*value),
            Argument::Number(value) => match u64::try_from(*value) {
                Ok(value) => HeaderValue::UInt(value),
                Err(_) => HeaderValue::Int(*value),
            },
            Argument::Real(value) => HeaderValue::Float(value.get()),
            Argument::Text(text) => HeaderValue::Text(text.clone()),
        }
    }
}

impl Argument {
    /// Whether `value` satisfies this condition. Bytes equal the text that they spell. Other
    /// types never match: strings are not compared with numbers, nor integers with floats.
    #[must_use]
    pub fn is_met_by(&self, value: &HeaderValue) -> bool {
        match self {
            Argument::Present => true,
            wanted => Argument::of(value).is_some_and(|value| value == *wanted),
        }
    }

    /// The argument that matches exactly `value`, or `None` if such a value cannot be matched.
    #[must_use]
    pub fn of(value: &HeaderValue) -> Option<Argument> {
        Some(match value {
            HeaderValue::Bool(value) => Argument::Bool(*value),
            HeaderValue::UInt(value) => Argument::Number(i64::try_from(*value).ok()?),
            HeaderValue::Int(value) => Argument::Number(*value),
            HeaderValue::Float(value) => Argument::Real(Real::new(*value)?),
            HeaderValue::Text(text) => Argument::Text(text.clone()),
            // RabbitMQ compares the bytes, whichever of the two types a library has chosen.
            HeaderValue::Binary(bytes) => Argument::Text(std::str::from_utf8(bytes).ok()?.into()),
            HeaderValue::Nil | HeaderValue::List(_) | HeaderValue::Map(_) => return None,
        })
    }

    fn text_bytes(&self) -> usize {
        match self {
            Argument::Text(text) => text.len(),
            Argument::Present | Argument::Bool(_) | Argument::Number(_) | Argument::Real(_) => 0,
        }
    }
}

impl Arguments {
    fn check(&self) -> Result<(), InvalidArguments> {
        let count = self.0.len() - usize::from(self.0.contains_key(X_MATCH));
        if count > ARGUMENTS_MAX {
            return Err(InvalidArguments::TooMany { count });
        }
        let bytes = self.bytes();
        if bytes > ARGUMENTS_BYTES_MAX {
            return Err(InvalidArguments::TooLong { bytes });
        }
        let mode = match self.0.get(X_MATCH) {
            None => MatchMode::All,
            Some(Argument::Text(text)) => MatchMode::named(text)
                .ok_or_else(|| InvalidArguments::Match { found: format!("{text:?}") })?,
            Some(other) => {
                return Err(InvalidArguments::Match { found: format!("not a string ({other:?})") });
            }
        };
        if mode.is_any() && self.conditions().next().is_none() {
            return Err(InvalidArguments::Nothing { mode: mode.name() });
        }
        Ok(())
    }

    /// Total bytes of all names and string values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(name, argument)| name.len() + argument.text_bytes()).sum()
    }

    /// Whether there are no arguments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All arguments, including `x-match`, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Argument)> {
        self.0.iter().map(|(name, argument)| (name.as_str(), argument))
    }

    /// The match mode.
    #[must_use]
    pub fn mode(&self) -> MatchMode {
        match self.0.get(X_MATCH) {
            Some(Argument::Text(text)) => MatchMode::named(text).unwrap_or_default(),
            _ => MatchMode::All,
        }
    }

    /// The headers that take part in matching, sorted by name.
    pub fn conditions(&self) -> impl Iterator<Item = (&str, &Argument)> {
        let looks_at_x = self.mode().includes_x_headers();
        self.iter()
            .filter(move |(name, _)| *name != X_MATCH && (looks_at_x || !name.starts_with("x-")))
    }

    /// Whether a message with these headers matches the binding.
    #[must_use]
    pub fn match_headers(&self, headers: &Headers) -> bool {
        let met = |(name, argument): (&str, &Argument)| {
            headers.0.get(name).is_some_and(|value| argument.is_met_by(value))
        };
        match self.mode().is_any() {
            true => self.conditions().any(met),
            false => self.conditions().all(met),
        }
    }

    /// Converts the arguments to headers, including `x-match`.
    #[must_use]
    pub fn to_headers(&self) -> Headers {
        let value = |(name, argument): (&str, &Argument)| (name.to_owned(), argument.into());
        Headers(self.iter().map(value).collect())
    }
}

impl std::fmt::Display for Arguments {
    /// Human-readable form: `x-match=any format=pdf pages=3 signed`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (at, (name, argument)) in self.iter().enumerate() {
            let space = if at == 0 { "" } else { " " };
            match argument {
                Argument::Present => write!(f, "{space}{name}")?,
                Argument::Bool(value) => write!(f, "{space}{name}={value}")?,
                Argument::Number(value) => write!(f, "{space}{name}={value}")?,
                Argument::Real(value) => write!(f, "{space}{name}={:?}", value.get())?,
                Argument::Text(text) => write!(f, "{space}{name}={text}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(values: &[(&str, HeaderValue)]) -> Headers {
        Headers(values.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect())
    }

    fn text(text: &str) -> HeaderValue {
        HeaderValue::Text(text.to_owned())
    }

    fn arguments(values: &[(&str, HeaderValue)]) -> Arguments {
        Arguments::try_from(headers(values)).unwrap()
    }

    #[test]
    fn x_match_defaults_to_all_and_any_needs_one_match() {
        let wanted = [("format", text("pdf")), ("pages", HeaderValue::UInt(3))];
        let message = headers(&[("format", text("pdf")), ("pages", HeaderValue::UInt(4))]);
        assert!(!arguments(&wanted).match_headers(&message));
        let mut any = wanted.to_vec();
        any.push((X_MATCH, text("any")));
        assert!(arguments(&any).match_headers(&message));
        assert!(!arguments(&any).match_headers(&headers(&[])));
        assert!(arguments(&[]).match_headers(&message), "empty arguments match every message");
    }

    #[test]
    fn nil_requires_only_presence_and_types_are_not_coerced() {
        let present = arguments(&[("signed", HeaderValue::Nil)]);
        assert!(present.match_headers(&headers(&[("signed", HeaderValue::List(vec![]))])));
        assert!(!present.match_headers(&headers(&[("sign", HeaderValue::Nil)])));
        let three = arguments(&[("pages", HeaderValue::UInt(3))]);
        assert!(three.match_headers(&headers(&[("pages", HeaderValue::Int(3))])));
        for other in [text("3"), HeaderValue::Float(3.0), HeaderValue::Nil, HeaderValue::UInt(4)] {
            assert!(!three.match_headers(&headers(&[("pages", other)])));
        }
        let zero = arguments(&[("z", HeaderValue::Float(-0.0))]);
        assert!(zero.match_headers(&headers(&[("z", HeaderValue::Float(0.0))])));
    }

    #[test]
    fn x_headers_are_matched_only_in_the_with_x_modes() {
        let with =
            |mode: &str| arguments(&[(X_MATCH, text(mode)), ("x-a", text("1")), ("b", text("2"))]);
        let message = headers(&[("b", text("2"))]);
        assert!(with("all").match_headers(&message));
        assert!(!with("all-with-x").match_headers(&message));
        let other = headers(&[("x-a", text("1"))]);
        assert!(!with("any").match_headers(&other));
        assert!(with("any-with-x").match_headers(&other));
    }

    #[test]
    fn invalid_arguments_are_refused_with_what_is_allowed() {
        let reason = |values: &[(&str, HeaderValue)]| {
            Arguments::try_from(headers(values)).unwrap_err().to_string()
        };
        assert!(
            reason(&[(X_MATCH, text("some"))]).contains("x-match is \"some\"; allowed are all")
        );
        assert!(reason(&[(X_MATCH, HeaderValue::UInt(1))]).contains("not a string"));
        assert!(
            reason(&[(X_MATCH, text("any")), ("x-a", text("b"))]).contains("matches no message")
        );
        let list = reason(&[("tags", HeaderValue::List(vec![]))]);
        assert!(list.contains("header \"tags\" is a list; allowed are text"), "{list}");
        assert!(reason(&[("n", HeaderValue::UInt(u64::MAX))]).contains("over 2^63-1"));
        assert!(reason(&[("n", HeaderValue::Float(f64::NAN))]).contains("not finite"));
        assert!(reason(&[("", HeaderValue::Nil)]).contains("0 bytes; 1 to 255"));
        let names: Vec<String> = (0..65).map(|n| format!("h{n}")).collect();
        let many: Vec<(&str, HeaderValue)> =
            names.iter().map(|name| (name.as_str(), HeaderValue::Nil)).collect();
        assert!(reason(&many).contains("65 headers; 64 are allowed"));
        assert!(reason(&[("a", text(&"x".repeat(5000)))]).contains("5001 bytes; 4096 are allowed"));
    }

    #[test]
    fn arguments_convert_back_to_headers() {
        let values = headers(&[
            (X_MATCH, text("any")),
            ("a", HeaderValue::Nil),
            ("b", HeaderValue::Int(-3)),
            ("c", HeaderValue::Float(1.5)),
            ("d", HeaderValue::Bool(true)),
        ]);
        let arguments = Arguments::try_from(values.clone()).unwrap();
        assert_eq!(arguments.to_headers(), values);
        assert_eq!(arguments.to_string(), "a b=-3 c=1.5 d=true x-match=any");
    }
}
