//! Errors: an MQTT 5 reason code, and a text for the client and the log.

use mqtt_proto::v5::ErrorV5;

/// The failure codes of MQTT 5 that the broker sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Reason {
    MalformedPacket = 0x81,
    ProtocolError = 0x82,
    ImplementationSpecific = 0x83,
    UnsupportedVersion = 0x84,
    ClientIdNotValid = 0x85,
    BadCredentials = 0x86,
    NotAuthorized = 0x87,
    ServerUnavailable = 0x88,
    ServerBusy = 0x89,
    ServerShuttingDown = 0x8B,
    BadAuthenticationMethod = 0x8C,
    KeepAliveTimeout = 0x8D,
    SessionTakenOver = 0x8E,
    TopicFilterInvalid = 0x8F,
    TopicNameInvalid = 0x90,
    PacketIdNotFound = 0x92,
    TopicAliasInvalid = 0x94,
    PacketTooLarge = 0x95,
    QuotaExceeded = 0x97,
    AdministrativeAction = 0x98,
    PayloadFormatInvalid = 0x99,
    UseAnotherServer = 0x9C,
}

impl Reason {
    pub fn because(self, text: impl Into<String>) -> Error {
        Error { reason: self, text: text.into() }
    }

    /// The CONNACK return code of MQTT 3. Without one, the server closes the connection silently.
    pub(crate) fn return_code(self) -> Option<u8> {
        match self {
            Self::UnsupportedVersion => Some(1),
            Self::ClientIdNotValid => Some(2),
            Self::ServerUnavailable | Self::ServerBusy | Self::QuotaExceeded => Some(3),
            Self::BadCredentials => Some(4),
            Self::NotAuthorized => Some(5),
            Self::MalformedPacket
            | Self::ProtocolError
            | Self::ImplementationSpecific
            | Self::ServerShuttingDown
            | Self::BadAuthenticationMethod
            | Self::KeepAliveTimeout
            | Self::SessionTakenOver
            | Self::TopicFilterInvalid
            | Self::TopicNameInvalid
            | Self::PacketIdNotFound
            | Self::TopicAliasInvalid
            | Self::PacketTooLarge
            | Self::AdministrativeAction
            | Self::UseAnotherServer
            | Self::PayloadFormatInvalid => None,
        }
    }
}

/// Why a packet is refused or a connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub reason: Reason,
    pub text: String,
}

/// Fails with `reason` and `text` unless `condition` holds.
pub(crate) fn require(condition: bool, reason: Reason, text: &str) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(reason.because(text)) }
}

pub(crate) fn truncated() -> Error {
    Reason::MalformedPacket.because("the packet ends in the middle of a field")
}

pub(crate) fn invalid_filter() -> Error {
    Reason::MalformedPacket.because(
        "invalid topic filter: it may not be empty, `+` must fill a level, `#` must fill the last \
         level, and a shared filter is $share/GROUP/FILTER",
    )
}

impl From<mqtt_proto::Error> for Error {
    /// The library's own texts for the first three quote up to 64 KiB of the client's input.
    fn from(error: mqtt_proto::Error) -> Error {
        use mqtt_proto::Error as Parse;
        match error {
            Parse::InvalidProtocol(..) => Reason::UnsupportedVersion
                .because("unknown protocol name or level; use MQTT 3.1, 3.1.1 or 5"),
            Parse::InvalidTopicName(_) => {
                Reason::TopicNameInvalid.because("a topic name may not contain `+`, `#` or U+0000")
            }
            Parse::InvalidTopicFilter(_) => invalid_filter(),
            Parse::IoError(_) => truncated(),
            Parse::EmptySubscription | Parse::ZeroPid => {
                Reason::ProtocolError.because(error.to_string())
            }
            _ => Reason::MalformedPacket.because(error.to_string()),
        }
    }
}

impl From<ErrorV5> for Error {
    fn from(error: ErrorV5) -> Error {
        let reason = match error {
            ErrorV5::Common(common) => return common.into(),
            ErrorV5::InvalidPayloadFormat => Reason::PayloadFormatInvalid,
            // The two highest bits are reserved (MQTT-3.8.3-5).
            ErrorV5::InvalidSubscriptionOption(0..0x40)
            | ErrorV5::DuplicatedProperty(_)
            | ErrorV5::InvalidByteProperty(..)
            | ErrorV5::InvalidResponseTopic => Reason::ProtocolError,
            _ => Reason::MalformedPacket,
        };
        reason.because(error.to_string())
    }
}
