//! The connect string: `h1:2181,h2:2181/chroot`.
//!
//! Release 0.1.0 took everything after the first slash as the chroot, so `h1/a,h2/a` or a trailing
//! space founded a cluster under an odd path. Parsing yields that reading too, so that such a
//! cluster keeps running.

use bellwether_net::mask_credentials;

/// The default port.
const PORT: u16 = 2181;

const NOT_A_URL: &str = "it is not a URL; a login belongs in --zookeeper-auth";

/// An invalid ZooKeeper connect string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{given:?} is not a list of ZooKeeper servers ({reason}); it should look like h1:2181,h2:2181,h3:2181/bellwether"
)]
pub struct InvalidEnsemble {
    given: String,
    reason: String,
}

/// A parsed connect string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConnectString {
    /// `host:port` each.
    pub(super) servers: Vec<String>,
    /// Empty, or `/…` with no trailing slash.
    pub(super) chroot: String,
    pub(super) odd: Option<OddChroot>,
}

/// The text after the first slash, where it is probably not the chroot that was meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OddChroot {
    pub(super) path: String,
    /// Set if the string has no other clear reading. It applies unless `path` holds a cluster.
    pub(super) ambiguous: Option<InvalidEnsemble>,
}

impl ConnectString {
    pub(super) fn parse(given: &str) -> Result<ConnectString, InvalidEnsemble> {
        let invalid = |reason| InvalidEnsemble {
            given: mask_credentials(given),
            // Other reasons quote a part of the string, which may be part of a password.
            reason: if given.contains('@') { NOT_A_URL.to_owned() } else { reason },
        };
        let (servers, literal) = split_chroot(given);
        if servers.contains('@') || given.contains("://") || has_server_after_login(given) {
            return Err(invalid(NOT_A_URL.to_owned()));
        }
        let servers = servers.split(',').map(parse_server).collect::<Result<_, _>>();
        let (servers, path) = (servers.map_err(invalid)?, parse_chroot(literal).map_err(invalid)?);
        Ok(match intended(given) {
            Ok((servers, chroot)) => {
                let odd = (chroot != path).then_some(OddChroot { path, ambiguous: None });
                ConnectString { servers, chroot, odd }
            }
            Err(reason) => {
                let odd = OddChroot { path: path.clone(), ambiguous: Some(invalid(reason)) };
                ConnectString { servers, chroot: path, odd: Some(odd) }
            }
        })
    }
}

/// Whether `given` looks like `user:12/34@host:2181`. The slash in that password would otherwise
/// start a chroot, which may contain an `@`.
fn has_server_after_login(given: &str) -> bool {
    let Some((login, rest)) = given.rsplit_once('@') else { return false };
    let server = rest.split([',', '/']).next().unwrap_or(rest);
    let port = server.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    login.contains(':') && matches!(port, Some(Ok(_)))
}

/// The servers and the chroot, ignoring padding and allowing the chroot after every server.
fn intended(given: &str) -> Result<(Vec<String>, String), String> {
    let (mut servers, mut chroot) = (Vec::new(), None);
    for entry in given.split(',') {
        let (server, path) = split_chroot(entry.trim());
        let own = parse_chroot(&path.split('/').map(str::trim).collect::<Vec<_>>().join("/"))?;
        // As in `h1:2181/a h2:2181/a`, which lacks its comma.
        let hides_server = own.contains(':') && own.contains([' ', '\t', '\n', ';']);
        if hides_server || chroot.as_ref().is_some_and(|chroot| *chroot != own) {
            return Err("separate the servers with commas, and give one chroot, at the end".into());
        }
        servers.push(parse_server(server)?);
        chroot = (chroot.is_some() || !path.is_empty()).then_some(own);
    }
    Ok((servers, chroot.unwrap_or_default()))
}

fn split_chroot(text: &str) -> (&str, &str) {
    text.split_at(text.find('/').unwrap_or(text.len()))
}

fn parse_server(server: &str) -> Result<String, String> {
    let server = server.trim();
    let (host, port) = match server.rsplit_once(':') {
        // A colon inside a bracketed IPv6 address does not introduce a port.
        Some((host, port)) if !port.ends_with(']') => {
            let port: u16 = port.parse().map_err(|_| format!("{port:?} is not a port"))?;
            (host, port)
        }
        _ => (server, PORT),
    };
    if host.is_empty() {
        return Err("a host is missing".to_owned());
    }
    if host.contains(|c: char| c.is_whitespace() || c == ';') {
        return Err("separate the servers with commas".to_owned());
    }
    Ok(format!("{host}:{port}"))
}

fn parse_chroot(chroot: &str) -> Result<String, String> {
    let chroot = chroot.strip_suffix('/').unwrap_or(chroot);
    if chroot.split('/').skip(1).any(|segment| matches!(segment, "" | "." | "..")) {
        return Err(format!("{chroot:?} is not a valid path"));
    }
    if chroot == "/zookeeper" || chroot.starts_with("/zookeeper/") {
        return Err("/zookeeper belongs to ZooKeeper itself".to_owned());
    }
    Ok(chroot.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_and_a_repeated_chroot_are_understood() {
        for (given, servers, odd) in [
            ("h1/a ", "h1:2181", Some("/a ")),
            (" h1 / a\r\n", "h1:2181", Some("/ a\r\n")),
            ("h1/a/ ", "h1:2181", Some("/a/ ")),
            ("h1/a,h2:1/a", "h1:2181,h2:1", Some("/a,h2:1/a")),
            ("h1, h2/a/, h3/a", "h1:2181,h2:2181,h3:2181", Some("/a/, h3/a")),
            (" h1 , h2/a/", "h1:2181,h2:2181", None),
        ] {
            let parsed = ConnectString::parse(given).unwrap();
            assert_eq!((parsed.servers.join(",").as_str(), &*parsed.chroot), (servers, "/a"));
            assert_eq!(
                parsed.odd,
                odd.map(|path| OddChroot { path: path.into(), ambiguous: None })
            );
        }
        assert_eq!(ConnectString::parse("h1/my app/a").unwrap().odd, None);
    }

    #[test]
    fn a_chroot_that_may_hide_servers_is_ambiguous() {
        for given in ["h1/a,h2/b", "h1/a,h2", "h1/a,", "h1:1/a h2:1/a", "h1:1/a;h2:1/a"] {
            let odd = ConnectString::parse(given).unwrap().odd.unwrap();
            assert!(given.ends_with(&odd.path) && odd.ambiguous.is_some(), "{given}");
        }
    }

    #[test]
    fn a_login_in_the_string_is_refused_and_not_shown() {
        for given in [
            "u:hunter2@h1:2181/a",
            "zk://u:hunter2@h1/a",
            "u:hunter2/x@h1/a",
            "u:1/hunter2@h1:2181/a",
            "u:1//hunter2@h1",
            "u:hunter2://x@h1",
        ] {
            let text = ConnectString::parse(given).unwrap_err().to_string();
            assert!(text.contains("--zookeeper-auth") && !text.contains("hunter2"), "{text}");
        }
        assert_eq!(ConnectString::parse("h1:2181/team@eu").unwrap().chroot, "/team@eu");
    }
}
