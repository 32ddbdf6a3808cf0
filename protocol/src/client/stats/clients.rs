//! Client connections, AMQP channels and consumers.

use super::Meter;
use crate::ids::{BrokerId, ConsumerHandle};
use crate::names::{QueueName, UserName, VirtualHost};
use crate::wire::wire_enum;

/// The protocol of a client connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ClientProtocol {
    /// Bellwether's own protocol.
    #[default]
    Native,
    /// AMQP 0-9-1.
    Amqp,
    /// MQTT.
    Mqtt,
    /// STOMP.
    Stomp,
}

impl ClientProtocol {
    /// The protocol's name in tables and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ClientProtocol::Native => "Bellwether",
            ClientProtocol::Amqp => "AMQP 0-9-1",
            ClientProtocol::Mqtt => "MQTT",
            ClientProtocol::Stomp => "STOMP",
        }
    }
}

wire_enum!(ClientProtocol "protocol" { Native = 1, Amqp = 2, Mqtt = 3, Stomp = 4 });

record! {
    /// A client connection that has logged in.
    ConnectionStats {
        /// The broker that it is connected to.
        broker: BrokerId,
        /// Its name, unique in the cluster: `PEER -> LOCAL`, with a suffix if that is taken.
        name: String,
    }
    with_defaults {
        /// `Native`, or `Amqp` for any other protocol. See [`ConnectionStats::protocol()`].
        protocol: ClientProtocol,
        /// Its user; `None` if it did not have to log in.
        user: Option<UserName>,
        /// Its virtual host.
        virtual_host: VirtualHost,
        /// The client's socket address.
        peer: String,
        /// The broker's socket address.
        local: String,
        /// Whether it uses TLS.
        tls: bool,
        /// The SASL mechanism, if it logged in.
        auth_mechanism: Option<String>,
        /// The name that the client gave it.
        client_name: Option<String>,
        /// The client's properties as a JSON object. Oversized values are omitted.
        client_properties: String,
        /// When it was opened, in Unix milliseconds.
        connected_at_ms: u64,
        /// The heartbeat interval in milliseconds; 0 if there is none.
        heartbeat_ms: u32,
        /// The maximum frame size in bytes.
        frame_max: u32,
        /// The highest channel number; 0 for the native protocol.
        channel_max: u16,
        /// The broker withholds publishing because memory or disk space is short.
        blocked: bool,
        /// Open AMQP channels.
        channels: u32,
        /// Consumers.
        consumers: u32,
        /// Bytes received from the client, if they are counted.
        received_bytes: Option<u64>,
        /// Bytes sent to the client, if they are counted.
        sent_bytes: Option<u64>,
    }
    added {
        /// Messages that the client published; `None` if unknown.
        published: Option<Meter>,
        /// Messages sent to the client, including pulls and redeliveries; `None` if unknown.
        delivered: Option<Meter>,
        /// The protocol if it is one that release 0.1.2 cannot decode.
        newer_protocol: Option<ClientProtocol>,
        /// The version of MQTT or STOMP, such as `3.1.1`.
        protocol_version: Option<String>,
        /// Whether it runs over a WebSocket.
        websocket: bool,
    }
}

impl ConnectionStats {
    /// The connection's protocol.
    #[must_use]
    pub fn protocol(&self) -> ClientProtocol {
        self.newer_protocol.unwrap_or(self.protocol)
    }

    /// Sets the protocol so that older clients and brokers can still decode the row.
    pub fn set_protocol(&mut self, protocol: ClientProtocol) {
        (self.protocol, self.newer_protocol) = match protocol {
            ClientProtocol::Native | ClientProtocol::Amqp => (protocol, None),
            ClientProtocol::Mqtt | ClientProtocol::Stomp => (ClientProtocol::Amqp, Some(protocol)),
        };
    }
}

record! {
    /// An AMQP channel.
    ChannelStats {
        /// The broker of its connection.
        broker: BrokerId,
        /// The name of its connection.
        connection: String,
        /// The channel number.
        number: u16,
    }
    with_defaults {
        /// The connection's user.
        user: Option<UserName>,
        /// The connection's virtual host.
        virtual_host: VirtualHost,
        /// The client's socket address.
        peer: String,
        /// The prefetch of new consumers; 0 means unlimited.
        prefetch: u32,
        /// Publisher confirms are on.
        confirm: bool,
        /// The channel uses transactions.
        transactional: bool,
        /// Consumers.
        consumers: u32,
        /// Deliveries that the client has not acknowledged.
        unacked: u64,
        /// Publishes that the broker has not confirmed.
        unconfirmed: u64,
        /// Publishes in the open transaction.
        uncommitted: u64,
    }
    added {
        /// Messages that the client published; `None` if unknown.
        published: Option<Meter>,
        /// Messages sent to the client, including pulls and redeliveries; `None` if unknown.
        delivered: Option<Meter>,
    }
}

impl ChannelStats {
    /// The channel's name, as RabbitMQ forms it: `CONNECTION (NUMBER)`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{} ({})", self.connection, self.number)
    }
}

record! {
    /// A consumer of any protocol.
    ConsumerStats {
        /// The broker of its connection.
        broker: BrokerId,
        /// The name of its connection.
        connection: String,
        /// The queue that it consumes from.
        queue: QueueName,
    }
    with_defaults {
        /// `Native`, or `Amqp` for any other protocol. See [`ConsumerStats::protocol()`].
        protocol: ClientProtocol,
        /// The connection's user.
        user: Option<UserName>,
        /// The connection's virtual host.
        virtual_host: VirtualHost,
        /// The client's socket address.
        peer: String,
        /// The AMQP channel number; `None` for the native protocol.
        channel: Option<u16>,
        /// The AMQP consumer tag, or `consumer-HANDLE` for the native protocol.
        tag: String,
        /// Its handle at the queue's leader; `None` while it is not attached.
        handle: Option<ConsumerHandle>,
        /// The maximum of unacked messages; 0 means unlimited.
        prefetch: u32,
        /// False if messages are acknowledged automatically.
        ack_required: bool,
        /// It must be the queue's only consumer.
        exclusive: bool,
        /// False if it waits behind a single active consumer.
        active: bool,
        /// Its priority.
        priority: i16,
        /// Messages that it holds; `None` if unknown.
        unacked: Option<u64>,
    }
    added {
        /// The name that the client gave its connection.
        client_name: Option<String>,
        /// The protocol if it is one that release 0.1.2 cannot decode.
        newer_protocol: Option<ClientProtocol>,
    }
}

impl ConsumerStats {
    /// The connection's protocol.
    #[must_use]
    pub fn protocol(&self) -> ClientProtocol {
        self.newer_protocol.unwrap_or(self.protocol)
    }
}
