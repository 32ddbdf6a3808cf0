//! Response codes, and the error that closes a connection.

/// The outcome of a request, or the reason for a close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code(pub u16);

impl Code {
    pub const OK: Code = Code(0x01);
    pub const NO_STREAM: Code = Code(0x02);
    pub const SUBSCRIPTION_EXISTS: Code = Code(0x03);
    pub const NO_SUBSCRIPTION: Code = Code(0x04);
    pub const STREAM_EXISTS: Code = Code(0x05);
    pub const STREAM_UNAVAILABLE: Code = Code(0x06);
    pub const UNKNOWN_MECHANISM: Code = Code(0x07);
    pub const AUTHENTICATION_FAILED: Code = Code(0x08);
    pub const VIRTUAL_HOST_REFUSED: Code = Code(0x0c);
    pub const UNKNOWN_FRAME: Code = Code(0x0d);
    pub const FRAME_TOO_LARGE: Code = Code(0x0e);
    pub const INTERNAL_ERROR: Code = Code(0x0f);
    pub const ACCESS_REFUSED: Code = Code(0x10);
    pub const PRECONDITION_FAILED: Code = Code(0x11);
    pub const NO_PUBLISHER: Code = Code(0x12);
    pub const NO_OFFSET: Code = Code(0x13);
}

/// A code and its explanation. Only a `Close` frame can carry the text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text} (code {})", .code.0)]
pub struct Error {
    pub code: Code,
    pub text: String,
}

impl Error {
    pub fn new(code: Code, text: impl Into<String>) -> Error {
        Error { code, text: text.into() }
    }

    #[cold]
    pub(crate) fn malformed(what: &str) -> Error {
        Error::new(Code::UNKNOWN_FRAME, format!("malformed frame: {what}"))
    }

    pub(crate) fn unknown(key: u16, version: u16) -> Error {
        Error::new(Code::UNKNOWN_FRAME, format!("unknown command {key:#06x}, version {version}"))
    }
}
