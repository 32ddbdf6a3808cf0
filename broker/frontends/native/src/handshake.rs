//! The client handshake: authenticates the client, negotiates the protocol version and announces
//! the limits.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bellwether_admission::WayIn;
use bellwether_cluster::auth::{Access, LoginProof, Origin, User};
use bellwether_cluster::listener::admission::ConnectionPermit;
use bellwether_cluster::listener::drain::drain;
use bellwether_cluster::stats::CountedConnection;
use bellwether_protocol::client::{BrokerFrame, ClientFrame, Hello, LoginData, VERSIONS, Welcome};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::{CodecError, Frame, FrameCodec, Limits, negotiate};
use bellwether_tls::{CertificateIdentity, TLS_FIRST_BYTE};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::codec::Decoder;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::relay::delegated;
use super::sasl::{Authenticated, Authenticator};
use super::session::Session;
use super::tls_accept::tls_unexpected;
use super::{Service, shutting_down};

/// How long a client may take to read a handshake frame, which is a few hundred bytes.
const HANDSHAKE_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest heartbeat interval that a client may request. A shorter one would only add load.
const HEARTBEAT_MIN: Duration = Duration::from_millis(100);

/// What is known about a connection before its first frame.
pub(super) struct AcceptedConnection {
    pub origin: Origin,
    /// The handshake deadline. The TLS handshake has already used part of the time.
    pub deadline: Instant,
    /// The admission permit, or `None` if the connection bypasses admission control.
    pub permit: Option<ConnectionPermit>,
}

/// The result of a successful handshake.
pub(super) struct Handshake {
    pub hello: Hello,
    /// The identity in the client's verified certificate.
    pub certificate: Option<CertificateIdentity>,
    pub codec: FrameCodec<ClientFrame>,
    /// Bytes received after the last handshake frame.
    pub read_buffer: BytesMut,
    /// The authenticated user, or `None` for an anonymous client where login is optional.
    pub user: Option<Arc<User>>,
    pub login: LoginProof,
    /// The client's address.
    pub from: Option<IpAddr>,
    /// Whether the connection is safe from eavesdropping (TLS or loopback).
    pub secured: bool,
    /// Where a client connects from. `None` for another broker.
    pub origin: Option<Origin>,
    pub counted: CountedConnection,
}

impl Handshake {
    /// The interval for sending heartbeats: half of what the client requested, so that a delayed
    /// heartbeat still arrives in time.
    pub fn heartbeat(&self) -> Option<Duration> {
        let asked = Duration::from_millis(u64::from(self.hello.heartbeat_ms));
        (!asked.is_zero()).then(|| (asked / 2).max(HEARTBEAT_MIN / 2))
    }
}

/// Serves one client without admission control.
pub async fn serve_connection<S>(
    socket: S,
    origin: Origin,
    service: Arc<Service>,
    shutdown: CancellationToken,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let deadline = Instant::now() + service.handshake_timeout;
    serve_accepted(
        socket,
        AcceptedConnection { origin, deadline, permit: None },
        service,
        shutdown,
    )
    .await;
}

/// Serves one client from its first protocol byte, after any TLS handshake, until the connection
/// closes.
pub(super) async fn serve_accepted<S>(
    mut socket: S,
    arrival: AcceptedConnection,
    service: Arc<Service>,
    shutdown: CancellationToken,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let AcceptedConnection { origin, deadline, mut permit } = arrival;
    let greeting = perform_handshake(&mut socket, &origin, &service);
    let greeted = tokio::select! {
        greeted = tokio::time::timeout_at(deadline, greeting) => greeted,
        () = shutdown.cancelled() => Ok(Err(HandshakeError::Rejected(shutting_down()))),
    };
    let refusal = match greeted {
        Ok(Ok(greeted)) => {
            if let Some(permit) = &mut permit {
                permit.finish_handshake();
            }
            service.metrics.client_connections_opened.increment();
            service.metrics.client_connections.add(1);
            let user = greeted.user.as_ref().map(|user| user.name.as_str());
            let certificate = greeted.certificate.as_ref().map(|named| named.name.as_str());
            debug!(
                client = ?greeted.hello.client_name,
                user,
                certificate,
                virtual_host = %greeted.hello.virtual_host,
                "client connected"
            );
            Session::serve(socket, greeted, Arc::clone(&service), shutdown).await;
            service.metrics.client_connections.subtract(1);
            return;
        }
        Ok(Err(HandshakeError::Disconnected)) => None,
        Ok(Err(HandshakeError::Rejected(error))) => Some(error),
        Err(_elapsed) => {
            let text = format!(
                "the handshake did not complete within {} s",
                service.handshake_timeout.as_secs_f32()
            );
            Some(ErrorBody::not_done(ErrorCode::HeartbeatMissed, text))
        }
    };
    service.metrics.handshakes_failed.increment();
    if let Some(error) = refusal {
        debug!(reason = %error.message, "client handshake failed");
        if let Err(error) = send(&mut socket, &BrokerFrame::Goodbye(error)).await {
            debug!(%error, "could not send the handshake error to the client");
        }
        drain(&mut socket).await;
    }
}

/// Why a handshake failed.
pub(super) enum HandshakeError {
    /// The client disconnected.
    Disconnected,
    /// The broker rejects the client and sends it this error.
    Rejected(ErrorBody),
}

async fn perform_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
    origin: &Origin,
    service: &Service,
) -> Result<Handshake, HandshakeError> {
    let Greeting { hello, version, mut codec, mut read_buffer } =
        read_hello(socket, service).await?;
    service.check_serves_clients().map_err(HandshakeError::Rejected)?;
    let mut authenticator = Authenticator {
        socket: &mut *socket,
        codec: &mut codec,
        read_buffer: &mut read_buffer,
        service,
        origin,
    };
    let Authenticated { user, proof, login } = authenticator.authenticate(&hello).await?;
    let access = Access::new(user.clone(), hello.virtual_host.clone());
    let counted = count(service, access, origin).await?;
    let welcome = BrokerFrame::Welcome(welcome(service, version, proof));
    send(socket, &welcome).await.map_err(|_| HandshakeError::Disconnected)?;
    codec.set_limits(service.frame_limits());
    let certificate = origin.certificate.clone();
    let (from, secured) = (origin.address, origin.secured);
    Ok(Handshake {
        hello,
        certificate,
        codec,
        read_buffer,
        user,
        login,
        from,
        secured,
        origin: Some(origin.clone()),
        counted,
    })
}

/// Counts the connection against the limits of its virtual host and its user.
async fn count(
    service: &Service,
    access: Access,
    origin: &Origin,
) -> Result<CountedConnection, HandshakeError> {
    let Some(statistics) = &service.statistics else { return Ok(CountedConnection::default()) };
    let admission = service.admission.open(WayIn::Native, access, origin.address, &service.limits);
    let counted = admission.connect(statistics.counts()).await;
    counted.map_err(|refusal| HandshakeError::Rejected(refusal.error))
}

/// The handshake of a relay connection, which has a login only if it serves an HTTP caller.
pub(super) async fn perform_relay_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
    service: &Service,
) -> Result<Handshake, HandshakeError> {
    let Greeting { hello, version, mut codec, read_buffer } = read_hello(socket, service).await?;
    let (user, login, origin) = match &hello.login {
        Some(login) => delegated::authenticate(service, login, &hello.virtual_host)
            .await
            .map_err(HandshakeError::Rejected)?,
        None => (None, LoginProof::Anonymous, Origin::default()),
    };
    let welcome = BrokerFrame::Welcome(welcome(service, version, None));
    send(socket, &welcome).await.map_err(|_| HandshakeError::Disconnected)?;
    codec.set_limits(service.frame_limits());
    let (from, secured) = (origin.address, origin.secured);
    Ok(Handshake {
        hello,
        certificate: None,
        codec,
        read_buffer,
        user,
        login,
        from,
        secured,
        origin: None,
        counted: CountedConnection::default(),
    })
}

/// A connection's first frame, and the state of reading after it.
struct Greeting {
    hello: Hello,
    /// The negotiated protocol version.
    version: u16,
    codec: FrameCodec<ClientFrame>,
    read_buffer: BytesMut,
}

async fn read_hello<S: AsyncRead + Unpin>(
    socket: &mut S,
    service: &Service,
) -> Result<Greeting, HandshakeError> {
    let configured = usize::try_from(service.limits.handshake_bytes_max).unwrap_or(usize::MAX);
    let frame_bytes_max = service.login.frame_bytes_max(configured);
    let mut codec = FrameCodec::<ClientFrame>::new(Limits { frame_bytes_max });
    let mut read_buffer = BytesMut::new();
    let first = next_frame(socket, &mut codec, &mut read_buffer).await?;
    let ClientFrame::Hello(hello) = first else {
        let text = "the first frame of a connection must be Hello";
        return Err(HandshakeError::Rejected(ErrorBody::not_done(
            ErrorCode::UnexpectedFrame,
            text,
        )));
    };
    let version = negotiate(hello.version_min..=hello.version_max, VERSIONS)
        .map_err(HandshakeError::Rejected)?;
    Ok(Greeting { hello, version, codec, read_buffer })
}

/// Reads the next frame during the handshake.
pub(super) async fn next_frame<S: AsyncRead + Unpin>(
    socket: &mut S,
    codec: &mut FrameCodec<ClientFrame>,
    read_buffer: &mut BytesMut,
) -> Result<ClientFrame, HandshakeError> {
    loop {
        if read_buffer.first() == Some(&TLS_FIRST_BYTE) {
            return Err(HandshakeError::Rejected(tls_unexpected()));
        }
        match codec.decode(read_buffer) {
            Ok(Some(frame)) => return Ok(frame),
            Ok(None) => {}
            Err(CodecError::Frame(error)) => return Err(HandshakeError::Rejected(error.into())),
            Err(CodecError::Io(_)) => return Err(HandshakeError::Disconnected),
        }
        match socket.read_buf(read_buffer).await {
            Ok(0) | Err(_) => return Err(HandshakeError::Disconnected),
            Ok(_) => {}
        }
    }
}

fn welcome(service: &Service, version: u16, proof: Option<LoginData>) -> Welcome {
    let narrow = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
    Welcome {
        version,
        cluster: service.catalog.cluster(),
        broker: service.catalog.me(),
        heartbeat_ms: u32::try_from(service.heartbeat.as_millis()).unwrap_or(u32::MAX),
        frame_bytes_max: narrow(service.limits.frame_bytes_max),
        message_bytes_max: narrow(service.limits.message_bytes_max),
        brokers: service.catalog.addresses(),
        proof,
        keyed: true,
        schedules: true,
        steps: true,
        allowances: true,
        further_options: true,
    }
}

pub(super) async fn send<S: AsyncWrite + Unpin>(
    socket: &mut S,
    frame: &BrokerFrame,
) -> std::io::Result<()> {
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes);
    send_bytes(socket, &bytes).await
}

/// Writes and flushes raw bytes, within the handshake write timeout.
pub(super) async fn send_bytes<S: AsyncWrite + Unpin>(
    socket: &mut S,
    bytes: &[u8],
) -> std::io::Result<()> {
    let written = async {
        socket.write_all(bytes).await?;
        socket.flush().await
    };
    tokio::time::timeout(HANDSHAKE_WRITE_TIMEOUT, written).await.map_err(std::io::Error::from)?
}
