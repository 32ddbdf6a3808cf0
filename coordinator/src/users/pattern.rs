//! Permission and policy patterns: regular expressions anchored to the whole name.

use std::fmt;

use regex::{Regex, RegexBuilder};

/// Longest pattern, in bytes.
pub const PATTERN_BYTES_MAX: usize = 1_024;

/// Maximum memory of one compiled pattern, in bytes. There may be thousands of users, each with
/// three patterns per virtual host.
const COMPILED_BYTES_MAX: usize = 128 * 1024;

/// An invalid pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{pattern:?} is not a valid pattern ({reason}); write a regular expression over whole names, such as orders-.* or .*"
)]
pub struct InvalidPattern {
    pattern: String,
    reason: String,
}

/// A regular expression matched against a whole name: `orders` permits `orders` but not
/// `orders-eu`. The empty pattern permits only the empty name. Matching is linear in the name's
/// length for any pattern.
#[derive(Clone)]
pub struct Pattern {
    text: String,
    whole: Regex,
}

impl Pattern {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// [`InvalidPattern`] if it is malformed or too large.
    pub fn new(text: &str) -> Result<Pattern, InvalidPattern> {
        let invalid = |reason: String| InvalidPattern { pattern: text.to_owned(), reason };
        if text.len() > PATTERN_BYTES_MAX {
            return Err(invalid(format!("it is longer than {PATTERN_BYTES_MAX} bytes")));
        }
        // Compile it alone first: `a)|(b` is invalid, but inside the group below it would compile
        // and escape the anchors.
        compile(text).map_err(&invalid)?;
        let whole = compile(&format!(r"\A(?:{text})\z")).map_err(&invalid)?;
        Ok(Pattern { text: text.to_owned(), whole })
    }

    /// The source text of the pattern that matches only `name`.
    #[must_use]
    pub fn escape(name: &str) -> String {
        regex::escape(name)
    }

    /// Whether the whole of `name` matches.
    #[must_use]
    pub fn permits(&self, name: &str) -> bool {
        self.whole.is_match(name)
    }

    /// The source text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

fn compile(text: &str) -> Result<Regex, String> {
    let built = RegexBuilder::new(text)
        .size_limit(COMPILED_BYTES_MAX)
        .dfa_size_limit(COMPILED_BYTES_MAX)
        .build();
    // The last line of the regex error describes the mistake; earlier lines only point at it.
    built.map_err(|error| {
        let reason = error.to_string();
        reason.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
    })
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn permits(pattern: &str, name: &str) -> bool {
        Pattern::new(pattern).unwrap().permits(name)
    }

    #[test]
    fn a_pattern_is_of_the_whole_name() {
        assert!(permits("orders", "orders"));
        for other in ["orders-eu", "my-orders", "orders\n", "", "Orders"] {
            assert!(!permits("orders", other), "{other:?}");
        }
        assert!(permits("a|b", "b") && !permits("a|b", "ab") && !permits("a|b", "bx"));
        assert!(permits(".*", "") && permits(".*", "ünter/orders"));
        assert!(permits("(?m)^a$", "a") && !permits("(?m)^a$", "a\nb"));
    }

    #[test]
    fn the_empty_pattern_permits_no_queue_and_no_named_exchange() {
        assert!(!permits("", "orders") && permits("", ""));
    }

    #[test]
    fn what_is_no_pattern_is_refused_with_an_example() {
        for wrong in ["(", "*", "a)|(b", "(?x)a # b", "[", r"\1", "(?x)a)#"] {
            let error = Pattern::new(wrong).unwrap_err().to_string();
            assert!(error.contains("orders-.*"), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_pattern_that_would_take_much_memory_or_is_long_is_refused() {
        for wrong in [r"\w{1000}", "(a{100}){100}", &"a".repeat(PATTERN_BYTES_MAX + 1)] {
            assert!(Pattern::new(wrong).is_err(), "{}", &wrong[..6]);
        }
    }

    #[test]
    fn a_pattern_that_takes_others_for_ever_takes_no_time() {
        assert!(!permits("(a*)*b", &"a".repeat(255)));
        assert!(!permits("(a|aa)+$b", &"a".repeat(255)));
    }
}
