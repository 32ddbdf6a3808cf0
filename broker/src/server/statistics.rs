//! The facts about this broker that the statistics need from its startup.

use std::net::SocketAddr;

use bellwether_cluster::config::{BrokerConfig, Listeners, PortProtocol};
use bellwether_cluster::stats::Registry;
use tokio::net::TcpListener;

/// The protocol and the address of each listener.
pub(super) fn listeners(listeners: &Listeners) -> Vec<(String, String)> {
    let native = if listeners.tls.client().is_some() { "native/tls" } else { "native" };
    let mut all: Vec<(&str, &TcpListener)> = vec![(native, &listeners.client)];
    for amqp in &listeners.amqp {
        all.push((PortProtocol::Amqp.listener_name(amqp.tls), &amqp.socket));
    }
    for port in &listeners.protocols {
        all.push((port.protocol.listener_name(port.tls), &port.socket));
    }
    for http in &listeners.http {
        all.push((if http.tls { "https" } else { "http" }, &http.socket));
    }
    all.extend(listeners.peer.as_ref().map(|peer| ("peer", peer)));
    all.extend(listeners.admin.iter().map(|admin| ("metrics", admin)));
    let bound = |(protocol, socket): (&str, &TcpListener)| {
        Some((protocol.to_owned(), socket.local_addr().ok()?.to_string()))
    };
    all.into_iter().filter_map(bound).collect()
}

/// An empty registry of connections. A broker whose peers reach it over loopback shares their host.
pub(super) fn registry(config: &BrokerConfig) -> Registry {
    let peer = &config.addresses.peer;
    let is_loopback = peer.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    Registry::new(config.id, is_loopback || peer.starts_with("localhost:"))
        .with_reports(config.reports_clients)
}
