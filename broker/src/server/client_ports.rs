//! Starts the native port and the AMQP ports with one set of connection limits and one login
//! throttle.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::amqp::listener::{self, Gate, Sessions};
use crate::config::{AmqpListener, BrokerConfig};
use crate::listener::admission::Admission;
use crate::native::Service;

/// Accepts clients of both protocols until `shutdown`, then waits for all connections to close.
pub(super) async fn serve(
    native: TcpListener,
    amqp: Vec<AmqpListener>,
    service: Service,
    admission: Arc<Admission>,
    sessions: Arc<dyn Sessions>,
    config: watch::Receiver<Arc<BrokerConfig>>,
    shutdown: CancellationToken,
) {
    let gate = gate(&service, &admission, &config);
    tokio::join!(
        listener::serve(amqp, gate, sessions, shutdown.clone()),
        service.accept_clients(native, admission, config, shutdown),
    );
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
