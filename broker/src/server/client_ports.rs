//! Starts the ports of all client protocols with one set of connection limits and one
//! login throttle.

use std::sync::Arc;

use bellwether_cluster::config::{AmqpListener, BrokerConfig, PortProtocol, ProtocolListener};
use bellwether_cluster::listener::admission::Admission;
use bellwether_frontends_amqp as amqp;
use bellwether_frontends_amqp10 as amqp10;
use bellwether_frontends_common::port::{self, Gate, Handler};
use bellwether_frontends_common::{self as common, Entrance, Protocol, WebSockets};
use bellwether_frontends_mqtt as mqtt;
use bellwether_frontends_native::Service;
use bellwether_frontends_stomp as stomp;
use bellwether_frontends_topics::Topics;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The bound ports.
pub(super) struct Ports {
    pub native: TcpListener,
    pub amqp: Vec<AmqpListener>,
    pub others: Vec<ProtocolListener>,
}

/// Accepts clients until `shutdown`, then waits for all connections to close.
pub(super) async fn serve(
    ports: Ports,
    service: Service,
    admission: Arc<Admission>,
    sessions: Arc<common::Service>,
    topics: Topics,
    config: watch::Receiver<Arc<BrokerConfig>>,
    shutdown: CancellationToken,
) {
    let gate = gate(&service, &admission, &config);
    let entrance = |protocol, server: Arc<dyn Protocol>| {
        Arc::new(Entrance { protocol, server, service: Arc::clone(&sessions) })
    };
    let mqtt = entrance(PortProtocol::Mqtt, mqtt::Server::new(topics.clone()));
    let stomp = entrance(PortProtocol::Stomp, stomp::Server::new(topics));
    let stream =
        entrance(PortProtocol::Stream, Arc::new(bellwether_frontends_stream::Server::default()));
    let amqp10 = entrance(PortProtocol::Amqp, Arc::new(amqp10::Server));
    let amqp = amqp::listener::handler(gate.clone(), sessions, Some(amqp10), shutdown.clone());
    let amqp_ports = ports.amqp.into_iter().map(|AmqpListener { socket, tls }| ProtocolListener {
        protocol: PortProtocol::Amqp,
        socket,
        tls,
    });
    let others = futures::future::join_all(amqp_ports.chain(ports.others).map(|listener| {
        let handler: Arc<dyn Handler> = match listener.protocol {
            PortProtocol::Amqp => amqp.clone(),
            PortProtocol::Mqtt => mqtt.clone(),
            PortProtocol::Stomp => stomp.clone(),
            PortProtocol::Stream => stream.clone(),
            PortProtocol::WebSocket => {
                Arc::new(WebSockets { mqtt: mqtt.clone(), stomp: stomp.clone() })
            }
        };
        port::serve(listener, gate.clone(), handler, shutdown.clone())
    }));
    tokio::join!(others, service.accept_clients(ports.native, admission, config, shutdown));
}

pub(super) fn gate(
    service: &Service,
    admission: &Arc<Admission>,
    config: &watch::Receiver<Arc<BrokerConfig>>,
) -> Gate {
    Gate {
        catalog: service.catalog.clone(),
        login: Arc::clone(&service.login),
        admission: Arc::clone(admission),
        transport: service.transport(),
        metrics: Arc::clone(&service.metrics),
        config: config.clone(),
    }
}
