//! The ready line that `serve` prints to standard output. `demo`, `dev` and tests parse it to find
//! the bound ports.

use std::fmt;
use std::str::FromStr;

use bellwether_cluster::config::{BrokerConfig, Listeners, PortProtocol};
use tokio::net::TcpListener;

/// The id and addresses of a ready broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    pub id: u32,
    pub clients: String,
    /// A standalone broker has no peer port.
    pub brokers: Option<String>,
    pub admin: Option<String>,
    /// The first AMQP port without TLS.
    pub amqp: Option<String>,
    /// The AMQP port with TLS.
    pub amqps: Option<String>,
    /// The first management port without TLS.
    pub http: Option<String>,
    /// The management port with TLS.
    pub https: Option<String>,
    /// The URL scheme and the address of each MQTT, STOMP and WebSocket port.
    pub protocols: Vec<(&'static str, String)>,
}

impl Ready {
    pub fn new(config: &BrokerConfig, listeners: &Listeners) -> Ready {
        let bound = |socket: &TcpListener| socket.local_addr().ok().map(|bound| bound.to_string());
        let amqp = |tls| {
            let listener = listeners.amqp.iter().find(|listener| listener.tls == tls)?;
            bound(&listener.socket)
        };
        let http = |tls| {
            let listener = listeners.http.iter().find(|listener| listener.tls == tls)?;
            bound(&listener.socket)
        };
        Ready {
            id: config.id.0,
            clients: config.addresses.client.clone(),
            brokers: listeners.peer.as_ref().map(|_| config.addresses.peer.clone()),
            admin: listeners.admin.first().and_then(bound),
            amqp: amqp(false),
            amqps: amqp(true),
            http: http(false),
            https: http(true),
            protocols: (listeners.protocols.iter())
                .filter_map(|port| Some((port.protocol.scheme(port.tls), bound(&port.socket)?)))
                .collect(),
        }
    }
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {} is ready: clients {}", self.id, self.clients)?;
        for (name, address) in [
            ("brokers", &self.brokers),
            ("admin", &self.admin),
            ("amqp", &self.amqp),
            ("amqps", &self.amqps),
            ("http", &self.http),
            ("https", &self.https),
        ] {
            if let Some(address) = address {
                write!(f, ", {name} {address}")?;
            }
        }
        self.protocols.iter().try_for_each(|(scheme, address)| write!(f, ", {scheme} {address}"))
    }
}

impl FromStr for Ready {
    type Err = ();

    fn from_str(line: &str) -> Result<Ready, ()> {
        let (id, addresses) = line
            .trim_end()
            .strip_prefix("broker ")
            .and_then(|rest| rest.split_once(" is ready: "))
            .ok_or(())?;
        let find = |name: &str| {
            addresses.split(", ").find_map(|part| part.strip_prefix(name)).map(str::to_owned)
        };
        let protocols = [
            PortProtocol::Mqtt,
            PortProtocol::Stomp,
            PortProtocol::WebSocket,
            PortProtocol::Stream,
        ]
        .into_iter()
        .flat_map(|protocol| [protocol.scheme(true), protocol.scheme(false)])
        .filter_map(|scheme| Some((scheme, find(&format!("{scheme} "))?)));
        Ok(Ready {
            id: id.parse().map_err(drop)?,
            clients: find("clients ").ok_or(())?,
            brokers: find("brokers "),
            admin: find("admin "),
            amqp: find("amqp "),
            amqps: find("amqps "),
            http: find("http "),
            https: find("https "),
            protocols: protocols.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ready_line_round_trips() {
        for present in 0..128 {
            let port = |bit: u8| (present & bit != 0).then(|| format!("127.0.0.1:1{bit}"));
            let ready = Ready {
                id: 7,
                clients: "127.0.0.1:1".into(),
                brokers: port(32),
                admin: port(1),
                amqp: port(2),
                amqps: port(4),
                http: port(8),
                https: port(16),
                protocols: port(64).map(|address| ("wss", address)).into_iter().collect(),
            };
            assert_eq!(ready.to_string().parse(), Ok(ready));
        }
        assert_eq!("something else".parse::<Ready>(), Err(()));
    }
}
