//! Sessions that another broker opens for an HTTP caller.

use std::net::Ipv4Addr;

use bellwether_cluster::auth::Delegation;
use bellwether_protocol::client::LoginStart;
use bellwether_protocol::names::UserName;

use super::*;

impl World {
    fn alice_credentials_id(&self) -> [u8; 32] {
        let users = self.test_broker.catalog.users().unwrap();
        users.get(&UserName::new("alice").unwrap()).unwrap().credentials_id()
    }

    /// Opens a relay connection with this login, and returns the first frame.
    async fn delegate(&mut self, login: LoginStart) -> BrokerFrame {
        let (ours, theirs) = tokio::io::duplex(256 * 1024);
        let (service, shutdown) = (Arc::clone(&self.service), self.shutdown.clone());
        tokio::spawn(serve_relay(Box::new(theirs), None, service, shutdown));
        self.client = Framed::new(ours, FrameCodec::new(FrameLimits::CLIENT));
        self.send(ClientFrame::Hello(Hello { login: Some(login), ..hello() })).await;
        self.next().await
    }
}

fn login(user: &str, credentials_id: Option<[u8; 32]>) -> LoginStart {
    let from = Ipv4Addr::LOCALHOST.into();
    Delegation { user: user.to_owned(), credentials_id, from, secured: true, outside: None }
        .to_login()
}

fn is_goodbye(frame: &BrokerFrame, code: ErrorCode) -> bool {
    matches!(frame, BrokerFrame::Goodbye(error) if error.code == code)
}

#[tokio::test]
async fn a_delegated_session_has_only_the_rights_of_its_user() {
    let mut world = World::locked(Origin::default()).await;
    let welcome = world.delegate(login("alice", Some(world.alice_credentials_id()))).await;
    assert!(matches!(welcome, BrokerFrame::Welcome(_)), "{welcome:?}");
    world.done(Request::ListExchanges).await;
    world.ask(Request::ListUsers).await;
    let BrokerFrame::Failure { error, .. } = world.answer().await else { panic!("not refused") };
    assert_eq!(error.code, ErrorCode::AccessRefused);
}

#[tokio::test]
async fn a_delegation_needs_the_id_of_the_users_credentials() {
    let mut world = World::locked(Origin::default()).await;
    let id = world.alice_credentials_id();
    for login in [login("alice", Some([0; 32])), login("bob", Some(id)), login("guest", None)] {
        let frame = world.delegate(login).await;
        assert!(is_goodbye(&frame, ErrorCode::LoginRefused), "{frame:?}");
    }
}

#[tokio::test]
async fn the_client_port_accepts_no_delegation() {
    let mut world = World::locked(Origin::default()).await;
    let login = Some(login("alice", Some(world.alice_credentials_id())));
    world.send(ClientFrame::Hello(Hello { login, ..hello() })).await;
    let frame = world.next().await;
    assert!(is_goodbye(&frame, ErrorCode::LoginRequired), "{frame:?}");
}
