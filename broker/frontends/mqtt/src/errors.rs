//! The MQTT reason codes for the errors of other modules.

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_mqtt::{Error, Reason};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_topics::End;

use bellwether_frontends_common::{Refusal, RefusalKind};

/// No acknowledgement can carry `ServerBusy`. An unknown outcome therefore closes the connection,
/// and is never reported as a refusal (G11).
pub(super) fn of_broker(error: ErrorBody) -> Error {
    let reason = match error.code {
        _ if error.outcome == Outcome::Unknown => Reason::ServerBusy,
        ErrorCode::AccessRefused => Reason::NotAuthorized,
        ErrorCode::QueueFull
        | ErrorCode::DiskFull
        | ErrorCode::LimitReached
        | ErrorCode::MessageTooLarge => Reason::QuotaExceeded,
        code if code.is_worth_retrying() => Reason::ServerBusy,
        _ => Reason::ImplementationSpecific,
    };
    reason.because(error.message)
}

pub(super) fn of_admission(refusal: bellwether_admission::Refusal) -> Error {
    of_broker(refusal.error)
}

/// For a publish that was not sent to any queue.
pub(super) fn of_exception(exception: Exception) -> Error {
    let reason = match exception.code {
        ReplyCode::AccessRefused => Reason::NotAuthorized,
        ReplyCode::PreconditionFailed => Reason::QuotaExceeded,
        code if code.closes_connection() => Reason::ServerBusy,
        _ => Reason::ImplementationSpecific,
    };
    reason.because(exception.text)
}

pub(super) fn of_refusal(refusal: Refusal) -> Error {
    let reason = match refusal.kind {
        RefusalKind::Credentials => Reason::BadCredentials,
        RefusalKind::NotAuthorized => Reason::NotAuthorized,
        RefusalKind::Unavailable | RefusalKind::Disconnected => Reason::ServerUnavailable,
        RefusalKind::Limit => Reason::QuotaExceeded,
        RefusalKind::TooLarge => Reason::PacketTooLarge,
    };
    reason.because(refusal.text)
}

pub(super) fn of_end(end: End) -> Error {
    match end {
        End::TakenOver => {
            Reason::SessionTakenOver.because("another connection uses this client id")
        }
        End::Removed => Reason::AdministrativeAction.because("an operator removed the session"),
        End::Overflow => Reason::QuotaExceeded
            .because("too many messages are waiting; read and acknowledge them faster"),
        End::Unavailable => {
            Reason::ServerBusy.because("this broker has lost the topic log; connect again")
        }
    }
}
