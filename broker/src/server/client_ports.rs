//! Starts the ports of all client protocols with one set of connection limits and one
//! login throttle.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clients::port::{self, Gate, Handler};
use crate::clients::{self, Entrance, Protocol, WebSockets};
use crate::config::{AmqpListener, BrokerConfig, PortProtocol, ProtocolListener};
use crate::listener::admission::Admission;
use crate::native::Service;
use crate::topics::Topics;
use crate::{amqp, mqtt, stomp};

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
    sessions: Arc<clients::Service>,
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
    let amqp = amqp::listener::handler(gate.clone(), sessions, shutdown.clone());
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
