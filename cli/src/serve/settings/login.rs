//! The client authentication setting and its default.

use std::net::ToSocketAddrs;

use clap::{Args, ValueEnum};

use super::NetworkSettings;

/// Client authentication settings.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Login")]
pub struct LoginSettings {
    /// Whether clients must log in [default: off if --listen is a loopback address, or with
    /// --insecure and no TLS; otherwise required]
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

    /// Whether anonymous clients are refused. If clients use TLS, `insecure` alone does not disable
    /// login.
    pub fn is_required(&self, network: &NetworkSettings, tls: bool) -> bool {
        match self.login {
            Some(mode) => mode == LoginMode::Required,
            None => (tls || !network.insecure) && !is_loopback(&network.listen),
        }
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
    use super::*;

    fn network(listen: &str, insecure: bool) -> NetworkSettings {
        NetworkSettings {
            listen: listen.to_owned(),
            advertise: None,
            peer_listen: "127.0.0.1:0".to_owned(),
            peer_advertise: None,
            admin_listen: None,
            admin_insecure: false,
            insecure,
        }
    }

    fn required(login: Option<LoginMode>, listen: &str, insecure: bool) -> bool {
        LoginSettings { login, plaintext_backups: false }
            .is_required(&network(listen, insecure), false)
    }

    #[test]
    fn login_is_required_on_non_loopback_addresses_unless_overridden() {
        assert!(!required(None, "127.0.0.1:7400", false));
        assert!(!required(None, "[::1]:7400", false));
        assert!(required(None, "192.0.2.7:7400", false));
        assert!(required(None, "0.0.0.0:7400", false));
        assert!(required(None, "no-such-host.invalid:7400", false), "unknown is not loopback");
        assert!(!required(None, "0.0.0.0:7400", true));
        assert!(required(Some(LoginMode::Required), "127.0.0.1:7400", true));
        assert!(!required(Some(LoginMode::Off), "127.0.0.1:7400", false));
    }

    #[test]
    fn the_insecure_flag_alone_does_not_disable_login_on_a_tls_port() {
        let login = LoginSettings { login: None, plaintext_backups: false };
        assert!(login.is_required(&network("0.0.0.0:7400", true), true));
        assert!(!login.is_required(&network("127.0.0.1:7400", true), true));
    }
}
