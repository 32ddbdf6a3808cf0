//! The name filter of a listing, which finds a text or a regular expression anywhere in a name.

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::{self, ErrorKind};

use super::{Pattern, rabbitmq_pattern};

/// The limit on a compiled expression, which also bounds the time to match a name.
const COMPILED_BYTES_MAX: usize = 256 * 1024;

/// A compiled filter. It ignores case, and accepts the PCRE syntax that a policy accepts.
#[derive(Debug)]
pub struct NameSearch(Engine);

#[derive(Debug)]
enum Engine {
    Plain(Regex),
    Converted(Pattern),
}

impl NameSearch {
    /// Compiles `text`, which is literal unless `is_regex`.
    ///
    /// # Errors
    /// One line that describes the mistake.
    pub fn new(text: &str, is_regex: bool) -> Result<NameSearch, String> {
        if is_regex && needs_conversion(text) {
            let native = rabbitmq_pattern::to_native(text)?;
            let pattern = Pattern::new(&format!("(?i){native}"));
            let pattern = pattern.map_err(|error| error.reason().to_owned())?;
            return Ok(NameSearch(Engine::Converted(pattern)));
        }
        let expression = if is_regex { text.to_owned() } else { regex::escape(text) };
        let mut builder = RegexBuilder::new(&expression);
        let built = builder.case_insensitive(true).size_limit(COMPILED_BYTES_MAX).build();
        built.map(|regex| NameSearch(Engine::Plain(regex))).map_err(|error| {
            // The lines before the last repeat the expression.
            let error = error.to_string();
            error.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
        })
    }

    #[must_use]
    pub fn is_match(&self, name: &str) -> bool {
        match &self.0 {
            Engine::Plain(regex) => regex.is_match(name),
            Engine::Converted(pattern) => pattern.permits(name),
        }
    }
}

/// Whether `text` has a look-around, or a hyphen beside a class as in `[\w-.]`.
fn needs_conversion(text: &str) -> bool {
    let parsed = ast::parse::Parser::new().parse(text);
    parsed.is_err_and(|error| {
        matches!(error.kind(), ErrorKind::UnsupportedLookAround | ErrorKind::ClassRangeLiteral)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookaround_is_searched_anywhere_and_in_any_case() {
        for (filter, yes, no) in [
            (r"^job\.(?!dlq)", "JOB.7", "job.DLQ"),
            (r"(?<!dead-)letters", "my-Letters.1", "dead-letters"),
            (r"^((?!retry).)*$", "grüße", "a.retry.b"),
        ] {
            let search = NameSearch::new(filter, true).unwrap();
            assert!(search.is_match(yes) && !search.is_match(no), "{filter}");
        }
        assert!(NameSearch::new("(?!a)", false).unwrap().is_match("x(?!a)"));
        assert!(NameSearch::new("(?!a", true).is_err());
    }

    #[test]
    fn hyphen_after_a_class_is_a_literal() {
        let search = NameSearch::new(r"^job[\w-.]+$", true).unwrap();
        assert!(search.is_match("JOB-eu.7") && !search.is_match("job,7"));
    }
}
