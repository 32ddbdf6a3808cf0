//! The client's side of the AMQP handshake, and what the server says about itself in it.

use std::time::Duration;

use bellwether_amqp::{Field, LINK_2_CAPABILITY, Method, Table};
use bytes::Bytes;

use super::transport::{Socket, Transport};
use super::{AmqpError, CONNECT_TIMEOUT, Connection};

/// The frame size to ask for, unless the server offers less.
const FRAME_MAX: u32 = 131_072;
/// The specification's minimum.
const FRAME_MIN: u32 = 4_096;

/// What a client says in the handshake.
pub(crate) struct Login<'a> {
    /// The connection's name in the server's lists.
    pub name: &'a str,
    /// The server's name in errors.
    pub address: &'a str,
    /// The user and password. `None`: the client certificate.
    pub plain: Option<(&'a str, &'a str)>,
    pub virtual_host: &'a str,
    pub heartbeat_seconds: u16,
}

/// The server properties of `connection.start`.
#[derive(Default)]
pub struct Server(Table);

impl Server {
    pub fn cluster_name(&self) -> Option<&str> {
        self.text("cluster_name")
    }

    pub fn is_rabbitmq(&self) -> bool {
        self.text("product") == Some("RabbitMQ")
    }

    /// Whether this is RabbitMQ 3.9 or later.
    pub fn has_streams(&self) -> bool {
        let mut numbers = self.text("version").unwrap_or_default().split('.');
        let mut next = || numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0_u32);
        self.is_rabbitmq() && (next(), next()) >= (3, 9)
    }

    pub(crate) fn is_bellwether(&self) -> bool {
        self.text("product") == Some("Bellwether")
    }

    pub fn has_capability(&self, name: &str) -> bool {
        let Some(Field::Table(all)) = self.0.get("capabilities") else { return false };
        all.get(name) == Some(&Field::Bool(true))
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }
}

impl Login<'_> {
    pub async fn open(&self, socket: Box<dyn Socket>) -> Result<Connection, AmqpError> {
        let opened =
            tokio::time::timeout(CONNECT_TIMEOUT, open(Transport::new(socket), self)).await;
        opened.map_err(|_| timed_out(self.address))?
    }
}

pub(super) fn timed_out(address: &str) -> AmqpError {
    AmqpError::Lost(format!("{address} did not finish the handshake"))
}

async fn open(transport: Transport, login: &Login<'_>) -> Result<Connection, AmqpError> {
    let mut connection = Connection::new(transport);
    let hint = || format!("check that {} is an AMQP port, and whether it has TLS", login.address);
    let start = connection.reply().await.map_err(|error| match error {
        AmqpError::Protocol(_) => AmqpError::Protocol(hint()),
        AmqpError::Lost(why) => AmqpError::Lost(format!("{why} before the login; {}", hint())),
        other => other,
    })?;
    let Method::ConnectionStart { server_properties, .. } = start else {
        return Err(AmqpError::unexpected(&start));
    };
    connection.server = Server(server_properties);
    connection.needs_text_names = connection.server.text("product") == Some("Bellwether");
    connection.transport.send(0, &start_ok(login));
    let frame_max = match connection.reply().await? {
        Method::ConnectionTune { frame_max: 0, .. } => FRAME_MAX,
        Method::ConnectionTune { frame_max, .. } => frame_max.clamp(FRAME_MIN, FRAME_MAX),
        other => return Err(AmqpError::unexpected(&other)),
    };
    let heartbeat = login.heartbeat_seconds;
    connection.frame_max = frame_max as usize;
    let virtual_host = login.virtual_host.to_owned();
    let transport = &mut connection.transport;
    transport.send(0, &Method::ConnectionTuneOk { channel_max: 1, frame_max, heartbeat });
    transport.send(0, &Method::ConnectionOpen { virtual_host });
    transport.start_heartbeats(Duration::from_secs(heartbeat.into()));
    match connection.reply().await? {
        Method::ConnectionOpenOk => Ok(connection),
        other => Err(AmqpError::unexpected(&other)),
    }
}

fn start_ok(login: &Login<'_>) -> Method {
    let capabilities = [
        "authentication_failure_close",
        "consumer_cancel_notify",
        "connection.blocked",
        LINK_2_CAPABILITY,
    ];
    let capabilities = capabilities.into_iter().map(|name| (name, Field::Bool(true))).collect();
    let properties = [
        ("product", Field::text("Bellwether")),
        ("version", Field::text(env!("CARGO_PKG_VERSION"))),
        ("connection_name", Field::text(login.name)),
        ("capabilities", Field::Table(capabilities)),
    ];
    let (mechanism, response) = match login.plain {
        None => ("EXTERNAL", Bytes::new()),
        Some((user, password)) => ("PLAIN", format!("\0{user}\0{password}").into()),
    };
    Method::ConnectionStartOk {
        client_properties: properties.into_iter().collect(),
        mechanism: mechanism.to_owned(),
        response,
        locale: "en_US".to_owned(),
    }
}
