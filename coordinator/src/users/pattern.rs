//! Permission and policy patterns: regular expressions anchored to the whole name.

mod lookaround;
mod prefix;

use std::fmt;
use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ast::Ast;

use self::lookaround::{Marked, Program};
use self::prefix::{Prefix, Rest};

/// Longest pattern, in bytes.
pub const PATTERN_BYTES_MAX: usize = 1_024;

/// Maximum memory of one compiled pattern, in bytes. There may be thousands of users, each with
/// three patterns per virtual host.
const COMPILED_BYTES_MAX: usize = 128 * 1024;

/// An invalid pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{pattern:?} is not a valid pattern ({reason}); write a regular expression over whole names, \
     such as orders-.* or .*"
)]
pub struct InvalidPattern {
    pattern: String,
    reason: String,
}

impl InvalidPattern {
    /// The mistake, without the pattern and the advice.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

/// A regular expression matched against a whole name: `orders` permits `orders` but not
/// `orders-eu`. The empty pattern permits only the empty name. The syntax is that of the `regex`
/// crate, with look-around added. Matching never backtracks.
#[derive(Clone)]
pub struct Pattern {
    text: String,
    prefix: Box<[u8]>,
    matcher: Matcher,
}

#[derive(Clone)]
enum Matcher {
    AfterPrefix(Rest),
    Plain(Regex),
    WithLookaround(Arc<Program>),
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
        // Parse it alone first: `a)|(b` is invalid, but inside the group below it would compile
        // and escape the anchors.
        let marked = Marked::parse(text).map_err(&invalid)?;
        let anchored = format!(r"\A(?:{})\z", marked.text);
        let syntax = regex_syntax::parse(&anchored).ok().filter(|_| !marked.has_lookaround());
        let Prefix { bytes: prefix, rest } = syntax.as_ref().map(Prefix::of).unwrap_or_default();
        if let Some(rest) = rest {
            return Ok(Pattern {
                text: text.to_owned(),
                prefix,
                matcher: Matcher::AfterPrefix(rest),
            });
        }
        compile(&marked.text).map_err(&invalid)?;
        let whole = compile(&anchored).map_err(&invalid)?;
        let matcher = match marked.has_lookaround() {
            true => Matcher::WithLookaround(Arc::new(Program::new(&marked).map_err(&invalid)?)),
            false => Matcher::Plain(whole),
        };
        Ok(Pattern { text: text.to_owned(), prefix, matcher })
    }

    /// The syntax tree of a pattern. Each look-around appears as a named group.
    ///
    /// # Errors
    /// A description of the mistake.
    pub fn syntax(text: &str) -> Result<Ast, String> {
        Marked::parse(text).map(|marked| marked.ast)
    }

    /// Whether release 0.1.0 cannot compile the pattern, because it uses look-around or matches
    /// single bytes.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        regex_syntax::parse(&self.text).is_err()
    }

    /// The source text of the pattern that matches only `name`.
    #[must_use]
    pub fn escape(name: &str) -> String {
        regex::escape(name)
    }

    /// Whether the whole of `name` matches.
    #[must_use]
    pub fn permits(&self, name: &str) -> bool {
        let Some(rest) = name.as_bytes().strip_prefix(&*self.prefix) else { return false };
        match &self.matcher {
            Matcher::AfterPrefix(expected) => expected.matches(rest),
            Matcher::Plain(whole) => whole.is_match(name.as_bytes()),
            Matcher::WithLookaround(program) => program.matches(name),
        }
    }

    /// What every matching name begins with. It may be empty.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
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

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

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
    fn a_pattern_must_match_the_whole_name() {
        assert!(permits("orders", "orders"));
        for other in ["orders-eu", "my-orders", "orders\n", "", "Orders"] {
            assert!(!permits("orders", other), "{other:?}");
        }
        assert!(permits("a|b", "b") && !permits("a|b", "ab") && !permits("a|b", "bx"));
        assert!(permits(".*", "") && permits(".*", "ünter/orders"));
        assert!(permits("(?m)^a$", "a") && !permits("(?m)^a$", "a\nb"));
    }

    #[test]
    fn a_literal_start_matches_as_the_regular_expression_does() {
        let parts = ["", "a", "ü", "^", "$", ".*", "(b)", "a|b", "b?", "(?i)"];
        let names = ["", "a", "A", "ab", "ba", "aa", "a\n", "\na", "a\nb", "üa", "aüb"];
        for pair in parts.iter().flat_map(|one| parts.map(|two| format!("{one}{two}"))) {
            for text in [format!("{pair}a"), format!("a{pair}"), format!(".*(?:^a{pair}).*")] {
                let (pattern, whole) = (Pattern::new(&text), compile(&format!(r"\A(?:{text})\z")));
                let (pattern, whole) = (pattern.unwrap(), whole.unwrap());
                for name in names {
                    let expected = whole.is_match(name.as_bytes());
                    assert_eq!(pattern.permits(name), expected, "{text} on {name:?}");
                }
            }
        }
        let imported = Pattern::new(r".*(?:^orders\.).*").unwrap();
        assert!(matches!(imported.matcher, Matcher::AfterPrefix(Rest::AnyText)));
    }

    #[test]
    fn the_empty_pattern_permits_no_queue_and_no_named_exchange() {
        assert!(!permits("", "orders") && permits("", ""));
    }

    #[test]
    fn an_invalid_pattern_is_refused_with_an_example() {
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
    fn lookaround_restricts_a_match() {
        for (pattern, yes, no) in [
            (r"(?!amq\.).*", "my.amq.x", "amq.gen"),
            (r"((?!dlq).)*", "orders.dl", "a.dlq.b"),
            (r".*(?<!\.dlq)", "a.dlq.b", "a.dlq"),
            (r"(?i)app\.(?!Admin$)[a-z]+", "APP.admins", "app.ADMIN"),
            (r"(?=.*a)(?=.*b).{2,3}", "büa", "baaa"),
            (r"x|.+(?<=(?<!a)b)", "cb", "ab"),
            (r"(?-u)[(?!]+(?!\b)", "(?!", "a"),
        ] {
            assert!(permits(pattern, yes) && !permits(pattern, no), "{pattern}");
        }
        assert!(permits("(?!b)(a*)*", &"a".repeat(255)));
    }

    #[test]
    fn only_lookaround_and_single_bytes_are_extensions() {
        let is_extended = |text| Pattern::new(text).unwrap().is_extended();
        assert!(is_extended("(?!a).*") && is_extended("(?-u)a.b"));
        assert!(!is_extended(r"\(?!a.*") && !is_extended(r"(?-u)\w+"));
    }

    #[test]
    fn a_lookaround_pattern_that_would_be_slow_is_refused() {
        for wrong in ["(?!b)((a*)*)*", &"(?!a)".repeat(17)] {
            assert!(Pattern::new(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_lookaround_match_that_takes_too_many_steps_permits_nothing() {
        let slow = format!("(?:(?:a{})*z|a)*", "b?".repeat(40));
        // The second gives up inside a negation, which must not count as its success.
        for pattern in [format!("(?!b){slow}"), format!(".*(?<!^{slow}c)")] {
            assert!(permits(&pattern, "aaa") && !permits(&pattern, &"a".repeat(255)), "{pattern}");
        }
    }

    #[test]
    fn a_pattern_with_catastrophic_backtracking_still_terminates() {
        assert!(!permits("(a*)*b", &"a".repeat(255)));
        assert!(!permits("(a|aa)+$b", &"a".repeat(255)));
    }
}
