//! Client login, tested against fake brokers.

use bellwether_client::admin::UserName;
use bellwether_client::{Client, ConnectError, ErrorCode, TlsOptions};
use bellwether_protocol::client::{BrokerFrame, ClientFrame, LoginData, Welcome};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::scram::{self, Asked, Credentials, Password, Pending};

use crate::support::{FakeBroker, Session, brokers, client_builder};

const SALT: [u8; 16] = *b"0123456789abcdef";

fn credentials(password: &str) -> Credentials {
    let salted = Password::new(password).unwrap().salted(&SALT, scram::ITERATIONS_MIN).unwrap();
    Credentials::of(&salted, SALT.to_vec(), scram::ITERATIONS_MIN)
}

/// Runs the broker's side of SCRAM up to the client's final message.
async fn challenge(session: &mut Session, credentials: Credentials) -> (Pending, LoginData) {
    let login = session.hello().await.login.expect("the client logs in");
    assert_eq!(login.mechanism, scram::MECHANISM);
    let asked = Asked::read(&login.initial_response.0).unwrap();
    assert_eq!(asked.user, UserName::new("alice").unwrap());
    let (challenge, pending) = asked.challenge(credentials, [3; scram::RANDOM_BYTES]);
    session.send(BrokerFrame::Challenge(challenge.into())).await;
    match session.next().await {
        ClientFrame::Authenticate(answer) => (pending, answer),
        other => panic!("{other:?}"),
    }
}

async fn connecting(broker: &FakeBroker) -> Result<Client, ConnectError> {
    let builder = client_builder().login("alice", "pencil");
    builder.connect([broker.socket().to_string()]).await
}

#[tokio::test]
async fn a_client_proves_its_password_and_accepts_the_brokers_proof() {
    let [broker] = brokers().await;
    let serving = async {
        let mut session = broker.accept_without_handshake().await;
        let (pending, answer) = challenge(&mut session, credentials("pencil")).await;
        let proof = Some(pending.finish(&answer.0).unwrap().into());
        session.send(BrokerFrame::Welcome(Welcome { proof, ..broker.welcome() })).await;
        session
    };
    let (client, _session) = tokio::join!(connecting(&broker), serving);
    client.unwrap();
}

#[tokio::test]
async fn the_client_disconnects_from_a_broker_without_a_valid_proof() {
    for with_proof in [false, true] {
        let [broker] = brokers().await;
        let serving = async {
            let mut session = broker.accept_without_handshake().await;
            // The broker has the credentials of another password, so it has no valid proof.
            let (_, _) = challenge(&mut session, credentials("other")).await;
            let proof =
                LoginData::from("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".to_owned());
            let proof = with_proof.then_some(proof);
            session.send(BrokerFrame::Welcome(Welcome { proof, ..broker.welcome() })).await;
            assert_eq!(session.next_or_end().await, None, "the client must close silently");
        };
        tokio::select! {
            client = connecting(&broker) => panic!("{client:?}"),
            () = serving => {}
        }
    }
}

#[tokio::test]
async fn the_client_disconnects_from_a_broker_that_skips_the_challenge() {
    let [broker] = brokers().await;
    let serving = async {
        let mut session = broker.accept_without_handshake().await;
        session.hello().await;
        session.send(BrokerFrame::Welcome(broker.welcome())).await;
        assert_eq!(session.next_or_end().await, None);
    };
    tokio::select! {
        client = connecting(&broker) => panic!("{client:?}"),
        () = serving => {}
    }
}

#[tokio::test]
async fn a_refused_login_is_reported_at_once() {
    let [broker] = brokers().await;
    // Refuse every attempt: on a busy machine the client may abandon its first connection.
    let serving = async {
        loop {
            let mut session = broker.accept_without_handshake().await;
            challenge(&mut session, credentials("other")).await;
            let error = ErrorBody::not_done(ErrorCode::LoginRefused, "no");
            session.send(BrokerFrame::Goodbye(error)).await;
        }
    };
    let client = tokio::select! {
        client = connecting(&broker) => client,
        never = serving => never,
    };
    assert!(
        matches!(client, Err(ConnectError::Refused { code: ErrorCode::LoginRefused, .. })),
        "{client:?}"
    );
}

#[test]
fn a_builder_does_not_show_the_password() {
    let shown = format!("{:?}", Client::builder().login("alice", "pencil"));
    assert!(shown.contains("alice") && !shown.contains("pencil"), "{shown}");
}

#[tokio::test]
async fn certificate_login_without_a_certificate_fails_before_connecting() {
    for tls in [None, Some(TlsOptions::new().server_name("broker"))] {
        let mut builder = Client::builder().login_by_certificate();
        if let Some(tls) = tls {
            builder = builder.tls(tls);
        }
        let connected = builder.connect(["127.0.0.1:1"]).await;
        let Err(ConnectError::InvalidTls { message }) = connected else { panic!("{connected:?}") };
        assert!(message.contains("certificate"), "{message}");
    }
}

#[tokio::test]
async fn a_running_producer_and_consumer_outlast_a_refused_login() {
    use bellwether_protocol::error::{ErrorBody, ErrorCode};

    use crate::support::{connected, consuming, producing};

    for is_producer in [true, false] {
        let [broker] = brokers().await;
        let (client, mut session) = connected(&broker, client_builder()).await;
        let _running = match is_producer {
            true => (Some(producing(&mut session, client.producer()).await), None),
            false => (None, Some(consuming(&mut session, client.consumer("orders")).await)),
        };
        drop(session);
        let mut refusing = broker.accept_without_handshake().await;
        refusing.hello().await;
        let refusal = ErrorBody::not_done(ErrorCode::LoginRefused, "wrong user name or password");
        refusing.send(BrokerFrame::Goodbye(refusal)).await;
        let mut session = broker.accept().await;
        if is_producer {
            session.attach_producer().await;
        } else {
            session.attach_consumer(1).await;
        }
    }
}
