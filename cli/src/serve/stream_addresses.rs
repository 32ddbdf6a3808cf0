//! The addresses to which the stream protocol sends its clients.

use std::net::{IpAddr, SocketAddr};

use bellwether_cluster::config::{Listeners, PortProtocol};
use bellwether_coordinator::records::StreamAddresses;

use super::addresses::split_port;
use super::settings::Settings;

/// Validates `HOST[:PORT]`.
pub fn parse(given: &str) -> Result<String, &'static str> {
    let (host, _) = split_port(given, 0)?;
    if without_brackets(host).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Err("a wildcard address cannot be advertised");
    }
    Ok(given.to_owned())
}

/// `client` is the advertised address of the client port.
pub fn advertised(settings: &Settings, listeners: &Listeners, client: &str) -> StreamAddresses {
    let bound = |tls| {
        let mut all = listeners.protocols.iter();
        let first = all.find(|one| one.protocol == PortProtocol::Stream && one.tls == tls)?;
        first.socket.local_addr().ok()
    };
    let main = settings.stream.stream_advertise.as_deref();
    let tls = bound(true).and_then(|bound| choose(main, bound, client));
    // The port in `stream-advertise` belongs to the TLS listener, if there is one.
    let inherited = if tls.is_some() { main.and_then(host_of) } else { main };
    let given = settings.stream.stream_plaintext_advertise.as_deref().or(inherited);
    StreamAddresses { tls, plaintext: bound(false).and_then(|bound| choose(given, bound, client)) }
}

fn choose(given: Option<&str>, bound: SocketAddr, client: &str) -> Option<(String, u16)> {
    let client_host = host_of(client)?;
    let is_client_local = client_host == "localhost"
        || without_brackets(client_host).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let is_elsewhere = !bound.ip().is_unspecified() && bound.ip().is_loopback() != is_client_local;
    if given.is_none() && is_elsewhere {
        return Some((bound.ip().to_string(), bound.port()));
    }
    let (host, port) = split_port(given.unwrap_or(client_host), bound.port()).ok()?;
    Some((without_brackets(host).to_owned(), port))
}

fn host_of(address: &str) -> Option<&str> {
    split_port(address, 0).ok().map(|(host, _)| host)
}

fn without_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_the_client_host_unless_only_one_of_the_ports_is_on_loopback() {
        for (given, bound, client, host, port) in [
            (None, "0.0.0.0:5552", "b1:7400", "b1", 5552),
            (None, "10.0.0.1:5552", "b1:7400", "b1", 5552),
            (None, "10.0.0.1:5552", "127.0.0.1:7400", "10.0.0.1", 5552),
            (None, "127.0.0.1:5552", "b1:7400", "127.0.0.1", 5552),
            (Some("balancer:80"), "0.0.0.0:5552", "b1:7400", "balancer", 80),
            (Some("[fe80::1]"), "[::]:5552", "b1:7400", "fe80::1", 5552),
        ] {
            assert_eq!(choose(given, bound.parse().unwrap(), client), Some((host.into(), port)));
        }
        assert!(parse("0.0.0.0").is_err() && parse("b1:port").is_err());
    }
}
