//! Reaching an ensemble: host names, TLS errors, SASL, old servers and odd connect strings.

use std::net::SocketAddr;
use std::sync::mpsc;

use bellwether_coordinator::coordinator::{ConnectError, Connector, ReadError, SessionEvent};
use bellwether_coordinator::zookeeper::{
    Digest, Login, ZooKeeperConfig, ZooKeeperConnector, ZooKeeperTls,
};
use bellwether_integration_tests::certificates::Certificates;
use bellwether_integration_tests::network::Link;
use bellwether_integration_tests::zookeeper::Ensemble;
use bellwether_net::Resolver;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::coordinator_contract::fixture::*;
use crate::coordinator_contract::proxy::Proxy;

fn config(ensemble: &str) -> ZooKeeperConfig {
    ZooKeeperConfig::new(ensemble, SESSION_TIMEOUT).unwrap()
}

async fn connect(config: ZooKeeperConfig) -> Result<Session, ConnectError> {
    ZooKeeperConnector::new(config).connect().await
}

fn refusal(connected: Result<Session, ConnectError>) -> String {
    connected.expect_err("the session was opened").to_string()
}

/// A name server that answers once and is then silent until the sender is dropped.
fn answering_once(addresses: Vec<SocketAddr>) -> (Resolver, mpsc::SyncSender<Vec<SocketAddr>>) {
    let (answer, answers) = mpsc::sync_channel(16);
    answer.send(addresses).unwrap();
    let answers = Mutex::new(answers);
    let lookup = move |_: &str| answers.lock().recv().map_err(std::io::Error::other);
    (Resolver::with_lookup(lookup), answer)
}

#[tokio::test]
async fn every_address_of_a_name_is_tried_and_kept_while_dns_is_silent() {
    let fixture = Fixture::zookeeper("one-name").await;
    let proxy = fixture.proxy().await;
    // Accepts connections and serves none, like a server outside the quorum.
    let outside = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = vec![outside.local_addr().unwrap(), proxy.address().parse().unwrap()];
    tokio::spawn(async move { while outside.accept().await.is_ok() {} });
    let (resolver, _silent) = answering_once(addresses);
    let connector = ZooKeeperConnector::new(config("zk.test/one-name")).with_resolver(resolver);
    let session = connector.connect().await.unwrap();
    let mut events = session.watch(&[]).await.unwrap();
    proxy.cut();
    wait_for_event(&mut events, &SessionEvent::Connected).await;
    apply(&connector.connect().await.unwrap(), create("/by-a-later-session", "")).await;
}

/// One round trip for each watch would take longer than the session timeout, at every attempt.
#[tokio::test]
async fn session_with_many_watches_reattaches_to_a_slow_server() {
    let fixture = Fixture::zookeeper("slow").await;
    let proxy = fixture.proxy().await;
    let link = Link::to(proxy.address().parse::<SocketAddr>().unwrap().port()).unwrap();
    let session = connect(config(&format!("127.0.0.1:{}/slow", link.port()))).await.unwrap();
    let watched: Vec<_> = (0..100).map(|number| path(&format!("/{number}"))).collect();
    let mut events = session.watch(&watched).await.unwrap();
    link.change(|conditions| conditions.back.delay = SESSION_TIMEOUT / 50);
    proxy.cut();
    wait_for_event(&mut events, &SessionEvent::Connected).await;
    apply(&session, create("/99", "")).await;
    wait_for_event(&mut events, &SessionEvent::Changed(path("/99"))).await;
}

#[tokio::test]
async fn tls_verifies_the_configured_name_and_reports_a_wrong_name_or_ca() {
    let (ours, others) =
        (Certificates::for_brokers(1).unwrap(), Certificates::for_brokers(1).unwrap());
    let files = (ours.path("zookeeper.pem"), ours.path("ca.crt"));
    let ensemble = Ensemble::start_with(1, Some(files)).await.unwrap();
    let proxy = Proxy::start(ensemble.address(0)).await;
    let dial = async |host: &str, trusted: &Certificates| {
        let identity = Some((ours.path("test.crt"), ours.path("test.key")));
        let tls = ZooKeeperTls::open(trusted.path("ca.crt"), identity).unwrap();
        let (resolver, _silent) = answering_once(vec![proxy.address().parse().unwrap()]);
        let config = config(&format!("{host}/tls")).with_tls(tls);
        ZooKeeperConnector::new(config).with_resolver(resolver).connect().await
    };
    let text = refusal(dial("zk.test", &ours).await);
    assert!(text.contains("does not match the host name") && text.contains("zk.test"), "{text}");
    let text = refusal(dial("localhost", &others).await);
    assert!(text.contains("not signed by a CA in --zookeeper-tls-ca"), "{text}");

    let session = dial("localhost", &ours).await.unwrap();
    let large = "x".repeat(900_000);
    apply(&session, create("/large", &large)).await;
    assert_eq!(read(&session, "/large").await.unwrap().bytes.len(), large.len());
    let mut events = session.watch(&[]).await.unwrap();
    proxy.cut();
    wait_for_event(&mut events, &SessionEvent::Connected).await;
    session.close().await.unwrap();
}

#[tokio::test]
async fn sasl_login_denies_access_to_other_sessions() {
    let ensemble = Ensemble::start(1).await.unwrap();
    let anonymous = || config(&format!("{}/sasl", ensemble.connect_string()));
    let sasl = |password: &str| {
        let digest = Digest { user: "bellwether".to_owned(), password: password.to_owned() };
        anonymous().with_login(Login::Sasl(digest))
    };
    let text = refusal(connect(sasl("right")).await);
    assert!(text.contains("JAAS"), "{text}");

    ensemble.restart_with_sasl("bellwether", "right").await.unwrap();
    let unauthenticated = connect(anonymous()).await.unwrap();
    apply(&unauthenticated, create("/users", "")).await;
    let wrong = connect(sasl("wrong")).await;
    assert!(matches!(wrong, Err(ConnectError::AuthFailed(_))), "{wrong:?}");
    apply(&connect(sasl("right")).await.unwrap(), create("/after", "")).await;
    let second = connect(sasl("right")).await.unwrap();
    for closed in ["/users", "/after"] {
        assert!(read(&second, closed).await.is_some());
        assert!(matches!(unauthenticated.read(&path(closed)).await, Err(ReadError::Denied(_))));
    }
}

#[tokio::test]
async fn server_that_ignores_the_sasl_login_is_named_and_ends_no_session() {
    let ensemble = Ensemble::start(1).await.unwrap();
    let sasl = || {
        let digest = Digest { user: "bellwether".to_owned(), password: "right".to_owned() };
        let servers = format!("{}/sasl", ensemble.connect_string());
        let config = ZooKeeperConfig::new(&servers, std::time::Duration::from_mins(1)).unwrap();
        config.with_login(Login::Sasl(digest))
    };
    ensemble.restart_with_sasl("bellwether", "right").await.unwrap();
    let session = connect(sasl()).await.unwrap();
    apply(&session, ephemeral("/mine")).await;
    let mut events = session.watch(&[]).await.unwrap();

    ensemble.restart_without_sasl().await.unwrap();
    let text = refusal(connect(sasl()).await);
    assert!(text.contains("ignored the login") && text.contains("fips-mode"), "{text}");
    assert!(matches!(session.read(&path("/mine")).await, Err(ReadError::Unavailable(_))));

    ensemble.restart_with_sasl("bellwether", "right").await.unwrap();
    wait_for_event(&mut events, &SessionEvent::Connected).await;
    assert!(read(&session, "/mine").await.is_some());
}

/// Forwards one connection, with multi-reads renumbered so that the server does not know them.
async fn hide_multi_reads(client: TcpStream, server: String) -> std::io::Result<()> {
    const MULTI_READ: [u8; 4] = 22_i32.to_be_bytes();
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_server) = TcpStream::connect(server).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
    loop {
        let length = requests.read_u32().await?;
        let mut request = vec![0; length as usize];
        requests.read_exact(&mut request).await?;
        if request[4..8] == MULTI_READ {
            request[7] = 222;
        }
        to_server.write_all(&[&length.to_be_bytes(), &request[..]].concat()).await?;
    }
}

#[tokio::test]
async fn a_server_before_3_6_is_refused_with_the_required_version() {
    let fixture = Fixture::zookeeper("old-server").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, server) = (listener.local_addr().unwrap(), fixture.ensemble().address(0));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(hide_multi_reads(client, server.clone()));
        }
    });
    let text = refusal(connect(config(&format!("{address}/old-server"))).await);
    assert!(text.contains("ZooKeeper 3.6 or later is required"), "{text}");
}

#[tokio::test]
async fn an_odd_chroot_is_used_only_if_it_already_holds_a_cluster() {
    let fixture = Fixture::zookeeper("odd-chroots").await;
    let server = fixture.ensemble().address(0);
    let root = connect(config(&server)).await.unwrap();
    for chroot in ["/odd-old ", "/odd-old,h2"] {
        for founded in ["brokers/live", "cluster"] {
            root.make_parents(&path(&format!("{chroot}/{founded}"))).await.unwrap();
        }
    }
    for (given, written) in [
        ("/odd-new ".to_owned(), "/odd-new/0"),
        ("/odd-new\r\n".to_owned(), "/odd-new/1"),
        (format!("/odd-new,{server}/odd-new"), "/odd-new/2"),
        ("/odd-old ".to_owned(), "/odd-old /3"),
        ("/odd-old,h2".to_owned(), "/odd-old,h2/4"),
    ] {
        let session = connect(config(&format!("{server}{given}"))).await.unwrap();
        apply(&session, create(&written[written.len() - 2..], "")).await;
        root.sync().await.unwrap();
        assert!(read(&root, written).await.is_some(), "{given:?}");
    }
    let text = refusal(connect(config(&format!("{server}/odd-new,h2/other"))).await);
    assert!(text.contains("give one chroot, at the end"), "{text}");
}
