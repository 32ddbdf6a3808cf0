//! SASL authentication during the handshake: SCRAM-SHA-256, PLAIN and EXTERNAL. A wrong password
//! and an unknown user cost the same work and produce the same error, which prevents user
//! enumeration.

use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::auth::{
    Attempt, LoginProof, Origin, PasswordError, User, Users, being_deleted, loggable_name,
};
use bellwether_cluster::stats::login_failure;
use bellwether_frontends_common::login::GUEST;
use bellwether_identity::is_token;
use bellwether_protocol::FrameCodec;
use bellwether_protocol::client::{
    BrokerFrame, ClientFrame, EXTERNAL, Hello, LoginData, LoginStart, PLAIN,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{
    self, Asked, Credentials, Password, Pending, ScramError, read_plain,
};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::Service;
use super::handshake::{HandshakeError, next_frame, send};

/// How long an imported user's first login waits for its SCRAM keys, and how often it checks. The
/// client allows 3 s for the whole handshake.
const KEYS_TIMEOUT: Duration = Duration::from_secs(1);
const KEYS_INTERVAL: Duration = Duration::from_millis(10);

/// The result of a successful login.
pub(super) struct Authenticated {
    /// `None` for an anonymous client where login is optional.
    pub user: Option<Arc<User>>,
    /// The server's final SASL message.
    pub proof: Option<LoginData>,
    pub login: LoginProof,
}

/// Runs the login exchange on a connection in its handshake.
pub(super) struct Authenticator<'a, S> {
    pub socket: &'a mut S,
    pub codec: &'a mut FrameCodec<ClientFrame>,
    pub read_buffer: &'a mut BytesMut,
    pub service: &'a Service,
    pub origin: &'a Origin,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Authenticator<'a, S> {
    /// Authenticates the client and checks its access to the virtual host.
    pub async fn authenticate(&mut self, hello: &Hello) -> Result<Authenticated, HandshakeError> {
        let admitted = self.log_in(hello).await?;
        let host = &hello.virtual_host;
        if self.service.catalog.is_being_deleted(host) {
            return Err(HandshakeError::Rejected(being_deleted(host, ErrorCode::AccessRefused)));
        }
        Ok(admitted)
    }

    async fn log_in(&mut self, hello: &Hello) -> Result<Authenticated, HandshakeError> {
        let Some(start) = &hello.login else {
            return match self.service.login.required {
                true => Err(anonymous_refused()),
                false => {
                    Ok(Authenticated { user: None, proof: None, login: LoginProof::Anonymous })
                }
            };
        };
        let users = self.service.catalog.users().map_err(HandshakeError::Rejected)?;
        let admitted = self.run_mechanism(&users, start).await?;
        if let Some(user) = &admitted.user {
            let asked = user.ask_for_vhost(&hello.virtual_host, self.origin.address).await;
            asked.map_err(HandshakeError::Rejected)?;
        }
        if let Some(user) =
            admitted.user.as_ref().filter(|user| !user.may_access_vhost(&hello.virtual_host))
        {
            return Err(HandshakeError::Rejected(no_access(
                self.service,
                user,
                &hello.virtual_host,
            )));
        }
        self.service.metrics.logins.increment();
        Ok(admitted)
    }

    async fn run_mechanism(
        &mut self,
        users: &Users,
        start: &LoginStart,
    ) -> Result<Authenticated, HandshakeError> {
        let message = &start.initial_response.0;
        match start.mechanism.as_str() {
            scram::MECHANISM => self.scram(users, message).await,
            // Reject before checking the password, so that no client comes to rely on sending it over
            // a network in cleartext. AMQP and HTTP have the same rule.
            PLAIN if !self.origin.secured => Err(login_required(
                "PLAIN sends the password in cleartext, and this connection has no TLS",
            )),
            PLAIN => self.plain(users, message).await,
            EXTERNAL => self.external(users, message).await,
            _ => Err(login_required("unknown login mechanism")),
        }
    }

    async fn scram(
        &mut self,
        users: &Users,
        first: &[u8],
    ) -> Result<Authenticated, HandshakeError> {
        let asked = Asked::read(first).map_err(malformed_login)?;
        let name = asked.user.clone();
        let _attempt = self.wait_for_throttle(&name).await?;
        self.service.login.log_loopback_refusal(users, &name, self.origin.address);
        let is_guest = self.is_development_guest(users, &name);
        let (user, credentials) = match is_guest {
            true => (None, guest_credentials().map_err(malformed_login)?),
            false => users.credentials(&name, self.origin.address),
        };
        let (challenge, pending) = asked.challenge(credentials, rand::random());
        let challenge = BrokerFrame::Challenge(challenge.into());
        send(self.socket, &challenge).await.map_err(|_| HandshakeError::Disconnected)?;
        let answer = match next_frame(self.socket, self.codec, self.read_buffer).await? {
            ClientFrame::Authenticate(answer) => answer,
            _ => {
                let text = "a Challenge must be answered with Authenticate";
                return Err(HandshakeError::Rejected(ErrorBody::not_done(
                    ErrorCode::UnexpectedFrame,
                    text,
                )));
            }
        };
        let verified = match &user {
            Some(user) => verify_proof(&pending, user, &answer.0),
            None => {
                let proof = pending.finish(&answer.0).ok().filter(|_| is_guest);
                proof.map(|proof| (proof, LoginProof::Anonymous))
            }
        };
        let Some((proof, login)) = verified else { return Err(self.record_failure(&name)) };
        self.service.login.record_success(self.origin.address, &name);
        Ok(Authenticated { user, proof: Some(proof.into()), login })
    }

    /// The built-in guest exists only for local clients, and a stored user of its name replaces it.
    fn is_development_guest(&self, users: &Users, name: &UserName) -> bool {
        let is_local = self.origin.address.is_some_and(|address| address.is_loopback());
        self.service.admits_guest && is_local && name.as_str() == GUEST && users.get(name).is_none()
    }

    async fn plain(
        &mut self,
        users: &Users,
        message: &[u8],
    ) -> Result<Authenticated, HandshakeError> {
        // A RabbitMQ hash is of the password as it was typed, not of its normalized form.
        let password = message.rsplit(|byte| *byte == 0).next().unwrap_or_default();
        let (login, password) = (&self.service.login, String::from_utf8_lossy(password));
        let name = match read_plain(message) {
            Ok((name, _)) => name.to_string(),
            // A token needs no user name, and may be longer than a password.
            Err(_) if is_token(&password) => String::new(),
            Err(error) => return Err(malformed_login(error)),
        };
        match login.authenticate(users, self.origin.address, &name, &password).await {
            Ok(user) => {
                // This login is valid without the keys, and their derivation logs its own failure.
                let _still_deriving = timeout(KEYS_TIMEOUT, await_keys(self.service, &user)).await;
                let login = login.proof(&user, &password);
                Ok(Authenticated { login, user: Some(user), proof: None })
            }
            Err(PasswordError::Refused) => Err(self.reject(&name)),
            Err(error @ (PasswordError::Invalid(_) | PasswordError::Throttled)) => {
                self.service.metrics.logins_failed.increment();
                Err(HandshakeError::Rejected(error.into()))
            }
            Err(error @ (PasswordError::Unavailable | PasswordError::ProviderDown(_))) => {
                Err(HandshakeError::Rejected(error.into()))
            }
        }
    }

    async fn external(
        &mut self,
        users: &Users,
        message: &[u8],
    ) -> Result<Authenticated, HandshakeError> {
        let Some(identity) = &self.origin.certificate else {
            return Err(login_required(
                "EXTERNAL takes the user from a client certificate, but none was presented",
            ));
        };
        let name = UserName::new(&identity.name).map_err(|error| {
            HandshakeError::Rejected(ErrorBody::not_done(
                ErrorCode::LoginRefused,
                error.to_string(),
            ))
        })?;
        // Skip the throttle: a certificate holder is not guessing passwords, and should not wait
        // behind clients that are.
        let meant = message.is_empty() || message == name.as_str().as_bytes();
        match users.for_login(&name, self.origin.address).filter(|_| meant) {
            Some(user) => Ok(Authenticated {
                user: Some(Arc::clone(user)),
                proof: None,
                login: LoginProof::Certificate,
            }),
            None => Err(self.reject(name.as_str())),
        }
    }

    /// Waits for the delay that the throttle imposes after earlier failures.
    async fn wait_for_throttle(&self, user: &UserName) -> Result<Attempt<'a>, HandshakeError> {
        let service = self.service;
        service.login.begin_attempt(self.origin.address, user).await.ok_or_else(|| self.throttled())
    }

    fn throttled(&self) -> HandshakeError {
        self.service.metrics.logins_failed.increment();
        try_again("too many failed logins from this address; try again in a few seconds")
    }

    fn record_failure(&self, user: &UserName) -> HandshakeError {
        self.service.login.record_failure(self.origin.address, user);
        self.reject(user.as_str())
    }

    fn reject(&self, user: &str) -> HandshakeError {
        let failure = || login_failure(user, self.origin, &PasswordError::Refused.to_string());
        self.service.catalog.events().report(failure);
        self.service.metrics.logins_failed.increment();
        if let Some(times) = self.service.login.login_failure_log.record() {
            let user = loggable_name(user);
            warn!(%user, from = ?self.origin.address, times, "login failed");
        }
        let mut refusal = login_refused();
        if self.service.login.has_directory() {
            refusal.message.push_str("; a directory user needs --send-password (PLAIN) and TLS");
        }
        HandshakeError::Rejected(refusal)
    }
}

/// The server-final message and what the connection keeps, if the client has proved that it knows
/// the user's current or old password.
fn verify_proof(pending: &Pending, user: &User, answer: &[u8]) -> Option<(String, LoginProof)> {
    if let Ok(proof) = pending.finish(answer) {
        return Some((proof, LoginProof::Secret(user.credentials_id())));
    }
    let proof = pending.finish_with(user.old_secret()?.scram.as_ref()?, answer).ok()?;
    Some((proof, LoginProof::Secret(user.old_credentials_id()?)))
}

/// The keys of a password that everyone knows, so they need not be slow to derive.
fn guest_credentials() -> Result<Credentials, ScramError> {
    let password = Password::new(GUEST).expect("a word of five letters is a valid password");
    let salt = [0; scram::RANDOM_BYTES];
    let salted = password.salted(&salt, scram::ITERATIONS_MIN)?;
    Ok(Credentials::of(&salted, salt.to_vec(), scram::ITERATIONS_MIN))
}

/// Counts and explains the refusal of a virtual host.
pub(super) fn no_access(service: &Service, user: &User, host: &VirtualHost) -> ErrorBody {
    service.metrics.access_refused.increment();
    let (name, hint) = (user.principal(), user.access_hint(host));
    let text = format!("user {name} has no permission in virtual host {host}; {hint}");
    ErrorBody::not_done(ErrorCode::AccessRefused, text)
}

/// Waits until every broker has the SCRAM keys that this login is adding to an imported user. The
/// command that follows `migrate` in a script logs in with them.
async fn await_keys(service: &Service, user: &User) {
    let has_keys =
        |users: &Users| users.get(&user.name).is_some_and(|it| it.record.secret.scram.is_some());
    while user.has_offered_password() && service.catalog.is_connected() {
        if service.catalog.users().is_ok_and(|users| has_keys(&users)) {
            return service.topology.propagate().await;
        }
        sleep(KEYS_INTERVAL).await;
    }
}

fn try_again(text: &str) -> HandshakeError {
    HandshakeError::Rejected(ErrorBody::not_done(ErrorCode::LoginUnavailable, text))
}

fn malformed_login(error: ScramError) -> HandshakeError {
    HandshakeError::Rejected(ErrorBody::not_done(ErrorCode::LoginRefused, error.to_string()))
}

fn anonymous_refused() -> HandshakeError {
    let text = format!(
        "this broker requires a login; {}. In a cluster, `bellwether user add NAME --tag \
         administrator --zookeeper ENSEMBLE` creates the first user, or the brokers' setting login \
         = \"off\" gives anonymous clients full access",
        mechanisms_hint()
    );
    HandshakeError::Rejected(ErrorBody::not_done(ErrorCode::LoginRequired, text))
}

fn login_required(why: &str) -> HandshakeError {
    let text = format!("{why}; {}", mechanisms_hint());
    HandshakeError::Rejected(ErrorBody::not_done(ErrorCode::LoginRequired, text))
}

fn mechanisms_hint() -> String {
    format!(
        "log in with {} (user and password), {PLAIN} (user and password, over TLS) or {EXTERNAL} \
         (client certificate)",
        scram::MECHANISM
    )
}

/// The same error for an unknown user and a wrong password.
fn login_refused() -> ErrorBody {
    let text = "the login was refused: unknown user or wrong password (a user imported from \
                RabbitMQ must first log in once over AMQP or HTTP)";
    ErrorBody::not_done(ErrorCode::LoginRefused, text)
}
