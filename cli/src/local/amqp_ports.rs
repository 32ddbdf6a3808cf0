//! The choice of AMQP ports for a local cluster.

/// The port that AMQP clients connect to by default.
pub const STANDARD_PORT: u16 = 5672;

/// Where the brokers listen for AMQP clients, one port each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AmqpPorts {
    Disabled,
    /// From [`STANDARD_PORT`] upwards. A broker whose port turns out to be taken uses a free one.
    Standard,
    /// From this port upwards.
    From(u16),
    /// Free ports, picked by the OS.
    Any,
}

impl AmqpPorts {
    /// The listen address of broker `index`, counted from 0.
    pub fn address(self, index: u16) -> Option<String> {
        let port = match self {
            AmqpPorts::Disabled => return None,
            AmqpPorts::Standard => STANDARD_PORT + index,
            AmqpPorts::From(first) => first + index,
            AmqpPorts::Any => 0,
        };
        Some(format!("127.0.0.1:{port}"))
    }
}
