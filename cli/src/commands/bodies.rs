//! Message bodies from files and standard input. No read goes past the message size limit.

use std::path::Path;

use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _};

use super::ClientArgs;
use super::table::print_warning;
use crate::outcome::Failure;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const UTF16_BOMS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Read limit per line: the largest message, with a byte-order mark and CRLF.
const LINE_BYTES_MAX: u64 = (MESSAGE_BYTES_MAX + UTF8_BOM.len() + 2) as u64;

/// Whether `path` stands for standard input.
pub fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Warns if a message argument is `-`, which other tools take for standard input.
pub fn warn_if_dash(messages: &[String]) {
    if messages.iter().any(|message| message == "-") {
        print_warning(
            "\"-\" is sent as a message of one character; to send standard input as one message, \
             pass --file -",
        );
    }
}

/// Refuses to read standard input more than once, counting the password. The first of the
/// `readers` would take the input of the others.
pub fn check_stdin_readers(readers: usize, client: &ClientArgs) -> Result<(), Failure> {
    if readers > 0 && client.login.token_file.as_deref().is_some_and(is_stdin) {
        return Err(Failure::usage(
            "standard input cannot hold both the token and messages: pass --token-file FILE, or \
             set BELLWETHER_TOKEN",
        ));
    }
    let password = client.login.password_file.as_deref().is_some_and(is_stdin);
    match (readers, password) {
        (0, _) | (1, false) => Ok(()),
        (_, false) => Err(Failure::usage("--file - can be given only once")),
        (_, true) => Err(Failure::usage(
            "standard input cannot hold both the password and messages: pass --password-file \
             FILE, or set BELLWETHER_PASSWORD",
        )),
    }
}

/// Checks that a file exists and fits into a message, before anything is sent.
pub fn check_file(path: &Path) -> Result<(), Failure> {
    if is_stdin(path) {
        return Ok(());
    }
    let why = match path.metadata() {
        Err(error) => error.to_string(),
        Ok(metadata) if metadata.is_dir() => "it is a directory".to_owned(),
        Ok(metadata) if metadata.len() > MESSAGE_BYTES_MAX as u64 => too_large("it"),
        Ok(_) => return Ok(()),
    };
    Err(Failure::Usage(format!("--file {}: {why}", path.display())))
}

/// Reads a file, or standard input for `-`, as one body. No byte is changed.
pub async fn read_file(path: &Path) -> Result<Bytes, Failure> {
    let body = match is_stdin(path) {
        true => read_body(tokio::io::stdin()).await,
        false => async { read_body(tokio::fs::File::open(path).await?).await }.await,
    };
    body.map_err(|error| Failure::NotDone(format!("--file {}: {error}", path.display())))
}

/// Splits its input into one body per line.
pub struct Lines<R> {
    input: R,
    /// Keep carriage returns and byte-order marks.
    raw: bool,
    is_first: bool,
}

impl<R: AsyncBufRead + Unpin> Lines<R> {
    pub fn new(input: R, raw: bool) -> Lines<R> {
        Lines { input, raw, is_first: true }
    }

    pub fn input(&self) -> &R {
        &self.input
    }

    /// Reads the next line, without its line ending.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let mut line = Vec::new();
        let read = (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await;
        read.map_err(|error| Failure::NotDone(format!("cannot read standard input: {error}")))?;
        let is_first = std::mem::take(&mut self.is_first);
        // Concatenated files have a byte-order mark at the start of each.
        if !self.raw && line.starts_with(UTF8_BOM) {
            line.drain(..UTF8_BOM.len());
        }
        if line.is_empty() {
            return Ok(None);
        }
        if line.pop_if(|byte| *byte == b'\n').is_some() && !self.raw {
            line.pop_if(|byte| *byte == b'\r');
        }
        if is_first && !self.raw {
            check_text_format(&line)?;
        }
        if line.len() > MESSAGE_BYTES_MAX {
            let why = too_large("a line");
            return Err(Failure::NotDone(format!("{why}; it and all later lines were not sent")));
        }
        Ok(Some(line.into()))
    }
}

/// Looks at the first line for a text format that does not split into lines at LF bytes.
fn check_text_format(line: &[u8]) -> Result<(), Failure> {
    if UTF16_BOMS.iter().any(|mark| line.starts_with(mark)) {
        return Err(Failure::usage(
            "standard input starts with a UTF-16 byte-order mark: convert it to UTF-8 (iconv -f \
             UTF-16 -t UTF-8), or pass --raw to send its bytes unchanged",
        ));
    }
    if line.contains(&b'\r') {
        print_warning(
            "the first line contains a carriage return (CR), which stays in the message: only LF \
             and CRLF end a line",
        );
    }
    Ok(())
}

async fn read_body(input: impl AsyncRead + Unpin) -> std::io::Result<Bytes> {
    let mut body = Vec::new();
    input.take(MESSAGE_BYTES_MAX as u64 + 1).read_to_end(&mut body).await?;
    match body.len() > MESSAGE_BYTES_MAX {
        true => Err(std::io::Error::other(too_large("it"))),
        false => Ok(body.into()),
    }
}

fn too_large(what: &str) -> String {
    format!("{what} exceeds the message size limit of {MESSAGE_BYTES_MAX} bytes")
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    async fn lines(input: &[u8], raw: bool) -> Result<Vec<Bytes>, Failure> {
        let (mut lines, mut bodies) = (Lines::new(input, raw), Vec::new());
        while let Some(line) = lines.next().await? {
            bodies.push(line);
        }
        Ok(bodies)
    }

    #[tokio::test]
    async fn endless_input_is_refused_before_it_fills_the_memory() {
        let mut endless = Lines::new(BufReader::new(tokio::io::repeat(b'a')), false);
        let Err(Failure::NotDone(why)) = endless.next().await else {
            panic!("an endless line must be refused")
        };
        assert!(why.contains("16777216"), "{why}");
        let why = read_body(tokio::io::repeat(b'a')).await.unwrap_err().to_string();
        assert!(why.contains("16777216"), "{why}");
    }

    #[tokio::test]
    async fn every_line_is_a_message_even_if_empty_or_unterminated() {
        assert_eq!(lines(b"one\n\ntwo", false).await.unwrap(), ["one", "", "two"]);
    }

    #[tokio::test]
    async fn crlf_and_byte_order_marks_are_stripped_unless_raw() {
        let input = "\u{feff}one\r\n\r\n\u{feff}t\rwo\r\n".as_bytes();
        assert_eq!(lines(input, false).await.unwrap(), ["one", "", "t\rwo"]);
        assert_eq!(lines(input, true).await.unwrap(), ["\u{feff}one\r", "\r", "\u{feff}t\rwo\r"]);
        assert!(lines(UTF8_BOM, false).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn utf16_lines_are_refused_unless_raw() {
        let input = b"\xff\xfea\0\n\0";
        let Err(Failure::Usage(why)) = lines(input, false).await else {
            panic!("UTF-16 input must be refused")
        };
        assert!(why.contains("UTF-16"), "{why}");
        assert_eq!(lines(input, true).await.unwrap().len(), 2);
    }
}
