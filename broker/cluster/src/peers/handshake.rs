//! The peer handshake: an exchange of hellos that establishes each broker's identity, cluster and
//! protocol version.

use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::{PeerFrame, PeerHello, VERSIONS};
use bellwether_protocol::{CodecError, Frame, FrameCodec, Limits, negotiate};
use bellwether_tls::BrokerName;
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::Decoder;

/// Timeout for the whole hello exchange. Its expiry is not evidence of a death, because the peer
/// may be frozen or slow.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// Why the hello exchange failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HelloError {
    /// This broker rejected the peer.
    #[error("refused: {}", .0.message)]
    Refused(ErrorBody),
    /// The peer sent a `Goodbye`.
    #[error("the peer refused: {}", .0.message)]
    Goodbye(ErrorBody),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("the peer closed the connection before sending its hello")]
    Ended,
    #[error("no hello within {} s", HELLO_TIMEOUT.as_secs())]
    TimedOut,
}

/// A stream that is read and written one frame at a time.
pub(super) struct Framed<S> {
    pub stream: S,
    pub read_buffer: BytesMut,
    pub codec: FrameCodec<PeerFrame>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Framed<S> {
    pub fn new(stream: S) -> Framed<S> {
        Framed { stream, read_buffer: BytesMut::new(), codec: FrameCodec::new(Limits::HANDSHAKE) }
    }

    /// Reads the next frame. Returns `None` if the peer has closed the connection.
    pub async fn read(&mut self) -> Result<Option<PeerFrame>, CodecError> {
        loop {
            if let Some(frame) = self.codec.decode(&mut self.read_buffer)? {
                return Ok(Some(frame));
            }
            if self.stream.read_buf(&mut self.read_buffer).await? == 0 {
                return Ok(None);
            }
        }
    }

    pub async fn write(&mut self, frame: &PeerFrame) -> Result<(), std::io::Error> {
        let mut out = BytesMut::new();
        frame.encode(&mut out);
        self.stream.write_all(&out).await?;
        self.stream.flush().await
    }
}

/// Runs the dialing side of the handshake and returns the peer's hello. `named` is the identity in
/// the peer's certificate, if any.
pub(super) async fn initiate_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    framed: &mut Framed<S>,
    mine: &PeerHello,
    named: Option<BrokerName>,
) -> Result<PeerHello, HelloError> {
    let greeting = async {
        framed.write(&PeerFrame::Hello(mine.clone())).await.map_err(CodecError::from)?;
        let theirs = expect_hello(framed.read().await?)?;
        framed.codec.set_limits(Limits::PEER);
        check_hello(&theirs, mine, named).map_err(HelloError::Refused)?;
        Ok(theirs)
    };
    tokio::time::timeout(HELLO_TIMEOUT, greeting).await.unwrap_or(Err(HelloError::TimedOut))
}

/// Runs the accepting side of the handshake and returns the peer's hello.
pub(super) async fn accept_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    framed: &mut Framed<S>,
    mine: &PeerHello,
    named: Option<BrokerName>,
) -> Result<PeerHello, HelloError> {
    let greeting = async {
        let received = framed.read().await.map_err(HelloError::from).and_then(expect_hello);
        let theirs = received.and_then(|theirs| {
            check_hello(&theirs, mine, named).map_err(HelloError::Refused)?;
            Ok(theirs)
        });
        match theirs {
            Ok(theirs) => {
                let answer = PeerHello { purpose: theirs.purpose, ..mine.clone() };
                framed.write(&PeerFrame::Hello(answer)).await.map_err(CodecError::from)?;
                framed.codec.set_limits(Limits::PEER);
                Ok(theirs)
            }
            Err(error) => {
                send_rejection(framed, &error).await;
                Err(error)
            }
        }
    };
    tokio::time::timeout(HELLO_TIMEOUT, greeting).await.unwrap_or(Err(HelloError::TimedOut))
}

/// Sends the reason for a rejection to the dialer, if the connection still works.
async fn send_rejection<S: AsyncRead + AsyncWrite + Unpin>(
    framed: &mut Framed<S>,
    error: &HelloError,
) {
    let goodbye = match error {
        HelloError::Refused(error) => error.clone(),
        HelloError::Codec(CodecError::Frame(error)) => ErrorBody::from(error),
        HelloError::Codec(CodecError::Io(_))
        | HelloError::Goodbye(_)
        | HelloError::Ended
        | HelloError::TimedOut => return,
    };
    if let Err(error) = framed.write(&PeerFrame::Goodbye(goodbye)).await {
        tracing::debug!(%error, "could not send the rejection to the peer");
    }
}

fn expect_hello(frame: Option<PeerFrame>) -> Result<PeerHello, HelloError> {
    match frame {
        Some(PeerFrame::Hello(hello)) => Ok(hello),
        Some(PeerFrame::Goodbye(error)) => Err(HelloError::Goodbye(error)),
        Some(_) => Err(HelloError::Refused(ErrorBody::not_done(
            ErrorCode::UnexpectedFrame,
            "the first frame between brokers must be a hello",
        ))),
        None => Err(HelloError::Ended),
    }
}

/// Validates the peer's hello. With TLS it must match `named`, the identity in the peer's
/// certificate.
fn check_hello(
    theirs: &PeerHello,
    mine: &PeerHello,
    named: Option<BrokerName>,
) -> Result<(), ErrorBody> {
    negotiate(theirs.version_min..=theirs.version_max, VERSIONS)?;
    if let Some(named) = named
        && (named.broker, named.cluster) != (theirs.life.broker.0, theirs.cluster.0)
    {
        return Err(ErrorBody::not_done(
            ErrorCode::WrongCertificate,
            format!(
                "the peer claims to be broker {} of cluster {}, but its certificate is for \
                 {named}: give that broker its own certificate",
                theirs.life.broker, theirs.cluster,
            ),
        ));
    }
    if theirs.cluster != mine.cluster {
        return Err(ErrorBody::not_done(
            ErrorCode::NotAllowed,
            // Do not reveal this cluster's id: without TLS, anyone who knows it is accepted as a
            // broker.
            format!(
                "broker {} claims to belong to cluster {}, but broker {} belongs to another: one \
                 of them has the wrong coordinator, data directory or peer address; `bellwether \
                 cluster status --json` shows the id of a cluster",
                theirs.life.broker, theirs.cluster, mine.life.broker,
            ),
        ));
    }
    if theirs.life.broker == mine.life.broker {
        return Err(ErrorBody::not_done(
            ErrorCode::NotAllowed,
            format!(
                "both ends claim to be broker {}: two brokers have the same id, or an advertised peer address is wrong",
                mine.life.broker
            ),
        ));
    }
    Ok(())
}

/// Builds this broker's hello.
pub(super) fn hello(
    me: &super::LocalBroker,
    config: &super::PeersConfig,
    purpose: bellwether_protocol::peer::Purpose,
) -> PeerHello {
    PeerHello {
        version_min: *VERSIONS.start(),
        version_max: *VERSIONS.end(),
        cluster: config.cluster,
        life: me.incarnation,
        store: config.store,
        purpose,
        ready: me.ready,
        promise_ms: u32::try_from(config.lease_grant.as_millis()).unwrap_or(u32::MAX),
    }
}

/// Whether these are different incarnations of the same broker.
pub(super) fn is_other_incarnation(first: BrokerIncarnation, second: BrokerIncarnation) -> bool {
    first.broker == second.broker && first.incarnation != second.incarnation
}
