//! Converts the client's errors to responses. The outcome is examined first, so that an unknown
//! outcome never reads as "not done" (G11).

use bellwether_client::admin::{
    DrainError, InvalidBasis, InvalidPassword, ManageError, MoveError, MoveFailure, PauseError,
    PolicyError, RecoverError, SettingError, UserError,
};
use bellwether_client::{
    BindError, ConnectError, ConsumeError, DeclareError, DeleteError, ErrorCode, FlushError,
    InvalidArguments, InvalidMessage, InvalidName, Outcome, ProducerError, PublishError,
    PurgeError, QueryError, SettleError, UpdateError,
};
use bellwether_definitions::Invalid;

use super::ApiError;

impl ApiError {
    /// The response for a request that a broker definitely refused.
    pub fn refused(code: ErrorCode, reason: impl Into<String>) -> ApiError {
        match code {
            ErrorCode::NoSuchQueue | ErrorCode::NoSuchExchange | ErrorCode::NoSuchUser => {
                ApiError::not_found_because(reason)
            }
            ErrorCode::AccessRefused => ApiError::refused_by_broker(reason),
            ErrorCode::LoginRefused | ErrorCode::LoginRequired => ApiError::login_required(reason),
            ErrorCode::QueueStopped => ApiError::unavailable(reason),
            _ if code.is_worth_retrying() => ApiError::unavailable(reason),
            _ => ApiError::bad_request(reason),
        }
    }
}

/// Implements `From` for errors with a `Refused` variant. Unlisted variants mean "unavailable".
macro_rules! from_operation_errors {
    ($($name:ident { $($($variant:ident)|+ => $response:ident),* })*) => {$(
        impl From<$name> for ApiError {
            fn from(error: $name) -> ApiError {
                if error.outcome() == Outcome::Unknown {
                    return ApiError::outcome_unknown(error.to_string());
                }
                match error {
                    $name::Refused { code, message, .. } => ApiError::refused(code, message),
                    $($($name::$variant { .. })|+ => ApiError::$response(error.to_string()),)*
                    _ => ApiError::unavailable(error.to_string()),
                }
            }
        }
    )*};
}

from_operation_errors! {
    BindError {
        NoSuchQueue | NoSuchExchange => not_found_because,
        InvalidName | InvalidOption | NotAllowed => bad_request
    }
    ConnectError { InvalidName => bad_request }
    ConsumeError { NoSuchQueue => not_found_because, InvalidName | InvalidOption => bad_request }
    DeclareError {
        InvalidName | NoSuchExchange | OptionsDiffer | InvalidOption | NotAllowed => bad_request
    }
    DeleteError { NotFound => not_found_because, InvalidName | InUse | NotAllowed => bad_request }
    DrainError { NoSuchBroker => not_found_because, InvalidName => bad_request }
    ManageError {
        NoSuchUser => not_found_because,
        AccessRefused => refused_by_broker,
        InvalidName | Invalid | NotAllowed | LimitReached => bad_request
    }
    MoveFailure { NoSuchQueue => not_found_because, InvalidName | NotAllowed => bad_request }
    PauseError { NoSuchQueue => not_found_because, InvalidName | NotAllowed => bad_request }
    UpdateError {
        NoSuchQueue => not_found_because,
        InvalidName | InvalidOption | NotAllowed => bad_request
    }
    PolicyError { InvalidName | InvalidOption | NotAllowed | LimitReached => bad_request }
    ProducerError { InvalidName => bad_request }
    PublishError {
        NoSuchQueue | NoSuchExchange => not_found_because,
        TooLarge | Unroutable => bad_request
    }
    PurgeError { NoSuchQueue => not_found_because, InvalidName => bad_request }
    QueryError { NoSuchQueue => not_found_because, InvalidName => bad_request }
    RecoverError {
        NoSuchQueue => not_found_because,
        InvalidName | Changed | InSyncCopyLives | CopyUnusable | NothingToRecover => bad_request
    }
    SettingError { InvalidName | Unsuitable => bad_request }
    SettleError {}
    UserError {
        NoSuchUser => not_found_because,
        AccessRefused => refused_by_broker,
        InvalidName | Exists | InvalidPattern | LastAdministrator => bad_request
    }
}

macro_rules! from_invalid_input {
    ($($name:ident),*) => {$(
        impl From<$name> for ApiError {
            fn from(error: $name) -> ApiError {
                ApiError::bad_request(error.to_string())
            }
        }
    )*};
}

from_invalid_input!(
    Invalid,
    InvalidArguments,
    InvalidBasis,
    InvalidMessage,
    InvalidName,
    InvalidPassword
);

impl From<FlushError> for ApiError {
    fn from(error: FlushError) -> ApiError {
        error.first.into()
    }
}

impl From<MoveError> for ApiError {
    fn from(error: MoveError) -> ApiError {
        match error.outcome() {
            Outcome::Unknown => ApiError::outcome_unknown(error.to_string()),
            Outcome::NotDone => error.why.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(error: impl Into<ApiError>) -> u16 {
        error.into().status.as_u16()
    }

    #[test]
    fn an_unknown_outcome_differs_from_every_refusal() {
        let message = String::new;
        assert_eq!(status(DeleteError::Unknown { message: message() }), 504);
        assert_eq!(status(PublishError::Unconfirmed { message: message() }), 504);
        assert_eq!(status(DeleteError::Closed), 503);
        assert_eq!(status(DeleteError::InUse { message: message() }), 400);
        let code = ErrorCode::AccessRefused;
        assert_eq!(status(DeleteError::Refused { code, message: message() }), 401);
    }

    #[test]
    fn a_move_that_fails_halfway_is_not_reported_as_not_done() {
        let why = MoveFailure::NoSuchQueue { message: String::new() };
        assert_eq!(status(MoveError { moved: 0, why: why.clone() }), 404);
        assert_eq!(status(MoveError { moved: 3, why }), 504);
    }
}
