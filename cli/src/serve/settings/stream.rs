//! The settings of RabbitMQ's stream protocol.

use bellwether_cluster::config::PortOptions;
use clap::Args;

use crate::serve::stream_addresses;

/// Its listen and advertised addresses.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Stream protocol")]
pub struct StreamSettings {
    /// Listen address for clients of the stream protocol [default: disabled]
    ///
    /// The port uses TLS if the client port does. Clients expect port 5552 without TLS and 5551
    /// with it. Separate several addresses with commas.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_STREAM_LISTEN")]
    pub stream_listen: Option<String>,
    /// Address advertised to stream clients [default: the advertised host and the bound port]
    ///
    /// Clients connect to it after they have looked up a stream. Behind a load balancer, give all
    /// brokers its address.
    #[arg(long, value_name = "HOST[:PORT]", env = "BELLWETHER_STREAM_ADVERTISE", value_parser = stream_addresses::parse)]
    pub stream_advertise: Option<String>,
    /// Listen address for stream clients that never uses TLS [default: disabled]
    ///
    /// Use it to serve clients without TLS although `tls-cert` is set.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_STREAM_PLAINTEXT_LISTEN")]
    pub stream_plaintext_listen: Option<String>,
    /// Address advertised to stream clients without TLS [default: the same host and the bound port]
    ///
    /// Set it if the broker has a port with TLS too.
    #[arg(long, value_name = "HOST[:PORT]", env = "BELLWETHER_STREAM_PLAINTEXT_ADVERTISE", value_parser = stream_addresses::parse)]
    pub stream_plaintext_advertise: Option<String>,
    /// Allow stream clients on other machines to log in without TLS
    ///
    /// Anyone on the network path can then read their passwords. Set this only on a trusted
    /// network, or behind a proxy that terminates TLS.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_STREAM_PLAINTEXT_LOGIN", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub stream_plaintext_login: bool,
    /// Require a PROXY protocol header, version 1 or 2, on the stream ports
    ///
    /// Set it behind a load balancer, which alone should be able to reach these ports.
    #[arg(long, value_name = "BOOL", env = "BELLWETHER_STREAM_PROXY_PROTOCOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub stream_proxy_protocol: bool,
}

impl StreamSettings {
    pub(super) fn to_config(&self) -> PortOptions {
        PortOptions {
            proxy_protocol: self.stream_proxy_protocol,
            plaintext_login: self.stream_plaintext_login,
        }
    }
}
