//! The setting `link-hosts`: the addresses that shovels and federation links may dial.

use std::net::Ipv6Addr;
use std::str::FromStr;

/// Host patterns in lower case, each with the only port that it allows, if any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkHosts(Vec<(String, Option<u16>)>);

impl LinkHosts {
    /// Compares the host as it is written. Names are not resolved.
    pub fn check(&self, host: &str, port: u16) -> Result<(), String> {
        let name = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let allows = |(pattern, only): &(String, Option<u16>)| {
            only.is_none_or(|only| only == port)
                && pattern.strip_prefix('*').map_or(*pattern == name, |end| name.ends_with(end))
        };
        match self.0.iter().any(allows) {
            true => Ok(()),
            false => Err(format!("the setting link-hosts does not allow {host}, port {port}")),
        }
    }
}

impl Default for LinkHosts {
    fn default() -> LinkHosts {
        LinkHosts(vec![("*".to_owned(), None)])
    }
}

impl FromStr for LinkHosts {
    type Err = String;

    fn from_str(text: &str) -> Result<LinkHosts, String> {
        if text == "none" {
            return Ok(LinkHosts(Vec::new()));
        }
        let entries: Option<_> = text.split(',').map(|it| entry(it.trim())).collect();
        let allowed = "write none, or a list of NAME, *.DOMAIN, IPV4, [IPV6] or *, each with an \
                       optional :PORT";
        entries.map(LinkHosts).ok_or_else(|| allowed.to_owned())
    }
}

/// A wildcard may only lead, because `10.0.*` would also match the name `10.0.example.com`.
fn entry(text: &str) -> Option<(String, Option<u16>)> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (text, None),
    };
    if let Some(address) = host.strip_prefix('[') {
        return Some((address.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string(), port));
    }
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_name =
        !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || ".-_".contains(it));
    (is_name || host == "*").then(|| (host.to_ascii_lowercase(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_hosts_and_ports_are_allowed() {
        let hosts: LinkHosts = "West, *.mq.example:5671, [::1]".parse().unwrap();
        for (host, port) in [("WEST", 1), ("a.b.mq.example", 5671), ("::1", 2)] {
            assert_eq!(hosts.check(host, port), Ok(()));
        }
        for (host, port) in [("west.example", 1), ("amq.example", 5671), ("a.mq.example", 5672)] {
            assert!(hosts.check(host, port).is_err(), "{host}");
        }
        assert!("none".parse::<LinkHosts>().unwrap().check("none", 1).is_err());
        for invalid in ["", "10.0.*", "a:b", "amqp://a", "a,", "::1"] {
            assert!(invalid.parse::<LinkHosts>().is_err(), "{invalid}");
        }
    }
}
