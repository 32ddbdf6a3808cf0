//! The settings of MQTT, STOMP and WebSockets.

use bellwether_cluster::config::{
    AllowedOrigins, PortOptions, ProtocolConfig, ProtocolsConfig, SessionLimits,
};
use bellwether_coordinator::users::Pattern;
use bellwether_protocol::names::{UserName, VirtualHost};
use clap::Args;

use crate::values::{ByteSize, DurationOrOff};

/// Their listen addresses, logins and limits.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "MQTT, STOMP and WebSockets")]
pub struct ProtocolSettings {
    /// Listen address for MQTT clients [default: disabled]
    ///
    /// The port uses TLS if the client port does. Clients expect port 1883 without TLS and 8883
    /// with it. Separate several addresses with commas.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_MQTT_LISTEN")]
    pub mqtt_listen: Option<String>,
    /// Listen address for MQTT clients that never uses TLS [default: disabled]
    ///
    /// Use it to serve clients without TLS although `tls-cert` is set.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_MQTT_PLAINTEXT_LISTEN")]
    pub mqtt_plaintext_listen: Option<String>,
    /// Allow MQTT clients on other machines to log in without TLS
    ///
    /// Anyone on the network path can then read their passwords. Set this only on a trusted
    /// network, or behind a proxy that terminates TLS.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_MQTT_PLAINTEXT_LOGIN", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub mqtt_plaintext_login: bool,
    /// Require a PROXY protocol header, version 1 or 2, on the MQTT ports
    ///
    /// Set it behind a load balancer, which alone should be able to reach these ports.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_MQTT_PROXY_PROTOCOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub mqtt_proxy_protocol: bool,
    /// User of MQTT clients that send no credentials [default: none; they are refused]
    ///
    /// Anyone who reaches the port gets this user's permissions. Over WebSockets, web pages also
    /// need `websocket-allowed-origins`.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_MQTT_ANONYMOUS_USER")]
    pub mqtt_anonymous_user: Option<UserName>,
    /// Virtual host of MQTT clients that name none
    ///
    /// A client names another one by logging in as `VHOST:USER`.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_MQTT_VHOST", default_value = "/")]
    pub mqtt_vhost: VirtualHost,
    /// Write the Sparkplug namespace `spBv1.0` as `spBv1___0` in routing keys
    ///
    /// Set it if RabbitMQ had `mqtt.sparkplug`. A broker that has it stores it for the whole
    /// cluster, whose value then overrides each broker's own.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_MQTT_SPARKPLUG", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub mqtt_sparkplug: bool,
    /// Maximum time for which an offline MQTT session is kept
    ///
    /// It also ends existing sessions, and those of MQTT 3, which otherwise never expire. Use the
    /// same value on all brokers.
    #[arg(
        long,
        value_name = "TIME",
        env = "BELLWETHER_MQTT_SESSION_EXPIRY_MAX",
        default_value = "off"
    )]
    pub mqtt_session_expiry_max: DurationOrOff,
    /// Maximum number of messages that wait for one session
    ///
    /// A clean session also holds as many in memory, or 100,000 while this has its
    /// default. Use the same value on all brokers.
    #[arg(long, value_name = "N", env = "BELLWETHER_MQTT_SESSION_MESSAGES_MAX", default_value_t = SessionLimits::default().messages_max)]
    pub mqtt_session_messages_max: u64,
    /// Maximum size of the messages that wait for one session
    ///
    /// A clean session also holds as much in memory, or 64 MiB while this has its
    /// default. Use the same value on all brokers.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_MQTT_SESSION_BYTES_MAX", default_value_t = ByteSize(SessionLimits::default().bytes_max))]
    pub mqtt_session_bytes_max: ByteSize,
    /// Maximum memory of the sessions and retained messages of one virtual host
    ///
    /// On every broker, a waiting message takes 24 bytes of it and a retained one about 200. Use
    /// the same value on all brokers.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_MQTT_STATE_BYTES_MAX", default_value_t = ByteSize(SessionLimits::default().state_bytes_max))]
    pub mqtt_state_bytes_max: ByteSize,
    /// Maximum size of one virtual host's waiting and retained messages; 0 is a quarter of the disk
    ///
    /// The topic log can take twice as much. Use the same value on all brokers.
    #[arg(long, value_name = "SIZE", env = "BELLWETHER_MQTT_DISK_BYTES_MAX", default_value_t = ByteSize(SessionLimits::default().disk_bytes_max))]
    pub mqtt_disk_bytes_max: ByteSize,
    /// Listen address for STOMP clients [default: disabled]
    ///
    /// The port uses TLS if the client port does. Clients expect port 61613 without TLS and 61614
    /// with it. Separate several addresses with commas.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_STOMP_LISTEN")]
    pub stomp_listen: Option<String>,
    /// Listen address for STOMP clients that never uses TLS [default: disabled]
    ///
    /// Use it to serve clients without TLS although `tls-cert` is set.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_STOMP_PLAINTEXT_LISTEN")]
    pub stomp_plaintext_listen: Option<String>,
    /// Allow STOMP clients on other machines to log in without TLS
    ///
    /// Anyone on the network path can then read their passwords. Set this only on a trusted
    /// network, or behind a proxy that terminates TLS.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_STOMP_PLAINTEXT_LOGIN", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub stomp_plaintext_login: bool,
    /// Require a PROXY protocol header, version 1 or 2, on the STOMP ports
    ///
    /// Set it behind a load balancer, which alone should be able to reach these ports.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_STOMP_PROXY_PROTOCOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub stomp_proxy_protocol: bool,
    /// User of STOMP clients that send no credentials [default: none; they are refused]
    ///
    /// Anyone who reaches the port gets this user's permissions. Over WebSockets, web pages also
    /// need `websocket-allowed-origins`.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_STOMP_ANONYMOUS_USER")]
    pub stomp_anonymous_user: Option<UserName>,
    /// Virtual host of STOMP clients that name none
    ///
    /// A client names another one in its `host` header.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_STOMP_VHOST", default_value = "/")]
    pub stomp_vhost: VirtualHost,
    /// Names of `/queue` destinations that are served without a queue [default: none]
    ///
    /// Such a destination keeps no messages while nobody subscribes. Set it to `.*-user[^/]+` for
    /// Spring's user destinations, which otherwise declare a queue per browser.
    #[arg(long, value_name = "REGEX", env = "BELLWETHER_STOMP_SESSION_QUEUES", value_parser = Pattern::new)]
    pub stomp_session_queues: Option<Pattern>,
    /// Listen address for WebSocket clients [default: disabled]
    ///
    /// The port uses TLS if the client port does. It serves MQTT and STOMP at `/ws` and `/mqtt`.
    /// Separate several addresses with commas.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_WEBSOCKET_LISTEN")]
    pub websocket_listen: Option<String>,
    /// Listen address for WebSocket clients that never uses TLS [default: disabled]
    ///
    /// Use it to serve clients without TLS although `tls-cert` is set.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_WEBSOCKET_PLAINTEXT_LISTEN")]
    pub websocket_plaintext_listen: Option<String>,
    /// Allow WebSocket clients on other machines to log in without TLS
    ///
    /// Anyone on the network path can then read their passwords. Set this only on a trusted
    /// network, or behind a proxy that terminates TLS.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_WEBSOCKET_PLAINTEXT_LOGIN", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub websocket_plaintext_login: bool,
    /// Require a PROXY protocol header, version 1 or 2, on the WebSocket ports
    ///
    /// Set it behind a load balancer, which alone should be able to reach these ports.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_WEBSOCKET_PROXY_PROTOCOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub websocket_proxy_protocol: bool,
    /// Origins of the web pages that may connect [default: all, with a password or a token]
    ///
    /// Separate entries such as `https://app.example.com` or `https://*.example.com` with commas,
    /// or write `*`. Only a listed page may log in anonymously or by certificate. Clients that send
    /// no `Origin` header are not affected.
    #[arg(long, value_name = "LIST", env = "BELLWETHER_WEBSOCKET_ALLOWED_ORIGINS")]
    pub websocket_allowed_origins: Option<AllowedOrigins>,
}

impl ProtocolSettings {
    pub(super) fn to_config(&self, stream: PortOptions) -> ProtocolsConfig {
        ProtocolsConfig {
            mqtt: ProtocolConfig {
                port: PortOptions {
                    proxy_protocol: self.mqtt_proxy_protocol,
                    plaintext_login: self.mqtt_plaintext_login,
                },
                anonymous_user: self.mqtt_anonymous_user.clone(),
                virtual_host: self.mqtt_vhost.clone(),
            },
            stomp: ProtocolConfig {
                port: PortOptions {
                    proxy_protocol: self.stomp_proxy_protocol,
                    plaintext_login: self.stomp_plaintext_login,
                },
                anonymous_user: self.stomp_anonymous_user.clone(),
                virtual_host: self.stomp_vhost.clone(),
            },
            websocket: PortOptions {
                proxy_protocol: self.websocket_proxy_protocol,
                plaintext_login: self.websocket_plaintext_login,
            },
            stream,
            allowed_origins: self.websocket_allowed_origins.clone(),
            stomp_session_queues: self.stomp_session_queues.clone(),
            session_expiry_max: self.mqtt_session_expiry_max.0,
            mqtt_sparkplug: self.mqtt_sparkplug,
            sessions: SessionLimits {
                messages_max: self.mqtt_session_messages_max,
                bytes_max: self.mqtt_session_bytes_max.0,
                state_bytes_max: self.mqtt_state_bytes_max.0,
                disk_bytes_max: self.mqtt_disk_bytes_max.0,
            },
        }
    }
}
