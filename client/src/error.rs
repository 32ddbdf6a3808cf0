//! Error types, one enum per operation. Each reports whether the operation definitely had no effect
//! ("not done") or its outcome is unknown (guarantee G11).

use std::time::Duration;

use bellwether_protocol::client::Response;
use bellwether_protocol::error::ErrorBody;

pub use bellwether_protocol::error::{ErrorCode, Outcome};
pub use bellwether_protocol::names::InvalidName;
use bellwether_protocol::scram::InvalidPassword;

/// A failed request to the cluster. The public error types are converted from it.
#[derive(Clone, Debug)]
pub(crate) enum CallError {
    /// A broker refused the request permanently. Not done.
    Refused(ErrorBody),
    /// The request was sent, and either no response arrived or the broker reported an unknown
    /// outcome.
    Unknown(String),
    /// The deadline passed. Not done.
    DeadlineExceeded { waited: Duration, last: String },
    /// The client was closed.
    Closed,
}

/// The error for a response of the wrong type. The outcome is unknown, because the broker may have
/// applied the request.
pub(crate) fn unexpected(response: &Response) -> CallError {
    CallError::Unknown(format!("unexpected response from the broker: {response:?}"))
}

/// The error of a consumer or reader whose background task is gone.
pub(crate) fn aborted(cause: &str) -> ConsumeError {
    ConsumeError::Refused { code: ErrorCode::ShuttingDown, message: cause.to_owned() }
}

macro_rules! operation_error {
    (
        $(#[$doc:meta])* $name:ident {
            $($(#[$variant_doc:meta])* $variant:ident = $($code:ident)|+;)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
        #[non_exhaustive]
        pub enum $name {
            $(
                $(#[$variant_doc])*
                #[error("{message}")]
                $variant {
                    /// The broker's error message.
                    message: String,
                },
            )*
            /// A name is invalid. Not done.
            #[error(transparent)]
            InvalidName(#[from] InvalidName),
            /// A broker refused the request, and a retry will not help. Not done.
            #[error("{message} (code {})", code.number())]
            Refused {
                /// The broker's error code.
                code: ErrorCode,
                /// The broker's error message.
                message: String,
            },
            /// No broker could complete the request before the deadline. Not done; retry later.
            #[error("not done within {waited:.1?}; last error: {last}")]
            Unavailable {
                /// How long the client tried.
                waited: Duration,
                /// The last error encountered.
                last: String,
            },
            /// The request was sent and its response was lost. Check whether it took effect before
            /// retrying.
            #[error("outcome unknown: {message}")]
            Unknown {
                /// The cause.
                message: String,
            },
            /// The client was closed. Not done.
            #[error("the client is closed")]
            Closed,
        }

        impl $name {
            /// Whether the operation definitely had no effect, or its outcome is unknown.
            #[must_use]
            pub fn outcome(&self) -> Outcome {
                match self {
                    $($name::$variant { .. } => Outcome::NotDone,)*
                    $name::InvalidName(_)
                    | $name::Refused { .. }
                    | $name::Unavailable { .. }
                    | $name::Closed => Outcome::NotDone,
                    $name::Unknown { .. } => Outcome::Unknown,
                }
            }

            /// Whether the same call may succeed later. If the [`outcome`](Self::outcome) is
            /// unknown, it may then take effect twice.
            #[must_use]
            pub fn is_worth_retrying(&self) -> bool {
                match self {
                    $($name::$variant { .. } => $(ErrorCode::$code.is_worth_retrying())||+,)*
                    $name::Refused { code, .. } => code.is_worth_retrying(),
                    $name::Unavailable { .. } | $name::Unknown { .. } => true,
                    $name::InvalidName(_) | $name::Closed => false,
                }
            }
        }

        impl From<CallError> for $name {
            fn from(error: CallError) -> Self {
                match error {
                    $(CallError::Refused(ErrorBody { code: $(ErrorCode::$code)|+, message, .. }) => {
                        $name::$variant { message }
                    })*
                    CallError::Refused(ErrorBody { code, message, .. }) => {
                        $name::Refused { code, message }
                    }
                    CallError::Unknown(message) => $name::Unknown { message },
                    CallError::DeadlineExceeded { waited, last } => $name::Unavailable { waited, last },
                    CallError::Closed => $name::Closed,
                }
            }
        }
    };
}

operation_error! {
    /// Why [`Client::declare`](crate::Client::declare) or [`Client::declare_exchange`](crate::Client::declare_exchange) failed.
    DeclareError {
        /// The alternate exchange does not exist. Not done.
        NoSuchExchange = NoSuchExchange;
        /// The queue or exchange exists with different options, which the message lists. Not done.
        OptionsDiffer = OptionsDiffer;
        /// An option is invalid. Not done.
        InvalidOption = InvalidOption;
        /// The request was strict, and there are fewer live brokers than requested replicas. Not
        /// done.
        TooFewBrokers = TooFewBrokers;
        /// The name is reserved, as for the default exchange. Not done.
        NotAllowed = NotAllowed;
    }
}

operation_error! {
    /// Why [`Client::delete`](crate::Client::delete) or [`Client::delete_exchange`](crate::Client::delete_exchange) failed.
    DeleteError {
        /// The queue or exchange does not exist. Not done.
        NotFound = NoSuchQueue | NoSuchExchange;
        /// The `if_unused` or `if_empty` condition was not met. Not done.
        InUse = InUse;
        /// The name is reserved, as for the default exchange. Not done.
        NotAllowed = NotAllowed;
        /// The queue has stopped; the message gives the reason. Not done.
        QueueStopped = QueueStopped;
    }
}

operation_error! {
    /// Why [`Client::recover`](crate::Client::recover) failed.
    RecoverError {
        /// The queue's state has changed since it was inspected. Not done; inspect it again.
        Changed = Changed;
        /// The leader or an in-sync replica is available, so no data needs to be lost. Not done.
        InSyncCopyLives = InSyncCopyLives;
        /// That broker's replica cannot become leader; the message gives the reason. Not done.
        CopyUnusable = CopyUnusable;
        /// The queue does not need recovery. Not done.
        NothingToRecover = NothingToRecover;
        /// The queue does not exist. Not done.
        NoSuchQueue = NoSuchQueue;
    }
}

operation_error! {
    /// Why [`Client::purge`](crate::Client::purge) failed.
    PurgeError {
        /// The queue does not exist. Not done.
        NoSuchQueue = NoSuchQueue;
        /// The queue has stopped; the message gives the reason. Not done.
        QueueStopped = QueueStopped;
    }
}

operation_error! {
    /// Why [`Client::update_queue`](crate::Client::update_queue) failed.
    UpdateError {
        /// The queue does not exist. Not done.
        NoSuchQueue = NoSuchQueue;
        /// A value is invalid, or conflicts with another option of the queue. Not done.
        InvalidOption = InvalidOption;
        /// This kind of queue cannot be updated. Not done.
        NotAllowed = NotAllowed;
    }
}

operation_error! {
    /// Why [`Client::pause`](crate::Client::pause) or [`Client::resume`](crate::Client::resume) failed.
    PauseError {
        /// The queue does not exist. Not done.
        NoSuchQueue = NoSuchQueue;
        /// This kind of queue cannot be paused. Not done.
        NotAllowed = NotAllowed;
    }
}

operation_error! {
    /// Why [`Client::bind`](crate::Client::bind) or [`Client::unbind`](crate::Client::unbind) failed.
    BindError {
        /// The arguments are invalid for this exchange, or the binding would bind it to itself. Not
        /// done.
        InvalidOption = InvalidOption;
        /// The queue does not exist. Not done.
        NoSuchQueue = NoSuchQueue;
        /// The exchange does not exist. Not done.
        NoSuchExchange = NoSuchExchange;
        /// The name is reserved, as for the default exchange. Not done.
        NotAllowed = NotAllowed;
    }
}

operation_error! {
    /// Why [`Client::finalize_upgrade`](crate::Client::finalize_upgrade) failed.
    UpgradeError {
        /// A live broker, named in the message, runs an older version. Not done.
        OlderBroker = NotAllowed;
    }
}

operation_error! {
    /// Why [`Client::drain`](crate::Client::drain) failed.
    DrainError {
        /// The broker does not exist. Not done.
        NoSuchBroker = InvalidOption;
    }
}

operation_error! {
    /// Why [`Client::place_queue`](crate::Client::place_queue) failed.
    PlaceError {
        /// The queue does not exist. Not done.
        NoSuchQueue = NoSuchQueue;
        /// The change is invalid, or names a broker that cannot take the queue. Not done.
        Invalid = InvalidOption;
        /// The broker does not know the request. Not done.
        Unsupported = MalformedFrame;
    }
}

operation_error! {
    /// Why [`Client::settings`](crate::Client::settings) or [`Client::change_setting`](crate::Client::change_setting) failed.
    SettingError {
        /// The setting is unknown or cannot be changed at runtime, or the value is invalid. Not
        /// done.
        Unsuitable = SettingRefused;
    }
}

operation_error! {
    /// Why [`Client::put`](crate::Client::put) or another operation on accounts, virtual hosts or
    /// policy details failed.
    ManageError {
        /// The user does not exist. Not done.
        NoSuchUser = NoSuchUser;
        /// A pattern, a tag, a password or an option is invalid. Not done.
        Invalid = InvalidOption;
        /// The change would remove the last administrator or the default virtual host, or the
        /// virtual host is being deleted. Not done.
        NotAllowed = NotAllowed;
        /// A limit, which the message names, was reached. Not done.
        LimitReached = LimitReached;
        /// The user lacks a tag. Not done.
        AccessRefused = AccessRefused;
        /// The broker does not know the request. Not done.
        Unsupported = MalformedFrame;
    }
}

operation_error! {
    /// Why [`Client::add_user`](crate::Client::add_user) or another user management operation
    /// failed.
    UserError {
        /// The user does not exist. Not done.
        NoSuchUser = NoSuchUser;
        /// The user already exists. Not done.
        Exists = UserExists;
        /// A permission pattern is invalid. Not done.
        InvalidPattern = InvalidOption;
        /// The operation requires an administrator. Not done.
        AccessRefused = AccessRefused;
        /// The change would remove the last administrator. Not done.
        LastAdministrator = NotAllowed;
    }
}

operation_error! {
    /// Why [`Client::set_policy`](crate::Client::set_policy) or [`Client::delete_policy`](crate::Client::delete_policy) failed.
    PolicyError {
        /// The pattern or an option is invalid. Not done.
        InvalidOption = InvalidOption;
        /// A live broker runs a version that does not support policies. Not done.
        NotAllowed = NotAllowed;
        /// The maximum number of policies has been reached. Not done.
        LimitReached = LimitReached;
    }
}

operation_error! {
    /// Why a query failed, such as [`Client::describe`](crate::Client::describe) or
    /// [`Client::queues`](crate::Client::queues).
    QueryError {
        /// The queue does not exist.
        NoSuchQueue = NoSuchQueue;
        /// The queue has stopped; the message gives the reason.
        QueueStopped = QueueStopped;
    }
}

operation_error! {
    /// Why a producer could not be started.
    ProducerError {
        /// The producer name is in use on this connection, or a connection or broker limit was
        /// reached.
        Limit = ConnectionLimit | BrokerLimit;
    }
}

operation_error! {
    /// Why a consumer could not be started, or why its stream has ended.
    ConsumeError {
        /// The queue does not exist or was deleted.
        NoSuchQueue = NoSuchQueue;
        /// The queue has stopped; the message gives the reason (guarantee G12).
        QueueStopped = QueueStopped;
        /// A consumer option is invalid; the message states what is allowed.
        InvalidOption = InvalidOption;
    }
}

operation_error! {
    /// Why messages could not be moved. See [`MoveError::why`].
    MoveFailure {
        /// The source or target queue does not exist. Not done.
        NoSuchQueue = NoSuchQueue;
        /// The queue has stopped; the message gives the reason. Not done.
        QueueStopped = QueueStopped;
        /// A broker in the cluster does not support moving messages. Not done.
        NotAllowed = NotAllowed;
    }
}

/// [`Mover::move_to`](crate::admin::Mover::move_to) did not complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{why}", if *moved > 0 { format!("{moved} were moved, and then: ") } else { String::new() })]
pub struct MoveError {
    /// The number of messages definitely moved before the failure.
    pub moved: u64,
    /// Why the rest were not moved. Its `outcome` tells whether they are definitely still in place.
    pub why: MoveFailure,
}

impl MoveError {
    /// "Not done" if definitely no message was moved; "unknown" if some were or may have been.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        if self.moved > 0 { Outcome::Unknown } else { self.why.outcome() }
    }
}

impl From<ConsumeError> for MoveFailure {
    fn from(error: ConsumeError) -> MoveFailure {
        match error {
            ConsumeError::NoSuchQueue { message } => MoveFailure::NoSuchQueue { message },
            ConsumeError::QueueStopped { message } => MoveFailure::QueueStopped { message },
            ConsumeError::InvalidOption { message } => {
                MoveFailure::Refused { code: ErrorCode::InvalidOption, message }
            }
            ConsumeError::InvalidName(error) => MoveFailure::InvalidName(error),
            ConsumeError::Refused { code, message } => MoveFailure::Refused { code, message },
            ConsumeError::Unavailable { waited, last } => MoveFailure::Unavailable { waited, last },
            ConsumeError::Unknown { message } => MoveFailure::Unknown { message },
            ConsumeError::Closed => MoveFailure::Closed,
        }
    }
}

impl From<SettleError> for MoveFailure {
    fn from(error: SettleError) -> MoveFailure {
        match error {
            SettleError::Refused { code, message } => {
                CallError::Refused(ErrorBody::not_done(code, message)).into()
            }
            SettleError::Stale { message, .. } => {
                MoveFailure::Refused { code: ErrorCode::Stale, message }
            }
            error @ (SettleError::Unsettled { .. } | SettleError::TimedOut { .. }) => {
                MoveFailure::Unknown { message: error.to_string() }
            }
        }
    }
}

/// Why [`Client::connect`](crate::Client::connect) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// A URL or an environment variable is invalid.
    #[error("{message}")]
    InvalidSetting {
        /// What is wrong. It quotes no value.
        message: String,
    },
    /// The list of addresses is empty.
    #[error("no broker address was given; name at least one as host:port")]
    NoAddress,
    /// An address does not have the form `host:port`.
    #[error("{address:?} is not a valid address; use host:port")]
    InvalidAddress {
        /// The invalid address.
        address: String,
    },
    /// The user name or virtual host name is invalid.
    #[error(transparent)]
    InvalidName(#[from] InvalidName),
    /// The password is not a valid password string.
    #[error(transparent)]
    InvalidPassword(#[from] InvalidPassword),
    /// The callback of [`ClientBuilder::token_from`](crate::ClientBuilder::token_from) failed.
    #[error("no token to log in with: {message}")]
    NoToken {
        /// The callback's error.
        message: String,
    },
    /// A broker refused the connection permanently, for example because there is no common protocol
    /// version.
    #[error("{address} refused the connection: {message} (code {})", code.number())]
    Refused {
        /// The broker's address.
        address: String,
        /// The broker's error code.
        code: ErrorCode,
        /// The broker's error message.
        message: String,
    },
    /// The client's certificates or keys are unusable. No connection was attempted.
    #[error("TLS: {message}")]
    InvalidTls {
        /// The problem and the affected file.
        message: String,
    },
    /// The TLS handshake failed: either side rejected a certificate, or the broker does not use
    /// TLS.
    #[error("no secure connection with {address}: {message}")]
    Insecure {
        /// The broker's address.
        address: String,
        /// The problem and how to fix it.
        message: String,
    },
    /// No broker could be reached before the deadline.
    #[error("no broker could be reached within {waited:.1?}; last error: {last}")]
    Unreachable {
        /// How long the client tried.
        waited: Duration,
        /// The last error encountered.
        last: String,
    },
}

impl ConnectError {
    /// Always "not done".
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        Outcome::NotDone
    }
}

/// Why a message was not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The message is over the size limit, and was not sent. Not done.
    #[error("a message of {bytes} bytes is over the limit of {bytes_max} bytes; it was not sent")]
    TooLarge {
        /// The message size in bytes.
        bytes: usize,
        /// The broker's limit in bytes.
        bytes_max: usize,
    },
    /// The queue does not exist. Not done.
    #[error("{message}")]
    NoSuchQueue {
        /// The broker's error message.
        message: String,
    },
    /// The exchange does not exist. Not done.
    #[error("{message}")]
    NoSuchExchange {
        /// The broker's error message.
        message: String,
    },
    /// The message is mandatory and matches no binding to a queue. Not done.
    #[error("{message}")]
    Unroutable {
        /// The broker's error message.
        message: String,
    },
    /// The broker has discarded this producer's deduplication state, so it cannot tell a retry from
    /// a new message. Not done.
    #[error("{message}; start a producer with a different name")]
    Forgotten {
        /// The broker's error message.
        message: String,
    },
    /// The broker refused the message for another reason. Not done.
    #[error("{message} (code {})", code.number())]
    Refused {
        /// The broker's error code.
        code: ErrorCode,
        /// The broker's error message.
        message: String,
    },
    /// The deadline passed, and the message was not stored. Not done.
    #[error("not stored within {waited:.1?}; last error: {last}")]
    Unavailable {
        /// How long the producer tried.
        waited: Duration,
        /// The last error encountered.
        last: String,
    },
    /// The message was sent but not confirmed before the deadline. It may or may not be stored.
    #[error("the message may or may not be stored: {message}")]
    Unconfirmed {
        /// The cause.
        message: String,
    },
    /// The producer was closed, or has failed, before the message was sent. Not done.
    #[error("the producer is closed: {reason}")]
    Closed {
        /// Why the producer closed.
        reason: String,
    },
    /// A consumer or a reader closed before its ack, reject or move of the message was confirmed.
    /// Only [`Client::close`](crate::Client::close) returns this. The outcome is unknown.
    #[error("it was handled but may be delivered again, because its ack failed: {message}")]
    Unsettled {
        /// The cause.
        message: String,
    },
}

impl PublishError {
    /// Whether the error is transient, so that the same message may be accepted later.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            PublishError::Refused { code, .. } => code.is_worth_retrying(),
            PublishError::Unavailable { .. } => true,
            _ => false,
        }
    }

    /// Whether the message was definitely not stored, or the outcome is unknown.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            PublishError::TooLarge { .. }
            | PublishError::NoSuchQueue { .. }
            | PublishError::NoSuchExchange { .. }
            | PublishError::Unroutable { .. }
            | PublishError::Forgotten { .. }
            | PublishError::Refused { .. }
            | PublishError::Unavailable { .. }
            | PublishError::Closed { .. } => Outcome::NotDone,
            PublishError::Unconfirmed { .. } | PublishError::Unsettled { .. } => Outcome::Unknown,
        }
    }

    /// Converts a broker's refusal into the error for the affected messages.
    pub(crate) fn refused(error: &ErrorBody) -> PublishError {
        let message = error.message.clone();
        match error.code {
            ErrorCode::NoSuchQueue => PublishError::NoSuchQueue { message },
            ErrorCode::NoSuchExchange => PublishError::NoSuchExchange { message },
            ErrorCode::Unroutable => PublishError::Unroutable { message },
            ErrorCode::ProducerForgotten => PublishError::Forgotten { message },
            code => PublishError::Refused { code, message },
        }
    }
}

/// Some messages sent before a flush were not confirmed. For a closing client, that includes
/// messages whose acks were not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} not confirmed; the first: {first}",
    if *failed == 1 { "1 message was".to_owned() } else { format!("{failed} messages were") }
)]
pub struct FlushError {
    /// The number of messages that failed since the last flush.
    pub failed: u64,
    /// The error of the first failed message.
    pub first: PublishError,
}

impl FlushError {
    /// The error for `messages` whose acks were not confirmed.
    pub(crate) fn unsettled(messages: u64, cause: &impl std::fmt::Display) -> FlushError {
        let first = PublishError::Unsettled { message: cause.to_string() };
        FlushError { failed: messages, first }
    }

    /// The outcome of the first failure.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.first.outcome()
    }
}

/// Why a delivery was not settled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettleError {
    /// The delivery belongs to an older epoch or a lost connection, or was already settled. Not
    /// done; an unsettled message is redelivered.
    #[error("{stale} stale: {message}")]
    Stale {
        /// The number of stale deliveries. The others in the same call were settled.
        stale: u64,
        /// The cause.
        message: String,
    },
    /// The settle was sent, then the connection or the leader was lost. The outcome is unknown; if
    /// it was not applied, the message is redelivered.
    #[error("the message may or may not be settled: {message}")]
    Unsettled {
        /// The cause.
        message: String,
    },
    /// The broker refused the settle. Not done.
    #[error("{message} (code {})", code.number())]
    Refused {
        /// The broker's error code.
        code: ErrorCode,
        /// The broker's error message.
        message: String,
    },
    /// The settle was not confirmed before the deadline. The outcome is unknown.
    #[error("the settle was not confirmed within {waited:.1?}; it may or may not be applied")]
    TimedOut {
        /// How long the client waited.
        waited: Duration,
    },
}

impl SettleError {
    /// Whether the deliveries were definitely not settled, or the outcome is unknown.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            SettleError::Stale { .. } | SettleError::Refused { .. } => Outcome::NotDone,
            SettleError::Unsettled { .. } | SettleError::TimedOut { .. } => Outcome::Unknown,
        }
    }

    /// Returns the less certain of two errors from one call, so that a refusal never hides an
    /// unknown outcome.
    pub(crate) fn or_worse(self, other: SettleError) -> SettleError {
        let weight = |error: &SettleError| match error {
            SettleError::Stale { .. } => 0,
            SettleError::Refused { .. } => 1,
            SettleError::Unsettled { .. } | SettleError::TimedOut { .. } => 2,
        };
        if weight(&other) > weight(&self) { other } else { self }
    }

    /// Converts a broker's error for one settle frame.
    pub(crate) fn refused(error: &ErrorBody) -> SettleError {
        let message = error.message.clone();
        match (error.outcome, error.code) {
            (Outcome::Unknown, _) => SettleError::Unsettled { message },
            (Outcome::NotDone, ErrorCode::Stale) => SettleError::Stale { stale: 1, message },
            (Outcome::NotDone, code) => SettleError::Refused { code, message },
        }
    }
}
