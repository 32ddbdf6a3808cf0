//! PEM text as editors, shells and secret stores save it.
//!
//! *Invariant:* no error quotes the text. Any PEM file may hold a private key.

use rustls::pki_types::pem::{Error, PemObject};

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// The first section of type `T`.
pub(crate) fn first<T: PemObject>(bytes: &[u8]) -> Result<T, &'static str> {
    let text = normalize(bytes);
    T::from_pem_slice(text.as_bytes()).map_err(|error| describe(&error, &text))
}

/// All sections of type `T`.
pub(crate) fn all<T: PemObject>(bytes: &[u8]) -> Result<Vec<T>, &'static str> {
    let text = normalize(bytes);
    let found = T::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>();
    found.map_err(|error| describe(&error, &text))
}

/// Rewrites the sections as plain PEM. Accepts byte-order marks, UTF-16, indentation, quotes, and
/// line breaks that are missing or written as `\n`. A section that is commented out stays out.
fn normalize(bytes: &[u8]) -> String {
    // PEM is ASCII, so this removes byte-order marks and decodes UTF-16.
    let ascii = bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0);
    let text: String = ascii.map(|byte| char::from(*byte)).collect();
    let text = text.replace("\\r", "\n").replace("\\n", "\n");
    let is_padding = |c: char| c.is_ascii_whitespace() || matches!(c, '"' | '\'' | '\\');
    let (mut plain, mut done) = (String::new(), 0);
    for (at, _) in text.match_indices(BEGIN) {
        let Some(before) = text.get(done..at) else { continue };
        if !before.chars().rev().take_while(|c| !matches!(c, '\n' | '\r')).all(is_padding) {
            continue;
        }
        let section = text[at + BEGIN.len()..].split_once(DASHES).and_then(|(label, rest)| {
            Some((label, rest.split_once(&format!("{DASHES}END {label}{DASHES}"))?))
        });
        let Some((label, (body, rest))) = section else {
            // The parser reports the unfinished section if it needs it.
            return plain + &text[at..];
        };
        let body = body.replace(is_padding, "");
        plain += &format!("{BEGIN}{label}{DASHES}\n{body}\n{DASHES}END {label}{DASHES}\n");
        done = text.len() - rest.len();
    }
    plain
}

/// Describes `error` without the input, which its own message quotes.
fn describe(error: &Error, text: &str) -> &'static str {
    match error {
        Error::MissingSectionEnd { .. } => {
            "a section lacks its END line; the file may be truncated"
        }
        Error::IllegalSectionStart { .. } => "a BEGIN line is malformed",
        _ if text.contains("ENCRYPTED") => {
            "it holds an encrypted key; decrypt it with `openssl pkey`"
        }
        Error::Base64Decode(_) => "a section is not valid base64",
        Error::NoItemsFound => "no section of that kind was found",
        _ => "a section is malformed",
    }
}
