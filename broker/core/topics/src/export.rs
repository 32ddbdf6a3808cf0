//! Exports, which backups hold. Under [`Rules::V1`] an export is a snapshot. Later ones add the
//! messages that are not inline, in frames, so that no broker needs them all in memory:
//!
//! ```text
//! | version: u8 = 2 | length: u64 | snapshot | length: u64 | message id, content | ... |
//! ```
//!
//! Lengths are big-endian, and the messages are encoded with postcard.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::command::{put, take};
use crate::{Content, LogError, Machine, MessageId, Rules};

const UNFRAMED: u8 = Rules::V1.snapshot_version();
const FRAMED: u8 = 2;
const LENGTH_BYTES: usize = 8;

/// The first bytes of an export.
#[must_use]
pub fn begin(machine: &Machine) -> BytesMut {
    let snapshot = Bytes::from(machine.snapshot_without_tail());
    if snapshot.first() == Some(&UNFRAMED) {
        return snapshot.into();
    }
    let mut out = BytesMut::from(&[FRAMED][..]);
    put_frame(&mut out, &snapshot);
    out
}

pub fn put_message(out: &mut BytesMut, id: MessageId, content: &Content) {
    put_frame(out, &put(&(id, content), Vec::new()));
}

fn put_frame(out: &mut BytesMut, frame: &[u8]) {
    out.put_u64(frame.len() as u64);
    out.put_slice(frame);
}

pub enum Frame {
    Snapshot(Bytes),
    Message(MessageId, Content),
}

/// Splits an export into its frames as its bytes arrive.
#[derive(Default)]
pub struct Decoder {
    input: BytesMut,
    has_snapshot: bool,
}

impl Decoder {
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.put_slice(bytes);
    }

    /// The bytes of the incomplete frame.
    #[must_use]
    pub fn buffered(&self) -> u64 {
        self.input.len() as u64
    }

    /// The next complete frame. `is_complete` says that all bytes have arrived.
    ///
    /// # Errors
    /// The export is malformed, truncated or from a newer release.
    pub fn next_frame(&mut self, is_complete: bool) -> Result<Option<Frame>, LogError> {
        let Some(&first) = self.input.first() else { return Ok(None) };
        if self.has_snapshot {
            let Some(frame) = self.split_frame(0, is_complete)? else { return Ok(None) };
            let (id, content) = take(&mut &frame[..])?;
            return Ok(Some(Frame::Message(id, content)));
        }
        let snapshot = match first {
            UNFRAMED => is_complete.then(|| self.input.split().freeze()),
            FRAMED => self.split_frame(1, is_complete)?,
            version => return Err(LogError::Version(version)),
        };
        self.has_snapshot = snapshot.is_some();
        Ok(snapshot.map(Frame::Snapshot))
    }

    fn split_frame(&mut self, start: usize, is_complete: bool) -> Result<Option<Bytes>, LogError> {
        let mut rest = &self.input[start..];
        match rest.try_get_u64() {
            Ok(length) if length <= rest.len() as u64 => {
                self.input.advance(start + LENGTH_BYTES);
                Ok(Some(self.input.split_to(length as usize).freeze()))
            }
            _ if is_complete => Err(LogError::Malformed),
            _ => Ok(None),
        }
    }
}
