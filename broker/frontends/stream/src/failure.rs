//! Why a request is refused or a session ends, with the protocol's codes for the broker's errors.

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_frontends_common::Ending;
use bellwether_frontends_common::errors::{exception, refused};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::names::InvalidName;
use bellwether_stream::{Code, Error};

pub enum Failure {
    /// A request gets the code as its response. A frame without one ends the socket.
    Refused(Error),
    /// The broker ends the socket for this reason, and clients reconnect.
    Interrupted(String),
    /// The client has broken the protocol, and would do so again. Only this gets a `Close`, after
    /// which the Java client never reconnects.
    Fatal(Error),
    /// The client has closed the connection.
    Left,
}

impl Failure {
    pub fn refused(code: Code, text: impl Into<String>) -> Failure {
        Failure::Refused(Error::new(code, text))
    }
}

/// Only `INTERNAL_ERROR` leaves open whether the request took effect (G11).
pub fn code_of(error: &ErrorBody) -> Code {
    match error.code {
        _ if error.outcome == Outcome::Unknown => Code::INTERNAL_ERROR,
        ErrorCode::QueueStopped => Code::STREAM_UNAVAILABLE,
        _ => translate(exception(error.clone())).code,
    }
}

pub fn translate(exception: Exception) -> Error {
    let code = match exception.code {
        ReplyCode::NotFound => Code::NO_STREAM,
        ReplyCode::AccessRefused | ReplyCode::ResourceLocked => Code::ACCESS_REFUSED,
        ReplyCode::PreconditionFailed | ReplyCode::NotAllowed => Code::PRECONDITION_FAILED,
        _ => Code::INTERNAL_ERROR,
    };
    Error::new(code, exception.text)
}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Failure {
        Failure::Refused(translate(exception))
    }
}

impl From<ErrorBody> for Failure {
    fn from(error: ErrorBody) -> Failure {
        Failure::refused(code_of(&error), error.message)
    }
}

impl From<bellwether_admission::Refusal> for Failure {
    fn from(refusal: bellwether_admission::Refusal) -> Failure {
        refused(refusal).into()
    }
}

impl From<InvalidName> for Failure {
    fn from(error: InvalidName) -> Failure {
        Failure::refused(Code::PRECONDITION_FAILED, error.to_string())
    }
}

impl From<Ending> for Failure {
    fn from(ending: Ending) -> Failure {
        match ending {
            Ending::Disconnected => Failure::Left,
            // Even a client that has lost its login must return, for example with a new token.
            Ending::Silent
            | Ending::Unavailable(_)
            | Ending::Closed(_)
            | Ending::NotAuthorized(_)
            | Ending::Limit(_) => Failure::Interrupted(ending.to_string()),
        }
    }
}
