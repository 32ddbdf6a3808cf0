//! Protocol errors: a stable code, an outcome and a message.

use crate::ids::{BrokerId, Offset};

/// Whether a failed operation may have taken effect (guarantee G11).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The operation did not and will not take effect.
    NotDone,
    /// The connection or leadership was lost after the append, so the operation may have taken
    /// effect.
    Unknown,
}

/// An error as sent on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorBody {
    /// The stable code that clients act on.
    pub code: ErrorCode,
    /// The outcome. Separate from the code so that an old client can handle an unknown code.
    pub outcome: Outcome,
    /// Human-readable text: what was wrong, what is allowed and what to do.
    pub message: String,
    /// The leader to redirect to, for [`ErrorCode::NotLeader`].
    pub leader: Option<BrokerAddress>,
}

/// A broker's client address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BrokerAddress {
    /// The broker.
    pub broker: BrokerId,
    /// `host:port` of its client listener.
    pub address: String,
}

macro_rules! error_codes {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $retry:literal;)*) => {
        /// Stable error codes: 1xx connection, 2xx names and declarations, 3xx publishing, 4xx
        /// consuming, 5xx cluster state, 6xx operator commands and security.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum ErrorCode {
            $($(#[$doc])* $name,)*
            /// A code from a newer version.
            Other(u16),
        }

        impl ErrorCode {
            /// Every code this version knows.
            pub const ALL: &'static [ErrorCode] = &[$(ErrorCode::$name),*];

            /// The number on the wire.
            #[must_use]
            pub fn number(self) -> u16 {
                match self { $(ErrorCode::$name => $code,)* ErrorCode::Other(code) => code }
            }

            /// Converts a wire number to a code.
            #[must_use]
            pub fn from_number(number: u16) -> ErrorCode {
                match number { $($code => ErrorCode::$name,)* code => ErrorCode::Other(code) }
            }

            /// Whether the same request may succeed later, possibly on another broker.
            #[must_use]
            pub fn is_worth_retrying(self) -> bool {
                match self { $(ErrorCode::$name => $retry,)* ErrorCode::Other(_) => false }
            }
        }
    };
}

error_codes! {
    /// The bytes are not a frame of this protocol. The connection is closed.
    MalformedFrame = 100, false;
    /// A frame longer than the limit. The connection is closed.
    FrameTooLarge = 101, false;
    /// No protocol version that both sides know. The connection is closed.
    UnsupportedVersion = 102, false;
    /// A frame that is not allowed now, for instance before the handshake. The connection is closed.
    UnexpectedFrame = 103, false;
    /// Nothing arrived for two heartbeats. The connection is closed.
    HeartbeatMissed = 104, true;
    /// The broker is stopping. Connect to another.
    ShuttingDown = 105, true;
    /// A per-connection limit, named in the message, was reached.
    ConnectionLimit = 106, true;
    /// Wrong password or unknown user, or the user was deleted or its password changed. The
    /// connection is closed.
    LoginRefused = 107, false;
    /// A login is required, or the mechanism is unsupported; the message lists the supported ones.
    /// The connection is closed.
    LoginRequired = 108, false;
    /// The broker has not loaded the users yet, or there were too many failed logins. The
    /// connection is closed.
    LoginUnavailable = 109, true;
    /// A partial frame was not completed in time. The connection is closed.
    FrameTimeout = 110, true;
    /// The total or per-address connection limit was reached; the message says which. Retry later
    /// or on another broker.
    TooManyConnections = 111, true;
    /// Too many connections are still in the handshake. Retry later.
    TooManyHandshakes = 112, true;
    /// A broker-wide attachment limit, named in the message, was reached. Attach on another broker.
    BrokerLimit = 113, true;
    /// An invalid name.
    InvalidName = 200, false;
    /// An invalid option.
    InvalidOption = 201, false;
    /// No queue of that name.
    NoSuchQueue = 202, false;
    /// No exchange of that name.
    NoSuchExchange = 203, false;
    /// The queue or exchange exists with different options; the message lists them.
    OptionsDiffer = 204, false;
    /// The "if unused" or "if empty" condition was not met.
    InUse = 205, false;
    /// Reserved, such as the default exchange.
    NotAllowed = 206, false;
    /// Fewer live brokers than replicas asked for, and the request was strict.
    TooFewBrokers = 207, true;
    /// Permission denied; the message names the missing permission.
    AccessRefused = 208, false;
    /// No user of that name.
    NoSuchUser = 209, false;
    /// The user already exists.
    UserExists = 210, false;
    /// A cluster quota on queues, exchanges or bindings was reached. The message gives the quota,
    /// its usage and what to do.
    LimitReached = 211, false;
    /// A message over the size limit.
    MessageTooLarge = 300, false;
    /// No such producer on this connection.
    NoSuchProducer = 301, false;
    /// The producer's deduplication state was evicted, so a retry cannot be distinguished from a
    /// new message.
    ProducerForgotten = 302, false;
    /// The sequence number skips an earlier unconfirmed one. Resend from the lowest unconfirmed
    /// number.
    OutOfSequence = 303, true;
    /// The disk is nearly full. Publishes are rejected; settles and deletes still work.
    DiskFull = 304, true;
    /// Leadership was lost after the append, so the message may be stored. Resend with the same
    /// sequence number.
    Unconfirmed = 305, true;
    /// The producer published more than its credit.
    CreditExceeded = 306, false;
    /// A mandatory message matched no queue; the message says where routing ended. Bind a queue and
    /// resend with a new sequence number.
    Unroutable = 307, false;
    /// The message was resent after its exchange's bindings changed, to a queue that has later
    /// messages from the producer. It may be stored there, elsewhere or nowhere. With the outcome
    /// *not done*, the route differs from the expected one, and the message can be resent.
    Rerouted = 308, false;
    /// The queue is at the length or size limit named in the message. Consume messages, then
    /// resend.
    QueueFull = 309, true;
    /// No such consumer on this connection.
    NoSuchConsumer = 400, false;
    /// The delivery is from an older epoch, or was already settled or requeued. The settle was not
    /// applied; an unsettled message will be redelivered.
    Stale = 401, false;
    /// Leadership was lost after the settle was appended, so it may have been applied.
    Unsettled = 402, true;
    /// This broker does not lead the queue; `leader` says who does, if known.
    NotLeader = 500, true;
    /// Fewer than min_isr in-sync replicas.
    NotEnoughReplicas = 501, true;
    /// The request needs the coordinator, which is unreachable.
    CoordinatorUnavailable = 502, true;
    /// The queue stopped itself; the message says why (guarantee G12).
    QueueStopped = 503, false;
    /// The deadline passed. The operation may still take effect.
    TimedOut = 504, true;
    /// The setting is unknown, cannot be changed at runtime, or has an invalid value; the message
    /// says which.
    SettingRefused = 620, false;
    /// A bug in the broker. Please report it.
    Internal = 599, true;
    /// Unclean election: the state has changed since the operator saw it. Inspect it again.
    Changed = 600, false;
    /// Unclean election: the leader or an abandoned in-sync replica is usable after all, with no
    /// data loss.
    InSyncCopyLives = 601, false;
    /// Unclean election: this broker's replica cannot lead; the message says why.
    CopyUnusable = 602, false;
    /// Unclean election: the queue does not need one.
    NothingToRecover = 603, false;
    /// The listener requires TLS but received plaintext. The connection is closed.
    TlsExpected = 610, false;
    /// The listener is plaintext but received TLS. The connection is closed.
    TlsUnexpected = 611, false;
    /// The certificate does not match the sender's identity. The connection is closed.
    WrongCertificate = 612, false;
}

impl ErrorBody {
    /// Creates an error with outcome `NotDone`.
    #[must_use]
    pub fn not_done(code: ErrorCode, message: impl Into<String>) -> ErrorBody {
        ErrorBody { code, outcome: Outcome::NotDone, message: message.into(), leader: None }
    }

    /// Creates an error with outcome `Unknown`.
    #[must_use]
    pub fn unknown(code: ErrorCode, message: impl Into<String>) -> ErrorBody {
        ErrorBody { code, outcome: Outcome::Unknown, message: message.into(), leader: None }
    }
}

/// An invariant violation, which stops the queue (guarantee G12).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} at offset {at}")]
pub struct BrokenInvariant {
    /// A description of the violation.
    pub what: String,
    /// The offset at which it was found.
    pub at: Offset,
}
