//! Name filters and the order of rows in listings.

use std::cmp::Ordering;

use bellwether_protocol::client::stats::{NameFilter, Rate};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use regex::{Regex, RegexBuilder};

const FILTER_BYTES_MAX: usize = 1_024;

/// The limit on a compiled pattern, which also bounds the time to match a name.
const COMPILED_BYTES_MAX: usize = 256 * 1024;

/// A compiled [`NameFilter`].
pub(super) struct Matcher(Option<Regex>);

impl Matcher {
    pub fn new(filter: &NameFilter) -> Result<Matcher, ErrorBody> {
        let invalid = |text: String| ErrorBody::not_done(ErrorCode::InvalidOption, text);
        let pattern = match filter.text.len() {
            0 => return Ok(Matcher(None)),
            1..=FILTER_BYTES_MAX if filter.regex => filter.text.clone(),
            1..=FILTER_BYTES_MAX => regex::escape(&filter.text),
            bytes => {
                return Err(invalid(format!(
                    "the filter has {bytes} bytes; at most {FILTER_BYTES_MAX} are allowed"
                )));
            }
        };
        let mut builder = RegexBuilder::new(&pattern);
        let regex = builder.case_insensitive(true).size_limit(COMPILED_BYTES_MAX).build();
        regex.map(|regex| Matcher(Some(regex))).map_err(|error| {
            // The lines before the last repeat the pattern.
            let error = error.to_string();
            let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            invalid(format!(
                "the filter {:?} is not a valid regular expression: {why}",
                filter.text
            ))
        })
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.as_ref().is_none_or(|regex| regex.is_match(name))
    }
}

/// A row's value in the sort column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key<'a> {
    Number(u64),
    Rate(Rate),
    Text(&'a str),
}

/// The order of two values, with unknown ones last in both directions.
pub(super) fn compare(one: Option<Key<'_>>, other: Option<Key<'_>>, descending: bool) -> Ordering {
    match (one, other) {
        (Some(one), Some(other)) if descending => other.cmp(&one),
        (Some(one), Some(other)) => one.cmp(&other),
        (one, other) => one.is_none().cmp(&other.is_none()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_literal_and_both_kinds_ignore_case() {
        let matches = |filter, name| Matcher::new(&filter).unwrap().matches(name);
        assert!(matches(NameFilter::containing("A.b"), "xa.By"));
        assert!(!matches(NameFilter::containing("a.b"), "axb"));
        assert!(matches(NameFilter::regex("^A.b$"), "axb"));
        assert!(matches(NameFilter::default(), "anything"));
        assert!(matches(NameFilter::containing("k".repeat(1_024)), &"K".repeat(1_024)));
    }

    #[test]
    fn an_invalid_long_or_explosive_filter_is_refused_in_one_line() {
        for pattern in ["(".to_owned(), "a".repeat(1_025), "(a{1000}){1000}".to_owned()] {
            let error = Matcher::new(&NameFilter::regex(pattern)).err().unwrap();
            assert_eq!((error.code, error.message.lines().count()), (ErrorCode::InvalidOption, 1));
        }
    }

    #[test]
    fn unknown_values_sort_last_in_both_directions() {
        for (descending, sorted) in [(false, [1, 2]), (true, [2, 1])] {
            let mut values = [None, Some(2), Some(1)];
            values.sort_by(|a, b| compare(a.map(Key::Number), b.map(Key::Number), descending));
            assert_eq!(values, [Some(sorted[0]), Some(sorted[1]), None]);
        }
    }
}
