//! The keys in the data directory. Each call of `start` stands for a restart of the broker.

use std::fs;

use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use super::issuer::{FETCH_INTERVAL_MIN, skip};
use super::{assert_refused, assert_unavailable, login};
use crate::Providers;
use crate::fixtures::{Issuer, providers};

const FILE: &str = "issuer-keys.json";
const HOUR_SECONDS: u64 = 3_600;

fn start(settings: &str, data: &TempDir) -> Providers {
    let providers = providers(settings);
    providers.save_keys_in(data.path());
    providers
}

/// An issuer, a data directory with its keys, and a token.
async fn saved() -> (Issuer, TempDir, String) {
    let issuer = Issuer::start().await;
    let data = tempdir().unwrap();
    let token = issuer.token(json!({}));
    login(&start(&issuer.settings(), &data), &token).await.unwrap();
    let written = async {
        while !data.path().join(FILE).exists() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_mins(1), written).await.unwrap();
    (issuer, data, token)
}

#[tokio::test]
async fn keys_survive_a_restart_in_an_outage_until_the_issuer_withdraws_them() {
    let (issuer, data, token) = saved().await;
    issuer.set_down(true);
    let restarted = start(&issuer.settings(), &data);
    login(&restarted, &token).await.unwrap();
    issuer.rotate();
    issuer.set_down(false);
    skip(FETCH_INTERVAL_MIN).await;
    login(&restarted, &issuer.token(json!({}))).await.unwrap();
    assert_refused(login(&restarted, &token).await, "no signing key");
}

#[tokio::test]
async fn a_key_that_was_withdrawn_while_the_broker_was_down_is_never_used() {
    let (issuer, data, token) = saved().await;
    issuer.rotate();
    assert_refused(login(&start(&issuer.settings(), &data), &token).await, "no signing key");
}

#[tokio::test]
async fn a_failed_write_refuses_no_login_and_leaves_no_withdrawn_key() {
    let (issuer, data, withdrawn) = saved().await;
    fs::create_dir(data.path().join(FILE).with_extension("new")).unwrap();
    issuer.rotate();
    login(&start(&issuer.settings(), &data), &issuer.token(json!({}))).await.unwrap();
    issuer.set_down(true);
    assert_unavailable(login(&start(&issuer.settings(), &data), &withdrawn).await, "503");
}

#[tokio::test]
async fn a_file_of_format_1_is_used_only_if_it_is_recent_intact_and_from_this_issuer() {
    let issuer = Issuer::start().await;
    issuer.set_down(true);
    let fixture = include_str!("../../fixtures/issuer-keys-1.json");
    let fixture: Value = fixture.replace("https://issuer.example", &issuer.url).parse().unwrap();
    let now = jsonwebtoken::get_current_timestamp();
    for (field, value, settings, is_used) in [
        ("fetched_at", json!(now - 23 * HOUR_SECONDS), "", true),
        ("fetched_at", json!(now - 25 * HOUR_SECONDS), "", false),
        ("fetched_at", json!(now - 25 * HOUR_SECONDS), "saved-keys-max-age = '2d'", true),
        ("fetched_at", json!(now + 25 * HOUR_SECONDS), "", false),
        ("fetched_at", json!(now), "saved-keys-max-age = '0s'", false),
        ("fetched_at", json!("damaged"), "", false),
        ("format", json!(2), "", false),
        ("issuer", json!("https://other.example"), "", false),
        ("source", json!("https://other.example/keys"), "", false),
    ] {
        let mut file = fixture.clone();
        file["fetched_at"] = json!(now);
        file[field] = value;
        let data = tempdir().unwrap();
        fs::write(data.path().join(FILE), file.to_string()).unwrap();
        let restarted = start(&(issuer.settings() + settings), &data);
        let result = login(&restarted, &issuer.token(json!({}))).await;
        assert_eq!(result.is_ok(), is_used, "{file} {settings}: {result:?}");
    }
}
