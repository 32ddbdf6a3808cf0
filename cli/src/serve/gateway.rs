//! Connects the management API to the broker that it runs in. Neither crate depends on the other.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bellwether_client::admin::UserName;
use bellwether_client::dialer::{Dialed, Dialer};
use bellwether_client::{BrokerId, Client, ConnectError, VirtualHost};
use bellwether_cluster::auth::User;
use bellwether_cluster::config::{Listeners, PortProtocol, ProtocolListener};
use bellwether_cluster::stats::UiSessions;
use bellwether_frontends_gateway::{
    self as broker, Duplex, HttpPeer, HttpService, OutsideCaller, StartHttp,
};
use bellwether_management::{
    AuthorizationCode, AuthorizationServer, Gateway, Identity, Listener, LoginError, Management,
    Node, Options, OutsideLogin, Peer, Roaming, SignIn, Tag,
};
use bytes::Bytes;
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
    let plaintext_login = listeners.http.iter().any(|listener| listener.plaintext_login);
    let listeners = describe(listeners);
    Box::new(move |broker| {
        let options = Options { requests_per_second, ..Options::default() };
        let gateway = BrokerGateway { broker, listeners, plaintext_login };
        Arc::new(Service(Management::new(Arc::new(gateway), options)))
    })
}

fn describe(listeners: &Listeners) -> Vec<Listener> {
    let amqp = listeners.amqp.iter().map(|l| (if l.tls { "amqp/ssl" } else { "amqp" }, &l.socket));
    let others = listeners
        .protocols
        .iter()
        .flat_map(|l| rabbitmq_names(l).iter().map(move |name| (*name, &l.socket)));
    let http = listeners.http.iter().map(|l| (if l.tls { "https" } else { "http" }, &l.socket));
    let metrics = listeners.admin.iter().map(|socket| ("http/prometheus", socket));
    let peer = listeners.peer.iter().map(|socket| ("clustering", socket));
    let all =
        amqp.chain(http).chain(metrics).chain([("bellwether", &listeners.client)]).chain(peer);
    all.chain(others)
        .filter_map(|(protocol, socket)| {
            Some(Listener { protocol, address: socket.local_addr().ok()? })
        })
        .collect()
}

fn rabbitmq_names(listener: &ProtocolListener) -> &'static [&'static str] {
    match (listener.protocol, listener.tls) {
        (PortProtocol::Amqp, false) => &["amqp"],
        (PortProtocol::Amqp, true) => &["amqp/ssl"],
        (PortProtocol::Mqtt, false) => &["mqtt"],
        (PortProtocol::Mqtt, true) => &["mqtt/ssl"],
        (PortProtocol::Stomp, false) => &["stomp"],
        (PortProtocol::Stomp, true) => &["stomp/ssl"],
        (PortProtocol::Stream, false) => &["stream"],
        (PortProtocol::Stream, true) => &["stream/ssl"],
        (PortProtocol::WebSocket, false) => &["http/web-mqtt", "http/web-stomp"],
        (PortProtocol::WebSocket, true) => &["https/web-mqtt", "https/web-stomp"],
    }
}

struct Service(Management);

#[async_trait]
impl HttpService for Service {
    async fn serve(&self, stream: Box<dyn Duplex>, peer: HttpPeer, closing: CancellationToken) {
        let HttpPeer { address, tls, local, may_log_in } = peer;
        self.0.serve(stream, Peer { address, tls, local, may_log_in }, closing).await;
    }
}

#[async_trait]
impl UiSessions for Service {
    async fn answer(&self, question: &[u8]) -> String {
        self.0.answer_broker(question).await
    }
}

struct BrokerGateway {
    broker: broker::Gateway,
    listeners: Vec<Listener>,
    /// Whether the operator lets passwords cross the network without TLS.
    plaintext_login: bool,
}

#[async_trait]
impl Gateway for BrokerGateway {
    fn admits_guest(&self) -> bool {
        self.broker.admits_guest
    }

    async fn login(&self, user: &str, password: &str, peer: Peer) -> Result<Identity, LoginError> {
        let logged_in = self.broker.log_in(user, password, http_peer(peer)).await;
        let (name, user) = logged_in.map_err(login_error)?;
        if let Some(caller) = user.as_ref().and_then(OutsideCaller::of) {
            return Ok(self.outside_identity(caller));
        }
        let mut identity = identity(name, user.as_deref());
        if let Some(user) = &user {
            let id = self.broker.credentials_id(user, password).await;
            identity.credentials_id = id.map_err(login_error)?;
        }
        Ok(identity)
    }

    async fn refresh(&self, earlier: &Identity, peer: Peer) -> Result<Identity, LoginError> {
        if let Some(caller) = outside_caller(earlier) {
            self.broker.resume_outside(&caller, http_peer(peer)).await.map_err(login_error)?;
            return Ok(self.outside_identity(caller));
        }
        let id = credentials_id(earlier);
        let user = self.broker.resume(&earlier.name, id.as_ref(), http_peer(peer));
        let now = identity(earlier.name.clone(), user.map_err(login_error)?.as_deref());
        // A session that began with a password that is now the old one must end with it.
        Ok(Identity { credentials_id: earlier.credentials_id, ..now })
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
            outside: outside_caller(identity),
            plaintext_login: self.plaintext_login,
        };
        let builder = Client::builder().name("management").virtual_host(host.as_str());
        builder.deadline(DEADLINE).heartbeat(HEARTBEAT).connect_through(Arc::new(dialer)).await
    }

    fn audit_refusal(&self, identity: &Identity, peer: Peer, request: &str, reason: &str) {
        let stored = || self.broker.catalog.users().ok()?.get(&identity.name).cloned();
        let user = outside_caller(identity).map(|caller| caller.user()).or_else(stored);
        self.broker.audit_refusal(user, http_peer(peer), request, reason);
    }

    fn sign_in(&self) -> Option<&dyn SignIn> {
        self.broker.has_sign_in().then_some(self as &dyn SignIn)
    }

    fn roaming(&self) -> Option<&dyn Roaming> {
        Some(self)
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

#[async_trait]
impl SignIn for BrokerGateway {
    async fn server(&self) -> Result<AuthorizationServer, LoginError> {
        let found = self.broker.sign_in().await.map_err(login_error)?;
        Ok(AuthorizationServer {
            issuer: found.issuer,
            endpoint: found.authorization_endpoint,
            client_id: found.client_id,
            scopes: found.scopes,
        })
    }

    async fn redeem(&self, code: &AuthorizationCode, peer: Peer) -> Result<Identity, LoginError> {
        let code = (code.code.as_str(), code.verifier.as_str(), code.redirect_uri.as_str());
        let caller = self.broker.redeem(code, http_peer(peer)).await.map_err(login_error)?;
        Ok(self.outside_identity(caller))
    }
}

#[async_trait]
impl Roaming for BrokerGateway {
    async fn ask(&self, broker: BrokerId, question: String) -> Result<Option<Bytes>, String> {
        self.broker.statistics.ask_ui_sessions(broker, question).await
    }

    fn outside_login(&self, identity: &Identity) -> Result<Option<(String, String)>, LoginError> {
        let Some(caller) = outside_caller(identity) else { return Ok(None) };
        self.broker.share_outside(&caller, self.plaintext_login).map(Some).map_err(login_error)
    }
}

impl BrokerGateway {
    fn outside_identity(&self, caller: Arc<OutsideCaller>) -> Identity {
        let user = caller.user();
        Identity {
            permissions: self.broker.permissions(&user),
            outside: Some(OutsideLogin {
                principal: user.principal().clone(),
                is_stored: user.outside().is_none(),
                state: caller,
            }),
            ..identity(user.name.clone(), Some(&user))
        }
    }
}

fn outside_caller(identity: &Identity) -> Option<Arc<OutsideCaller>> {
    Arc::clone(&identity.outside.as_ref()?.state).downcast().ok()
}

/// Opens the connections of one HTTP caller's client.
struct CallerDialer {
    broker: broker::Gateway,
    name: UserName,
    credentials_id: Option<[u8; 32]>,
    peer: HttpPeer,
    outside: Option<Arc<OutsideCaller>>,
    plaintext_login: bool,
}

impl Dialer for CallerDialer {
    fn home(&self) -> BrokerId {
        self.broker.broker()
    }

    fn dial(&self, to: BrokerId) -> BoxFuture<'_, io::Result<Dialed>> {
        Box::pin(async move {
            let (stream, login) = match &self.outside {
                Some(caller) => {
                    self.broker.dial_outside(to, caller, self.peer, self.plaintext_login).await?
                }
                None => self.broker.dial(to, &self.name, self.credentials_id, self.peer).await?,
            };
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
        return Identity {
            name,
            tags,
            permissions,
            unrestricted: true,
            credentials_id: [0; 32],
            outside: None,
        };
    };
    Identity {
        name,
        tags: Tag::ALL.into_iter().filter(|tag| user.has_any_tag(&[tag.name()])).collect(),
        permissions: user.summary().permissions,
        unrestricted: false,
        credentials_id: user.credentials_id(),
        outside: None,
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
        broker::LoginError::Refused(why) => LoginError::Refused(why),
        broker::LoginError::Throttled => LoginError::Throttled,
        broker::LoginError::Unavailable(why) => LoginError::Unavailable(why),
    }
}
