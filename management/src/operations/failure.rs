//! Why an operator's command has failed, and how the client's errors map to that. It distinguishes
//! "not done" from "unknown" (guarantee G11).

use std::io;

use bellwether_client::admin::{
    DrainError, ManageError, MoveFailure, PauseError, PlaceError, PolicyError, RecoverError,
    SettingError, UpgradeError, UserError,
};
use bellwether_client::{
    BindError, ConnectError, ConsumeError, DeclareError, DeleteError, FlushError, Outcome,
    ProducerError, PublishError, PurgeError, QueryError, RequestError, SettleError, UpdateError,
};
use bellwether_definitions::Error;

/// Why a command failed.
#[derive(Debug)]
pub enum Failure {
    /// The operation definitely did not complete. Holds the reason.
    NotDone(String),
    /// The arguments or the configuration are invalid, and nothing was attempted.
    Usage(String),
    /// The operation may or may not have taken effect.
    Unknown(String),
    /// The reader closed standard output, as `head` does. No error is printed.
    OutputClosed,
    /// A signal interrupted the command. Work completed before it has been reported.
    Interrupted,
}

impl Failure {
    /// Builds a `NotDone` failure.
    pub fn not_done(why: impl ToString) -> Failure {
        Failure::NotDone(why.to_string())
    }

    /// Builds a `Usage` failure.
    pub fn usage(why: impl ToString) -> Failure {
        Failure::Usage(why.to_string())
    }
}

/// Converts an error from writing to standard output.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::OutputClosed,
            _ => Failure::NotDone(error.to_string()),
        }
    }
}

macro_rules! failures {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Failure {
                match error.outcome() {
                    Outcome::NotDone => Failure::NotDone(error.to_string()),
                    Outcome::Unknown => Failure::Unknown(error.to_string()),
                }
            }
        }
    )*};
}
failures!(
    BindError,
    DeleteError,
    DrainError,
    FlushError,
    MoveFailure,
    PauseError,
    ProducerError,
    PublishError,
    PurgeError,
    RecoverError,
    SettleError,
    UpdateError,
    UpgradeError
);

/// Error conversions for read-only operations. These change nothing, so a missing response is
/// reported as "not done" instead of "unknown".
macro_rules! reading_failures {
    ($($error:ident $($bad:ident)?;)*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Failure {
                Failure::NotDone(match error {
                    $($error::$bad { .. } => return Failure::usage(error),)?
                    $error::Unknown { message } => format!("the request was not answered: {message}"),
                    $error::Unavailable { waited, last } => {
                        format!("not answered within {waited:.1?}; last error: {last}")
                    }
                    other => other.to_string(),
                })
            }
        }
    )*};
}
reading_failures!(
    ConsumeError InvalidOption;
    QueryError;
);

/// Error conversions for operations that both the client and the broker validate. An invalid
/// request is a usage error, whichever side detects it.
macro_rules! judged_failures {
    ($($error:ident $($bad:ident)|+;)*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Failure {
                match (&error, error.outcome()) {
                    $(($error::$bad { .. }, _) => Failure::usage(error),)+
                    (_, Outcome::NotDone) => Failure::not_done(error),
                    (_, Outcome::Unknown) => Failure::Unknown(error.to_string()),
                }
            }
        }
    )*};
}
judged_failures!(
    DeclareError InvalidOption | InvalidName;
    ManageError Invalid | InvalidName;
    PlaceError Invalid | InvalidName;
    PolicyError InvalidOption | InvalidName;
    SettingError Unsuitable;
    UserError InvalidPattern | InvalidName;
);

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Failure {
        match error {
            ConnectError::NoAddress
            | ConnectError::InvalidAddress { .. }
            | ConnectError::InvalidTls { .. }
            | ConnectError::InvalidPassword(_) => Failure::usage(error),
            other => Failure::not_done(other),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Failure {
        match (&error, error.outcome()) {
            (RequestError::InvalidName(_) | RequestError::InvalidMessage(_), _) => {
                Failure::usage(error)
            }
            (_, Outcome::NotDone) => Failure::not_done(error),
            (_, Outcome::Unknown) => Failure::Unknown(error.to_string()),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Incomplete { is_unknown: true, .. } => Failure::Unknown(error.to_string()),
            Error::Incomplete { .. } | Error::Refused(_) | Error::Unreadable(_) => {
                Failure::not_done(error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A read-only request changes nothing, so it must not exit with 3 (outcome unknown).
    #[test]
    fn an_unanswered_query_is_not_done_and_never_unknown() {
        let lost = || "the connection ended".to_owned();
        let failures: [Failure; 2] = [
            QueryError::Unknown { message: lost() }.into(),
            ConsumeError::Unknown { message: lost() }.into(),
        ];
        for failure in failures {
            let Failure::NotDone(text) = failure else { panic!("{failure:?}") };
            assert!(text.contains("not answered: the connection ended"), "{text}");
        }
        let message = "ack_timeout_ms is 50; 100 to 604800000 are allowed".to_owned();
        let usage = Failure::from(ConsumeError::InvalidOption { message });
        assert!(matches!(usage, Failure::Usage(_)), "{usage:?}");
        let purge = Failure::from(PurgeError::Unknown { message: lost() });
        assert!(matches!(purge, Failure::Unknown(_)), "{purge:?}");
    }
}
