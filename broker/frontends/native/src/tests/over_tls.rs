//! TLS on the client port. These tests use real sockets, because the broker detects TLS from a
//! socket's first byte.

use bellwether_cluster::config::tls::Tls;
use bellwether_protocol::client::{EXTERNAL, LoginStart};
use bellwether_tls::make::{Authority, Pair};
use bellwether_tls::rustls::ClientConfig;
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::{
    BrokerName, ClientCertificates, Files, ReloadOutcome, Reloadable as _, Revocations,
    client_config, roots,
};
use tempfile::TempDir;
use tokio::io::AsyncRead;
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

use super::*;

const VALIDITY: Duration = Duration::from_hours(1);

/// A client listener, and the CA that issues its certificates.
struct Port {
    address: std::net::SocketAddr,
    authority: Authority,
    directory: TempDir,
    service: Arc<Service>,
    tls: Option<Tls>,
    shutdown: CancellationToken,
    _around: TestBroker,
}

impl Drop for Port {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl Port {
    async fn open(certificates: Option<ClientCertificates>, timing: Timing) -> Port {
        Port::open_with(certificates, timing, Limits::default(), false).await
    }

    async fn open_with(
        certificates: Option<ClientCertificates>,
        timing: Timing,
        limits: Limits,
        plain_too: bool,
    ) -> Port {
        let authority = Authority::new("test authority", VALIDITY).unwrap();
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("ca.crt"), &authority.pair().certificate).unwrap();
        let name = BrokerName { cluster: Uuid::from_u128(7), broker: 1 };
        let broker = authority.broker(name, &["localhost".to_owned()], VALIDITY).unwrap();
        let crl = dir.path().join("ca.crl");
        std::fs::write(&crl, authority.revoke_more(None, &[], VALIDITY).unwrap().0).unwrap();
        let files = Files { crl: Some(crl), ..put(&dir, "broker", &broker) };
        let tls = certificates
            .map(|certificates| Tls::default().with_client(files, certificates).unwrap());
        let test_broker = TestBroker::new().await;
        let service = Service::new(
            test_broker.declarations.clone(),
            Arc::clone(&test_broker.shard) as Arc<dyn ShardPort>,
            Arc::clone(&test_broker.peers) as Arc<dyn PeerPort>,
            Arc::default(),
            limits,
            &timing,
        );
        let clients = tls.as_ref().map(|tls| tls.client().unwrap());
        let service = service.with_tls(clients, plain_too);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        tokio::spawn(serve(listener, service.clone(), unchanging(), shutdown.clone()));
        let service = Arc::new(service);
        Port { address, authority, directory: dir, service, tls, shutdown, _around: test_broker }
    }

    /// Adds a client certificate to the CRL, as `bellwether certs revoke` does, and reloads the TLS
    /// files, as SIGHUP does.
    fn revoke(&self, pair: &Pair) {
        let path = self.directory.path().join("ca.crl");
        let before = std::fs::read_to_string(&path).unwrap();
        let certificates = [pair.certificate.clone()];
        let (list, added) =
            self.authority.revoke_more(Some(&before), &certificates, VALIDITY).unwrap();
        assert_eq!(added.len(), 1);
        let beside = path.with_extension("new");
        std::fs::write(&beside, list).unwrap();
        std::fs::rename(&beside, &path).unwrap();
        let tls = self.tls.as_ref().expect("the port must have TLS configured").client().unwrap();
        assert!(matches!(tls.reload(true), ReloadOutcome::Replaced(_)));
    }

    fn client(&self, identity: Option<&Pair>) -> Arc<ClientConfig> {
        let identity = identity.map(|pair| put(&self.directory, "client", pair).read().unwrap());
        client_config(
            roots(&self.directory.path().join("ca.crt")).unwrap(),
            &Revocations::default(),
            identity.as_ref(),
        )
        .unwrap()
    }

    /// Sends a hello over TLS and returns the broker's reply.
    async fn send_hello(&self, config: Arc<ClientConfig>) -> Result<BrokerFrame, String> {
        self.answers(config, hello()).await
    }

    async fn answers(
        &self,
        config: Arc<ClientConfig>,
        hello: Hello,
    ) -> Result<BrokerFrame, String> {
        let socket = TcpStream::connect(self.address).await.unwrap();
        let connecting =
            TlsConnector::from(config).connect("localhost".try_into().unwrap(), socket);
        let stream = connecting.await.map_err(|error| error.to_string())?;
        answers(stream, hello).await
    }
}

fn put(dir: &TempDir, name: &str, pair: &Pair) -> Files {
    let path = |end: &str| dir.path().join(format!("{name}.{end}"));
    std::fs::write(path("crt"), &pair.certificate).unwrap();
    std::fs::write(path("key"), &pair.key).unwrap();
    Files {
        certificate: path("crt"),
        key: path("key"),
        ca: Some(dir.path().join("ca.crt")),
        crl: None,
    }
}

async fn send_hello<S>(stream: S) -> Result<BrokerFrame, String>
where
    S: AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    answers(stream, hello()).await
}

async fn answers<S>(stream: S, hello: Hello) -> Result<BrokerFrame, String>
where
    S: AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    let mut client = Framed::new(stream, FrameCodec::<BrokerFrame>::new(FrameLimits::CLIENT));
    client.send(ClientFrame::Hello(hello)).await.map_err(|error| error.to_string())?;
    let reply = timeout(TEST_TIMEOUT, client.next()).await.expect("no frame from the broker");
    reply.ok_or_else(|| "closed".to_owned())?.map_err(|error| error.to_string())
}

fn goodbye(reply: Result<BrokerFrame, String>) -> ErrorBody {
    match reply {
        Ok(BrokerFrame::Goodbye(error)) => error,
        other => panic!("expected Goodbye, got {other:?}"),
    }
}

#[tokio::test]
async fn revoking_a_certificate_refuses_only_that_client_without_a_restart() {
    let port = Port::open(Some(ClientCertificates::Required), timing()).await;
    let lost = port.authority.client("lost", VALIDITY).unwrap();
    let kept = port.authority.client("kept", VALIDITY).unwrap();
    let is_welcome = async |pair| {
        matches!(port.send_hello(port.client(Some(pair))).await, Ok(BrokerFrame::Welcome(_)))
    };
    assert!(is_welcome(&lost).await && is_welcome(&kept).await);
    port.revoke(&lost);
    assert!(!is_welcome(&lost).await);
    assert!(is_welcome(&kept).await);
    port.revoke(&kept);
    assert!(!is_welcome(&lost).await && !is_welcome(&kept).await, "both must stay revoked");
}

#[tokio::test]
async fn client_without_a_certificate_is_accepted_unless_one_is_required() {
    for certificates in [ClientCertificates::Ignored, ClientCertificates::Optional] {
        let port = Port::open(Some(certificates), timing()).await;
        let reply = port.send_hello(port.client(None)).await;
        assert!(matches!(reply, Ok(BrokerFrame::Welcome(_))), "{reply:?}");
    }
}

#[tokio::test]
async fn missing_required_certificate_and_untrusted_certificate_are_refused() {
    let port = Port::open(Some(ClientCertificates::Required), timing()).await;
    let error = port.send_hello(port.client(None)).await.unwrap_err();
    assert!(error.contains("CertificateRequired"), "{error}");
    let known = port.authority.client("billing", VALIDITY).unwrap();
    let reply = port.send_hello(port.client(Some(&known))).await;
    assert!(matches!(reply, Ok(BrokerFrame::Welcome(_))), "{reply:?}");
    // A certificate from another CA is refused even where certificates are optional.
    let port = Port::open(Some(ClientCertificates::Optional), timing()).await;
    let untrusted = Authority::new("another authority", VALIDITY).unwrap();
    let untrusted = untrusted.client("billing", VALIDITY).unwrap();
    let error = port.send_hello(port.client(Some(&untrusted))).await.unwrap_err();
    assert!(error.contains("alert"), "{error}");
}

#[tokio::test]
async fn certificate_login_uses_the_name_verified_by_tls() {
    let port = Port::open(Some(ClientCertificates::Optional), timing()).await;
    let external =
        LoginStart { mechanism: EXTERNAL.to_owned(), initial_response: String::new().into() };
    let by = || Hello { login: Some(external.clone()), ..hello() };
    let error = goodbye(port.answers(port.client(None), by()).await);
    assert_eq!(error.code, ErrorCode::LoginRequired, "EXTERNAL needs a certificate");
    let known = port.authority.client("nobody", VALIDITY).unwrap();
    let error = goodbye(port.answers(port.client(Some(&known)), by()).await);
    assert_eq!(error.code, ErrorCode::LoginRefused, "the certificate names an unknown user");
}

/// A TLS handshake costs more than any frame before the hello, so admission control comes first.
#[tokio::test]
async fn tls_handshakes_count_toward_the_handshake_limit_and_excess_clients_get_an_alert() {
    let bounds = bellwether_cluster::config::Bounds { handshakes_max: 1, ..Default::default() };
    let limits = Limits { bounds, ..Limits::default() };
    let certificates = Some(ClientCertificates::Ignored);
    let port = Port::open_with(certificates, timing(), limits, false).await;
    let silent = TcpStream::connect(port.address).await.unwrap();
    let error = port.send_hello(port.client(None)).await.unwrap_err();
    assert!(error.contains("InternalError"), "{error}");
    assert_eq!(port.service.metrics.client_connections_refused.get(), 1);
    drop(silent);
    let again = async {
        while !matches!(port.send_hello(port.client(None)).await, Ok(BrokerFrame::Welcome(_))) {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, again).await.expect("the handshake slot was never released");
}

#[tokio::test]
async fn tls_mismatch_is_reported_to_the_client_in_both_directions() {
    let secure = Port::open(Some(ClientCertificates::Ignored), timing()).await;
    let socket = TcpStream::connect(secure.address).await.unwrap();
    let error = goodbye(send_hello(socket).await);
    assert_eq!(error.code, ErrorCode::TlsExpected);
    assert!(error.message.contains("--tls"), "{error:?}");

    let plain = Port::open(None, timing()).await;
    let error = plain.send_hello(plain.client(None)).await.unwrap_err();
    assert!(error.contains("corrupt message") || error.contains("InvalidContentType"), "{error}");
    // A TLS client cannot parse the plaintext goodbye, so read it from a raw socket.
    let mut socket = TcpStream::connect(plain.address).await.unwrap();
    socket.write_all(&[0x16, 0x03, 0x01, 0x02, 0x00, 0x01]).await.unwrap();
    let mut client = Framed::new(socket, FrameCodec::<BrokerFrame>::new(FrameLimits::CLIENT));
    let reply = timeout(TEST_TIMEOUT, client.next()).await.unwrap().unwrap();
    assert_eq!(goodbye(reply.map_err(|error| error.to_string())).code, ErrorCode::TlsUnexpected);
}

/// During a migration to TLS, one port serves both TLS and plaintext clients.
#[tokio::test]
async fn mixed_port_accepts_tls_and_plaintext_clients_and_counts_the_plaintext_ones() {
    let certificates = Some(ClientCertificates::Optional);
    let port = Port::open_with(certificates, timing(), Limits::default(), true).await;
    let reply = port.send_hello(port.client(None)).await;
    assert!(matches!(reply, Ok(BrokerFrame::Welcome(_))), "{reply:?}");
    let counted = || port.service.metrics.client_connections_plain.get();
    assert_eq!(counted(), 0);
    let reply = send_hello(TcpStream::connect(port.address).await.unwrap()).await;
    assert!(matches!(reply, Ok(BrokerFrame::Welcome(_))), "{reply:?}");
    assert_eq!(counted(), 1);
    // A plaintext connection cannot log in with a certificate.
    let login =
        Some(LoginStart { mechanism: EXTERNAL.to_owned(), initial_response: String::new().into() });
    let socket = TcpStream::connect(port.address).await.unwrap();
    let refused = goodbye(answers(socket, Hello { login, ..hello() }).await);
    assert_eq!(refused.outcome, Outcome::NotDone);
}

/// A client that cannot parse the refusal concludes that it has the wrong port and stops retrying.
#[tokio::test]
async fn mixed_port_refuses_each_client_in_the_protocol_it_uses() {
    let bounds = bellwether_cluster::config::Bounds { handshakes_max: 1, ..Default::default() };
    let limits = Limits { bounds, ..Limits::default() };
    let certificates = Some(ClientCertificates::Optional);
    let port = Port::open_with(certificates, timing(), limits, true).await;
    let silent = TcpStream::connect(port.address).await.unwrap();
    let refused = goodbye(send_hello(TcpStream::connect(port.address).await.unwrap()).await);
    assert_eq!(refused.code, ErrorCode::TooManyHandshakes);
    let alert = port.send_hello(port.client(None)).await.unwrap_err();
    assert!(alert.contains("InternalError") || alert.contains("internal error"), "{alert}");
    drop(silent);
}

/// Otherwise a client that sends half a TLS hello would hold its connection forever.
#[tokio::test]
async fn handshake_timeout_covers_the_tls_handshake() {
    let hurried = Timing { handshake_timeout: Duration::from_millis(100), ..timing() };
    let port = Port::open(Some(ClientCertificates::Ignored), hurried).await;
    for sent in [&[][..], &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01][..]] {
        let mut socket = TcpStream::connect(port.address).await.unwrap();
        socket.write_all(sent).await.unwrap();
        let mut rest = Vec::new();
        // Both a close and a reset end the connection.
        let ended = timeout(TEST_TIMEOUT, socket.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "the connection is still open after the handshake timeout");
    }
    assert_eq!(port.service.metrics.handshakes_failed.get(), 2);
}

/// A completed TLS handshake does not make a client a peer. Its replication frames are refused like
/// any other frame before the hello.
#[tokio::test]
async fn client_port_refuses_replication_frames() {
    use bellwether_protocol::peer::PeerFrame;
    let port = Port::open(Some(ClientCertificates::Ignored), timing()).await;
    for frame in [PeerFrame::Heartbeat, PeerFrame::PromiseAsk { number: 1 }] {
        let socket = TcpStream::connect(port.address).await.unwrap();
        let connector = TlsConnector::from(port.client(None));
        let mut stream = connector.connect("localhost".try_into().unwrap(), socket).await.unwrap();
        let mut bytes = BytesMut::new();
        frame.encode(&mut bytes);
        stream.write_all(&bytes).await.unwrap();
        stream.flush().await.unwrap();
        let mut client = Framed::new(stream, FrameCodec::<BrokerFrame>::new(FrameLimits::CLIENT));
        let reply = timeout(TEST_TIMEOUT, client.next()).await.unwrap().unwrap();
        let error = goodbye(reply.map_err(|error| error.to_string()));
        assert!(
            matches!(error.code, ErrorCode::MalformedFrame | ErrorCode::UnexpectedFrame),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn long_burst_of_small_frames_arrives_intact_over_tls() {
    let port = Port::open(Some(ClientCertificates::Ignored), timing()).await;
    let socket = TcpStream::connect(port.address).await.unwrap();
    let connector = TlsConnector::from(port.client(None));
    let stream = connector.connect("localhost".try_into().unwrap(), socket).await.unwrap();
    let mut client = Framed::new(stream, FrameCodec::<BrokerFrame>::new(FrameLimits::CLIENT));
    client.send(ClientFrame::Hello(hello())).await.unwrap();
    // Send more heartbeats than one TLS record holds, and then a request.
    for _ in 0..20_000 {
        client.feed(ClientFrame::Heartbeat).await.unwrap();
    }
    let request = Request::ListExchanges;
    client.send(ClientFrame::Request { id: RequestId(1), request }).await.unwrap();
    let answered = async {
        while let Some(frame) = client.next().await {
            if matches!(frame.unwrap(), BrokerFrame::Response { id: RequestId(1), .. }) {
                return;
            }
        }
        panic!("the connection closed before the response");
    };
    timeout(TEST_TIMEOUT, answered).await.expect("no response to the request after the heartbeats");
}
