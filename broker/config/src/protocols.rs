//! The configuration of the MQTT, STOMP, WebSocket and stream protocol ports.

use std::str::FromStr;
use std::time::Duration;

use bellwether_coordinator::users::Pattern;
use bellwether_protocol::names::{UserName, VirtualHost};
use tokio::net::TcpListener;

use super::{BrokerConfig, InvalidSetting, KIB, MIB, check_duration, check_range};

/// Its cluster-wide value overrides a broker's own, or one topic could have two routing keys.
pub const MQTT_SPARKPLUG: &str = "mqtt-sparkplug";

/// Ten years.
const SESSION_EXPIRY_MAX: Duration = Duration::from_secs(315_576_000);

/// What a port speaks, other than the native protocol and the management API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortProtocol {
    Amqp,
    Mqtt,
    Stomp,
    /// RabbitMQ's stream protocol.
    Stream,
    /// MQTT or STOMP inside a WebSocket.
    WebSocket,
}

impl PortProtocol {
    /// The name that the port's settings begin with.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            PortProtocol::Amqp => "amqp",
            PortProtocol::Mqtt => "mqtt",
            PortProtocol::Stomp => "stomp",
            PortProtocol::Stream => "stream",
            PortProtocol::WebSocket => "websocket",
        }
    }

    /// The scheme of the port's URLs.
    #[must_use]
    pub fn scheme(self, tls: bool) -> &'static str {
        let schemes = match self {
            PortProtocol::Amqp => ["amqp", "amqps"],
            PortProtocol::Mqtt => ["mqtt", "mqtts"],
            PortProtocol::Stomp => ["stomp", "stomp+ssl"],
            PortProtocol::Stream => ["rabbitmq-stream", "rabbitmq-stream+tls"],
            PortProtocol::WebSocket => ["ws", "wss"],
        };
        schemes[usize::from(tls)]
    }

    /// The port's name in a broker's list of listeners.
    #[must_use]
    pub fn listener_name(self, tls: bool) -> &'static str {
        match (self, tls) {
            (PortProtocol::Amqp, true) => "amqp/tls",
            (PortProtocol::Stream, false) => "stream",
            (PortProtocol::Stream, true) => "stream/tls",
            _ => self.scheme(tls),
        }
    }

    pub fn options(self, config: &BrokerConfig) -> PortOptions {
        let amqp = config.amqp;
        let protocols = &config.protocols;
        match self {
            PortProtocol::Amqp => PortOptions {
                proxy_protocol: amqp.proxy_protocol,
                plaintext_login: amqp.plaintext_login,
            },
            PortProtocol::Mqtt => protocols.mqtt.port,
            PortProtocol::Stomp => protocols.stomp.port,
            PortProtocol::Stream => protocols.stream,
            PortProtocol::WebSocket => protocols.websocket,
        }
    }
}

/// The settings of MQTT, STOMP, WebSockets and the stream protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProtocolsConfig {
    pub mqtt: ProtocolConfig,
    pub stomp: ProtocolConfig,
    pub websocket: PortOptions,
    pub stream: PortOptions,
    /// The web pages that may connect. Default: all, but only with a password or a token.
    pub allowed_origins: Option<AllowedOrigins>,
    /// The names of `/queue` destinations that are served without a queue. Default: none.
    pub stomp_session_queues: Option<Pattern>,
    pub sessions: SessionLimits,
    /// How long an MQTT session may outlast its connection. Default: as long as its client asks.
    pub session_expiry_max: Option<Duration>,
    /// Whether the Sparkplug namespace `spBv1.0` is `spBv1___0` in routing keys.
    pub mqtt_sparkplug: bool,
}

impl ProtocolsConfig {
    pub(super) fn check(&self) -> Result<(), InvalidSetting> {
        if let Some(given) = self.session_expiry_max {
            // A 0 that was meant as `off` would delete every offline session.
            let min = Duration::from_secs(1);
            check_duration("mqtt-session-expiry-max", given, min, SESSION_EXPIRY_MAX)?;
        }
        self.sessions.check()
    }
}

/// The limits of MQTT's sessions and retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Messages that wait for one session. Default: 10,000,000.
    pub messages_max: u64,
    /// Bytes that wait for one session. Default: 4 GiB.
    pub bytes_max: u64,
    /// Memory of all sessions and retained messages of a virtual host. Default: 256 MiB.
    pub state_bytes_max: u64,
    /// Bytes of a virtual host's messages on disk. Default: 0, for a quarter of the disk.
    pub disk_bytes_max: u64,
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            messages_max: 10_000_000,
            bytes_max: 4096 * MIB,
            state_bytes_max: 256 * MIB,
            disk_bytes_max: 0,
        }
    }
}

impl SessionLimits {
    pub(super) fn check(&self) -> Result<(), InvalidSetting> {
        check_range("mqtt-session-messages-max", self.messages_max, 1, 100_000_000)?;
        check_range("mqtt-session-bytes-max", self.bytes_max, KIB, 64 * 1024 * MIB)?;
        check_range("mqtt-disk-bytes-max", self.disk_bytes_max, 0, 64 * 1024 * 1024 * MIB)?;
        check_range("mqtt-state-bytes-max", self.state_bytes_max, MIB, 64 * 1024 * MIB)
    }
}

/// The settings that MQTT and STOMP each have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProtocolConfig {
    pub port: PortOptions,
    /// The user of clients that send no credentials. Default: none, so they are refused.
    pub anonymous_user: Option<UserName>,
    /// The virtual host of clients that name none. Default: `/`.
    pub virtual_host: VirtualHost,
}

/// The options of one protocol's ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortOptions {
    /// Whether every connection starts with a PROXY protocol header. Default: no.
    pub proxy_protocol: bool,
    /// Whether clients on other machines may log in without TLS. Default: no.
    pub plaintext_login: bool,
}

/// A bound port.
#[derive(Debug)]
pub struct ProtocolListener {
    pub protocol: PortProtocol,
    pub socket: TcpListener,
    /// Whether the port has the TLS configuration of the client port. Otherwise it is plaintext.
    pub tls: bool,
}

/// Web origins, as browsers write them. Each may have one `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedOrigins(Vec<String>);

impl AllowedOrigins {
    pub fn allows(&self, origin: &str) -> bool {
        let origin = canonical(origin);
        self.0.iter().any(|allowed| match allowed.split_once('*') {
            Some((start, end)) => {
                origin.strip_prefix(start).is_some_and(|rest| rest.ends_with(end))
            }
            None => *allowed == origin,
        })
    }
}

impl FromStr for AllowedOrigins {
    type Err = String;

    fn from_str(text: &str) -> Result<AllowedOrigins, String> {
        let is_origin = |(scheme, host): (&str, &str)| {
            let parts = [scheme, host.strip_prefix("*.").unwrap_or(host)];
            parts.iter().all(|part| !part.is_empty() && !part.contains(['*', '/', ' ']))
        };
        let entries = text.split(',').map(str::trim).map(|entry| {
            match entry == "*" || entry.split_once("://").is_some_and(is_origin) {
                true => Ok(canonical(entry)),
                false => Err(format!(
                    "{entry:?} is not an origin; write *, SCHEME://HOST or SCHEME://*.DOMAIN, with \
                     an optional :PORT and no path"
                )),
            }
        });
        entries.collect::<Result<_, _>>().map(AllowedOrigins)
    }
}

/// In lower case, and without the scheme's default port.
fn canonical(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_must_match_in_scheme_host_and_port() {
        let list: AllowedOrigins = "https://App.example:443, http://*.b.example".parse().unwrap();
        assert!(list.allows("https://app.example") && list.allows("http://a.b.example"));
        for other in [
            "http://app.example",
            "https://app.example:8443",
            "https://app.example.net",
            "http://ab.example",
            "null",
        ] {
            assert!(!list.allows(other), "{other}");
        }
        assert!("*".parse::<AllowedOrigins>().unwrap().allows("null"));
    }

    #[test]
    fn an_entry_that_is_no_origin_is_refused() {
        for text in ["", "app.example", "https://app.example/", "https://*app.example"] {
            assert!(
                text.parse::<AllowedOrigins>().unwrap_err().contains("not an origin"),
                "{text}"
            );
        }
    }
}
