//! Escaping of text that users chose, such as binding headers, so that it cannot control a
//! terminal or forge a line in a table or a log.

use std::fmt::{self, Write as _};

use serde_json::Value;

/// Escapes `text` for display on one line: a newline becomes `\n`, and ESC becomes `\u{1b}`.
pub fn escaped(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    Escaping(&mut shown).write_str(text).expect("writing to a String cannot fail");
    shown
}

/// Like [`escaped`], for a message that has several lines of its own.
pub fn escaped_lines(text: &str) -> String {
    text.split('\n').map(escaped).collect::<Vec<_>>().join("\n")
}

/// Escapes a message body for a terminal. Line feeds and tabs are kept, and a byte that is not
/// UTF-8 becomes `\xff`.
pub fn escaped_body(body: &[u8]) -> String {
    let mut shown = String::with_capacity(body.len());
    for chunk in body.utf8_chunks() {
        for character in chunk.valid().chars() {
            match needs_escape(character) && !matches!(character, '\n' | '\t') {
                true => shown.extend(character.escape_default()),
                false => shown.push(character),
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown
}

/// JSON on one line, with the characters escaped that JSON allows in a string and a terminal obeys.
pub fn escaped_json(value: &Value) -> String {
    let mut shown = String::new();
    for character in value.to_string().chars() {
        match needs_escape(character) {
            true => write!(shown, "\\u{:04x}", u32::from(character))
                .expect("writing to a String cannot fail"),
            false => shown.push(character),
        }
    }
    shown
}

/// A writer that escapes what passes through it.
pub struct Escaping<W>(pub W);

impl<W: fmt::Write> fmt::Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match needs_escape(character) {
            true => write!(self.0, "{}", character.escape_default()),
            false => self.0.write_char(character),
        })
    }
}

/// Control characters, Unicode's line separators, and its overrides of the writing direction.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_is_kept() {
        assert_eq!(escaped("a\x1b[2J\r\n\u{9b}\u{202e}"), r"a\u{1b}[2J\r\n\u{9b}\u{202e}");
        assert_eq!(escaped(r#"größe "注文" a\.b"#), r#"größe "注文" a\.b"#);
        assert_eq!(escaped_lines("a\x07\nb"), "a\\u{7}\nb");
    }

    #[test]
    fn body_keeps_its_lines_and_shows_other_controls_and_invalid_bytes() {
        assert_eq!(escaped_body(b"a\tb\n\x1b\r\xc2\x9b\x9b"), "a\tb\n\\u{1b}\\r\\u{9b}\\x9b");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = Value::from("é\x1b\x7f\u{9b}\u{202e}");
        assert_eq!(escaped_json(&value), r#""é\u001b\u007f\u009b\u202e""#);
        assert_eq!(escaped_json(&value).parse::<Value>().unwrap(), value);
    }
}
