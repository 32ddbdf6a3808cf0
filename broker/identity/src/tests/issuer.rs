//! Discovery, key rotation, outages and the token endpoint.

use std::time::Duration;

use futures::future::join_all;
use serde_json::json;

use super::{assert_refused, assert_unavailable, login};
use crate::LoginError;
use crate::fixtures::{Issuer, providers};

/// The shortest time between two fetches of the keys.
pub(super) const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The default time between two periodic fetches of the keys.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_mins(5);
const DAY: Duration = Duration::from_hours(24);

/// The lengths that a PKCE verifier may have (RFC 7636, 4.1).
const VERIFIER_LENGTH_MIN: usize = 43;
const VERIFIER_LENGTH_MAX: usize = 128;

/// Advances the clock without waiting.
pub(super) async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test]
async fn keys_outlast_an_outage_and_rotate_after_it() {
    let issuer = Issuer::start().await;
    let providers = providers(&issuer.settings());
    let old = issuer.token(json!({}));
    login(&providers, &old).await.unwrap();
    issuer.set_down(true);
    issuer.rotate();
    let new = issuer.token(json!({}));
    skip(DAY).await;
    assert_unavailable(login(&providers, &new).await, "503");
    login(&providers, &old).await.unwrap();
    issuer.set_down(false);
    skip(FETCH_INTERVAL_MIN).await;
    login(&providers, &new).await.unwrap();
    assert_refused(login(&providers, &old).await, "no signing key");
}

#[tokio::test]
async fn a_withdrawn_key_stops_working_although_no_token_has_the_new_one() {
    let issuer = Issuer::start().await;
    let providers = providers(&issuer.settings());
    let old = issuer.token(json!({}));
    tokio::spawn(providers.clone().keep_keys_fresh());
    login(&providers, &old).await.unwrap();
    issuer.rotate();
    tokio::task::yield_now().await;
    skip(KEY_REFRESH_INTERVAL).await;
    let refused = async {
        while login(&providers, &old).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), refused).await.unwrap();
}

#[tokio::test]
async fn a_fleet_waits_for_one_fetch() {
    let issuer = Issuer::start().await;
    let providers = providers(&(issuer.settings() + "timeout = '1m'"));
    let token = issuer.token(json!({}));
    for result in join_all((0..300).map(|_| login(&providers, &token))).await {
        result.unwrap();
    }
    assert_eq!(issuer.requests("/keys").len(), 1);
}

#[tokio::test]
async fn unknown_keys_share_one_fetch() {
    let issuer = Issuer::start().await;
    let providers = providers(&issuer.settings());
    let tokens = ["a", "b", "c"].map(|id| issuer.token_with_header(json!({"kid": id}), json!({})));
    for _ in 0..2 {
        for result in join_all(tokens.iter().map(|token| login(&providers, token))).await {
            assert_refused(result, "no signing key");
        }
    }
    assert_eq!(issuer.requests("/keys").len(), 1);
}

#[tokio::test]
async fn keys_come_only_from_the_issuer_over_verified_tls() {
    let issuer = Issuer::start().await;
    let other = Issuer::start().await;
    let url = &issuer.url;
    let token = issuer.token(json!({}));
    let with_other_ca = providers(&other.settings().replace(&other.url, url));
    assert_unavailable(login(&with_other_ca, &token).await, "TLS failed");
    let keys_at = |keys: String| json!({"issuer": url, "jwks_uri": keys + "/keys"});
    for (status, discovery, cause) in [
        (200, json!({"issuer": other.url}), "names the issuer"),
        (200, keys_at(url.replace("https", "http")), "must use https"),
        (200, keys_at(url.replace("127.0.0.1", "localhost")), "TLS failed"),
        (302, keys_at(url.clone()), "status 302"),
        (200, json!("x".repeat(1 << 20)), "length limit"),
    ] {
        issuer.answer(Issuer::DISCOVERY, status, discovery);
        assert_unavailable(login(&providers(&issuer.settings()), &token).await, cause);
    }
}

#[tokio::test]
async fn a_code_is_redeemed_with_its_verifier_and_a_refusal_quotes_no_secret() {
    let issuer = Issuer::start().await;
    let providers = providers(&(issuer.settings() + "ui-client-id = 'ui'\nui-client-secret = 's'"));
    let oauth = providers.oauth().unwrap();
    let sign_in = oauth.sign_in().await.unwrap();
    assert_eq!(sign_in.authorization_endpoint, format!("{}/authorize", issuer.url));
    issuer.answer("/token", 200, json!({"access_token": "a", "refresh_token": "r"}));
    for malformed in
        [String::new(), " ".repeat(VERIFIER_LENGTH_MIN), "v".repeat(VERIFIER_LENGTH_MAX + 1)]
    {
        let refusal = oauth.exchange_code("c", &malformed, "u").await.err().unwrap();
        assert!(refusal.to_string().contains("PKCE verifier"), "{refusal}");
    }
    let verifier = "v".repeat(VERIFIER_LENGTH_MIN);
    let tokens = oauth.exchange_code("c&d", &verifier, "u").await.unwrap();
    assert_eq!((tokens.access_token.as_str(), tokens.refresh_token.as_deref()), ("a", Some("r")));
    let form =
        format!("grant_type=authorization_code&code=c%26d&code_verifier={verifier}&redirect_uri=u");
    assert_eq!(issuer.requests("/token"), [format!("{form}&client_id=ui&client_secret=s")]);
    issuer.answer("/token", 400, json!({"error": "invalid_grant", "error_description": "r"}));
    let refusal = LoginError::Refused("the issuer refused the sign-in: invalid_grant".into());
    assert_eq!(oauth.refresh("r").await.err(), Some(refusal));
}
