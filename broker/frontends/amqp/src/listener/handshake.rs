//! The AMQP handshake: the client logs in, accepts the limits and opens a virtual host.

use std::sync::Arc;

use bellwether_admission::WayIn;
use bellwether_amqp::{Method, ReplyCode, Table};
use bellwether_cluster::auth::{Access, Origin};
use bellwether_cluster::config::BrokerConfig;
use bellwether_protocol::names::VirtualHost;
use bytes::{Bytes, BytesMut};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

use super::negotiation::{self, AUTHENTICATION_FAILURE_CLOSE, Tuning};
use super::sasl::{self, LoginError};
use super::wire::{Failure, Wire};
use super::{Opened, Port};
use bellwether_frontends_common::login::{Authenticator, Identity, LOGIN_TIMEOUT, RefusalKind};

/// One connection's handshake.
pub(super) struct Handshake<'a> {
    pub wire: &'a mut Wire,
    pub port: &'a Port,
    pub origin: Origin,
    pub config: Arc<BrokerConfig>,
}

/// The contents of `connection.start-ok`.
struct StartOk {
    /// The client properties, encoded. A decoded table can be thirty times as large, which is too
    /// much to hold for a client that has not logged in.
    properties: Bytes,
    wants_failure_close: bool,
    mechanism: String,
    response: Bytes,
}

impl Handshake<'_> {
    /// The time that the broker takes for the login is not the client's, so it extends `deadline`.
    pub async fn run(mut self, deadline: Instant) -> Result<Result<Opened, Failure>, Elapsed> {
        let start = match timeout_at(deadline, self.start()).await? {
            Ok(start) => start,
            Err(failure) => return Ok(Err(failure)),
        };
        let began = Instant::now();
        match timeout(LOGIN_TIMEOUT, self.log_in(&start)).await? {
            Ok(identity) => {
                timeout_at(
                    deadline + began.elapsed(),
                    self.finish(start, identity, WayIn::ClientPort),
                )
                .await
            }
            Err(failure) => Ok(Err(failure)),
        }
    }

    /// Ignores the client's credentials. The caller sets the time limit.
    pub async fn run_as(mut self, identity: Identity) -> Result<Opened, Failure> {
        let start = self.start().await?;
        self.finish(start, identity, WayIn::Link).await
    }

    async fn finish(
        mut self,
        mut start: StartOk,
        identity: Identity,
        way_in: WayIn,
    ) -> Result<Opened, Failure> {
        let Tuning { channel_max, frame_max, heartbeat } = self.tune().await?;
        let host = self.open(&identity).await?;
        let access = Access::new(identity.user.clone(), host.clone());
        let counted = self.port.sessions.count(way_in, access, &self.origin, &self.config).await?;
        self.wire.send(&Method::ConnectionOpenOk).await?;
        Ok(Opened {
            user: identity.user,
            proof: identity.proof,
            logins: Arc::clone(&self.port.gate.login),
            login: identity.name.to_string(),
            mechanism: start.mechanism,
            host,
            origin: self.origin,
            counted,
            frame_max,
            channel_max,
            heartbeat,
            client_properties: Table::decode(&mut start.properties)?,
            read_buffer: self.wire.unread(),
            config: self.config,
        })
    }

    async fn start(&mut self) -> Result<StartOk, Failure> {
        self.wire.read_protocol_header().await?;
        self.wire.frame_max = self.port.gate.login.frame_bytes_max(self.wire.frame_max);
        let cluster = self.port.gate.catalog.cluster();
        let is_own_version = self.config.amqp.announces_own_name;
        let start = negotiation::start(cluster, sasl::mechanisms(&self.origin), is_own_version);
        self.wire.send(&start).await?;
        match self.wire.read_method().await? {
            Method::ConnectionStartOk { client_properties, mechanism, response, .. } => {
                let mut properties = BytesMut::new();
                client_properties.encode(&mut properties);
                let wants_failure_close =
                    negotiation::has_capability(&client_properties, AUTHENTICATION_FAILURE_CLOSE);
                let properties = properties.freeze();
                Ok(StartOk { properties, wants_failure_close, mechanism, response })
            }
            other => Err(unexpected("connection.start-ok", &other)),
        }
    }

    fn logins(&self) -> Authenticator<'_> {
        Authenticator {
            gate: &self.port.gate,
            origin: &self.origin,
            config: &self.config,
            context: Default::default(),
        }
    }

    async fn log_in(&mut self, start: &StartOk) -> Result<Identity, Failure> {
        let logins = self.logins();
        sasl::authenticate(&logins, &start.mechanism, &start.response).await.map_err(|error| {
            match error {
                LoginError::Refused(refusal) if !start.wants_failure_close => {
                    Failure::Silent(refusal)
                }
                LoginError::Refused(exception) | LoginError::NotChecked(exception) => {
                    Failure::Close(exception)
                }
            }
        })
    }

    async fn tune(&mut self) -> Result<Tuning, Failure> {
        self.wire.send(&negotiation::tune()).await?;
        match self.wire.read_method().await? {
            Method::ConnectionTuneOk { channel_max, frame_max, heartbeat } => {
                Ok(negotiation::check_tuning(channel_max, frame_max, heartbeat)?)
            }
            other => Err(unexpected("connection.tune-ok", &other)),
        }
    }

    async fn open(&mut self, identity: &Identity) -> Result<VirtualHost, Failure> {
        let name = match self.wire.read_method().await? {
            Method::ConnectionOpen { virtual_host } => virtual_host,
            other => return Err(unexpected("connection.open", &other)),
        };
        let host = VirtualHost::new(&name).map_err(|error| {
            Failure::close(ReplyCode::NotAllowed, format!("vhost not found: {error}"))
        })?;
        let logins = self.logins();
        if let Err(refusal) = logins.check_vhost(identity, &host).await {
            let is_temporary = refusal.kind == RefusalKind::Unavailable;
            let code =
                if is_temporary { ReplyCode::ConnectionForced } else { ReplyCode::NotAllowed };
            return Err(Failure::close(code, refusal.text));
        }
        self.port.sessions.admit(&host).await?;
        Ok(host)
    }
}

fn unexpected(expected: &str, received: &Method) -> Failure {
    let text = format!("expected '{expected}', but received '{}'", received.name());
    Failure::close(ReplyCode::CommandInvalid, text)
}
