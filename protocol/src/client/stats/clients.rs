//! Client connections, AMQP channels and consumers.

use super::{Meter, Rate};
use crate::ids::{BrokerId, ConsumerHandle};
use crate::names::{QueueName, UserName, VirtualHost};
use crate::wire::wire_enum;

const AMQP10_NAME: &str = "AMQP 1-0";

/// Marks the rows of the stream protocol, which has no variant on the wire.
const STREAM_VERSION: &str = "stream";

/// The protocol of a client connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ClientProtocol {
    /// Bellwether's own protocol.
    #[default]
    Native,
    /// AMQP 0-9-1, or AMQP 1.0 if the row has a protocol version.
    Amqp,
    /// MQTT.
    Mqtt,
    /// STOMP.
    Stomp,
    /// RabbitMQ's stream protocol.
    Stream,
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
            ClientProtocol::Stream => "stream",
        }
    }

    fn in_version(self, version: Option<&str>) -> ClientProtocol {
        if version == Some(STREAM_VERSION) { ClientProtocol::Stream } else { self }
    }

    /// AMQP 1.0 has no variant.
    fn name_in(self, version: Option<&str>) -> &'static str {
        if self == ClientProtocol::Amqp && version.is_some() { AMQP10_NAME } else { self.name() }
    }
}

wire_enum!(ClientProtocol "protocol" { Native = 1, Amqp = 2, Mqtt = 3, Stomp = 4, Stream = 5 });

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
        /// The protocol if it is one that was added to the wire format later.
        newer_protocol: Option<ClientProtocol>,
        /// The version of MQTT or STOMP, such as `3.1.1`; `1.0` for that version of AMQP; or `stream`.
        protocol_version: Option<String>,
        /// Whether it runs over a WebSocket.
        websocket: bool,
        /// Its publishers, if it speaks the stream protocol.
        stream_publishers: Vec<StreamPublisherStats>,
        /// The rates of `received_bytes` and of `sent_bytes`.
        byte_rates: Option<(Rate, Rate)>,
    }
}

impl ConnectionStats {
    /// The protocol's name in tables and JSON.
    #[must_use]
    pub fn protocol_name(&self) -> &'static str {
        self.protocol().name_in(self.protocol_version.as_deref())
    }

    /// Whether it speaks AMQP 1.0.
    #[must_use]
    pub fn is_amqp10(&self) -> bool {
        self.protocol_name() == AMQP10_NAME
    }

    /// The connection's protocol.
    #[must_use]
    pub fn protocol(&self) -> ClientProtocol {
        self.newer_protocol.unwrap_or(self.protocol).in_version(self.protocol_version.as_deref())
    }

    /// Sets the protocol so that older clients and brokers can still decode the row.
    pub fn set_protocol(&mut self, protocol: ClientProtocol) {
        (self.protocol, self.newer_protocol) = match protocol {
            ClientProtocol::Native | ClientProtocol::Amqp => (protocol, None),
            ClientProtocol::Mqtt | ClientProtocol::Stomp => (ClientProtocol::Amqp, Some(protocol)),
            ClientProtocol::Stream => {
                self.protocol_version = Some(STREAM_VERSION.to_owned());
                (ClientProtocol::Amqp, None)
            }
        };
    }
}

record! {
    /// An AMQP 0-9-1 channel, or an AMQP 1.0 session.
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
        /// The first links of an AMQP 1.0 session; `None` for a channel.
        links: Option<Vec<SessionLinkStats>>,
    }
}

record! {
    /// A link of an AMQP 1.0 session.
    SessionLinkStats {
        /// The name that the client gave it, possibly shortened.
        name: String,
    }
    with_defaults {
        /// Its handle in the session.
        handle: u32,
        /// Whether the client sends on it.
        incoming: bool,
        /// Its target or source, possibly shortened; empty for the anonymous terminus.
        address: String,
        /// How many more messages its sender may send.
        credit: u32,
        /// Its delivery count, which wraps around.
        delivery_count: u32,
        /// Messages that await their outcome.
        unsettled: u64,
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
        /// The protocol if it is one that was added to the wire format later.
        newer_protocol: Option<ClientProtocol>,
        /// `1.0` for that version of AMQP, or `stream`.
        protocol_version: Option<String>,
        /// What only a consumer of the stream protocol has.
        stream_subscription: Option<StreamSubscriptionStats>,
        /// Identifies a native consumer within its broker.
        key: Option<u64>,
        /// It is the single active consumer of its queue, or of its group on a stream.
        is_single_active: bool,
    }
}

impl ConsumerStats {
    /// The protocol's name in tables and JSON.
    #[must_use]
    pub fn protocol_name(&self) -> &'static str {
        self.protocol().name_in(self.protocol_version.as_deref())
    }

    /// The connection's protocol.
    #[must_use]
    pub fn protocol(&self) -> ClientProtocol {
        self.newer_protocol.unwrap_or(self.protocol).in_version(self.protocol_version.as_deref())
    }
}

record! {
    /// A publisher of the stream protocol.
    StreamPublisherStats {
        /// Its id in its connection.
        id: u8,
        /// The stream that it publishes to.
        stream: QueueName,
    }
    with_defaults {
        /// Its name, possibly shortened; empty if it has none.
        name: String,
        /// The publishing ids that it has sent.
        published: u64,
        /// Those that were confirmed.
        confirmed: u64,
        /// Those that got an error.
        refused: u64,
    }
}

record! {
    /// A subscription of the stream protocol.
    StreamSubscriptionStats {
        /// Its id in its connection.
        id: u8,
    }
    with_defaults {
        /// The chunks that it may be sent.
        credit: u32,
        /// The messages that it was sent.
        consumed: u64,
        /// The offset of the last of them.
        offset: Option<u64>,
        /// Its first properties, possibly shortened.
        properties: Vec<(String, String)>,
    }
}
