//! The source: an AMQP broker, reached with the link engine's client.

pub use bellwether_shovel::client::{
    AmqpError as SourceError, Endpoint as Source, InvalidEndpoint as InvalidSource,
    TlsOptions as SourceTls, Url as SourceUrl,
};
pub(crate) use bellwether_shovel::client::{
    Connection, Delivery, Emptiness, Event, QueueCounts as SourceCounts,
};

pub(crate) const CONNECTION_NAME: &str = "bellwether migrate";
