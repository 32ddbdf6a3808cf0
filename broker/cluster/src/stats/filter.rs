//! Name filters and the order of rows in listings.

use std::cmp::Ordering;

use bellwether_coordinator::users::NameSearch;
use bellwether_protocol::client::stats::{NameFilter, Rate};
use bellwether_protocol::error::{ErrorBody, ErrorCode};

const FILTER_BYTES_MAX: usize = 1_024;

/// A compiled [`NameFilter`].
pub(super) struct Matcher(Option<NameSearch>);

impl Matcher {
    pub fn new(filter: &NameFilter) -> Result<Matcher, ErrorBody> {
        let invalid = |text: String| ErrorBody::not_done(ErrorCode::InvalidOption, text);
        let NameFilter { text, regex, .. } = filter;
        match text.len() {
            0 => Ok(Matcher(None)),
            1..=FILTER_BYTES_MAX => {
                NameSearch::new(text, *regex).map(Some).map(Matcher).map_err(|why| {
                    invalid(format!("the filter {text:?} is not a valid regular expression: {why}"))
                })
            }
            bytes => Err(invalid(format!(
                "the filter has {bytes} bytes; at most {FILTER_BYTES_MAX} are allowed"
            ))),
        }
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.as_ref().is_none_or(|search| search.is_match(name))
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
