//! Encoding of errors and broker addresses.

use bytes::BytesMut;

use super::put::put_uint;
use super::{Items, Reader, Wire, put_array, wire_struct};
use crate::error::{BrokerAddress, ErrorBody, ErrorCode, Outcome};
use crate::frame::FrameError;

wire_struct!(BrokerAddress { broker, address });

/// `[code, outcome, message, leader, retryable]`. The flag serves clients that have no table of
/// codes. It follows from the code, so decoding skips it.
impl Wire for ErrorBody {
    fn put(&self, out: &mut BytesMut) {
        put_array(out, 5);
        self.code.put(out);
        self.outcome.put(out);
        self.message.put(out);
        self.leader.put(out);
        self.code.is_worth_retrying().put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let error = ErrorBody {
            code: items.next("ErrorBody.code")?,
            outcome: items.next("ErrorBody.outcome")?,
            message: items.next("ErrorBody.message")?,
            leader: items.next("ErrorBody.leader")?,
        };
        items.end()?;
        Ok(error)
    }
}

impl Wire for ErrorCode {
    fn put(&self, out: &mut BytesMut) {
        put_uint(out, self.number().into());
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        u16::take(reader).map(ErrorCode::from_number)
    }
}

impl Wire for Outcome {
    fn put(&self, out: &mut BytesMut) {
        put_uint(
            out,
            match self {
                Outcome::NotDone => 0,
                Outcome::Unknown => 1,
            },
        );
    }

    /// An outcome from a newer version decodes as unknown. Treating it as "not done" could make a
    /// client repeat an operation that took effect.
    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        Ok(if u64::take(reader)? == 0 { Outcome::NotDone } else { Outcome::Unknown })
    }
}
