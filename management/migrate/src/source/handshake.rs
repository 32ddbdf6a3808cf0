//! The client's side of the AMQP handshake, and what the server says about itself in it.

use bellwether_amqp::{Field, Method, Table};
use bytes::Bytes;

use super::transport::Transport;
use super::{Connection, Source, SourceError};

/// The frame size to ask for, unless the source offers less.
const FRAME_MAX: u32 = 131_072;
const GUEST: &str = "guest";

/// The server properties of `connection.start`.
#[derive(Default)]
pub(crate) struct Server(Table);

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

    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }
}

pub(super) async fn open(transport: Transport, source: &Source) -> Result<Connection, SourceError> {
    let mut connection = Connection::new(transport);
    let hint = || format!("check that {} is an AMQP port, and whether it has TLS", source.url);
    let start = connection.reply().await.map_err(|error| match error {
        SourceError::Protocol(_) => SourceError::Protocol(hint()),
        SourceError::Lost(why) => SourceError::Lost(format!("{why} before the login; {}", hint())),
        other => other,
    })?;
    let Method::ConnectionStart { server_properties, .. } = start else {
        return Err(SourceError::unexpected(&start));
    };
    connection.server = Server(server_properties);
    connection.transport.send(0, &start_ok(source));
    let frame_max = match connection.reply().await? {
        Method::ConnectionTune { frame_max: 0, .. } => FRAME_MAX,
        Method::ConnectionTune { frame_max, .. } => frame_max.min(FRAME_MAX),
        other => return Err(SourceError::unexpected(&other)),
    };
    let heartbeat = source.url.heartbeat_seconds;
    let virtual_host = source.url.virtual_host.clone();
    let transport = &mut connection.transport;
    transport.send(0, &Method::ConnectionTuneOk { channel_max: 1, frame_max, heartbeat });
    transport.send(0, &Method::ConnectionOpen { virtual_host });
    transport.start_heartbeats(source.heartbeat());
    match connection.reply().await? {
        Method::ConnectionOpenOk => Ok(connection),
        other => Err(SourceError::unexpected(&other)),
    }
}

fn start_ok(source: &Source) -> Method {
    let capabilities = ["authentication_failure_close", "consumer_cancel_notify"];
    let capabilities = capabilities.into_iter().map(|name| (name, Field::Bool(true))).collect();
    let properties = [
        ("product", Field::text("Bellwether")),
        ("version", Field::text(env!("CARGO_PKG_VERSION"))),
        ("connection_name", Field::text("bellwether migrate")),
        ("capabilities", Field::Table(capabilities)),
    ];
    let user = source.url.user.as_deref().unwrap_or(GUEST);
    let password = source.url.password.as_deref().unwrap_or(GUEST);
    let (mechanism, response) = match source.external {
        true => ("EXTERNAL", Bytes::new()),
        false => ("PLAIN", format!("\0{user}\0{password}").into()),
    };
    Method::ConnectionStartOk {
        client_properties: properties.into_iter().collect(),
        mechanism: mechanism.to_owned(),
        response,
        locale: "en_US".to_owned(),
    }
}
