//! Connects the management API to the broker that it runs in. Neither crate depends on the other.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bellwether_broker::auth::User;
use bellwether_broker::config::Listeners;
use bellwether_broker::gateway::{self as broker, Duplex, HttpPeer, HttpService, StartHttp};
use bellwether_client::dialer::{Dialed, Dialer};
use bellwether_client::{BrokerId, Client, ConnectError, UserName, VirtualHost};
use bellwether_management::{
    Gateway, Identity, Listener, LoginError, Management, Node, Options, Peer, Tag,
};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::settings::http::HttpSettings;

/// How long an operation may take. It outlasts a failover, and ends before HTTP tools give up.
const DEADLINE: Duration = Duration::from_secs(15);

/// Longer than the client's default, because the pool keeps many idle connections.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// The function that creates the HTTP service once the broker is running.
pub(super) fn http_service(settings: &HttpSettings, listeners: &Listeners) -> StartHttp {
    let requests_per_second = settings.http_requests_per_second;
    let listeners = describe(listeners);
    Box::new(move |broker| {
        let options = Options { requests_per_second, ..Options::default() };
        Arc::new(Service(Management::new(Arc::new(BrokerGateway { broker, listeners }), options)))
    })
}

fn describe(listeners: &Listeners) -> Vec<Listener> {
    let amqp = listeners.amqp.iter().map(|l| (if l.tls { "amqp/ssl" } else { "amqp" }, &l.socket));
    let http = listeners.http.iter().map(|l| (if l.tls { "https" } else { "http" }, &l.socket));
    let metrics = listeners.admin.iter().map(|socket| ("http/prometheus", socket));
    let peer = listeners.peer.iter().map(|socket| ("clustering", socket));
    let all =
        amqp.chain(http).chain(metrics).chain([("bellwether", &listeners.client)]).chain(peer);
    all.filter_map(|(protocol, socket)| {
        Some(Listener { protocol, address: socket.local_addr().ok()? })
    })
    .collect()
}

struct Service(Management);

#[async_trait]
impl HttpService for Service {
    async fn serve(&self, stream: Box<dyn Duplex>, peer: HttpPeer, closing: CancellationToken) {
        let HttpPeer { address, tls, local, may_log_in } = peer;
        self.0.serve(stream, Peer { address, tls, local, may_log_in }, closing).await;
    }
}

struct BrokerGateway {
    broker: broker::Gateway,
    listeners: Vec<Listener>,
}

#[async_trait]
impl Gateway for BrokerGateway {
    async fn login(&self, user: &str, password: &str, peer: Peer) -> Result<Identity, LoginError> {
        let logged_in = self.broker.log_in(user, password, http_peer(peer)).await;
        let (name, user) = logged_in.map_err(login_error)?;
        Ok(identity(name, user.as_deref()))
    }

    async fn refresh(&self, earlier: &Identity, peer: Peer) -> Result<Identity, LoginError> {
        let id = credentials_id(earlier);
        let user = self.broker.resume(&earlier.name, id.as_ref(), http_peer(peer));
        Ok(identity(earlier.name.clone(), user.map_err(login_error)?.as_deref()))
    }

    async fn connect(
        &self,
        identity: &Identity,
        host: &VirtualHost,
        peer: Peer,
    ) -> Result<Client, ConnectError> {
        let dialer = CallerDialer {
            broker: self.broker.clone(),
            name: identity.name.clone(),
            credentials_id: credentials_id(identity),
            peer: http_peer(peer),
        };
        let builder = Client::builder().name("management").virtual_host(host.as_str());
        builder.deadline(DEADLINE).heartbeat(HEARTBEAT).connect_through(Arc::new(dialer)).await
    }

    fn node(&self) -> Node {
        Node {
            cluster: self.broker.cluster(),
            cluster_name: self.broker.cluster_name(),
            broker: self.broker.broker(),
            is_full: self.broker.is_full(),
            listeners: self.listeners.clone(),
            certificate_expiry: self.broker.certificate_expiry(),
        }
    }
}

/// Opens the connections of one HTTP caller's client.
struct CallerDialer {
    broker: broker::Gateway,
    name: UserName,
    credentials_id: Option<[u8; 32]>,
    peer: HttpPeer,
}

impl Dialer for CallerDialer {
    fn home(&self) -> BrokerId {
        self.broker.broker()
    }

    fn dial(&self, to: BrokerId) -> BoxFuture<'_, io::Result<Dialed>> {
        Box::pin(async move {
            let dialing = self.broker.dial(to, &self.name, self.credentials_id, self.peer);
            let (stream, login) = dialing.await?;
            Ok(Dialed { stream: Box::new(stream), login })
        })
    }
}

impl fmt::Debug for CallerDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallerDialer").field("name", &self.name).finish_non_exhaustive()
    }
}

fn identity(name: UserName, user: Option<&User>) -> Identity {
    let Some(user) = user else {
        let (tags, permissions) = (vec![Tag::Administrator], Vec::new());
        return Identity { name, tags, permissions, unrestricted: true, credentials_id: [0; 32] };
    };
    Identity {
        name,
        tags: Tag::ALL.into_iter().filter(|tag| user.has_any_tag(&[tag.name()])).collect(),
        permissions: user.summary().permissions,
        unrestricted: false,
        credentials_id: user.credentials_id(),
    }
}

fn credentials_id(identity: &Identity) -> Option<[u8; 32]> {
    (!identity.unrestricted).then_some(identity.credentials_id)
}

fn http_peer(Peer { address, tls, local, may_log_in }: Peer) -> HttpPeer {
    HttpPeer { address, tls, local, may_log_in }
}

fn login_error(error: broker::LoginError) -> LoginError {
    match error {
        broker::LoginError::Refused(why) => LoginError::Refused(why.to_owned()),
        broker::LoginError::Throttled => LoginError::Throttled,
        broker::LoginError::Unavailable(why) => LoginError::Unavailable(why),
    }
}
