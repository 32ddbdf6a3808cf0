//! An AMQP 1.0, MQTT or STOMP connection in its handshake: reads its first frames within the limits
//! for unauthenticated clients, logs it in, and then opens or refuses it.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bellwether_admission::{Admission, WayIn};
use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::auth::{Access, LoginProof, Origin};
use bellwether_cluster::config::{BrokerConfig, PortProtocol};
use bellwether_cluster::stats::CountedConnection;
use bellwether_identity::LoginContext;
use bellwether_protocol::client::stats::ConnectionStats;
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_telemetry::memory::{MemoryCharge, Pool, Uploader};
use bytes::BytesMut;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::Service;
use super::connection::Connection;
use super::login::{Authenticator, Identity, LOGIN_TIMEOUT, Refusal, RefusalKind};
use super::port::{Accepted, Handler, Port, Session, timeout_text};
use super::socket::{Socket, Transfer};
use super::upkeep::SavedLogin;

/// The largest first frame. It has room for a token and a will of 64 KiB.
pub const CONNECT_BYTES_MAX: usize = 128 * 1024;
/// How long a refused client has to read the reason.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(500);

/// A protocol that runs on a `Connection`.
pub trait Protocol: Send + Sync + 'static {
    /// What a client is sent if it is refused before any of its bytes are read.
    fn refusal(&self, reason: &str) -> BytesMut;

    /// Opens or refuses a connection. Returns the loop of one that is open.
    fn handshake(
        self: Arc<Self>,
        arrival: Arrival,
    ) -> BoxFuture<'static, Option<BoxFuture<'static, ()>>>;

    /// The length of the first frame of `output`, if each needs a WebSocket message of its own.
    fn message_len(&self, output: &[u8]) -> usize {
        output.len()
    }
}

/// Connects ports to a [`Protocol`].
pub struct Entrance {
    pub protocol: PortProtocol,
    pub server: Arc<dyn Protocol>,
    pub service: Arc<Service>,
}

/// A connection that has not been opened yet.
pub struct Arrival {
    pub socket: Socket,
    pub origin: Origin,
    pub config: Arc<BrokerConfig>,
    pub service: Arc<Service>,
    pub deadline: Instant,
    pub(super) protocol: PortProtocol,
    pub(super) uploader: Uploader,
    port: Arc<Port>,
    is_unknown_page: bool,
    input_memory: MemoryCharge,
}

/// A client that has logged in, and has yet to name its virtual host.
pub struct Authenticated {
    identity: Identity,
    mechanism: &'static str,
    users_version: u64,
}

/// A client that has logged in and may use its virtual host.
pub struct Admitted {
    pub admission: Admission,
    pub login: UserName,
    pub(super) host: VirtualHost,
    pub(super) saved: SavedLogin,
    pub(super) counted: CountedConnection,
    mechanism: &'static str,
}

impl Handler for Entrance {
    fn refusal(&self, reason: &Exception) -> BytesMut {
        self.server.refusal(&reason.text)
    }

    fn open(&self, accepted: Accepted) -> BoxFuture<'_, Option<Session>> {
        Box::pin(async move { self.enter(accepted, false).await })
    }
}

impl Entrance {
    /// `is_unknown_page` is set for a web page that the operator has not listed as trusted.
    pub(super) async fn enter(&self, accepted: Accepted, is_unknown_page: bool) -> Option<Session> {
        self.run_handshake(accepted, BytesMut::new(), is_unknown_page).await
    }

    /// Takes a connection from another protocol's handler, which has read `input` from it.
    pub async fn take_over(&self, accepted: Accepted, input: BytesMut) -> Option<Session> {
        self.run_handshake(accepted, input, false).await
    }

    async fn run_handshake(
        &self,
        accepted: Accepted,
        input: BytesMut,
        is_unknown_page: bool,
    ) -> Option<Session> {
        let Accepted { stream, origin, config, deadline, port, uploader } = accepted;
        let shutdown = port.shutdown.clone();
        let arrival = Arrival {
            socket: Socket::new(stream, input, Instant::now().into_std()),
            origin,
            config,
            service: Arc::clone(&self.service),
            deadline,
            protocol: self.protocol,
            uploader,
            port,
            is_unknown_page,
            input_memory: MemoryCharge::new(&self.service.metrics, Pool::Handshakes, 0),
        };
        let handshake = Arc::clone(&self.server).handshake(arrival);
        let session = shutdown.run_until_cancelled(handshake).await.flatten()?;
        Some((self.protocol, session))
    }
}

impl Arrival {
    pub fn is_websocket(&self) -> bool {
        self.port.protocol == PortProtocol::WebSocket
    }

    /// Appends to `socket.input`.
    pub async fn read(&mut self) -> Result<(), Refusal> {
        if self.socket.input.len() >= CONNECT_BYTES_MAX {
            let text = format!("the first frame exceeds {CONNECT_BYTES_MAX} bytes");
            return Err(RefusalKind::TooLarge.because(text));
        }
        self.input_memory.set(self.socket.input.len() as u64);
        match timeout_at(self.deadline, poll_fn(|task| self.socket.poll_read(task))).await {
            Ok(Transfer::Read { .. } | Transfer::Wrote(_)) => Ok(()),
            Ok(Transfer::Ended) => Err(RefusalKind::Disconnected.because("the client left")),
            Err(_) => Err(RefusalKind::Unavailable.because(timeout_text(&self.config))),
        }
    }

    /// Writes and flushes a step of the handshake.
    pub async fn write(&mut self, mut output: BytesMut) -> Result<(), Refusal> {
        match timeout_at(self.deadline, self.socket.write_all(&mut output)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(RefusalKind::Disconnected.because("the client left")),
            Err(_) => Err(RefusalKind::Unavailable.because(timeout_text(&self.config))),
        }
    }

    pub fn authenticator(&self) -> Authenticator<'_> {
        let context = LoginContext::default();
        Authenticator { gate: &self.port.gate, origin: &self.origin, config: &self.config, context }
    }

    /// Checks a user name and a password or token. Without them, the user is the one in the client's
    /// certificate, or else the anonymous user. `client_id` is used in topic permissions.
    pub async fn log_in(
        &mut self,
        credentials: Option<(&str, &str)>,
        host: VirtualHost,
        client_id: Option<&str>,
    ) -> Result<Admitted, Refusal> {
        // A client may repeat its certificate's name, as in MQTT's `VHOST:USER`.
        let certified = self.origin.certificate.as_ref().map(|it| (it.name.as_str(), ""));
        let credentials = credentials.filter(|given| Some(*given) != certified);
        let context =
            LoginContext { vhost: Some(host.as_str()), client_id, has_certificate: false };
        let authenticated = self.authenticate_in(context, credentials).await?;
        self.admit(authenticated, host, client_id).await
    }

    /// The first half of [`Arrival::log_in`].
    pub async fn authenticate(
        &mut self,
        credentials: Option<(&str, &str)>,
    ) -> Result<Authenticated, Refusal> {
        self.authenticate_in(LoginContext::default(), credentials).await
    }

    async fn authenticate_in(
        &mut self,
        context: LoginContext<'_>,
        credentials: Option<(&str, &str)>,
    ) -> Result<Authenticated, Refusal> {
        let gate = &self.port.gate;
        let service = &self.service;
        let started = Instant::now();
        // Read first, so that a change during the login is noticed.
        let users_version = service.catalog.users_version();
        let logins = Authenticator { gate, origin: &self.origin, config: &self.config, context };
        let (identity, mechanism) = match credentials {
            Some((name, password)) => {
                logins.check_encrypted(self.port.protocol)?;
                let check = logins.password(name, password);
                let Ok(checked) = timeout_at(started + LOGIN_TIMEOUT, check).await else {
                    return Err(RefusalKind::Unavailable.because("too many logins; try again"));
                };
                (checked?, "PLAIN")
            }
            // A browser lends its certificate and its place in the network to any page that it visits.
            None if self.is_unknown_page => {
                let text = "a web page needs a password, unless it is in websocket-allowed-origins";
                return Err(RefusalKind::NotAuthorized.because(text));
            }
            None if self.origin.certificate.is_some() => (logins.certificate().await?, "EXTERNAL"),
            None => (self.anonymous(&logins)?, "ANONYMOUS"),
        };
        // The time that the broker took is not the client's.
        self.deadline += started.elapsed();
        Ok(Authenticated { identity, mechanism, users_version })
    }

    /// The second half of [`Arrival::log_in`].
    pub async fn admit(
        &mut self,
        Authenticated { identity, mechanism, users_version }: Authenticated,
        host: VirtualHost,
        client_id: Option<&str>,
    ) -> Result<Admitted, Refusal> {
        let gate = &self.port.gate;
        let started = Instant::now();
        let logins = self.authenticator();
        logins.check_vhost(&identity, &host).await?;
        self.service.admit(&host).await.map_err(admission_refusal)?;
        let Identity { name, user, proof } = identity;
        let access = Access::with_client_id(user, host.clone(), client_id.map(Arc::from));
        let saved = SavedLogin::new(gate.login.clone(), proof, self.origin.address, users_version);
        let admission = self.service.admission.open(
            WayIn::ClientPort,
            access,
            self.origin.address,
            &self.config.limits,
        );
        let counted = admission.connect(&self.service.counts).await;
        let counted =
            counted.map_err(|refusal| RefusalKind::Limit.because(refusal.error.message))?;
        self.deadline += started.elapsed();
        Ok(Admitted { admission, login: name, host, saved, counted, mechanism })
    }

    /// Reports a failed handshake, sends `farewell` and closes the socket.
    pub async fn refuse(mut self, reason: &str, farewell: &[u8]) {
        self.service.count_error(self.protocol);
        self.port.record_failure(self.origin.address, reason);
        self.socket.close(&mut farewell.into(), REFUSAL_TIMEOUT).await;
        self.socket.release().await;
    }

    /// Opens the connection and lists it. `describe` adds what only the protocol knows.
    pub fn open(
        self,
        admitted: Admitted,
        describe: impl FnOnce(&mut ConnectionStats),
    ) -> Connection {
        let stats = self.service.registry.describe(&self.origin).map(|mut stats| {
            let user = admitted.admission.rights().user_name().unwrap_or(&admitted.login);
            stats.user = Some(user.clone());
            stats.auth_mechanism = Some(admitted.mechanism.to_owned());
            stats.virtual_host = admitted.host.clone();
            stats.websocket = self.is_websocket();
            describe(&mut stats);
            stats
        });
        Connection::new(self, admitted, stats)
    }

    fn anonymous(&self, logins: &Authenticator<'_>) -> Result<Identity, Refusal> {
        let refusal = |text: String| Err(RefusalKind::NotAuthorized.because(text));
        let key = self.protocol.key();
        let protocols = &self.config.protocols;
        let options = match self.protocol {
            PortProtocol::Mqtt => &protocols.mqtt,
            PortProtocol::Stomp => &protocols.stomp,
            PortProtocol::Amqp | PortProtocol::Stream | PortProtocol::WebSocket => {
                return refusal("send a user name and a password".into());
            }
        };
        let Some(name) = options.anonymous_user.clone() else {
            return refusal(format!(
                "send a user name and a password, or set {key}-anonymous-user"
            ));
        };
        let Some(user) = logins.users()?.for_login(&name, self.origin.address).cloned() else {
            return refusal(format!("{key}-anonymous-user is no user that may log in from here"));
        };
        // Like a login by certificate, it does not depend on the password.
        Ok(Identity { name, user: Some(user), proof: LoginProof::Certificate })
    }
}

fn admission_refusal(error: Exception) -> Refusal {
    let is_permanent = error.code == ReplyCode::NotAllowed;
    let kind = if is_permanent { RefusalKind::NotAuthorized } else { RefusalKind::Unavailable };
    kind.because(error.text)
}
