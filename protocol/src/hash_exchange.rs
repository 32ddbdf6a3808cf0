//! Hash exchanges, which route each message to one of their destinations.
//!
//! [`ExchangeKind`](crate::client::ExchangeKind) cannot gain variants, so a hash exchange is
//! declared and listed as a fanout exchange whose AMQP arguments hold its type under
//! [`TYPE_ARGUMENT`]. A tool that backs up those arguments keeps the type without knowing it.

/// The reserved argument that holds the type's name.
pub const TYPE_ARGUMENT: &str = "x-bellwether-type";

/// How a hash exchange chooses a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashExchange {
    /// By a hash of this input. Binding keys are weights, and a change of the bindings moves only
    /// the share of the destination that came or went.
    Consistent(HashInput),
    /// By a hash of the routing key, modulo the number of destinations.
    Modulus,
    /// At random.
    Random,
}

/// The part of a message that a consistent-hash exchange hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashInput {
    /// The routing key.
    RoutingKey,
    /// The header of this name.
    Header(String),
    /// The `message_id` property.
    MessageId,
    /// The `correlation_id` property.
    CorrelationId,
    /// The `timestamp` property.
    Timestamp,
}

impl HashExchange {
    /// Every type, with its default options.
    pub const TYPES: [HashExchange; 3] = [
        HashExchange::Consistent(HashInput::RoutingKey),
        HashExchange::Modulus,
        HashExchange::Random,
    ];

    /// The type's name in AMQP.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            HashExchange::Consistent(_) => "x-consistent-hash",
            HashExchange::Modulus => "x-modulus-hash",
            HashExchange::Random => "x-random",
        }
    }

    /// The type of this name, with its default options.
    #[must_use]
    pub fn named(name: &str) -> Option<HashExchange> {
        HashExchange::TYPES.into_iter().find(|kind| kind.name() == name)
    }

    /// The weight of a binding with this key. `None` if the type needs a weight and the key is not
    /// a positive integer.
    #[must_use]
    pub fn weight(&self, binding_key: &str) -> Option<u32> {
        match self {
            HashExchange::Consistent(_) => binding_key.parse().ok().filter(|weight| *weight > 0),
            HashExchange::Modulus | HashExchange::Random => Some(1),
        }
    }
}

impl std::fmt::Display for HashExchange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())?;
        let HashExchange::Consistent(input) = self else { return Ok(()) };
        match input {
            HashInput::RoutingKey => Ok(()),
            HashInput::Header(name) => write!(f, " by header {name:?}"),
            HashInput::MessageId => f.write_str(" by message_id"),
            HashInput::CorrelationId => f.write_str(" by correlation_id"),
            HashInput::Timestamp => f.write_str(" by timestamp"),
        }
    }
}
