//! Keeps passwords and private keys out of errors, logs and `Debug` output, also when they were
//! given where an address or a file name belongs.

use std::fmt;
use std::ops::Deref;
use std::path::Path;

use bellwether_net::mask_credentials;
use clap::{Arg, ArgMatches, Command};

use crate::paths;

/// How the BEGIN and END lines of every kind of private key end.
const KEY_MARKER: &str = "PRIVATE KEY-----";

/// Shorter than a full line of PEM, and longer than a word.
const KEY_LINE_MIN: usize = 32;

/// The length of an Ed25519 key, the shortest kind, in base64.
const ENCODED_KEY_MIN: usize = 64;

/// The value of a setting that may hold a password.
#[derive(Clone)]
pub struct Secret(String);

impl From<String> for Secret {
    fn from(value: String) -> Secret {
        Secret(value)
    }
}

impl Deref for Secret {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(not shown)")
    }
}

/// `text` without PEM private keys and without the credentials of URLs.
pub fn redact(text: &str) -> String {
    let mask = |word: &str| if word.contains("://") { mask_credentials(word) } else { word.into() };
    without_keys(text).split_inclusive(char::is_whitespace).map(mask).collect()
}

/// Keeps the values of environment variables out of the help. The help is wrapped, so [`redact`]
/// cannot recognize a key in it.
pub fn hide_environment_in(command: Command) -> Command {
    let hiding = |arg: Arg| if arg.get_env().is_some() { arg.hide_env_values(true) } else { arg };
    command.mut_args(hiding).mut_subcommands(hide_environment_in)
}

/// Refuses a base64-encoded key in place of the path of its file, which later errors would quote.
pub fn check_key_paths(command: &Command, matches: &ArgMatches) -> Result<(), String> {
    for arg in command.get_arguments().filter(|arg| paths::is_path(arg)) {
        let Some(flag) = arg.get_long().filter(|flag| flag.ends_with("-key")) else { continue };
        let mut values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        if values.any(|value| is_encoded_key(&value.to_string_lossy())) {
            return Err(format!(
                "{flag} must be the path of a PEM file, but its value looks like a key in base64; \
                 decode it into a file and give that file's path"
            ));
        }
    }
    let Some((name, matches)) = matches.subcommand() else { return Ok(()) };
    command.find_subcommand(name).map_or(Ok(()), |command| check_key_paths(command, matches))
}

fn is_encoded_key(value: &str) -> bool {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/= \r\n".contains(c);
    value.len() >= ENCODED_KEY_MIN
        && value.chars().all(is_base64)
        && !value.starts_with('/')
        && !Path::new(value).exists()
}

/// Describes a syntax error by its position. The parser's own message quotes the line, which may
/// hold a password.
pub fn toml_error(text: &str, error: &toml::de::Error) -> String {
    let message = error.message().trim_end();
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return message.to_owned();
    };
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    // Text copied from a web page or a word processor has these, and they look like valid TOML.
    let hint = match text.lines().nth(line - 1).unwrap_or_default() {
        source if source.contains('\u{a0}') => "; the line has a non-breaking space",
        source if source.contains(['“', '”', '‘', '’']) => {
            "; the line has typographic quotes"
        }
        _ => "",
    };
    format!("line {line}, column {column}: {message}{hint}")
}

/// Removes what follows each key's BEGIN line, up to its END line or the end of `text`.
fn without_keys(text: &str) -> String {
    let (mut kept, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(KEY_MARKER) {
        kept += before;
        kept += KEY_MARKER;
        rest = after;
        // Errors also name the BEGIN line alone, followed by ordinary words.
        let word = after.trim_start().split(' ').next().unwrap_or_default();
        if word.len() >= KEY_LINE_MIN || word.starts_with("Proc-Type") {
            kept += " (not shown) ";
            rest = after.find("-----END").map_or("", |end| &after[end..]);
        }
    }
    kept + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str = "c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0";

    #[test]
    fn keys_and_url_credentials_are_removed() {
        for line_break in ["\n", "\\n", " ", ""] {
            let key = ["-----BEGIN EC PRIVATE KEY-----", BODY, "-----END EC PRIVATE KEY-----"];
            let text = redact(&format!(
                "found '{}' twice: {}",
                key.join(line_break),
                key[..2].join(line_break)
            ));
            assert!(!text.contains("c2Vj") && text.contains("' twice: "), "{text}");
        }
        assert_eq!(redact("at http://u:pw@h:1/x, now"), "at http://***@h:1/x, now");
    }

    #[test]
    fn other_text_is_kept() {
        let text = "a file with -----BEGIN PRIVATE KEY----- is expected by me@example.com\n";
        assert_eq!(redact(text), text);
    }

    #[test]
    fn a_syntax_error_names_look_alike_characters() {
        for (text, cause) in [("id =\u{a0}1", "non-breaking space"), ("rack = “a”", "typographic")]
        {
            let message = toml_error(text, &text.parse::<toml::Table>().unwrap_err());
            assert!(message.contains(cause), "{message}");
        }
    }

    #[test]
    fn a_syntax_error_does_not_quote_its_line() {
        for line in
            ["auth = u:hunter2", "auth = \"u:hunter2", "auth = \"u:\\hunter2\"", "u:hunter2"]
        {
            let text = format!("id = 1\n{line}\n");
            let message = toml_error(&text, &text.parse::<toml::Table>().unwrap_err());
            assert!(message.starts_with("line 2, ") && !message.contains("hunter2"), "{message}");
        }
    }
}
