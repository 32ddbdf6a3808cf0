//! The native client port: accepts connections within the connection and rate limits until the
//! broker stops.

use std::sync::Arc;

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::listener::accept::Acceptor;
use bellwether_cluster::listener::admission::Admission;
use bellwether_cluster::listener::transport::Transport;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Service;
use super::tls_accept::{goodbye, serve_socket};

/// Serves a port that shares its connection limits with no other. See `Service::accept_clients`.
#[cfg(test)]
pub async fn serve(
    listener: TcpListener,
    service: Service,
    config: watch::Receiver<Arc<BrokerConfig>>,
    shutdown: CancellationToken,
) {
    let admission = service.new_admission();
    service.accept_clients(listener, admission, config, shutdown).await;
}

impl Service {
    /// Admission control with this service's limits and no connections.
    pub fn new_admission(&self) -> Arc<Admission> {
        Admission::new(&self.limits, Arc::clone(&self.metrics), self.tls.is_some())
    }

    /// The transport that the client port accepts.
    pub fn transport(&self) -> Transport {
        Transport::new(self.tls.clone(), self.allow_plaintext)
    }

    /// Accepts clients until `shutdown`, then waits for all connections to close. Applies reloaded
    /// limits to `admission`.
    #[inline(never)]
    pub fn accept_clients(
        self,
        listener: TcpListener,
        admission: Arc<Admission>,
        config: watch::Receiver<Arc<BrokerConfig>>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.accept_until_shutdown(listener, admission, config, shutdown))
    }

    async fn accept_until_shutdown(
        self,
        listener: TcpListener,
        admission: Arc<Admission>,
        mut config: watch::Receiver<Arc<BrokerConfig>>,
        shutdown: CancellationToken,
    ) {
        let rate = self.limits.bounds.accepts_per_second_max;
        let mut acceptor = Acceptor::new(listener, rate, Arc::clone(&self.metrics));
        acceptor.poll_inline_unless(self.login.has_login_service());
        let mut service = Arc::new(self);
        loop {
            let (socket, from) = tokio::select! {
                accepted = acceptor.accept() => accepted,
                Ok(()) = config.changed() => {
                    service = Arc::new(service.reconfigured(&config.borrow_and_update()));
                    admission.reconfigure(&service.limits);
                    continue;
                }
                () = shutdown.cancelled() => break,
            };
            // A dual-stack port reports an IPv4 client with a mapped IPv6 address.
            let client = from.ip().to_canonical();
            match admission.admit(client) {
                Ok(permit) => {
                    let (service, shutdown) = (Arc::clone(&service), shutdown.clone());
                    acceptor.spawn(serve_socket(socket, client, permit, service, shutdown));
                }
                Err(reason) => {
                    let farewell = service.transport().reject(socket, goodbye(reason.clone()));
                    acceptor.reject(from, &reason, farewell);
                }
            }
        }
        acceptor.close().await;
    }
}
