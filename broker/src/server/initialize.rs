//! Initialization: work that the broker's own process does as a client, such as importing
//! definitions, before the broker reports ready.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bellwether_cluster::auth::Delegation;
use bellwether_cluster::listener::Duplex;
use bellwether_frontends_gateway::StartHttp;
use bellwether_frontends_native::{self as native, Service};
use bellwether_protocol::client::LoginStart;
use bellwether_protocol::ids::BrokerId;
use bellwether_telemetry::health::{Health, HealthIssue};
use futures::future::LocalBoxFuture;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::BrokerError;
use super::background_tasks::until_registered;
use super::process::Process;

const PIPE_BYTES: usize = 64 * 1024;

/// The parts of a broker that are its own clients, and live outside this crate.
pub struct Hooks {
    pub start_http: StartHttp,
    pub initialize: Option<Initialize>,
}

/// Runs once the broker has registered. Returns the problems that the cluster's status should
/// show. An error stops the broker.
pub type Initialize =
    Box<dyn FnOnce(LocalAccess) -> LocalBoxFuture<'static, Result<Vec<String>, String>>>;

/// Opens sessions with full access. They use pipes within this process, which no port leads to.
pub struct LocalAccess {
    service: Arc<Service>,
    done: CancellationToken,
}

impl LocalAccess {
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.service.catalog.me()
    }

    /// A stream that carries the client protocol, and the login for its hello.
    #[must_use]
    pub fn dial(&self) -> (Box<dyn Duplex>, LoginStart) {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let (service, done) = (self.service.clone(), self.done.clone());
        tokio::spawn(native::serve_relay(Box::new(far), None, service, done));
        let (user, from) = ("startup".to_owned(), Ipv4Addr::LOCALHOST.into());
        (
            Box::new(near),
            Delegation { user, credentials_id: None, from, secured: true, outside: None }
                .to_login(),
        )
    }
}

impl fmt::Debug for LocalAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalAccess").finish_non_exhaustive()
    }
}

/// Runs `initialize`, and then lets the broker report ready.
pub(super) async fn run(
    initialize: Option<Initialize>,
    service: Service,
    process: &Process,
) -> Result<(), BrokerError> {
    let catalog = service.catalog.clone();
    until_registered(&catalog).await;
    if let Some(initialize) = initialize {
        let (service, done) = (Arc::new(service.for_import()), CancellationToken::new());
        let _ends_sessions = done.clone().drop_guard();
        let problems =
            initialize(LocalAccess { service, done }).await.map_err(BrokerError::Initialize)?;
        process.metrics.definitions_problems.set(u64::from(!problems.is_empty()));
        process.condition.send_modify(|condition| condition.import_problems = problems);
    }
    if process.config.standalone
        && catalog.users().is_ok_and(|users| users.names().next().is_none())
    {
        warn!(
            "this broker has no user, so no client can log in. To create the first, start it again \
             with --default-user NAME, and the password in BELLWETHER_DEFAULT_PASSWORD or \
             --default-password-file FILE"
        );
    }
    process.health.clear(&HealthIssue::Importing);
    Ok(())
}

/// Holds back a standalone broker's clients until it is ready, because scripts take an answer on
/// its ports for readiness. A broker in a cluster may already lead queues, and must serve them.
pub(super) async fn serve_when_ready(
    standalone: Option<Arc<Health>>,
    stop: CancellationToken,
    serve: impl Future<Output = ()>,
) {
    if let Some(health) = standalone {
        stop.run_until_cancelled(health.until_ready()).await;
    }
    serve.await;
}
