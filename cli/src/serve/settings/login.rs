//! The client authentication setting and its default.

use std::net::ToSocketAddrs;

use clap::{Args, ValueEnum};

use super::Settings;

/// Client authentication settings.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Login")]
pub struct LoginSettings {
    /// Whether native clients must log in [default: off if all client ports are on loopback;
    /// otherwise required]
    ///
    /// `required` refuses anonymous clients, even on loopback. `off` gives anonymous clients full
    /// access; on a non-loopback address it needs mandatory client certificates or `insecure`.
    #[arg(long, value_name = "MODE", env = "BELLWETHER_LOGIN")]
    pub login: Option<LoginMode>,
    /// Let administrators on other machines back up and restore users and links without TLS
    ///
    /// Password hashes and the passwords of links then cross the network in cleartext. Use it only
    /// on a trusted network.
    #[arg(long, env = "BELLWETHER_PLAINTEXT_BACKUPS", value_name = "BOOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub plaintext_backups: bool,
}

/// Whether clients must log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LoginMode {
    /// Refuse anonymous clients.
    Required,
    /// Give anonymous clients full access. Clients that log in are limited by their permissions.
    Off,
}

impl LoginSettings {
    /// Whether the operator has asked to admit anonymous clients.
    pub fn is_off(&self) -> bool {
        self.login == Some(LoginMode::Off)
    }
}

impl Settings {
    /// Whether anonymous native clients are refused.
    pub fn is_login_required(&self) -> bool {
        self.is_standalone()
            || self.login.login == Some(LoginMode::Required)
            || self.login_required_by().is_some()
    }

    /// Whether the broker refuses to start if its peer port or ZooKeeper would bypass the login. A
    /// login that follows only from another protocol's port, or despite `insecure`, stops no
    /// broker: the way around it gets a warning, and closing the native port is still a gain.
    pub fn forbids_login_bypass(&self) -> bool {
        let tls = self.tls.tls_cert.is_some() && !self.tls.accepts_plaintext_clients();
        let by_default = (tls || !self.network.insecure) && !is_loopback(&self.network.listen);
        self.is_standalone() || self.login.login.map_or(by_default, |it| it == LoginMode::Required)
    }

    /// The line for the start's log, if `login` is not set and a port makes it `required`.
    pub fn login_notice(&self) -> Option<String> {
        let (setting, address) = self.login_required_by().filter(|_| !self.is_standalone())?;
        Some(format!(
            "native clients, such as the CLI, must log in, because {setting} {address} is \
             reachable from other machines. Create the first user with `bellwether user add NAME \
             --tag administrator --zookeeper ENSEMBLE`, or set login = \"off\" to give anonymous \
             native clients full access"
        ))
    }

    /// The setting and address of the first client port beyond loopback, unless `login` is set.
    fn login_required_by(&self) -> Option<(&'static str, &str)> {
        if self.login.login.is_some() {
            return None;
        }
        let (amqp, http, other, stream) = (&self.amqp, &self.http, &self.protocols, &self.stream);
        let optional = [
            ("amqp-listen", &amqp.amqp_listen),
            ("amqp-plaintext-listen", &amqp.amqp_plaintext_listen),
            ("http-listen", &http.http_listen),
            ("http-plaintext-listen", &http.http_plaintext_listen),
            ("mqtt-listen", &other.mqtt_listen),
            ("mqtt-plaintext-listen", &other.mqtt_plaintext_listen),
            ("stomp-listen", &other.stomp_listen),
            ("stomp-plaintext-listen", &other.stomp_plaintext_listen),
            ("websocket-listen", &other.websocket_listen),
            ("websocket-plaintext-listen", &other.websocket_plaintext_listen),
            ("stream-listen", &stream.stream_listen),
            ("stream-plaintext-listen", &stream.stream_plaintext_listen),
        ];
        let mut ports = vec![("listen", self.network.listen.as_str())];
        for (setting, list) in optional {
            let addresses = list.iter().flat_map(|list| list.split(','));
            ports.extend(addresses.map(|address| (setting, address.trim())));
        }
        ports.into_iter().find(|(_, address)| !is_loopback(address))
    }
}

/// Whether `listen` resolves only to loopback addresses. An unresolvable address does not count as
/// loopback.
fn is_loopback(listen: &str) -> bool {
    listen.to_socket_addrs().is_ok_and(|found| {
        let found: Vec<_> = found.collect();
        !found.is_empty() && found.iter().all(|address| address.ip().is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::serve::layers;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        settings: Settings,
    }

    fn settings(flags: &str) -> Settings {
        Line::parse_from(std::iter::once("serve").chain(flags.split_whitespace())).settings
    }

    #[test]
    fn any_client_port_beyond_loopback_requires_a_login_unless_it_is_off() {
        let is_client_port = |key: &String| {
            key.ends_with("listen") && !["peer-listen", "admin-listen"].contains(&key.as_str())
        };
        let keys: Vec<String> = layers::keys().into_iter().filter(is_client_port).collect();
        assert!(keys.contains(&"mqtt-listen".to_owned()), "{keys:?}");
        for key in keys {
            for (flags, required) in [
                ("127.0.0.1:1", false),
                ("[::1]:1", false),
                ("127.0.0.1:1 --login required", true),
                ("0.0.0.0:1", true),
                ("192.0.2.7:1 --insecure", true),
                ("192.0.2.7:1 --login off", false),
            ] {
                let line = format!("--{key} {flags}");
                assert_eq!(settings(&line).is_login_required(), required, "{line}");
            }
        }
        assert!(settings("--amqp-listen 127.0.0.1:1,192.0.2.7:1").is_login_required());
        assert!(settings("--listen no-port").is_login_required(), "unknown is not loopback");
        assert!(!settings("--peer-listen 0.0.0.0:1 --admin-listen 0.0.0.0:2").is_login_required());
    }

    #[test]
    fn the_notice_names_the_port_and_both_ways_out() {
        let notice = settings("--mqtt-listen 0.0.0.0:1883").login_notice().unwrap();
        for part in ["mqtt-listen 0.0.0.0:1883", "user add", "login = \"off\""] {
            assert!(notice.contains(part), "{notice}");
        }
        assert_eq!(settings("--mqtt-listen 0.0.0.0:1883 --login required").login_notice(), None);
    }

    #[test]
    fn a_login_that_other_ports_or_an_insecure_one_imply_stops_no_broker() {
        for (flags, forbids) in [
            ("--amqp-listen 0.0.0.0:1", false),
            ("--listen 0.0.0.0:1 --insecure", false),
            ("--listen 0.0.0.0:1 --insecure --tls-cert c --tls-key k", true),
            ("--listen 0.0.0.0:1", true),
            ("--login required --insecure", true),
        ] {
            assert_eq!(settings(flags).forbids_login_bypass(), forbids, "{flags}");
        }
    }
}
