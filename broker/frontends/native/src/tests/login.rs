//! Authentication, and authorization during the life of a connection.

mod imported;

use std::net::{IpAddr, Ipv4Addr};

use bellwether_coordinator::users::{UserChange, apply};
use bellwether_protocol::client::{
    BrokerFrame, EXTERNAL, LoginData, LoginStart, PLAIN, Permissions, UserTag, Welcome,
};
use bellwether_protocol::names::UserName;
use bellwether_protocol::scram::{self, ClientFirst, Credentials, Password, SaltedPassword};
use bellwether_tls::{CertificateIdentity, IdentitySource};

use super::keyed::{describe, keyed};
use super::*;

const SALT: [u8; scram::RANDOM_BYTES] = [7; scram::RANDOM_BYTES];

/// Uses the minimum iteration count, to keep the tests fast.
fn salted(password: &str) -> SaltedPassword {
    Password::new(password).unwrap().salted(&SALT, scram::ITERATIONS_MIN).unwrap()
}

fn credentials(password: &str) -> Credentials {
    Credentials::of(&salted(password), SALT.to_vec(), scram::ITERATIONS_MIN)
}

fn user(name: &str) -> UserName {
    UserName::new(name).unwrap()
}

fn permissions(configure: &str, write: &str, read: &str) -> Permissions {
    let of = |pattern: &str| pattern.to_owned();
    Permissions { configure: of(configure), write: of(write), read: of(read) }
}

/// Over TLS, from the same machine.
fn near() -> Origin {
    Origin::tls(IpAddr::V4(Ipv4Addr::LOCALHOST), None)
}

/// Over a network, without TLS.
fn far() -> Origin {
    Origin::plain(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)))
}

impl World {
    /// A broker that requires a login and has the user `alice`, with the password `pencil` and all
    /// permissions.
    pub(super) async fn locked(origin: Origin) -> World {
        let world = World::accepted(timing(), Limits::default(), true, origin).await;
        world
            .change(
                "alice",
                UserChange::Add { credentials: credentials("pencil"), tags: [].into() },
            )
            .await;
        world.permit("alice", Some(permissions(".*", ".*", ".*"))).await;
        world
    }

    async fn change(&self, name: &str, change: UserChange) {
        let before = self.test_broker.catalog.users_version();
        apply(&*self.test_broker.session, &user(name), &change).await.unwrap();
        let known =
            |catalog: &bellwether_cluster::metadata::Catalog| catalog.users_version() > before;
        self.test_broker.until("the change of the user is known", known).await;
    }

    async fn permit(&self, name: &str, permissions: Option<Permissions>) {
        self.change(name, UserChange::SetPermissions(host(), permissions)).await;
    }

    async fn start_login(&mut self, mechanism: &str, initial_response: impl Into<Bytes>) {
        let initial_response = LoginData(initial_response.into());
        let login = Some(LoginStart { mechanism: mechanism.to_owned(), initial_response });
        self.send(ClientFrame::Hello(Hello { login, ..hello() })).await;
    }

    async fn scram(&mut self, name: &str, password: &str) -> Result<Welcome, ErrorBody> {
        let first = ClientFirst::new(&user(name), [9; scram::RANDOM_BYTES]);
        self.start_login(scram::MECHANISM, first.message()).await;
        let challenge = match self.next().await {
            BrokerFrame::Challenge(challenge) => first.challenged(&challenge.0).unwrap(),
            BrokerFrame::Goodbye(error) => return Err(error),
            other => panic!("unexpected frame: {other:?}"),
        };
        let salted = Password::new(password).unwrap();
        let salted = salted.salted(&challenge.salt, challenge.iterations).unwrap();
        let (answer, expected) = challenge.answer(&salted);
        self.send(ClientFrame::Authenticate(answer.into())).await;
        match self.next().await {
            BrokerFrame::Welcome(welcome) => {
                expected.check(&welcome.proof.as_ref().unwrap().0).unwrap();
                Ok(welcome)
            }
            BrokerFrame::Goodbye(error) => Err(error),
            other => panic!("unexpected frame: {other:?}"),
        }
    }

    async fn logged_in() -> World {
        let mut world = World::locked(near()).await;
        world.scram("alice", "pencil").await.unwrap();
        world
    }

    async fn publish_is_refused(&mut self, first: u64, key: &str) -> ErrorBody {
        self.publish(first, key).await;
        match self.answer().await {
            BrokerFrame::PublishFailed { error, .. } => error,
            other => panic!("expected PublishFailed, got {other:?}"),
        }
    }
}

#[tokio::test]
async fn scram_login_authenticates_both_client_and_broker() {
    let mut world = World::logged_in().await;
    assert!(matches!(world.done(Request::ListExchanges).await, Response::Exchanges(_)));
    assert_eq!(world.service.metrics.logins.get(), 1);
}

#[tokio::test]
async fn producer_name_is_scoped_to_its_user() {
    let mut world = World::logged_in().await;
    world.attach_producer().await;
    world.publish(1, "orders").await;
    let taken = world.shard_takes_publishes().await.remove(0);
    assert_eq!(taken.producer.unwrap().as_str(), "@5:alice/shop");

    let mut world = World::new().await;
    world.attach_producer().await;
    world.publish(1, "orders").await;
    let taken = world.shard_takes_publishes().await.remove(0);
    assert_eq!(taken.producer.unwrap().as_str(), "shop", "an anonymous name must get no prefix");
}

/// Where login is optional, an anonymous client could otherwise impersonate a user's producer by
/// choosing its scoped name.
#[tokio::test]
async fn producer_name_with_the_reserved_user_prefix_is_refused() {
    let mut world = World::new().await;
    let name = Some(ProducerName::new("@7:billing/p-1").unwrap());
    let error = world
        .refused(Request::AttachProducer { producer: PRODUCER, name, next: Seq(1), routes: false })
        .await;
    assert_eq!(error.code, ErrorCode::InvalidOption);
    assert!(error.message.contains("@7:billing/p-1") && error.message.contains("begin with @"));
    // The refused attach left the producer handle free.
    world.attach_producer().await;
}

/// The broker does not accept a password on such a connection either.
#[tokio::test]
async fn credentials_are_not_sent_over_a_network_without_tls() {
    for (origin, is_allowed) in
        [(far(), false), (near(), true), (Origin::tls(far().address.unwrap(), None), true)]
    {
        let mut world = World::locked(origin).await;
        world.change("alice", UserChange::SetTags([UserTag::Administrator].into())).await;
        world.scram("alice", "pencil").await.unwrap();
        if is_allowed {
            let response = world.done(Request::ListCredentials).await;
            assert!(matches!(response, Response::Credentials(list) if list.len() == 1));
        } else {
            let error = world.refused(Request::ListCredentials).await;
            assert_eq!(error.code, ErrorCode::AccessRefused);
            assert!(error.message.contains("TLS"), "{}", error.message);
        }
    }
}

#[tokio::test]
async fn hello_without_a_login_is_refused_and_the_error_names_the_mechanism() {
    let mut world = World::locked(near()).await;
    world.send(ClientFrame::Hello(hello())).await;
    let error = world.goodbye().await;
    assert_eq!(error.code, ErrorCode::LoginRequired);
    assert!(error.message.contains("SCRAM-SHA-256"), "{}", error.message);
}

#[tokio::test]
async fn wrong_password_and_unknown_user_get_the_same_error() {
    let refused = async |name: &str, password: &str| {
        World::locked(near()).await.scram(name, password).await.unwrap_err()
    };
    let wrong = refused("alice", "pencils").await;
    assert_eq!(wrong.code, ErrorCode::LoginRefused);
    assert_eq!(refused("nobody", "pencil").await, wrong);
}

#[tokio::test]
async fn an_unknown_user_has_the_same_salt_each_time() {
    let mut world = World::locked(near()).await;
    let users = world.test_broker.catalog.users().unwrap();
    let (found, decoy) = users.credentials(&user("nobody"), None);
    assert!(found.is_none());
    assert_eq!(users.credentials(&user("nobody"), None).1, decoy);
    let first = ClientFirst::new(&user("nobody"), [9; scram::RANDOM_BYTES]);
    world.start_login(scram::MECHANISM, first.message()).await;
    let BrokerFrame::Challenge(challenge) = world.next().await else { panic!("no challenge") };
    let challenge = first.challenged(&challenge.0).unwrap();
    assert_eq!((challenge.salt, challenge.iterations), (decoy.salt, scram::ITERATIONS));
}

// Authentication must fail closed. A broker that has not loaded the users admits nobody, and its
// error is retryable so that clients do not give up.
#[tokio::test]
async fn logins_fail_with_a_retryable_error_until_the_users_are_loaded() {
    let test_broker = TestBroker::without_watcher().await;
    let service = Service::new(
        test_broker.declarations.clone(),
        Arc::clone(&test_broker.shard) as Arc<dyn ShardPort>,
        Arc::clone(&test_broker.peers) as Arc<dyn PeerPort>,
        Arc::default(),
        Limits::default(),
        &timing(),
    );
    let service = Arc::new(service.with_login(true));
    for login in [
        LoginStart {
            mechanism: scram::MECHANISM.to_owned(),
            initial_response: "n,,n=alice,r=abc".to_owned().into(),
        },
        LoginStart {
            mechanism: PLAIN.to_owned(),
            initial_response: "\0alice\0pencil".to_owned().into(),
        },
        LoginStart { mechanism: EXTERNAL.to_owned(), initial_response: String::new().into() },
    ] {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let origin = Origin { certificate: Some(named("alice")), ..near() };
        tokio::spawn(serve_connection(
            theirs,
            origin,
            Arc::clone(&service),
            CancellationToken::new(),
        ));
        let mut client = Framed::new(ours, FrameCodec::<BrokerFrame>::new(FrameLimits::CLIENT));
        client.send(ClientFrame::Hello(Hello { login: Some(login), ..hello() })).await.unwrap();
        let answer = timeout(TEST_TIMEOUT, client.next()).await.unwrap().unwrap().unwrap();
        let BrokerFrame::Goodbye(error) = answer else { panic!("{answer:?}") };
        assert_eq!(error.code, ErrorCode::LoginUnavailable);
        assert!(error.code.is_worth_retrying());
    }
}

#[tokio::test]
async fn remote_plain_login_without_tls_is_refused_before_the_password_is_checked() {
    let mut world = World::locked(far()).await;
    world.start_login(PLAIN, "\0alice\0pencil").await;
    assert_eq!(world.goodbye().await.code, ErrorCode::LoginRequired);
    assert_eq!(world.service.metrics.logins_failed.get(), 0, "the password must not be checked");
    for origin in [near(), Origin::plain(IpAddr::V4(Ipv4Addr::LOCALHOST))] {
        let mut world = World::locked(origin).await;
        world.start_login(PLAIN, "\0alice\0pencil").await;
        assert!(matches!(world.next().await, BrokerFrame::Welcome(_)));
    }
    for wrong in ["\0alice\0pencils", "\0nobody\0pencil", "alice\0alice\0pencil", "\0alice", ""] {
        let mut world = World::locked(near()).await;
        world.start_login(PLAIN, wrong).await;
        assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused, "{wrong:?}");
    }
}

fn named(name: &str) -> CertificateIdentity {
    let (name, serial) = (name.to_owned(), "01".to_owned());
    CertificateIdentity { name, source: IdentitySource::CommonName, serial }
}

#[tokio::test]
async fn certificate_authenticates_only_the_user_it_names() {
    let by = |name: &str| Origin { secured: true, certificate: Some(named(name)), ..far() };
    let mut world = World::locked(by("alice")).await;
    world.start_login(EXTERNAL, "").await;
    assert!(matches!(world.next().await, BrokerFrame::Welcome(_)));
    let mut world = World::locked(by("alice")).await;
    world.start_login(EXTERNAL, "bob").await;
    assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused);
    let mut world = World::locked(by("mallory")).await;
    world.start_login(EXTERNAL, "").await;
    assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused);
    let mut world = World::locked(far()).await;
    world.start_login(EXTERNAL, "alice").await;
    assert_eq!(
        world.goodbye().await.code,
        ErrorCode::LoginRequired,
        "EXTERNAL needs a certificate"
    );
}

#[tokio::test]
async fn optional_login_is_still_verified() {
    let mut world = World::before_hello(timing(), Limits::default()).await;
    assert_eq!(world.scram("nobody", "pencil").await.unwrap_err().code, ErrorCode::LoginRefused);
}

#[tokio::test]
async fn unexpected_login_frame_closes_the_connection() {
    let mut world = World::locked(near()).await;
    world.start_login(scram::MECHANISM, "n,,n=alice,r=abc").await;
    assert!(matches!(world.next().await, BrokerFrame::Challenge(_)));
    world.start_login(scram::MECHANISM, "n,,n=alice,r=abc").await;
    assert_eq!(world.goodbye().await.code, ErrorCode::UnexpectedFrame);
    let mut world = World::logged_in().await;
    world.send(ClientFrame::Authenticate("c=biws".to_owned().into())).await;
    assert_eq!(world.goodbye().await.code, ErrorCode::UnexpectedFrame);
}

#[tokio::test(start_paused = true)]
async fn unfinished_login_times_out() {
    let mut world = World::locked(near()).await;
    world.start_login(scram::MECHANISM, "n,,n=alice,r=abc").await;
    assert!(matches!(world.next().await, BrokerFrame::Challenge(_)));
    assert_eq!(world.goodbye().await.code, ErrorCode::HeartbeatMissed);
}

#[tokio::test]
async fn user_without_access_to_the_virtual_host_is_refused_after_authentication() {
    let mut world = World::locked(near()).await;
    world.permit("alice", None).await;
    assert_eq!(world.scram("alice", "pencil").await.unwrap_err().code, ErrorCode::AccessRefused);
}

#[tokio::test]
async fn access_refusal_does_not_reveal_whether_the_queue_exists() {
    let mut world = World::locked(near()).await;
    world.permit("alice", Some(permissions("", "", "mine"))).await;
    world.scram("alice", "pencil").await.unwrap();
    world.attach_producer().await;
    let there = world.refused(attach_consumer("orders")).await;
    let not_there = world.refused(attach_consumer("nothing")).await;
    assert_eq!(there.code, ErrorCode::AccessRefused);
    assert_eq!(there.message.replace("orders", "nothing"), not_there.message);
    for key in ["orders", "nothing"] {
        assert_eq!(world.publish_is_refused(1, key).await.code, ErrorCode::AccessRefused);
    }
    let purge = Request::PurgeQueue { queue: queue("nothing") };
    assert_eq!(world.refused(purge).await.code, ErrorCode::AccessRefused);
    let Response::Queues(queues) = world.done(Request::ListQueues { after: None, limit: 10 }).await
    else {
        panic!("expected a Queues response")
    };
    assert!(queues.is_empty(), "the list must hide inaccessible queues: {queues:?}");
}

#[tokio::test]
async fn revoked_permission_stops_publishes_and_deliveries_on_an_open_connection() {
    let mut world = World::logged_in().await;
    world.attach_producer().await;
    world.publish(1, "orders").await;
    assert_eq!(world.shard_takes_publishes().await.len(), 1);
    let consumer = world.attach_consumer().await;
    assert!(consumer.sink.deliver(Epoch(1), lease(), vec![run(1, block(1))]));
    assert_eq!(world.delivered().await, Offset(1));

    world.permit("alice", Some(permissions(".*", "", ""))).await;
    match world.answer().await {
        BrokerFrame::ConsumerClosed { consumer: CONSUMER, error } => {
            assert_eq!(error.code, ErrorCode::AccessRefused);
            assert!(error.message.contains("read"), "{}", error.message);
        }
        other => panic!("expected ConsumerClosed, got {other:?}"),
    }
    let detached = |input| matches!(input, ShardInput::Detach { .. }).then_some(());
    world.test_broker.shard.next(detached).await;
    consumer.sink.deliver(Epoch(1), lease(), vec![run(2, block(1))]);
    let error = world.publish_is_refused(2, "orders").await;
    assert_eq!((error.code, error.outcome), (ErrorCode::AccessRefused, Outcome::NotDone));

    world.permit("alice", Some(permissions(".*", ".*", ".*"))).await;
    world.publish(2, "orders").await;
    assert_eq!(world.shard_takes_publishes().await.len(), 1, "a restored permission must apply");
}

#[tokio::test]
async fn unrelated_permission_change_does_not_close_a_consumer() {
    let mut world = World::logged_in().await;
    let consumer = world.attach_consumer().await;
    world.permit("alice", Some(permissions("", "", "orders"))).await;
    world.change("bob", UserChange::Add { credentials: credentials("x"), tags: [].into() }).await;
    assert!(consumer.sink.deliver(Epoch(1), lease(), vec![run(1, block(1))]));
    assert_eq!(world.delivered().await, Offset(1));
}

#[tokio::test]
async fn deleting_a_user_or_changing_the_password_closes_the_connection() {
    for change in [UserChange::Delete, UserChange::SetPassword(credentials("other"))] {
        let mut world = World::logged_in().await;
        world.change("alice", change).await;
        assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused);
    }
}

#[tokio::test]
async fn unreadable_user_document_closes_the_connection() {
    use bellwether_coordinator::coordinator::Write;
    use bellwether_coordinator::paths;
    let mut world = World::logged_in().await;
    let path = paths::user(&user("alice"));
    let version = world.test_broker.session.read(&path).await.unwrap().unwrap().version;
    let write = Write::Set { path, bytes: Bytes::from_static(b"{}"), version };
    world.test_broker.session.write(vec![write]).await.unwrap();
    assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused);
}

#[tokio::test]
async fn only_an_administrator_manages_users() {
    let mut world = World::logged_in().await;
    let like_all = |password: &str| Credentials::derive(&Password::new(password).unwrap(), SALT);
    let add = Request::AddUser { user: user("bob"), credentials: like_all("b"), tags: vec![] };
    assert_eq!(world.refused(add.clone()).await.code, ErrorCode::AccessRefused);
    assert_eq!(world.refused(Request::ListUsers).await.code, ErrorCode::AccessRefused);

    let mut world = World::locked(near()).await;
    let tags = [UserTag::Administrator].into();
    world.change("root", UserChange::Add { credentials: like_all("r"), tags }).await;
    world.scram("root", "r").await.unwrap();
    // An iteration count below the decoy's would reveal to unauthenticated clients that bob exists.
    let odd = Request::AddUser { user: user("bob"), credentials: credentials("b"), tags: vec![] };
    assert_eq!(world.refused(odd).await.code, ErrorCode::InvalidOption);
    assert_eq!(world.done(add.clone()).await, Response::Done);
    let again = Request::AddUser { user: user("bob"), credentials: like_all("c"), tags: vec![] };
    assert_eq!(world.refused(again).await.code, ErrorCode::UserExists);
    let permit = |read: &str| Request::SetPermissions {
        user: user("bob"),
        virtual_host: host(),
        permissions: Some(permissions("", "", read)),
    };
    assert_eq!(world.refused(permit("(")).await.code, ErrorCode::InvalidOption);
    assert_eq!(world.done(permit("a.*")).await, Response::Done);
    let Response::Users(users) = world.done(Request::ListUsers).await else {
        panic!("expected Users")
    };
    let names: Vec<&str> = users.iter().map(|user| user.user.as_str()).collect();
    assert_eq!(names, ["alice", "bob", "root"]);
    assert_eq!(users[1].permissions, [(host(), permissions("", "", "a.*"))]);
    assert_eq!(
        world.done(Request::DeleteUser { user: user("bob"), force: false }).await,
        Response::Done
    );
    let gone = world.refused(Request::DeleteUser { user: user("bob"), force: false }).await;
    assert_eq!(gone.code, ErrorCode::NoSuchUser);
    assert_eq!(world.refused(attach_consumer("orders")).await.code, ErrorCode::AccessRefused);
}

fn like_all(password: &str) -> Credentials {
    Credentials::derive(&Password::new(password).unwrap(), SALT)
}

impl World {
    /// Logs in as the administrator `root`. `others` names further administrators to create.
    async fn logged_in_as_root(others: &[&str]) -> World {
        let mut world = World::locked(near()).await;
        for name in ["root"].iter().chain(others) {
            let (credentials, tags) = (credentials(name), [UserTag::Administrator].into());
            world.change(name, UserChange::Add { credentials, tags }).await;
        }
        world.scram("root", "root").await.unwrap();
        world
    }
}

fn delete(name: &str, force: bool) -> Request {
    Request::DeleteUser { user: user(name), force }
}

fn untag(name: &str, force: bool) -> Request {
    Request::SetTags { user: user(name), tags: vec![UserTag::Monitoring], force }
}

/// If the connection closed first, the client would have to report an unknown outcome for a change
/// that succeeded.
#[tokio::test]
async fn deleting_oneself_or_changing_ones_password_is_answered_before_the_connection_closes() {
    let mut world = World::logged_in_as_root(&["second"]).await;
    assert_eq!(world.done(delete("root", false)).await, Response::Done);
    assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused);

    // Derive the keys before connecting, so that the handshake does not time out.
    let change = Request::SetPassword { user: user("root"), credentials: like_all("other") };
    let mut world = World::logged_in_as_root(&[]).await;
    assert_eq!(world.done(change).await, Response::Done);
    assert_eq!(world.goodbye().await.code, ErrorCode::LoginRefused);
}

#[tokio::test]
async fn the_last_administrator_is_neither_deleted_nor_untagged_unless_that_is_forced() {
    let mut world = World::logged_in_as_root(&[]).await;
    for request in [delete("root", false), untag("root", false)] {
        let refused = world.refused(request).await;
        assert_eq!((refused.code, refused.outcome), (ErrorCode::NotAllowed, Outcome::NotDone));
        for text in ["last administrator", "--force", "user add --zookeeper"] {
            assert!(refused.message.contains(text), "{}", refused.message);
        }
    }
    // Changes that keep the tag, and changes to other users, are allowed.
    let tags = vec![UserTag::Administrator, UserTag::Monitoring];
    let more = Request::SetTags { user: user("root"), tags, force: false };
    assert_eq!(world.done(more).await, Response::Done);
    assert_eq!(world.done(delete("alice", false)).await, Response::Done);
    assert_eq!(world.done(untag("root", true)).await, Response::Done);
    assert_eq!(world.refused(Request::ListUsers).await.code, ErrorCode::AccessRefused);
}

#[tokio::test]
async fn only_one_of_two_administrators_can_be_removed_without_force() {
    let mut world = World::logged_in_as_root(&["second"]).await;
    assert_eq!(world.done(untag("second", false)).await, Response::Done);
    assert_eq!(world.refused(delete("root", false)).await.code, ErrorCode::NotAllowed);
    assert_eq!(world.done(delete("root", true)).await, Response::Done);
}

/// docs/operate/security.md allows these listings without a tag, so they must not depend on
/// requests that need one.
#[tokio::test]
async fn user_without_a_tag_can_list_and_describe_queues() {
    let mut world = World::logged_in().await;
    let Response::Queues(queues) = world.done(Request::ListQueues { after: None, limit: 10 }).await
    else {
        panic!("expected a Queues response")
    };
    assert_eq!(queues.iter().map(|queue| queue.name.as_str()).collect::<Vec<_>>(), ["orders"]);
    assert!(!queues[0].tainted);
    world.done(Request::ListExchanges).await;
    world.done(Request::ListBindings { queue: None }).await;
    let orders = bellwether_protocol::names::QueueName::new("orders").unwrap();
    world.done(Request::QueueCondition { queue: orders }).await;
    let refused = world.refused(Request::ListDefinitions { after: None, limit: 10 }).await;
    for text in ["as a backup does", "administrator or monitoring", "user tags alice monitoring"] {
        assert!(refused.message.contains(text), "{}", refused.message);
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_login_failures_from_one_address_are_throttled() {
    let world = World::locked(near()).await;
    let refusal = async |guess: u64| {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let service = Arc::clone(&world.service);
        tokio::spawn(serve_connection(theirs, near(), service, CancellationToken::new()));
        let mut client = Framed::new(ours, FrameCodec::<BrokerFrame>::new(FrameLimits::CLIENT));
        let login = LoginStart {
            mechanism: PLAIN.to_owned(),
            initial_response: format!("\0alice\0wrong {guess}").into(),
        };
        client.send(ClientFrame::Hello(Hello { login: Some(login), ..hello() })).await.unwrap();
        match client.next().await.unwrap().unwrap() {
            BrokerFrame::Goodbye(error) => error.code,
            other => panic!("expected Goodbye, got {other:?}"),
        }
    };
    let mut checked = 0_u64;
    loop {
        match refusal(checked).await {
            ErrorCode::LoginRefused => checked += 1,
            other => {
                assert_eq!(other, ErrorCode::LoginUnavailable);
                break;
            }
        }
        assert!(checked < 100, "the address is never throttled");
    }
    assert!(checked >= 3, "a few mistyped passwords must not be throttled");
    assert_eq!(world.service.metrics.logins_failed.get(), checked + 1);
    assert_eq!(refusal(0).await, ErrorCode::LoginRefused, "a repeat waits for no turn");
}

/// Many clients can share an address. One with a wrong password must not delay or lock out those
/// that log in with a certificate.
#[tokio::test]
async fn certificate_login_is_not_throttled_by_password_failures() {
    let origin = Origin { certificate: Some(named("alice")), ..near() };
    let address = origin.address;
    let mut world = World::locked(origin).await;
    for n in 0..100 {
        world.service.login.record_failure(address, &user("alice"));
        world.service.login.record_failure(address, &user(&n.to_string()));
    }
    assert!(
        world.service.login.begin_attempt(address, &user("bob")).await.is_some(),
        "a password login from this address must be throttled"
    );
    world.start_login(EXTERNAL, "").await;
    assert!(matches!(world.next().await, BrokerFrame::Welcome(_)));
}

/// A key derivation keeps running after its handshake times out. If the timeout released the
/// permit, abandoned connections could keep every CPU busy.
#[tokio::test(start_paused = true)]
async fn key_derivation_holds_its_permit_after_the_client_is_gone() {
    let mut world = World::locked(near()).await;
    let slow = Credentials {
        salt: SALT.to_vec(),
        iterations: 2 * scram::ITERATIONS,
        stored_key: [0; 32],
        server_key: [0; 32],
    };
    world.change("alice", UserChange::SetPassword(slow)).await;
    let free = |world: &World| world.service.login.derivations.available_permits();
    let all = free(&world);
    world.start_login(PLAIN, "\0alice\0pencil").await;
    while free(&world) == all {
        tokio::task::yield_now().await;
    }
    tokio::time::advance(timing().handshake_timeout * 2).await;
    let ended = timeout(TEST_TIMEOUT, world.client.next()).await.unwrap();
    assert!(!matches!(ended, Some(Ok(BrokerFrame::Welcome(_)))), "{ended:?}");
    assert_eq!(free(&world), all - 1, "the running derivation must keep its permit");
    while free(&world) < all {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_keyed_publish_needs_the_permission_for_its_exchange_or_for_each_queue() {
    let mut world = World::locked(near()).await;
    let declarations = world.test_broker.declarations.clone();
    let events = ExchangeName::new("events").unwrap();
    let fanout = bellwether_protocol::client::ExchangeKind::Fanout;
    declarations.declare_exchange(&host(), &events, fanout).await.unwrap();
    let key = RoutingKey::new("").unwrap();
    let binding = bellwether_protocol::client::Binding::of_queue(events, queue("orders"), key);
    declarations.bind(&host(), &binding).await.unwrap();
    world.test_broker.declare("secret").await;
    world.permit("alice", Some(permissions("", "orders", ""))).await;
    world.scram("alice", "pencil").await.unwrap();
    world.attach_producer().await;

    world.send(ClientFrame::Publish(keyed(1, "events", &["a", "b"]))).await;
    assert_eq!(world.failed_publish().await, (1, ErrorCode::AccessRefused));
    assert_eq!(world.failed_publish().await, (2, ErrorCode::OutOfSequence));
    world.send(ClientFrame::Publish(keyed(1, "", &["orders", "secret"]))).await;
    assert_eq!(world.failed_publish().await, (2, ErrorCode::AccessRefused));
    let stored: Vec<_> = world.shard_takes_publishes().await.iter().map(describe).collect();
    assert_eq!(stored, ["1 orders"]);
}
