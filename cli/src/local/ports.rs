//! The choice of the optional ports for a local cluster.

use std::net::{TcpListener, UdpSocket};

use bellwether_cluster::config::PortProtocol;

/// The ports that `dev` opens and `demo` does not.
#[derive(Clone, Copy, Debug)]
pub struct OptionalPorts {
    pub amqp: Ports,
    pub http: Ports,
    pub mqtt: Ports,
    pub stomp: Ports,
    pub websocket: Ports,
    pub stream: Ports,
}

/// Where the brokers listen for one protocol, with one port each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    Disabled,
    /// From the protocol's standard port upwards. A broker whose port turns out to be taken uses a
    /// free one.
    Standard(u16),
    /// From this port upwards.
    From(u16),
    /// Free ports, picked by the OS.
    Any,
}

impl OptionalPorts {
    pub const DISABLED: OptionalPorts = OptionalPorts {
        amqp: Ports::Disabled,
        http: Ports::Disabled,
        mqtt: Ports::Disabled,
        stomp: Ports::Disabled,
        websocket: Ports::Disabled,
        stream: Ports::Disabled,
    };

    /// The MQTT, STOMP, WebSocket and stream protocol addresses of broker `index`.
    pub fn protocol_addresses(self, index: u16) -> Vec<(PortProtocol, String)> {
        let all = [
            (PortProtocol::Mqtt, self.mqtt),
            (PortProtocol::Stomp, self.stomp),
            (PortProtocol::WebSocket, self.websocket),
            (PortProtocol::Stream, self.stream),
        ];
        all.iter()
            .filter_map(|(protocol, ports)| Some((*protocol, ports.address(index)?)))
            .collect()
    }
}

impl Ports {
    /// Follows `base_port`, or else opens no port.
    pub fn if_given(base_port: Option<u16>) -> Ports {
        match base_port {
            Some(0) => Ports::Any,
            Some(first) => Ports::From(first),
            None => Ports::Disabled,
        }
    }

    /// Follows `base_port`, or else takes the standard ports if all of them are free.
    pub fn choose(
        protocol: &str,
        standard: u16,
        base_port: Option<u16>,
        brokers: u16,
        claims: &mut Claims,
    ) -> Ports {
        match base_port {
            Some(_) => Ports::if_given(base_port),
            None => match claims.first_port_in_use(standard, standard + brokers - 1) {
                None => Ports::Standard(standard),
                Some(taken) => {
                    eprintln!(
                        "Port {taken} is in use, so this cluster uses free ports for {protocol}. \
                         Use --{}-base-port PORT to choose them.",
                        protocol.to_lowercase()
                    );
                    Ports::Any
                }
            },
        }
    }

    /// The listen address of broker `index`, counted from 0.
    pub fn address(self, index: u16) -> Option<String> {
        let port = match self {
            Ports::Disabled => return None,
            Ports::Standard(first) | Ports::From(first) => first + index,
            Ports::Any => 0,
        };
        Some(format!("127.0.0.1:{port}"))
    }
}

/// The ranges of standard ports that this process has taken. Their TCP ports are free until the
/// brokers start, and while one is down. So another `dev` goes by the UDP port of the first number.
#[derive(Default)]
pub struct Claims(Vec<UdpSocket>);

impl Claims {
    /// The first port in `first..=last` that is not free. If all are, it claims them.
    pub fn first_port_in_use(&mut self, first: u16, last: u16) -> Option<u16> {
        let Ok(claim) = UdpSocket::bind(("127.0.0.1", first)) else { return Some(first) };
        let in_use = (first..=last).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_err());
        self.0.extend(in_use.is_none().then_some(claim));
        in_use
    }
}
