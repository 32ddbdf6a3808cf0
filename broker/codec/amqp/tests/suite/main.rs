//! Tests of the codec and the argument mapping, through the crate's public interface.

mod arguments;
mod frames;
mod methods;
mod properties;
mod tables;

use bellwether_amqp::{Exception, ReplyCode};
use bytes::{Bytes, BytesMut};

/// The bytes that `write` writes.
fn written(write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    write(&mut out);
    out.freeze()
}

/// The reply code of a result that must be an error.
#[track_caller]
fn code<T: std::fmt::Debug>(result: Result<T, Exception>) -> ReplyCode {
    result.unwrap_err().code
}
