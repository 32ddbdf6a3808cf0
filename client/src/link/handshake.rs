//! The protocol handshake: hello, optional SASL login, and the broker's welcome. With SCRAM, the
//! client rejects a broker that cannot prove that it holds the user's credentials.

use std::io;

use bellwether_protocol::FrameCodec;
use bellwether_protocol::client::{
    BrokerFrame, ClientFrame, EXTERNAL, Hello, LoginData, LoginStart, PLAIN, VERSIONS, Welcome,
};
use bellwether_protocol::codec::CodecError;
use bellwether_protocol::frame::{Frame, Limits};
use bellwether_protocol::scram::{self, ClientFirst, Expected};
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::Decoder;

use super::connect::{ConnectFailure, failed};
use crate::config::Config;
use crate::login::{Login, PasswordLogin};

/// The frame size limit in bytes until the broker's own limit is known. Enough for a welcome with
/// its addresses.
const WELCOME_BYTES_MAX: usize = 64 * 1024;

/// Performs the handshake on a stream connected to `address`. Returns any bytes read past the
/// welcome, and the welcome. `chosen` is a login that takes one message and replaces the configured
/// one: that of a custom dialer, or [`plain_login`].
pub(super) async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    address: &str,
    stream: &mut S,
    config: &Config,
    chosen: Option<LoginStart>,
) -> Result<(BytesMut, Welcome), ConnectFailure> {
    let mut shaking = Handshake {
        address,
        stream,
        codec: FrameCodec::new(Limits { frame_bytes_max: WELCOME_BYTES_MAX }),
        arrived: BytesMut::new(),
    };
    let welcome = shaking.run(config, chosen).await?;
    Ok((shaking.arrived, welcome))
}

/// The PLAIN login, if it is allowed on a connection that is `secured` by TLS or loopback.
pub(super) fn plain_login(config: &Config, secured: bool) -> Option<LoginStart> {
    let login = match config.login.as_ref()? {
        Login::Password(login) => login,
        Login::Token(token) => return secured.then(|| token.start()),
        Login::Certificate => return None,
    };
    let initial_response = login.plain(secured)?;
    Some(LoginStart { mechanism: PLAIN.to_owned(), initial_response })
}

struct Handshake<'a, S> {
    address: &'a str,
    stream: &'a mut S,
    codec: FrameCodec<BrokerFrame>,
    arrived: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Handshake<'_, S> {
    async fn run(
        &mut self,
        config: &Config,
        chosen: Option<LoginStart>,
    ) -> Result<Welcome, ConnectFailure> {
        let configured = config.login.as_ref().filter(|_| chosen.is_none());
        let scram = match configured {
            Some(Login::Password(login)) => {
                Some((ClientFirst::new(login.user(), rand::random()), login))
            }
            Some(Login::Certificate | Login::Token(_)) | None => None,
        };
        let login = match (configured, &scram) {
            (_, Some((first, _))) => Some((scram::MECHANISM, LoginData::from(first.message()))),
            // An empty response selects the user named in the certificate.
            (Some(Login::Certificate), _) => Some((EXTERNAL, LoginData::from(String::new()))),
            (_, None) => None,
        };
        let hello = ClientFrame::Hello(Hello {
            version_min: *VERSIONS.start(),
            version_max: *VERSIONS.end(),
            client_name: config.name.clone(),
            heartbeat_ms: u32::try_from(config.heartbeat.as_millis()).unwrap_or(u32::MAX),
            virtual_host: config.virtual_host.clone(),
            login: login
                .map(|(mechanism, initial_response)| LoginStart {
                    mechanism: mechanism.to_owned(),
                    initial_response,
                })
                .or(chosen),
        });
        self.send(&hello).await?;
        let expected = match scram {
            Some((first, login)) => Some(self.log_in(first, login).await?),
            None => None,
        };
        let welcome = match self.next().await? {
            BrokerFrame::Welcome(welcome) => welcome,
            _ => return Err(self.protocol_error("it sent another frame before its welcome")),
        };
        if !VERSIONS.contains(&welcome.version) {
            return Err(
                self.protocol_error(&format!("it chose unsupported version {}", welcome.version))
            );
        }
        if let Some(expected) = expected {
            self.verify_server_proof(&expected, welcome.proof.as_ref())?;
        }
        Ok(welcome)
    }

    async fn log_in(
        &mut self,
        first: ClientFirst,
        login: &PasswordLogin,
    ) -> Result<Expected, ConnectFailure> {
        let BrokerFrame::Challenge(challenge) = self.next().await? else {
            return Err(self.protocol_error("it did not send a login challenge"));
        };
        let challenge = first
            .challenged(&challenge.0)
            .map_err(|error| self.protocol_error(&error.to_string()))?;
        let salted = login
            .salted(&challenge.salt, challenge.iterations)
            .await
            .map_err(|why| self.protocol_error(&why))?;
        let (answer, expected) = challenge.answer(&salted);
        self.send(&ClientFrame::Authenticate(answer.into())).await?;
        Ok(expected)
    }

    // Without this check, an impostor broker would receive the client's messages.
    fn verify_server_proof(
        &self,
        expected: &Expected,
        proof: Option<&LoginData>,
    ) -> Result<(), ConnectFailure> {
        let proved = proof.is_some_and(|proof| expected.check(&proof.0).is_ok());
        match proved {
            true => Ok(()),
            false => {
                Err(self.protocol_error("it did not prove that it holds the user's credentials"))
            }
        }
    }

    async fn send(&mut self, frame: &ClientFrame) -> Result<(), ConnectFailure> {
        let mut bytes = BytesMut::new();
        frame.encode(&mut bytes);
        let sent = match self.stream.write_all(&bytes).await {
            Ok(()) => self.stream.flush().await,
            failed => failed,
        };
        sent.map_err(|error| self.socket(error))
    }

    /// Reads the next frame. A goodbye becomes an error.
    async fn next(&mut self) -> Result<BrokerFrame, ConnectFailure> {
        loop {
            let decoded = self.codec.decode(&mut self.arrived);
            match decoded.map_err(|error: CodecError| self.unreadable(&error))? {
                Some(BrokerFrame::Goodbye(error)) => {
                    let address = self.address.to_owned();
                    return Err(ConnectFailure::Refused { address, error });
                }
                Some(frame) => return Ok(frame),
                None => {}
            }
            let read = self.stream.read_buf(&mut self.arrived).await;
            if read.map_err(|error| self.socket(error))? == 0 {
                return Err(self.socket(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// The error for bytes that are not a frame. The usual cause is connecting to a port other than
    /// the client port.
    fn unreadable(&self, error: &CodecError) -> ConnectFailure {
        match self.arrived.get(..4) {
            Some(b"HTTP") => self.protocol_error(
                "it responded with HTTP, so this is a metrics port or another service",
            ),
            _ => self.protocol_error(&error.to_string()),
        }
    }

    fn protocol_error(&self, why: &str) -> ConnectFailure {
        ConnectFailure::Protocol { address: self.address.to_owned(), why: why.to_owned() }
    }

    fn socket(&self, error: io::Error) -> ConnectFailure {
        failed(self.address, error)
    }
}
