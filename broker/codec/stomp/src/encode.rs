//! The frame encoder. `decode.rs` shows the layout.
//!
//! *Invariant:* no header name or value can end its line or its frame, in any version.

use std::fmt::{Display, Write};

use bellwether_amqp::Exception;
use bytes::{BufMut, BytesMut};

use crate::Version;

/// Appends one frame to a buffer.
pub struct FrameWriter<'a> {
    out: &'a mut BytesMut,
    version: Version,
}

impl<'a> FrameWriter<'a> {
    pub fn new(out: &'a mut BytesMut, version: Version, command: &str) -> FrameWriter<'a> {
        out.put_slice(command.as_bytes());
        out.put_u8(b'\n');
        FrameWriter { out, version }
    }

    pub fn header(&mut self, name: &str, value: impl Display) {
        // A colon would end the name, so names are escaped in version 1.0 too.
        Escaper { out: self.out, version: self.version.max(Version::V1_1) }.put(name);
        self.out.put_u8(b':');
        let mut escaper = Escaper { out: self.out, version: self.version };
        write!(escaper, "{value}").expect("the buffer grows");
        self.out.put_u8(b'\n');
    }

    /// Ends a frame that has no body.
    pub fn finish(self) {
        self.out.put_slice(b"\n\0");
    }

    /// Ends the frame with `content-length` and a body.
    pub fn finish_with(mut self, body: &[u8]) {
        self.header("content-length", body.len());
        self.out.reserve(body.len() + 2);
        self.out.put_u8(b'\n');
        self.out.put_slice(body);
        self.out.put_u8(0);
    }
}

pub fn encode_receipt(out: &mut BytesMut, version: Version, receipt: &str) {
    let mut frame = FrameWriter::new(out, version, "RECEIPT");
    frame.header("receipt-id", receipt);
    frame.finish();
}

/// `receipt` is the receipt header of the frame that failed.
pub fn encode_error(
    out: &mut BytesMut,
    version: Version,
    error: &Exception,
    receipt: Option<&str>,
) {
    let mut frame = FrameWriter::new(out, version, "ERROR");
    frame.header("message", error.reply_text());
    if let Some(receipt) = receipt {
        frame.header("receipt-id", receipt);
    }
    frame.header("version", Version::SUPPORTED);
    frame.header("content-type", "text/plain");
    frame.finish_with(error.text.as_bytes());
}

/// The length of the first frame or heart-beat in output of this module.
pub fn first_frame_len(output: &[u8]) -> usize {
    const HEART_BEAT: &[u8] = b"\n";
    const NUL_BYTES: usize = 1;
    if output.starts_with(HEART_BEAT) {
        return HEART_BEAT.len();
    }
    let mut head_bytes = 0;
    let mut body_bytes = 0;
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        head_bytes += line.len();
        if line == b"\n" {
            return output.len().min(head_bytes + body_bytes + NUL_BYTES);
        }
        let digits = line.strip_prefix(b"content-length:").unwrap_or_default();
        // `content-length` is the last header, so no other line overwrites its value.
        body_bytes = String::from_utf8_lossy(digits).trim_end().parse::<usize>().unwrap_or(0);
    }
    output.len()
}

struct Escaper<'a> {
    out: &'a mut BytesMut,
    version: Version,
}

impl Escaper<'_> {
    fn put(&mut self, text: &str) {
        let bytes = text.as_bytes();
        let mut start = 0;
        for (at, byte) in bytes.iter().enumerate() {
            let escaped = match byte {
                0 => "\u{fffd}",
                b'\n' => r"\n",
                b'\r' if self.version == Version::V1_2 => r"\r",
                b':' if self.version != Version::V1_0 => r"\c",
                b'\\' if self.version != Version::V1_0 => r"\\",
                _ => continue,
            };
            self.out.put_slice(&bytes[start..at]);
            self.out.put_slice(escaped.as_bytes());
            start = at + 1;
        }
        self.out.put_slice(&bytes[start..]);
    }
}

impl Write for Escaper<'_> {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.put(text);
        Ok(())
    }
}
