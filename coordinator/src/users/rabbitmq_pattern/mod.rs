//! Conversion between RabbitMQ's patterns and Bellwether's.
//!
//! RabbitMQ searches the bytes of a name with PCRE. Bellwether matches the characters of the whole
//! name. The conversion keeps the pattern's text, so the original can be recovered:
//!
//! | RabbitMQ | Bellwether | Why |
//! |---|---|---|
//! | `^orders\..*` | `^orders\..*` | It covers the whole name already |
//! | `orders` | `.*(?:orders).*` | It is a search |
//! | `^a.b$` | `(?-u)^a.b$` | `.` is one byte |
//! | `^[\w-.]$` | `(?-u)^[\w\x2D.]$` | A hyphen after a class is a literal |
//! | `^(?:orders)$` | `orders` | A native pattern, exported |
//! | `(*UTF)(*UCP)^(?:a.b)$` | `a.b` | The same, and `.` is one character |
//!
//! One difference remains: Erlang counts the bytes of Latin-1 letters as word characters, and
//! `(?-u)` counts only ASCII.

mod dialect;
#[cfg(test)]
mod tests;

use self::dialect::Traits;
use super::pattern::Pattern;

const BYTES: &str = "(?-u)";
const CHARACTERS: &str = "(*UTF)(*UCP)";
/// A hyphen that cannot be taken for a range. People write `\-`, so this form can be undone.
const HYPHEN: &str = r"\x2D";

/// The native pattern that matches the names in which RabbitMQ finds `pattern`.
///
/// # Errors
/// The pattern is malformed, or uses PCRE syntax that has no exact equivalent.
pub fn to_native(pattern: &str) -> Result<String, String> {
    let exported = pattern.strip_prefix(CHARACTERS).unwrap_or(pattern);
    let native = match between(exported, "^(?:", ")$") {
        Some(native) if Traits::of(native).is_ok() && from_native(native) == pattern => {
            Ok(native.to_owned())
        }
        _ => convert(pattern),
    };
    let compiled = native.and_then(|native| match Pattern::new(&native) {
        Ok(_) => Ok(native),
        Err(error) => Err(error.reason().to_owned()),
    });
    compiled.map_err(|why| format!("the pattern {pattern:?} is not supported: {why}"))
}

/// The RabbitMQ pattern with the meaning of `native`. If [`to_native`] produced `native`, this is
/// its original text.
#[must_use]
pub fn from_native(native: &str) -> String {
    let bare = native.strip_prefix(BYTES).unwrap_or(native);
    let original = unwrapped(bare).unwrap_or(bare);
    for original in [original.replace(HYPHEN, "-"), original.to_owned()] {
        if convert(&original).is_ok_and(|converted| converted == native) {
            return original;
        }
    }
    match Traits::of(native) {
        Ok(traits) if traits.counts_bytes => format!("{CHARACTERS}^(?:{native})$"),
        Ok(_) => format!("^(?:{native})$"),
        Err(_) => match dialect::spelled_out(native) {
            Some(plain) => format!("{CHARACTERS}^(?:{plain})$"),
            // Rather no access than access that the pattern did not give.
            None => "(?!)".to_owned(),
        },
    }
}

fn convert(pattern: &str) -> Result<String, String> {
    let pattern = &match Pattern::syntax(pattern) {
        Ok(_) => pattern.to_owned(),
        Err(_) => with_literal_hyphens(pattern),
    };
    let traits = Traits::of(pattern)?;
    let mode = if traits.counts_bytes { BYTES } else { "" };
    // A pattern that looks converted is wrapped too, or it would be unwrapped on the way back.
    Ok(match traits.covers_whole_name && unwrapped(pattern).is_none() {
        true => format!("{mode}{pattern}"),
        false => format!("{mode}.*(?:{pattern}).*"),
    })
}

/// Escapes each hyphen that follows a class such as `\w`. The `regex` crate reads it as a range.
fn with_literal_hyphens(pattern: &str) -> String {
    let mut escaped = String::new();
    let mut rest = pattern;
    while let Some((plain, after)) = rest.split_once('\\') {
        let (name, after) = after.split_at(after.chars().next().map_or(0, char::len_utf8));
        escaped.extend([plain, "\\", name]);
        rest = after;
        let is_class = matches!(name, "d" | "D" | "s" | "S" | "w" | "W");
        if let Some(after) = rest.strip_prefix('-').filter(|it| is_class && !it.starts_with('-')) {
            escaped.push_str(HYPHEN);
            rest = after;
        }
    }
    escaped + rest
}

fn unwrapped(native: &str) -> Option<&str> {
    between(native, ".*(?:", ").*")
}

fn between<'a>(text: &'a str, prefix: &str, suffix: &str) -> Option<&'a str> {
    text.strip_circumfix(prefix, suffix)
}
