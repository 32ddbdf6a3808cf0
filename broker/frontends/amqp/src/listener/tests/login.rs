//! Login mechanisms, the guest, the password cache and access to virtual hosts.

use bellwether_cluster::auth::PasswordError;
use futures::FutureExt;

use super::*;

fn amqplain(user: &str, password: &str) -> Bytes {
    let fields = [("LOGIN", user), ("PASSWORD", password)];
    let mut bytes = BytesMut::new();
    Table(fields.map(|(name, text)| (name.to_owned(), Field::text(text))).into())
        .encode_entries(&mut bytes);
    bytes.freeze()
}

#[tokio::test]
async fn both_password_mechanisms_check_the_password() {
    let server = Server::start(|_| {}).await;
    assert_tune(server.connect().await.log_in("AMQPLAIN", amqplain("alice", "pencil")).await);
    assert_tune(server.connect().await.log_in("PLAIN", "alice\0alice\0pencil".into()).await);
    for (mechanism, response) in [
        ("AMQPLAIN", amqplain("alice", "pen")),
        ("AMQPLAIN", "\x05LOGIN".into()),
        ("PLAIN", plain("alice", "")),
        ("PLAIN", "bob\0alice\0pencil".into()),
        ("PLAIN", "pencil".into()),
        ("EXTERNAL", "alice".into()),
    ] {
        let answer = server.connect().await.log_in(mechanism, response).await;
        assert_close(answer, 403, "ACCESS_REFUSED");
    }
    let answer = server.connect().await.log_in("CRAM-MD5", Bytes::new()).await;
    assert_close(answer, 503, "PLAIN AMQPLAIN");
}

#[tokio::test]
async fn there_is_no_default_user_and_an_unknown_one_looks_like_a_wrong_password() {
    let server = Server::start(|_| {}).await;
    assert_close(server.log_in("guest", "guest").await.1, 403, "bellwether user add");
    let unknown = assert_close(server.log_in("nobody", "pen").await.1, 403, "wrong password");
    assert_eq!(assert_close(server.log_in("alice", "pen").await.1, 403, ""), unknown);
    assert_eq!(server.gate.metrics.logins_failed.get(), 3);
}

#[tokio::test]
async fn a_client_without_the_capability_is_refused_by_closing_the_socket() {
    let server = Server::start(|_| {}).await;
    let mut client = server.connect().await;
    client.start().await;
    client.send(start_ok(Table::default(), "PLAIN", plain("alice", "pen"))).await;
    assert_eq!(client.next().await, None);
}

#[tokio::test]
async fn the_guest_has_full_access_until_a_user_of_that_name_exists() {
    let mut server = Server::start(|config| config.amqp.guest = true).await;
    assert_close(server.log_in("guest", "wrong").await.1, 403, "wrong password");
    let (mut client, answer) = server.log_in("guest", "guest").await;
    assert_tune(answer);
    assert_eq!(client.open("other").await, Some(Method::ConnectionOpenOk));
    let opened = server.next_opened().await;
    assert!(opened.user.is_none() && opened.login == "guest");
    server.add_user("guest", "secret").await;
    assert_close(server.log_in("guest", "guest").await.1, 403, "wrong password");
}

#[tokio::test]
async fn a_virtual_host_needs_a_permission_and_the_consent_of_the_sessions() {
    let server = Server::start(|config| config.amqp.guest = true).await;
    assert_close(server.logged_in().await.open("missing").await, 530, "refused for user 'alice'");
    assert_close(server.logged_in().await.open("").await, 530, "not found");
    let (mut guest, _) = server.log_in("guest", "guest").await;
    assert_close(guest.open("missing").await, 530, "vhost missing not found");
}

#[tokio::test]
async fn a_verified_password_needs_no_derivation_until_it_changes() {
    let server = Server::start(|_| {}).await;
    server.logged_in().await;
    let derivations = &server.gate.login.derivations;
    let all = derivations.try_acquire_many(derivations.available_permits() as u32).unwrap();
    server.logged_in().await;
    drop(all);
    server.change_user("alice", UserChange::SetPassword(credentials("eraser"))).await;
    assert_close(server.log_in("alice", "pencil").await.1, 403, "wrong password");
    assert_tune(server.log_in("alice", "eraser").await.1);
    server.change_user("alice", UserChange::Delete).await;
    assert_close(server.log_in("alice", "eraser").await.1, 403, "unknown user");
}

/// The cache answers a right guess at once. If abandoned attempts were not counted, a client could
/// let its handshake time out after each wrong guess and never be throttled.
#[tokio::test]
async fn abandoned_guesses_are_throttled_and_so_is_the_cache() {
    let server = Server::start(|_| {}).await;
    server.logged_in().await;
    let (login, users) = (&server.gate.login, server.broker.catalog.users().unwrap());
    let (address, alice) = (Some(server.address.ip()), UserName::new("alice").unwrap());
    let guess = |password| login.check_password(&users, address, &alice, password).now_or_never();
    let permits = login.derivations.available_permits() as u32;
    let _all = login.derivations.try_acquire_many(permits).unwrap();
    assert!(matches!(guess("pencil"), Some(Ok(_))));
    assert!((0..100).any(|_| matches!(guess("pen"), Some(Err(PasswordError::Throttled)))));
    assert!(!matches!(guess("pencil"), Some(Ok(_))));
}

#[test]
fn only_a_proxy_on_this_machine_can_report_a_loopback_client() {
    let client = |source: &str, peer: &str| {
        let at = |ip: &str| std::net::SocketAddr::new(ip.parse().unwrap(), 1);
        port::proxied_address(Some(at(source)), at(peer)).ip().to_string()
    };
    assert_eq!(client("127.0.0.1", "192.0.2.1"), "192.0.2.1");
    assert_eq!(client("::ffff:127.0.0.1", "192.0.2.1"), "192.0.2.1");
    assert_eq!(client("192.0.2.7", "127.0.0.1"), "192.0.2.7");
    assert_eq!(client("127.0.0.2", "127.0.0.1"), "127.0.0.2");
}

#[tokio::test]
async fn a_login_that_waits_its_turn_outlasts_the_handshake_timeout() {
    let limit = std::time::Duration::from_secs(5);
    let mut server = Server::start(|config| config.timing.handshake_timeout = limit).await;
    let derivations = Arc::clone(&server.gate.login.derivations);
    let held = derivations.forget_permits(usize::MAX);
    let idle = Arc::strong_count(&derivations);
    let delay = async {
        // A login holds a reference to the semaphore while it waits.
        while Arc::strong_count(&derivations) == idle {
            tokio::task::yield_now().await;
        }
        tokio::time::pause();
        tokio::time::advance(limit * 11 / 10).await;
        tokio::time::resume();
        derivations.add_permits(held);
    };
    let (mut client, ()) = tokio::join!(server.logged_in(), delay);
    assert_eq!(client.open("/").await, Some(Method::ConnectionOpenOk));
    assert_eq!(server.next_opened().await.login, "alice");
}
