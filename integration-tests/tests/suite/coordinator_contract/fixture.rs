//! The fixture of the contract tests: one coordinator, embedded or ZooKeeper, and helpers to use
//! it.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{
    ConnectError, Connector, Coordinator, Document, Path, ReadError, SessionEvent, Version, Write,
    WriteError,
};
use bellwether_coordinator::embedded::{
    Embedded, EmbeddedConfig, EmbeddedConnector, EmbeddedServer,
};
use bellwether_coordinator::zookeeper::{ZooKeeperConfig, ZooKeeperConnector};
use bellwether_integration_tests::zookeeper::Ensemble;
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::coordinator_contract::proxy::Proxy;

/// The timeout of every wait. It allows for a machine that is busy with other tests.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The session timeout of most scenarios: short enough to wait for an expiry, and long enough that
/// no session expires by accident on a busy machine.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(3);

pub type Session = Arc<dyn Coordinator>;

pub struct Fixture {
    kind: Kind,
    /// Scenarios share an ensemble, so each has its own chroot.
    chroot: String,
}

enum Kind {
    Embedded { embedded: Embedded, server: EmbeddedServer },
    Shared(&'static Ensemble),
    Own(Ensemble),
}

impl Fixture {
    pub async fn embedded() -> Fixture {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = embedded.serve(listener).unwrap();
        Fixture { kind: Kind::Embedded { embedded, server }, chroot: String::new() }
    }

    /// Uses the three-server ensemble shared by all scenarios that do not disrupt it.
    pub async fn zookeeper(scenario: &str) -> Fixture {
        let shared = Ensemble::shared(3).await.unwrap();
        Fixture { kind: Kind::Shared(shared), chroot: format!("/contract/{scenario}") }
    }

    /// Starts a private ensemble that the scenario may disrupt.
    pub async fn private_zookeeper(servers: usize) -> Fixture {
        Fixture {
            kind: Kind::Own(Ensemble::start(servers).await.unwrap()),
            chroot: "/own".to_owned(),
        }
    }

    pub fn connector(&self, timeout: Duration) -> Box<dyn Connector> {
        match &self.kind {
            Kind::Embedded { server, .. } => {
                self.connector_by(&server.address().to_string(), timeout)
            }
            Kind::Shared(ensemble) => self.connector_by(&ensemble.connect_string(), timeout),
            Kind::Own(ensemble) => self.connector_by(&ensemble.connect_string(), timeout),
        }
    }

    fn connector_by(&self, servers: &str, timeout: Duration) -> Box<dyn Connector> {
        match &self.kind {
            Kind::Embedded { .. } => Box::new(EmbeddedConnector::new(servers, timeout)),
            Kind::Shared(_) | Kind::Own(_) => {
                let config =
                    ZooKeeperConfig::new(&format!("{servers}{}", self.chroot), timeout).unwrap();
                Box::new(ZooKeeperConnector::new(config))
            }
        }
    }

    pub async fn connect(&self) -> Session {
        connected(self.connector(SESSION_TIMEOUT).connect().await)
    }

    pub async fn proxy(&self) -> Proxy {
        Proxy::start(match &self.kind {
            Kind::Embedded { server, .. } => server.address().to_string(),
            Kind::Shared(ensemble) => ensemble.address(0),
            Kind::Own(ensemble) => ensemble.address(0),
        })
        .await
    }

    pub async fn connect_through(&self, proxy: &Proxy) -> Session {
        connected(self.connector_by(&proxy.address(), SESSION_TIMEOUT).connect().await)
    }

    /// Stops every server. Stored data is kept.
    pub fn stop_servers(&self) {
        match &self.kind {
            Kind::Embedded { embedded, .. } => embedded.faults().go_offline(),
            Kind::Shared(_) => panic!("other scenarios share this ensemble"),
            Kind::Own(ensemble) => ensemble.kill_all().unwrap(),
        }
    }

    pub async fn start_servers(&self) {
        match &self.kind {
            Kind::Embedded { embedded, .. } => embedded.faults().go_online(),
            Kind::Shared(_) => panic!("other scenarios share this ensemble"),
            Kind::Own(ensemble) => ensemble.start_all().await.unwrap(),
        }
    }

    pub fn ensemble(&self) -> &Ensemble {
        match &self.kind {
            Kind::Embedded { .. } => panic!("the embedded coordinator has no ensemble"),
            Kind::Shared(ensemble) => ensemble,
            Kind::Own(ensemble) => ensemble,
        }
    }
}

fn connected(session: Result<Session, ConnectError>) -> Session {
    session.unwrap()
}

pub fn path(text: &str) -> Path {
    Path(text.to_owned())
}

pub fn create(at: &str, text: &str) -> Write {
    Write::Create { path: path(at), bytes: Bytes::from(text.to_owned()), ephemeral: false }
}

pub fn ephemeral(at: &str) -> Write {
    Write::Create { path: path(at), bytes: Bytes::new(), ephemeral: true }
}

pub fn set(at: &str, version: i32, text: &str) -> Write {
    Write::Set { path: path(at), bytes: Bytes::from(text.to_owned()), version: Version(version) }
}

pub fn delete(at: &str) -> Write {
    Write::Delete { path: path(at), version: None }
}

pub fn check(at: &str, version: i32) -> Write {
    Write::Check { path: path(at), version: Version(version) }
}

/// Applies one write and panics if it fails.
pub async fn apply(session: &Session, write: Write) {
    session.write(vec![write]).await.unwrap();
}

pub async fn text(session: &Session, at: &str) -> Option<(String, i32)> {
    let document = read(session, at).await?;
    Some((String::from_utf8(document.bytes.to_vec()).unwrap(), document.version.0))
}

pub async fn read(session: &Session, at: &str) -> Option<Document> {
    session.read(&path(at)).await.unwrap()
}

/// Waits until `fact` holds after a sync.
pub async fn until(
    session: &Session,
    what: &str,
    mut fact: impl AsyncFnMut(&Session) -> Result<bool, ReadError>,
) {
    let waiting = async {
        loop {
            if session.sync().await.is_ok() && matches!(fact(session).await, Ok(true)) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, waiting)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

pub async fn until_gone(session: &Session, at: &str) {
    let at = path(at);
    until(session, &format!("{at} is gone"), async |session| {
        Ok(session.read(&at).await?.is_none())
    })
    .await;
}

/// The next event. Panics on a timeout.
pub async fn next(events: &mut mpsc::Receiver<SessionEvent>) -> SessionEvent {
    tokio::time::timeout(WAIT_TIMEOUT, events.recv())
        .await
        .expect("an event in time")
        .expect("more events")
}

/// Waits for `wanted`, skipping earlier events.
pub async fn wait_for_event(events: &mut mpsc::Receiver<SessionEvent>, wanted: &SessionEvent) {
    let mut seen = Vec::new();
    loop {
        let event = tokio::time::timeout(WAIT_TIMEOUT, events.recv()).await;
        match event {
            Ok(Some(event)) if event == *wanted => return,
            Ok(Some(event)) => seen.push(event),
            Ok(None) => panic!("the events ended after {seen:?}, before {wanted:?}"),
            Err(_) => panic!("timed out waiting for {wanted:?} after {seen:?}"),
        }
    }
}

/// Waits through disconnects until a request gets an answer.
pub async fn wait_until_responsive(session: &Session) {
    let waiting = async {
        while let Err(error) = session.sync().await {
            assert_ne!(error, ReadError::SessionOver);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, waiting).await.expect("the session answers again");
}

pub fn undecided(error: &WriteError) -> bool {
    matches!(error, WriteError::Undecided(_))
}
