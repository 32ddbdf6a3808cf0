//! The frame decoder.
//!
//! ```text
//! EOL*   COMMAND EOL   (name ":" value EOL)*   EOL   body   NUL        EOL = [CR] LF
//! ```
//!
//! The line ends before a frame are heart-beats. The body of a `SEND` has `content-length` bytes if
//! that is given. Any other body ends at the first NUL.
//!
//! *Invariants:* no memory is allocated for a length that is only announced. The result does not
//! depend on how the input is split, and no byte is searched twice.

use std::borrow::Cow;

use bellwether_amqp::{Exception, ReplyCode};
use bytes::{Buf, Bytes, BytesMut};

use crate::{Command, Frame, Version, malformed};

/// The command and headers of one frame. A token in `passcode` needs up to half of this.
pub const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The headers of one frame, which are searched linearly.
pub const HEADERS_MAX: usize = 256;

/// Decodes the frames of one connection. An incomplete frame stays in the input.
#[derive(Debug)]
pub struct Decoder {
    version: Version,
    body_bytes_max: usize,
    /// The input before this position has been searched for the end of the head or body.
    searched: usize,
    /// The complete lines in the searched part of the head.
    lines: usize,
    head: Option<Head>,
}

/// A frame whose body has not arrived.
#[derive(Debug)]
struct Head {
    frame: Frame,
    body_start: usize,
    content_length: Option<usize>,
}

impl Decoder {
    pub fn new(version: Version, body_bytes_max: usize) -> Decoder {
        Decoder { version, body_bytes_max, searched: 0, lines: 0, head: None }
    }

    /// Removes the next frame from `input`, or returns `None` if it is incomplete. Between calls,
    /// the caller may only append to `input`. After an error, the connection must close.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame>, Exception> {
        if self.head.is_none() {
            self.head = self.decode_head(input)?;
        }
        let Some(head) = self.head.take() else { return Ok(None) };
        let Some(end) = self.find_body_end(&head, input)? else {
            self.searched = input.len();
            self.head = Some(head);
            return Ok(None);
        };
        self.searched = 0;
        let frame_bytes = input.split_to(end + 1).freeze();
        let body = frame_bytes.slice(head.body_start..end);
        Ok(Some(Frame { body, ..head.frame }))
    }

    fn decode_head(&mut self, input: &mut BytesMut) -> Result<Option<Head>, Exception> {
        let beats = input.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        input.advance(beats);
        let Some(body_start) = self.find_head_end(input)? else {
            self.searched = input.len();
            return Ok(None);
        };
        let frame = self.parse_head(&head_text(&input[..body_start]))?;
        // Some clients copy the headers of a `MESSAGE` into its `ACK`.
        let has_body = frame.command == Command::Send;
        let content_length = if has_body { frame.number("content-length")? } else { None };
        self.searched = body_start;
        self.lines = 0;
        Ok(Some(Head { frame, body_start, content_length }))
    }

    fn find_head_end(&mut self, input: &[u8]) -> Result<Option<usize>, Exception> {
        for (at, byte) in input.iter().enumerate().take(HEAD_BYTES_MAX).skip(self.searched) {
            match byte {
                0 => {
                    return Err(malformed("a frame ended before the empty line after its headers"));
                }
                b'\n' if matches!(input[..at], [.., b'\n'] | [.., b'\n', b'\r']) => {
                    return Ok(Some(at + 1));
                }
                b'\n' if self.lines > HEADERS_MAX => {
                    return Err(malformed(format!("a frame has more than {HEADERS_MAX} headers")));
                }
                b'\n' => self.lines += 1,
                _ => {}
            }
        }
        if input.len() >= HEAD_BYTES_MAX {
            return Err(malformed(format!("a frame's headers exceed {HEAD_BYTES_MAX} bytes")));
        }
        Ok(None)
    }

    /// Errors quote no header, because it may be a password.
    fn parse_head(&self, text: &str) -> Result<Frame, Exception> {
        let mut lines = text.lines().take_while(|line| !line.is_empty());
        let name = lines.next().unwrap_or_default();
        let unknown = || malformed(format!("'{name:.16}' is not a STOMP command"));
        let command = Command::parse(name).ok_or_else(unknown)?;
        let mut frame = Frame { command, headers: Vec::new(), body: Bytes::new() };
        for line in lines {
            let (name, value) =
                line.split_once(':').ok_or_else(|| malformed("a header has no colon"))?;
            let name = self.text(command, name)?;
            let value = self.text(command, value)?;
            if frame.header(&name).is_none() {
                frame.headers.push((name, value));
            }
        }
        if self.is_version_1_0(&frame) {
            for (_, value) in &mut frame.headers {
                value.drain(..value.len() - value.trim_start_matches(' ').len());
            }
        }
        Ok(frame)
    }

    /// The examples of that version have a space after the colon, which is not part of the value.
    fn is_version_1_0(&self, frame: &Frame) -> bool {
        match frame.command {
            Command::Connect | Command::Stomp => Version::negotiate(frame) == Ok(Version::V1_0),
            _ => self.version == Version::V1_0,
        }
    }

    fn text(&self, command: Command, raw: &str) -> Result<String, Exception> {
        if command == Command::Connect || self.version == Version::V1_0 {
            return Ok(raw.to_owned());
        }
        match unescape(raw) {
            Some(text) => Ok(text),
            // Clients disagree on whether a `STOMP` frame is escaped.
            None if command == Command::Stomp => Ok(raw.to_owned()),
            None => Err(malformed(r"a header has an escape other than \\, \c, \n and \r")),
        }
    }

    /// The position of the NUL that ends the frame.
    fn find_body_end(&self, head: &Head, input: &[u8]) -> Result<Option<usize>, Exception> {
        let length = head.content_length.unwrap_or_else(|| {
            let unsearched = input[self.searched..].iter();
            let nul_or_end = self.searched + unsearched.take_while(|byte| **byte != 0).count();
            nul_or_end - head.body_start
        });
        if length > self.body_bytes_max {
            let text = format!("a body exceeds the limit of {} bytes", self.body_bytes_max);
            return Err(Exception::new(ReplyCode::ContentTooLarge, text));
        }
        let end = head.body_start + length;
        match input.get(end) {
            None => Ok(None),
            Some(0) => Ok(Some(end)),
            Some(_) => {
                Err(malformed("a body is longer than its content-length, which counts bytes"))
            }
        }
    }
}

/// Reads the bytes that are not UTF-8 as Latin-1, which older clients send.
fn head_text(head: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(head) {
        return Cow::Borrowed(text);
    }
    let mut text = String::new();
    for chunk in head.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    Cow::Owned(text)
}

fn unescape(mut rest: &str) -> Option<String> {
    let mut text = String::with_capacity(rest.len());
    while let Some((plain, escaped)) = rest.split_once('\\') {
        text.push_str(plain);
        text.push(match escaped.as_bytes().first()? {
            b'\\' => '\\',
            b'c' => ':',
            b'n' => '\n',
            b'r' => '\r',
            _ => return None,
        });
        rest = &escaped[1..];
    }
    Some(text + rest)
}
