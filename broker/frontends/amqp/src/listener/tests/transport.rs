//! TLS and the PROXY protocol. Remote clients appear only as addresses in PROXY headers.

use bellwether_cluster::config::tls::Tls;
use bellwether_tls::make::{Authority, Pair};
use bellwether_tls::tokio_rustls::TlsConnector;
use bellwether_tls::{ClientCertificates, Files, Revocations, client_config, roots};
use tempfile::TempDir;

use super::*;

const VALIDITY: Duration = Duration::from_hours(1);

/// A CA that issues the certificates of the broker and of its clients.
struct Certificates {
    authority: Authority,
    dir: TempDir,
}

impl Certificates {
    fn new() -> Certificates {
        let (authority, dir) = (Authority::new("test", VALIDITY).unwrap(), TempDir::new().unwrap());
        std::fs::write(dir.path().join("ca.crt"), &authority.pair().certificate).unwrap();
        Certificates { authority, dir }
    }

    fn write(&self, name: &str, pair: &Pair) -> Files {
        let path = |file: &str| self.dir.path().join(file);
        let (certificate, key) = (path(&format!("{name}.crt")), path(&format!("{name}.key")));
        std::fs::write(&certificate, &pair.certificate).unwrap();
        std::fs::write(&key, &pair.key).unwrap();
        Files { certificate, key, ca: Some(path("ca.crt")), crl: None }
    }

    fn transport(&self) -> Transport {
        let pair = self.authority.server(&["localhost".to_owned()], VALIDITY).unwrap();
        let files = self.write("broker", &pair);
        let tls = Tls::default().with_client(files, ClientCertificates::Optional).unwrap();
        Transport::new(tls.client(), false)
    }

    /// Starts TLS on `client`, with a certificate for `user` if there is one.
    async fn secure(&self, client: Client, user: Option<&str>) -> Client {
        let identity = user.map(|user| {
            self.write(user, &self.authority.client(user, VALIDITY).unwrap()).read().unwrap()
        });
        let roots = roots(&self.dir.path().join("ca.crt")).unwrap();
        let config = client_config(roots, &Revocations::default(), identity.as_ref()).unwrap();
        let name = "localhost".try_into().unwrap();
        Client::over(TlsConnector::from(config).connect(name, client.socket).await.unwrap())
    }
}

impl Server {
    /// Connects as a load balancer would for a client at `source`.
    async fn connect_for(&self, source: &str) -> Client {
        let mut client = self.connect().await;
        client.write(format!("PROXY TCP4 {source} 127.0.0.1 40000 5672\r\n").as_bytes()).await;
        client
    }
}

#[tokio::test]
async fn a_tls_port_takes_passwords_and_client_certificates_but_no_plaintext() {
    let certificates = Certificates::new();
    let mut server = Server::with_transport(certificates.transport(), true, |_| {}).await;
    let mut client = certificates.secure(server.connect().await, None).await;
    assert_tune(client.log_in("PLAIN", plain("alice", "pencil")).await);

    let mut client = certificates.secure(server.connect().await, Some("alice")).await;
    assert_eq!(client.start().await.1, "PLAIN AMQPLAIN EXTERNAL");
    client.send(start_ok(Table::default(), "EXTERNAL", "\0*\0*".into())).await;
    assert_tune(client.next().await);
    assert_eq!(client.open("/").await, Some(Method::ConnectionOpenOk));
    let opened = server.next_opened().await;
    assert!(opened.origin.tls && opened.login == "alice");

    let mut client = certificates.secure(server.connect().await, Some("mallory")).await;
    assert_close(client.log_in("EXTERNAL", "alice".into()).await, 403, "no known user");

    let mut client = server.connect().await;
    client.write(&PROTOCOL_HEADER).await;
    assert_close(client.next().await, 530, "amqps://");
}

#[tokio::test]
async fn a_plaintext_port_ignores_the_certificate_of_the_client_port() {
    let server = Server::with_transport(Certificates::new().transport(), false, |_| {}).await;
    server.logged_in().await;
}

#[tokio::test]
async fn tls_follows_the_proxy_header_and_allows_remote_passwords() {
    let certificates = Certificates::new();
    let proxied = |config: &mut BrokerConfig| config.amqp.proxy_protocol = true;
    let mut server = Server::with_transport(certificates.transport(), true, proxied).await;
    let mut client = certificates.secure(server.connect_for("192.0.2.1").await, None).await;
    assert_tune(client.log_in("PLAIN", plain("alice", "pencil")).await);
    client.open("/").await;
    let opened = server.next_opened().await;
    assert_eq!(opened.origin.address, "192.0.2.1".parse().ok());
    assert_eq!(opened.origin.sockets.unwrap().0.to_string(), "192.0.2.1:40000");
}

#[tokio::test]
async fn a_remote_password_without_tls_is_refused_unless_the_operator_allows_it() {
    let server = Server::start(|config| config.amqp.proxy_protocol = true).await;
    let answer =
        server.connect_for("192.0.2.1").await.log_in("PLAIN", plain("alice", "pencil")).await;
    assert_close(answer, 403, "--amqp-plaintext-login");

    let server = Server::start(|config| {
        config.amqp.proxy_protocol = true;
        config.amqp.plaintext_login = true;
        config.amqp.guest = true;
    })
    .await;
    let mut client = server.connect_for("192.0.2.1").await;
    assert_tune(client.log_in("PLAIN", plain("alice", "pencil")).await);
    let mut client = server.connect_for("192.0.2.1").await;
    assert_close(client.log_in("PLAIN", plain("guest", "guest")).await, 403, "unknown user");
}

#[tokio::test]
async fn per_address_limits_apply_to_the_address_in_the_proxy_header() {
    let server = Server::start(|config| {
        config.amqp.proxy_protocol = true;
        config.limits.bounds.connections_per_address_max = 1;
    })
    .await;
    let (mut first, mut second) =
        (server.connect_for("192.0.2.1").await, server.connect_for("192.0.2.2").await);
    first.start().await;
    second.start().await;
    assert_close(server.connect_for("192.0.2.1").await.next().await, 320, "192.0.2.1 has 1");
    drop(first);
    let admit = || server.gate.admission.admit("192.0.2.1".parse().unwrap()).is_ok();
    eventually("the address has no connection", admit).await;
}

#[tokio::test]
async fn a_proxied_port_closes_a_connection_without_a_header() {
    let server = Server::start(|config| config.amqp.proxy_protocol = true).await;
    let mut client = server.connect().await;
    client.write(&PROTOCOL_HEADER).await;
    assert_eq!(client.next().await, None);
}
