//! Opens a connection: the socket, the handshake, and the reader and writer tasks.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::Welcome;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::handshake::{handshake, plain_login};
use super::writer::Writer;
use super::{Link, reader, renewal};
use crate::config::{ADDRESSES_MAX, Config};
use crate::dialer::{self, Dialed, Dialer};
use crate::login::Login;
use crate::runtime::spawn_guarded;
use crate::tls::{TlsFailure, classify_io_error};
use crate::token::TokenLogin;

/// Why a connection attempt failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectFailure {
    #[error("{address}: {error}")]
    Socket { address: String, error: io::Error },
    #[error("{address} refused: {} (code {})", error.message, error.code.number())]
    Refused { address: String, error: ErrorBody },
    #[error("{address} does not speak this protocol: {why}")]
    Protocol { address: String, why: String },
    #[error("no secure connection with {address}: {why}")]
    Insecure { address: String, why: String },
    #[error("{address} did not answer within {waited:.1?}")]
    TimedOut { address: String, waited: Duration },
    #[error("{address}: {why}")]
    Unreached { address: String, why: String },
}

/// Connects to `address` and completes the handshake. The timeout applies to each of the two, and
/// not to the name look-up. The tasks end when the link closes or `closing` is cancelled.
pub(crate) async fn connect(
    address: &str,
    config: &Config,
    timeout: Duration,
    closing: &CancellationToken,
) -> Result<Arc<Link>, ConnectFailure> {
    let socket = |error| failed(address, error);
    let silent = |_| Err(ConnectFailure::TimedOut { address: address.to_owned(), waited: timeout });
    if let Some(dialer) = &config.dialer {
        let opening = open_through(&**dialer, address, config, closing);
        return tokio::time::timeout(timeout, opening).await.unwrap_or_else(silent);
    }
    let stream = config.resolver.connect(address, timeout).await.map_err(socket)?;
    let peer = stream.peer_addr().map_err(socket)?;
    let opened = tokio::time::timeout(timeout, open(address, stream, config, closing)).await;
    // Another address of the same name may lead to a broker that works.
    let opened =
        opened.unwrap_or_else(silent).inspect_err(|_| config.resolver.demote(address, peer));
    let link = opened.map_err(|failure| review_refusal(failure, config))?;
    tracing::debug!(broker.id = %link.broker(), broker.address = address, "connected");
    // A failover must not wait for the first look-up of the new leader's name.
    for broker in link.welcome().brokers.iter().take(ADDRESSES_MAX) {
        config.resolver.prefetch(&broker.address);
    }
    Ok(link)
}

/// Makes the refusal of a token temporary if the application can supply another, and adds a
/// likely cause to the refusal of a password.
fn review_refusal(failure: ConnectFailure, config: &Config) -> ConnectFailure {
    match (failure, &config.login) {
        (ConnectFailure::Refused { address, error }, Some(Login::Token(token)))
            if error.code == ErrorCode::LoginRefused && token.replace_refused() =>
        {
            ConnectFailure::Unreached { address, why: error.message }
        }
        (ConnectFailure::Refused { address, mut error }, Some(Login::Password(login)))
            if error.code == ErrorCode::LoginRefused =>
        {
            if let Some(hint) = login.trailing_spaces_hint() {
                error.message = format!("{}; {hint}", error.message);
            }
            ConnectFailure::Refused { address, error }
        }
        (failure, _) => failure,
    }
}

async fn open(
    address: &str,
    mut stream: TcpStream,
    config: &Config,
    closing: &CancellationToken,
) -> Result<Arc<Link>, ConnectFailure> {
    if let Some(Login::Password(login)) = &config.login {
        login.read_file().await;
    }
    let Some(tls) = &config.tls else {
        let peer = stream.peer_addr().map_err(|error| failed(address, error))?;
        let plain = plain_login(config, peer.ip().to_canonical().is_loopback());
        if plain.is_none() && matches!(config.login, Some(Login::Token(_))) {
            let why = "a token is sent to another machine only over TLS".to_owned();
            return Err(ConnectFailure::Insecure { address: address.to_owned(), why });
        }
        let greeted = handshake(address, &mut stream, config, plain).await?;
        return Ok(spawn_tasks(address, config, closing, greeted, stream.into_split()));
    };
    let secured = tls.connect(address, stream).await;
    let mut stream = secured.map_err(|error| insecure(address, error))?;
    let greeted = handshake(address, &mut stream, config, plain_login(config, true)).await?;
    Ok(spawn_tasks(address, config, closing, greeted, tokio::io::split(stream)))
}

async fn open_through(
    dialer: &dyn Dialer,
    address: &str,
    config: &Config,
    closing: &CancellationToken,
) -> Result<Arc<Link>, ConnectFailure> {
    let socket = |error| ConnectFailure::Socket { address: address.to_owned(), error };
    let broker = dialer::broker_at(address).map_err(socket)?;
    let Dialed { mut stream, login } = dialer.dial(broker).await.map_err(socket)?;
    let greeted = handshake(address, &mut stream, config, Some(login)).await?;
    Ok(spawn_tasks(address, config, closing, greeted, tokio::io::split(stream)))
}

/// Spawns the reader and writer tasks. Generic over TLS and plain sockets, whose halves need no
/// shared lock.
fn spawn_tasks<R, W>(
    address: &str,
    config: &Config,
    closing: &CancellationToken,
    (arrived, welcome): (BytesMut, Welcome),
    (read_half, write_half): (R, W),
) -> Arc<Link>
where
    R: AsyncRead + Unpin + Send + 'static,
    W: AsyncWrite + Unpin + Send + 'static,
{
    let link = Arc::new(Link::new(address.to_owned(), welcome, config));
    let reading = reader::run(Arc::clone(&link), read_half, arrived, config.heartbeat);
    let aborted = Arc::clone(&link);
    spawn_guarded(reading, move |cause| {
        // When the runtime shuts down, the writer closes the connection after its last write.
        if std::thread::panicking() {
            aborted.fail(cause);
        }
    });
    tokio::spawn(Writer::new(Arc::clone(&link), write_half).run(closing.child_token()));
    if let Some(Login::Token(TokenLogin { token, schedule: Some(schedule) })) = &config.login {
        tokio::spawn(renewal::run(Arc::clone(&link), token.clone(), Arc::clone(schedule)));
    }
    link
}

fn insecure(address: &str, error: TlsFailure) -> ConnectFailure {
    let address = address.to_owned();
    match error {
        TlsFailure::Tls(why) => ConnectFailure::Insecure { address, why },
        TlsFailure::Socket(error) => ConnectFailure::Socket { address, error },
    }
}

/// Classifies a socket error. With TLS 1.3, a broker's rejection of the client certificate arrives
/// only after the handshake.
pub(super) fn failed(address: &str, error: io::Error) -> ConnectFailure {
    insecure(address, classify_io_error(error))
}

#[cfg(test)]
mod tests {
    use bellwether_net::Resolver;
    use bellwether_protocol::names::VirtualHost;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_slow_look_up_is_awaited_and_an_unresponsive_address_is_skipped() {
        const TIMEOUT: Duration = Duration::from_millis(50);
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = vec![frozen.local_addr().unwrap(), other.local_addr().unwrap()];
        let config = Config {
            resolver: Resolver::with_lookup(move |_| {
                #[expect(clippy::disallowed_methods, reason = "the look-up must be slow")]
                std::thread::sleep(TIMEOUT * 4);
                Ok(addresses.clone())
            }),
            login: None,
            dialer: None,
            received: Default::default(),
            monitor: Arc::default(),
            name: "test".to_owned(),
            virtual_host: VirtualHost::new("/").unwrap(),
            deadline: TIMEOUT,
            heartbeat: TIMEOUT,
            tls: None,
        };
        let closing = CancellationToken::new();
        let dialing = async {
            for _ in 0..20 {
                connect("brokers.test:7400", &config, TIMEOUT, &closing).await.unwrap_err();
            }
        };
        tokio::select! {
            accepted = other.accept() => drop(accepted.unwrap()),
            () = dialing => panic!("the second address was never tried"),
        }
    }
}
