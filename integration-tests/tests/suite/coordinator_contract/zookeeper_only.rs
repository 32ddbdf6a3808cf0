//! Behaviour specific to ZooKeeper: chroots, ACLs, and the failure of single servers.

use std::time::Duration;

use bellwether_coordinator::coordinator::{
    ConnectError, Connector, ReadError, SessionEvent, Version, WriteError,
};
use bellwether_coordinator::zookeeper::{
    Digest, Login, ZooKeeperConfig, ZooKeeperConnector, ZooKeeperTls,
};
use bellwether_integration_tests::certificates::Certificates;
use bellwether_integration_tests::zookeeper::Ensemble;
use tokio::time::timeout;

use crate::coordinator_contract::fixture::*;
use crate::coordinator_contract::proxy::Proxy;

fn config(fixture: &Fixture, chroot: &str) -> ZooKeeperConfig {
    ZooKeeperConfig::new(
        &format!("{}{chroot}", fixture.ensemble().connect_string()),
        SESSION_TIMEOUT,
    )
    .unwrap()
}

/// Scenarios with a login use chroots outside the shared parent, because the parents that a login
/// creates get its ACL too.
fn digest(password: &str) -> Digest {
    Digest { user: "bellwether".to_owned(), password: password.to_owned() }
}

async fn connect(config: ZooKeeperConfig) -> Session {
    ZooKeeperConnector::new(config).connect().await.unwrap()
}

#[tokio::test]
async fn missing_chroot_is_created_and_contains_every_path() {
    let fixture = Fixture::zookeeper("chroots").await;
    let inside = connect(config(&fixture, "/contract/made/on/demand")).await;
    apply(&inside, create("/here", "")).await;
    let outside = connect(config(&fixture, "")).await;
    outside.sync().await.unwrap();
    assert!(read(&outside, "/contract/made/on/demand/here").await.is_some());
    let mut events = inside.watch(&[path("/")]).await.unwrap();
    apply(&outside, create("/contract/made/on/demand/there", "")).await;
    assert_eq!(
        next(&mut events).await,
        SessionEvent::Changed(path("/there")),
        "event paths must be relative to the chroot"
    );
}

#[tokio::test]
async fn nodes_created_with_a_login_deny_other_sessions() {
    let fixture = Fixture::zookeeper("logins").await;
    let login = |password: &str| {
        let digest = Digest { user: "bellwether".to_owned(), password: password.to_owned() };
        config(&fixture, "/closed").with_login(Login::Digest(digest))
    };
    let owner = connect(login("right")).await;
    apply(&owner, create("/secret", "x")).await;
    apply(&owner, ephemeral("/mine")).await;
    let second_owner = connect(login("right")).await;
    second_owner.sync().await.unwrap();
    assert_eq!(text(&second_owner, "/secret").await, Some(("x".to_owned(), 0)));
    let wrong = ZooKeeperConnector::new(login("wrong")).connect().await;
    assert!(matches!(wrong, Err(ConnectError::Invalid(_))), "{wrong:?}");
    let outsider = connect(config(&fixture, "/closed")).await;
    outsider.sync().await.unwrap();
    assert!(matches!(outsider.read(&path("/secret")).await, Err(ReadError::Denied(_))));
    let refused = outsider.write(vec![set("/secret", 0, "y")]).await;
    assert!(matches!(refused, Err(WriteError::Invalid(_))), "{refused:?}");
    let refused = outsider.write(vec![create("/other", "y")]).await;
    assert!(matches!(refused, Err(WriteError::Invalid(_))), "{refused:?}");
    assert_eq!(text(&owner, "/secret").await, Some(("x".to_owned(), 0)));
}

/// A login must also protect nodes created before it. Otherwise anyone who can reach the ensemble
/// could keep adding administrators.
#[tokio::test]
async fn first_login_protects_existing_nodes() {
    let fixture = Fixture::zookeeper("closed-later").await;
    let chroot = "/closed-later";
    let before = connect(config(&fixture, chroot)).await;
    for dir in ["/brokers/live", "/users", "/queues/3f/one"] {
        before.make_parents(&path(dir)).await.unwrap();
    }
    for document in ["/users/root", "/config", "/queues/3f/one/state", "/cluster"] {
        apply(&before, create(document, "x")).await;
    }
    let owner = connect(config(&fixture, chroot).with_login(Login::Digest(digest("right")))).await;
    owner.sync().await.unwrap();
    before.sync().await.unwrap();
    for closed in
        ["/", "/users", "/users/root", "/config", "/queues/3f/one", "/queues/3f/one/state"]
    {
        let read = before.read(&path(closed)).await;
        assert!(matches!(read, Err(ReadError::Denied(_))), "{closed}: {read:?}");
        assert!(can_read(&owner, closed).await, "{closed}");
    }
    let refused = before.write(vec![create("/users/mallory", "")]).await;
    assert!(matches!(refused, Err(WriteError::Invalid(_))), "{refused:?}");
}

#[tokio::test]
async fn a_name_that_another_application_uses_is_refused_before_any_write() {
    let fixture = Fixture::zookeeper("clashes").await;
    let theirs = ["/cluster/id", "/brokers/ids/0", "/brokers/topics", "/config/app", "/users/bob"];
    for (number, znode) in theirs.into_iter().enumerate() {
        let chroot = format!("/clash-{number}");
        let neighbour = connect(config(&fixture, &chroot)).await;
        neighbour.make_parents(&path(znode)).await.unwrap();
        let anonymous = config(&fixture, &chroot);
        for config in [anonymous.clone().with_login(Login::Digest(digest("right"))), anonymous] {
            let refused = ZooKeeperConnector::new(config).connect().await;
            let Err(ConnectError::Invalid(text)) = refused else { panic!("{znode}: {refused:?}") };
            assert!(text.contains(&chroot) && text.contains("another application"), "{text}");
        }
        assert!(can_read(&neighbour, "/").await && can_read(&neighbour, znode).await);
    }
}

#[tokio::test]
async fn a_login_restricts_only_its_own_znodes_and_an_empty_chroot() {
    let fixture = Fixture::zookeeper("neighbours").await;
    let login = |chroot| config(&fixture, chroot).with_login(Login::Digest(digest("right")));
    let neighbour = connect(config(&fixture, "/neighbours")).await;
    for dir in ["/shared/solr/live", "/shared/brokers/live", "/shared/queues/3f", "/empty"] {
        neighbour.make_parents(&path(dir)).await.unwrap();
    }
    for chroot in ["/neighbours", "/neighbours/empty"] {
        connect(login(chroot).with_existing_chroot()).await;
    }
    connect(login("/neighbours/shared")).await;
    neighbour.sync().await.unwrap();
    for open in ["/", "/empty", "/shared", "/shared/solr/live"] {
        assert!(can_read(&neighbour, open).await, "{open}");
    }
    connect(login("/neighbours/empty")).await;
    neighbour.sync().await.unwrap();
    for closed in ["/empty", "/shared/brokers", "/shared/queues/3f"] {
        let read = neighbour.read(&path(closed)).await;
        assert!(matches!(read, Err(ReadError::Denied(_))), "{closed}: {read:?}");
    }
}

#[tokio::test]
async fn chroot_owned_by_another_login_is_refused_with_instructions() {
    let fixture = Fixture::zookeeper("strangers").await;
    let chroot = "/strangers";
    let outsider =
        connect(config(&fixture, chroot).with_login(Login::Digest(digest("another")))).await;
    apply(&outsider, create("/config", "x")).await;
    let refused = ZooKeeperConnector::new(
        config(&fixture, chroot).with_login(Login::Digest(digest("right"))),
    )
    .connect()
    .await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    for expected in [chroot, "addauth digest bellwether:PASSWORD", "setAcl -R /strangers"] {
        assert!(text.contains(expected), "{expected:?} is missing in: {text}");
    }
    assert!(!text.contains("right"), "{text}");
}

/// Setting the ACLs would lock all running brokers out of their own cluster.
#[tokio::test]
async fn acls_are_not_set_while_brokers_without_the_login_are_live() {
    let fixture = Fixture::zookeeper("rolling").await;
    let chroot = "/rolling";
    let living = connect(config(&fixture, chroot)).await;
    living.make_parents(&path("/brokers/live")).await.unwrap();
    apply(&living, ephemeral("/brokers/live/1.0000000000000abc")).await;
    let with_login = || {
        let config = config(&fixture, chroot).with_login(Login::Digest(digest("right")));
        async move { ZooKeeperConnector::new(config).connect().await }
    };
    let refused = with_login().await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    assert!(text.contains("1.0000000000000abc") && text.contains("stop all brokers"), "{text}");
    apply(&living, create("/config", "still theirs")).await;

    living.close().await.unwrap();
    let owner = with_login().await.unwrap();
    assert!(can_read(&owner, "/config").await);
}

/// Each broker may have its own certificate and renew it, as long as all share one subject. A
/// certificate with another subject would lock the others out if it came first, and would protect
/// nothing if it came later.
#[tokio::test]
async fn nodes_created_with_a_certificate_login_deny_other_subjects() {
    let certificates = Certificates::for_brokers(1).unwrap();
    certificates.another_client("renewed", "test").unwrap();
    let tls = (certificates.path("zookeeper.pem"), certificates.path("ca.crt"));
    let ensemble = Ensemble::start_with(1, Some(tls)).await.unwrap();
    let with_certificate = |name: &str| {
        let file = |kind: &str| certificates.path(&format!("{name}.{kind}"));
        let identity = Some((file("crt"), file("key")));
        let tls = ZooKeeperTls::open(certificates.path("ca.crt"), identity).unwrap();
        let servers = format!("{}/by-subject", ensemble.connect_string());
        ZooKeeperConfig::new(&servers, SESSION_TIMEOUT).unwrap().with_tls(tls)
    };
    // Create a node before any login exists.
    let before = connect(with_certificate("broker-1")).await;
    before.make_parents(&path("/users")).await.unwrap();

    let owner = connect(with_certificate("test").with_login(Login::Certificate)).await;
    apply(&owner, create("/secret", "x")).await;
    apply(&owner, ephemeral("/mine")).await;
    let second = connect(with_certificate("renewed").with_login(Login::Certificate)).await;
    second.sync().await.unwrap();
    assert!(can_read(&second, "/secret").await && can_read(&second, "/users").await);
    apply(&second, set("/secret", 0, "y")).await;

    before.sync().await.unwrap();
    for closed in ["/", "/users", "/secret"] {
        let read = before.read(&path(closed)).await;
        assert!(matches!(read, Err(ReadError::Denied(_))), "{closed}: {read:?}");
    }
    let other = with_certificate("broker-1").with_login(Login::Certificate);
    let refused = ZooKeeperConnector::new(other).connect().await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    for expected in ["the same subject", "CN=", "setAcl -R /by-subject auth::cdrwa"] {
        assert!(text.contains(expected), "{expected:?} is missing in: {text}");
    }
}

#[tokio::test]
async fn a_login_without_a_chroot_is_refused() {
    let fixture = Fixture::zookeeper("no-chroot").await;
    let refused =
        ZooKeeperConnector::new(config(&fixture, "").with_login(Login::Digest(digest("right"))))
            .connect()
            .await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    assert!(text.contains("chroot") && text.contains("/bellwether"), "{text}");
}

async fn can_read(session: &Session, at: &str) -> bool {
    read(session, at).await.is_some()
}

#[tokio::test]
async fn login_survives_a_reconnect() {
    let fixture = Fixture::zookeeper("login-kept").await;
    let proxy = fixture.proxy().await;
    let digest = Digest { user: "u".to_owned(), password: "p".to_owned() };
    let config =
        ZooKeeperConfig::new(&format!("{}/login-kept", proxy.address()), SESSION_TIMEOUT).unwrap();
    let session = connect(config.with_login(Login::Digest(digest))).await;
    apply(&session, create("/secret", "x")).await;
    let mut events = session.watch(&[]).await.unwrap();
    proxy.cut();
    wait_for_event(&mut events, &SessionEvent::Connected).await;
    assert_eq!(session.write(vec![set("/secret", 0, "y")]).await, Ok(vec![Some(Version(1))]));
}

#[tokio::test]
async fn sessions_survive_the_failure_of_one_server_at_a_time() {
    let fixture = Fixture::private_zookeeper(3).await;
    let ensemble = fixture.ensemble();
    let sessions = [fixture.connect().await, fixture.connect().await, fixture.connect().await];
    let ids = sessions.each_ref().map(|session| session.session().id);
    for (n, session) in sessions.iter().enumerate() {
        apply(session, ephemeral(&format!("/session-{n}"))).await;
    }
    let one_address = ZooKeeperConfig::new(&ensemble.address(0), SESSION_TIMEOUT).unwrap();
    let connector = ZooKeeperConnector::new(one_address);
    let _session = connector.connect().await.unwrap();
    let counted = async {
        while connector.members() != 3 {
            tokio::task::yield_now().await;
        }
    };
    timeout(WAIT_TIMEOUT, counted).await.expect("the members are counted");
    let leader = ensemble.leader().await.unwrap();
    ensemble.kill(leader).unwrap();
    wait_until_all_respond(&sessions).await;
    ensemble.restart(leader).await.unwrap();
    let leader = ensemble.leader().await.unwrap();
    ensemble.pause((leader + 1) % 3).unwrap();
    wait_until_all_respond(&sessions).await;
    ensemble.resume((leader + 1) % 3).unwrap();
    wait_until_all_respond(&sessions).await;
    assert_eq!(sessions.each_ref().map(|session| session.session().id), ids);
    for (n, session) in sessions.iter().enumerate() {
        assert!(read(session, &format!("/session-{n}")).await.unwrap().own_ephemeral);
    }
}

/// A leader goes on answering for `syncLimit` ticks after it has lost its followers, who may have
/// elected another one by then.
#[tokio::test]
async fn a_leader_without_a_quorum_completes_neither_a_sync_nor_a_reattach() {
    const WINDOW: Duration = Duration::from_millis(700);
    let fixture = Fixture::private_zookeeper(3).await;
    let ensemble = fixture.ensemble();
    let leader = ensemble.leader().await.unwrap();
    let proxy = Proxy::start(ensemble.address(leader)).await;
    let via =
        |server: String| ZooKeeperConfig::new(&format!("{server}/own"), WAIT_TIMEOUT).unwrap();
    let attached = connect(via(ensemble.address(leader))).await;
    let moving = connect(via(proxy.address())).await;
    let mut events = moving.watch(&[]).await.unwrap();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    followers.iter().for_each(|follower| ensemble.pause(*follower).unwrap());

    proxy.cut();
    wait_for_event(&mut events, &SessionEvent::Disconnected).await;
    let (synced, event) =
        tokio::join!(timeout(WINDOW, attached.sync()), timeout(WINDOW, events.recv()));
    assert!(!matches!(synced, Ok(Ok(()))), "a sync succeeded without a quorum");
    assert!(event.is_err(), "the session reported {event:?} without a quorum");

    followers.iter().for_each(|follower| ensemble.resume(*follower).unwrap());
    wait_until_all_respond(&[attached, moving]).await;
}

#[tokio::test]
async fn an_ensemble_restored_empty_ends_every_session() {
    let fixture = Fixture::private_zookeeper(1).await;
    let session = fixture.connect().await;
    let mut events = session.watch(&[]).await.unwrap();
    apply(&session, create("/kept", "")).await;
    fixture.stop_servers();
    fixture.ensemble().wipe(0).unwrap();
    fixture.start_servers().await;
    wait_for_event(&mut events, &SessionEvent::Expired).await;
    let next = fixture.connect().await;
    assert_eq!(read(&next, "/kept").await, None);
}

async fn wait_until_all_respond(sessions: &[Session]) {
    for session in sessions {
        timeout(Duration::from_secs(20), wait_until_responsive(session)).await.unwrap();
    }
}
