//! What only an ensemble has: chroots, access lists, servers that come and go one by one.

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

use crate::coordinator_contract::proxy::Proxy;
use crate::coordinator_contract::world::*;

fn config(world: &World, chroot: &str) -> ZooKeeperConfig {
    ZooKeeperConfig::new(&format!("{}{chroot}", world.ensemble().connect_string()), TIMEOUT)
        .unwrap()
}

/// Chroots of stories with a login lie beside those of the others: what is made on the way to one is closed, too.
fn digest(password: &str) -> Digest {
    Digest { user: "bellwether".to_owned(), password: password.to_owned() }
}

async fn connect(config: ZooKeeperConfig) -> Session {
    ZooKeeperConnector::new(config).connect().await.unwrap()
}

#[tokio::test]
async fn a_chroot_that_does_not_exist_is_made_and_everything_lies_below_it() {
    let world = World::zookeeper("chroots").await;
    let inside = connect(config(&world, "/contract/made/on/demand")).await;
    done(&inside, create("/here", "")).await;
    let outside = connect(config(&world, "")).await;
    outside.sync().await.unwrap();
    assert!(read(&outside, "/contract/made/on/demand/here").await.is_some());
    let mut events = inside.watch(&[path("/")]).await.unwrap();
    done(&outside, create("/contract/made/on/demand/there", "")).await;
    assert_eq!(
        next(&mut events).await,
        SessionEvent::Changed(path("/there")),
        "told as seen from inside"
    );
}

#[tokio::test]
async fn what_is_made_with_a_login_is_closed_to_all_others() {
    let world = World::zookeeper("logins").await;
    let login = |password: &str| {
        let digest = Digest { user: "bellwether".to_owned(), password: password.to_owned() };
        config(&world, "/closed").with_digest(digest)
    };
    let holder = connect(login("right")).await;
    done(&holder, create("/secret", "x")).await;
    done(&holder, ephemeral("/mine")).await;
    let second_holder = connect(login("right")).await;
    second_holder.sync().await.unwrap();
    assert_eq!(text(&second_holder, "/secret").await, Some(("x".to_owned(), 0)));
    let wrong = ZooKeeperConnector::new(login("wrong")).connect().await;
    assert!(matches!(wrong, Err(ConnectError::Invalid(_))), "{wrong:?}");
    let stranger = connect(config(&world, "/closed")).await;
    stranger.sync().await.unwrap();
    assert!(matches!(stranger.read(&path("/secret")).await, Err(ReadError::Denied(_))));
    let refused = stranger.write(vec![set("/secret", 0, "y")]).await;
    assert!(matches!(refused, Err(WriteError::Invalid(_))), "{refused:?}");
    let refused = stranger.write(vec![create("/other", "y")]).await;
    assert!(matches!(refused, Err(WriteError::Invalid(_))), "{refused:?}");
    assert_eq!(text(&holder, "/secret").await, Some(("x".to_owned(), 0)));
}

/// A login protected only what was made with it: an administrator made before the brokers got one, in a tree open to anybody, let whoever
/// reached the ensemble make administrators for ever after.
#[tokio::test]
async fn what_was_open_before_there_was_a_login_is_closed_when_it_comes() {
    let world = World::zookeeper("closed-later").await;
    let chroot = "/closed-later";
    let before = connect(config(&world, chroot)).await;
    for dir in ["/users", "/queues/3f/one"] {
        before.make_parents(&path(dir)).await.unwrap();
    }
    for document in ["/users/root", "/config", "/queues/3f/one/state", "/cluster"] {
        done(&before, create(document, "x")).await;
    }
    let holder = connect(config(&world, chroot).with_digest(digest("right"))).await;
    holder.sync().await.unwrap();
    before.sync().await.unwrap();
    for closed in
        ["/", "/users", "/users/root", "/config", "/queues/3f/one", "/queues/3f/one/state"]
    {
        let read = before.read(&path(closed)).await;
        assert!(matches!(read, Err(ReadError::Denied(_))), "{closed}: {read:?}");
        assert!(read_by(&holder, closed).await, "{closed}");
    }
    let refused = before.write(vec![create("/users/mallory", "")]).await;
    assert!(matches!(refused, Err(WriteError::Invalid(_))), "{refused:?}");
}

#[tokio::test]
async fn a_chroot_that_is_a_strangers_is_refused_with_the_way_out() {
    let world = World::zookeeper("strangers").await;
    let chroot = "/strangers";
    let stranger = connect(config(&world, chroot).with_digest(digest("another"))).await;
    done(&stranger, create("/config", "x")).await;
    let refused = ZooKeeperConnector::new(config(&world, chroot).with_digest(digest("right")))
        .connect()
        .await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    for said in [chroot, "addauth digest bellwether:PASSWORD", "setAcl -R /strangers"] {
        assert!(text.contains(said), "{said:?} is missing in: {text}");
    }
    assert!(!text.contains("right"), "{text}");
}

/// They would be shut out of their own cluster, all at once.
#[tokio::test]
async fn nothing_is_closed_while_brokers_live_without_the_login() {
    let world = World::zookeeper("rolling").await;
    let chroot = "/rolling";
    let living = connect(config(&world, chroot)).await;
    living.make_parents(&path("/brokers/live")).await.unwrap();
    done(&living, ephemeral("/brokers/live/1.0000000000000abc")).await;
    let with_login = || {
        let config = config(&world, chroot).with_digest(digest("right"));
        async move { ZooKeeperConnector::new(config).connect().await }
    };
    let refused = with_login().await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    assert!(text.contains("1.0000000000000abc") && text.contains("stop all brokers"), "{text}");
    done(&living, create("/config", "still theirs")).await;

    living.close().await.unwrap();
    let holder = with_login().await.unwrap();
    assert!(read_by(&holder, "/config").await);
}

/// Each broker may have a certificate of its own, and renew it, as long as all are of one subject. One of another subject would shut the
/// others out if it came first, and protects nothing if it comes later.
#[tokio::test]
async fn what_is_made_with_a_login_by_certificate_is_closed_to_other_subjects() {
    let certificates = Certificates::for_brokers(1).unwrap();
    certificates.another_client("renewed", "test").unwrap();
    let tls = (certificates.path("zookeeper.pem"), certificates.path("ca.crt"));
    let ensemble = Ensemble::start_with(1, Some(tls)).await.unwrap();
    let showing = |name: &str| {
        let file = |kind: &str| certificates.path(&format!("{name}.{kind}"));
        let identity = Some((file("crt"), file("key")));
        let tls = ZooKeeperTls::open(certificates.path("ca.crt"), identity).unwrap();
        let servers = format!("{}/by-subject", ensemble.connect_string());
        ZooKeeperConfig::new(&servers, TIMEOUT).unwrap().with_tls(tls)
    };
    // Made before there was a login.
    let before = connect(showing("broker-1")).await;
    before.make_parents(&path("/users/root")).await.unwrap();

    let holder = connect(showing("test").with_login(Login::Certificate)).await;
    done(&holder, create("/secret", "x")).await;
    done(&holder, ephemeral("/mine")).await;
    let second = connect(showing("renewed").with_login(Login::Certificate)).await;
    second.sync().await.unwrap();
    assert!(read_by(&second, "/secret").await && read_by(&second, "/users").await);
    done(&second, set("/secret", 0, "y")).await;

    before.sync().await.unwrap();
    for closed in ["/", "/users", "/secret"] {
        let read = before.read(&path(closed)).await;
        assert!(matches!(read, Err(ReadError::Denied(_))), "{closed}: {read:?}");
    }
    let other = showing("broker-1").with_login(Login::Certificate);
    let refused = ZooKeeperConnector::new(other).connect().await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    for said in ["the same subject", "CN=", "setAcl -R /by-subject auth::cdrwa"] {
        assert!(text.contains(said), "{said:?} is missing in: {text}");
    }
}

#[tokio::test]
async fn a_login_without_a_chroot_is_refused() {
    let world = World::zookeeper("no-chroot").await;
    let refused =
        ZooKeeperConnector::new(config(&world, "").with_digest(digest("right"))).connect().await;
    let Err(ConnectError::Invalid(text)) = refused else { panic!("{refused:?}") };
    assert!(text.contains("chroot") && text.contains("/bellwether"), "{text}");
}

async fn read_by(session: &Session, at: &str) -> bool {
    read(session, at).await.is_some()
}

#[tokio::test]
async fn the_login_holds_over_a_cut_connection() {
    let world = World::zookeeper("login-kept").await;
    let proxy = world.proxy().await;
    let digest = Digest { user: "u".to_owned(), password: "p".to_owned() };
    let config = ZooKeeperConfig::new(&format!("{}/login-kept", proxy.address()), TIMEOUT).unwrap();
    let session = connect(config.with_digest(digest)).await;
    done(&session, create("/secret", "x")).await;
    let mut events = session.watch(&[]).await.unwrap();
    proxy.cut();
    until_told(&mut events, &SessionEvent::Connected).await;
    assert_eq!(session.write(vec![set("/secret", 0, "y")]).await, Ok(vec![Some(Version(1))]));
}

#[tokio::test]
async fn servers_may_die_or_freeze_one_by_one_without_a_session_lost() {
    let world = World::zookeeper_of_its_own(3).await;
    let ensemble = world.ensemble();
    let sessions = [world.connect().await, world.connect().await, world.connect().await];
    let ids = sessions.each_ref().map(|session| session.session().id);
    for (n, session) in sessions.iter().enumerate() {
        done(session, ephemeral(&format!("/session-{n}"))).await;
    }
    let leader = ensemble.leader().await.unwrap();
    ensemble.kill(leader).unwrap();
    all_answer(&sessions).await;
    ensemble.restart(leader).await.unwrap();
    let leader = ensemble.leader().await.unwrap();
    ensemble.pause((leader + 1) % 3).unwrap();
    all_answer(&sessions).await;
    ensemble.resume((leader + 1) % 3).unwrap();
    all_answer(&sessions).await;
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
    let world = World::zookeeper_of_its_own(3).await;
    let ensemble = world.ensemble();
    let leader = ensemble.leader().await.unwrap();
    let proxy = Proxy::start(ensemble.address(leader)).await;
    let via = |server: String| ZooKeeperConfig::new(&format!("{server}/own"), PATIENCE).unwrap();
    let attached = connect(via(ensemble.address(leader))).await;
    let moving = connect(via(proxy.address())).await;
    let mut events = moving.watch(&[]).await.unwrap();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    followers.iter().for_each(|follower| ensemble.pause(*follower).unwrap());

    proxy.cut();
    until_told(&mut events, &SessionEvent::Disconnected).await;
    let (synced, event) =
        tokio::join!(timeout(WINDOW, attached.sync()), timeout(WINDOW, events.recv()));
    assert!(!matches!(synced, Ok(Ok(()))), "a sync succeeded without a quorum");
    assert!(event.is_err(), "the session reported {event:?} without a quorum");

    followers.iter().for_each(|follower| ensemble.resume(*follower).unwrap());
    all_answer(&[attached, moving]).await;
}

#[tokio::test]
async fn an_ensemble_restored_empty_ends_every_session() {
    let world = World::zookeeper_of_its_own(1).await;
    let session = world.connect().await;
    let mut events = session.watch(&[]).await.unwrap();
    done(&session, create("/kept", "")).await;
    world.go_away();
    world.ensemble().wipe(0).unwrap();
    world.come_back().await;
    until_told(&mut events, &SessionEvent::Expired).await;
    let next = world.connect().await;
    assert_eq!(read(&next, "/kept").await, None);
}

async fn all_answer(sessions: &[Session]) {
    for session in sessions {
        timeout(Duration::from_secs(20), answers(session)).await.unwrap();
    }
}
