//! Users' text files, such as settings, passwords and definitions. A file is UTF-8, unless a
//! byte-order mark says that it is UTF-16.
//!
//! *Invariant:* no error quotes the text, because any file may hold a secret.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use zeroize::Zeroizing;

/// The most that [`read`] accepts. A larger file was named by mistake, and might not fit into
/// memory.
pub const BYTES_MAX: u64 = 1 << 20;

/// The bytes are not text in the encoding that they were read in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} cannot be read as {encoding}; save the file as UTF-8")]
pub struct DecodeError {
    /// The name of the encoding, such as `UTF-8`.
    pub encoding: &'static str,
    /// The first line that is not text, counted from 1.
    pub line: u64,
}

/// The text of a file, without its byte-order mark.
///
/// # Errors
/// The bytes are malformed, or hold a NUL character. No text file has one, and UTF-16 without a
/// byte-order mark would otherwise pass for UTF-8.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let malformed_at = if is_malformed { text.find(char::REPLACEMENT_CHARACTER) } else { None };
    match malformed_at.or_else(|| text.find('\0')) {
        None => Ok(text),
        Some(at) => {
            let line = text[..at].split('\n').count() as u64;
            Err(DecodeError { encoding: encoding.name(), line })
        }
    }
}

/// Reads `input` to its end, and [`decode`]s it.
///
/// # Errors
/// The input cannot be read, is larger than [`BYTES_MAX`], or is not text.
pub fn read(input: impl Read) -> io::Result<String> {
    let mut bytes = Zeroizing::new(Vec::new());
    input.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {BYTES_MAX} bytes")));
    }
    let text = decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(text.into_owned())
}

/// Opens and [`read`]s a file.
///
/// # Errors
/// The file cannot be opened, or [`read`] fails.
pub fn read_file(path: impl AsRef<Path>) -> io::Result<String> {
    read(File::open(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = größe \u{fffd} 🐑\r\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.into(),
            marked.clone().into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(read(&bytes[..]).unwrap(), TEXT);
        }
    }

    #[test]
    fn other_bytes_are_refused_with_the_encoding_and_the_line() {
        for (bytes, encoding, line) in [
            (&b"one\ngr\xf6\xdfe"[..], "UTF-8", 2),
            (&utf16("pencil", u16::to_le_bytes), "UTF-8", 1),
            (b"\xff\xfea\0\n\0b", "UTF-16LE", 2),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-16LE", 1),
        ] {
            assert_eq!(decode(bytes), Err(DecodeError { encoding, line }));
        }
    }

    #[test]
    fn endless_input_is_refused_before_it_fills_the_memory() {
        let error = read(io::repeat(b'a')).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 1048576 bytes");
    }
}
