//! Whether a retry can help, for the errors that do not share the operations' common form.

use crate::admin::MoveError;
use crate::{
    ConnectError, DecodeError, EncodeError, FlushError, InvalidMessage, PublishError, ReadError,
    RequestError, SettleError,
};

impl ConnectError {
    /// Whether connecting with the same settings may succeed later.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        match self {
            ConnectError::Refused { code, .. } => code.is_worth_retrying(),
            ConnectError::NoToken { .. } | ConnectError::Unreachable { .. } => true,
            ConnectError::InvalidSetting { .. }
            | ConnectError::NoAddress
            | ConnectError::InvalidAddress { .. }
            | ConnectError::InvalidName(_)
            | ConnectError::InvalidPassword(_)
            | ConnectError::InvalidTls { .. }
            | ConnectError::Insecure { .. } => false,
        }
    }
}

impl PublishError {
    /// Whether sending it again on this producer may succeed. If the [`outcome`](Self::outcome) is
    /// unknown, it may then be stored twice.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        self.is_transient() || matches!(self, PublishError::Unconfirmed { .. })
    }
}

impl FlushError {
    /// Whether sending the first failed message again may succeed. Another flush resends nothing.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        self.first.is_worth_retrying()
    }
}

impl SettleError {
    /// Whether the cause is temporary. Only an extension can be repeated: a message whose settle
    /// has failed is delivered again.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        match self {
            SettleError::Refused { code, .. } => code.is_worth_retrying(),
            SettleError::Unsettled { .. } | SettleError::TimedOut { .. } => true,
            SettleError::Stale { .. } => false,
        }
    }
}

impl MoveError {
    /// Whether moving the remaining messages may succeed later.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        self.why.is_worth_retrying()
    }
}

impl ReadError {
    /// Whether reading can go on: with this reader if it was overtaken, and else with a new one.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        match self {
            ReadError::Overtaken { .. } => true,
            ReadError::Ended(error) => error.is_worth_retrying(),
        }
    }
}

impl RequestError {
    /// Whether the same request may succeed later. If the [`outcome`](Self::outcome) is unknown, it
    /// may then be processed twice.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        match self {
            RequestError::NotSent(error) => error.is_worth_retrying(),
            RequestError::Unavailable { .. }
            | RequestError::NoReply { .. }
            | RequestError::ReplyLost => true,
            RequestError::InvalidName(_) | RequestError::InvalidMessage(_) => false,
        }
    }
}

impl InvalidMessage {
    /// Never, because the same input fails again.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        false
    }
}

impl EncodeError {
    /// Never, because the same input fails again.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        false
    }
}

impl DecodeError {
    /// Never, because the same input fails again.
    #[must_use]
    pub fn is_worth_retrying(&self) -> bool {
        false
    }
}
