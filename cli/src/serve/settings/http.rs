//! The settings of the management HTTP ports.

use bellwether_management::Options;
use clap::Args;

/// Listen addresses of the web UI and the management API, and their options.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Web UI and HTTP API")]
pub struct HttpSettings {
    /// Listen address for the web UI and the management HTTP API [default: disabled]
    ///
    /// The port uses TLS if the client port does, with the same certificates. RabbitMQ's tools
    /// expect port 15672 without TLS and 15671 with it. Callers always log in and need a tag, and
    /// there is no default user.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_HTTP_LISTEN")]
    pub http_listen: Option<String>,
    /// Listen address for the web UI and the HTTP API that never uses TLS [default: disabled]
    ///
    /// Use it behind a proxy that terminates TLS, with or without `http-listen`.
    #[arg(long, value_name = "HOST:PORT", env = "BELLWETHER_HTTP_PLAINTEXT_LISTEN")]
    pub http_plaintext_listen: Option<String>,
    /// Allow HTTP clients on other machines to log in without TLS
    ///
    /// HTTP clients send the password itself, so anyone on the network path can read it, and also
    /// the password hashes in exported definitions. Set this only on a trusted network. Clients on
    /// loopback do not need it, and `insecure` does not imply it.
    #[arg(long, env = "BELLWETHER_HTTP_PLAINTEXT_LOGIN", value_name = "BOOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub http_plaintext_login: bool,
    /// Sustained HTTP requests per second from one address; 0 for no limit
    ///
    /// An address may make ten seconds' worth of requests at once. Further ones get status 429.
    /// Raise it behind a proxy, where all callers have one address.
    #[arg(long, value_name = "N", env = "BELLWETHER_HTTP_REQUESTS_PER_SECOND",
          default_value_t = Options::default().requests_per_second)]
    pub http_requests_per_second: u32,
}
