//! Message bodies and JSON on standard output. A terminal gets control characters as text, and a
//! pipe or a file gets every byte as it is.

use std::io::{self, BufWriter, IsTerminal as _, StdoutLock, Write as _};

use serde_json::Value;

use crate::escape::{escaped_body, escaped_json};
use crate::outcome::Failure;

/// Buffered standard output. Each item is followed by a line feed.
pub(super) struct Output {
    out: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
}

impl Output {
    pub fn lock() -> Output {
        let out = io::stdout().lock();
        Output { is_terminal: out.is_terminal(), out: BufWriter::new(out) }
    }

    pub fn body(&mut self, body: &[u8]) -> io::Result<()> {
        match self.is_terminal {
            true => self.out.write_all(escaped_body(body).as_bytes())?,
            false => self.out.write_all(body)?,
        }
        self.out.write_all(b"\n")
    }

    pub fn json(&mut self, value: &Value) -> io::Result<()> {
        match self.is_terminal {
            true => self.out.write_all(escaped_json(value).as_bytes())?,
            false => serde_json::to_writer(&mut self.out, value)?,
        }
        self.out.write_all(b"\n")
    }

    pub fn finish(mut self) -> Result<(), Failure> {
        Ok(self.out.flush()?)
    }
}
