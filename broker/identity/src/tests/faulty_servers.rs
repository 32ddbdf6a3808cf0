//! Servers that are silent, or that answer as no working one would.

use std::time::Duration;

use futures::FutureExt as _;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::issuer::{FETCH_INTERVAL_MIN, skip};
use super::{assert_unavailable, login};
use crate::fixtures::{Issuer, certificates, providers};
use crate::outage::WAITING_MAX;
use crate::{LoginError, Providers};

/// The time that the setting `timeout = '1m'` allows.
const DIRECTORY_TIMEOUT: Duration = Duration::from_mins(1);
/// Longer than the 2.5 s that the issuer has to answer by default.
const PAST_ISSUER_TIMEOUT: Duration = Duration::from_secs(3);

async fn directory(settings: &str) -> (TcpListener, Providers) {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let home = certificates();
    let address = server.local_addr().unwrap();
    let ca = home.path().join("ca.pem");
    let settings = format!(
        "[ldap]\nservers = 'ldap://{address}'\ntls-ca = {ca:?}\nuser-base = 'o=t'\n\
         group-base = 'o=t'\ngroups = {{}}\nbind-dn = 'cn=s'\nbind-password = 'secret'\n{settings}"
    );
    (server, providers(&settings))
}

/// Answers the first request, and returns all that the client sends after its first byte.
async fn answer_once(server: &TcpListener, response: &[u8]) -> String {
    let (mut socket, _) = server.accept().await.unwrap();
    let mut received = Vec::new();
    socket.read_u8().await.unwrap();
    socket.write_all(response).await.unwrap();
    socket.read_to_end(&mut received).await.unwrap();
    String::from_utf8_lossy(&received).into_owned()
}

#[tokio::test]
async fn nothing_is_sent_after_start_tls_is_refused() {
    let (server, providers) = directory("").await;
    let refusal = b"\x30\x0c\x02\x01\x01\x78\x07\x0a\x01\x02\x04\0\x04\0";
    let (result, sent) = tokio::join!(login(&providers, "secret"), answer_once(&server, refusal));
    assert_unavailable(result, "refused StartTLS");
    assert!(sent.ends_with("1.3.6.1.4.1.1466.20037") && !sent.contains("secret"), "{sent:?}");
}

#[tokio::test]
async fn a_malformed_response_fails_only_the_login() {
    let (server, providers) = directory("plaintext = true").await;
    for (response, cause) in [
        (&b"\x30\x05\x02\x01\x01\x61\0"[..], "malformed"),
        (b"\x30\0", "connection ended"),
        (b"\x30\x83\x01\0\x01", "too large"),
    ] {
        let (result, _) = tokio::join!(login(&providers, "pw"), answer_once(&server, response));
        assert_unavailable(result, cause);
    }
}

#[tokio::test]
async fn few_logins_wait_for_a_silent_directory() {
    let (server, providers) = directory("timeout = '1m'").await;
    let stay_silent = async {
        let (mut socket, _) = server.accept().await.unwrap();
        socket.read_u8().await.unwrap();
        skip(DIRECTORY_TIMEOUT).await;
        socket
    };
    assert_unavailable(tokio::join!(login(&providers, "shared"), stay_silent).0, "did not answer");
    let mut waiting: Vec<_> =
        (0..WAITING_MAX).map(|_| login(&providers, "shared").boxed()).collect();
    assert!(waiting.iter_mut().all(|login| login.now_or_never().is_none()));
    assert_unavailable(login(&providers, "shared").now_or_never().unwrap(), "did not answer");
    drop(waiting);
    assert_unavailable(login(&providers, "other").now_or_never().unwrap(), "did not answer");
}

#[tokio::test]
async fn a_running_look_up_does_not_reveal_its_password_in_an_outage() {
    let (server, providers) = directory("timeout = '1m'").await;
    let hang_up = async { drop(server.accept().await.unwrap()) };
    assert_unavailable(tokio::join!(login(&providers, "right"), hang_up).0, "ldap://");
    assert!(login(&providers, "right").now_or_never().is_none());
    let _held = server.accept().await.unwrap();
    for guess in ["wrong", "right"] {
        assert_unavailable(login(&providers, guess).now_or_never().expect(guess), "ldap://");
    }
}

#[tokio::test]
async fn a_misplaced_token_does_not_reach_the_directory() {
    let (_server, providers) = directory("").await;
    let token = "eyJhbGciOiJFZERTQSJ9.e30.c2ln";
    for (user, password) in [
        ("ann", format!("Bearer {token}")),
        ("ann", format!("{token:?}")),
        ("ann", format!("token={token}")),
        (token, "secret".to_owned()),
    ] {
        let provider = providers.for_secret(&password).unwrap();
        let result = provider.authenticate(user, &password).now_or_never();
        assert!(matches!(result, Some(Err(LoginError::WrongCredentials(_)))), "{result:?}");
    }
}

#[tokio::test]
async fn a_known_key_does_not_wait_for_a_silent_issuer() {
    let issuer = Issuer::start().await;
    let providers = providers(&issuer.settings());
    let known = issuer.token(json!({}));
    login(&providers, &known).await.unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let keys = format!("https://{}", silent.local_addr().unwrap());
    issuer.answer(Issuer::DISCOVERY, 200, json!({"issuer": issuer.url, "jwks_uri": keys}));
    skip(FETCH_INTERVAL_MIN).await;
    let unknown = issuer.token_with_header(json!({"kid": "new"}), json!({}));
    let meanwhile = async {
        let held = silent.accept().await.unwrap();
        login(&providers, &known).now_or_never().unwrap().unwrap();
        skip(PAST_ISSUER_TIMEOUT).await;
        held
    };
    let (result, _held) = tokio::join!(login(&providers, &unknown), meanwhile);
    assert_unavailable(result, "did not answer");
}
