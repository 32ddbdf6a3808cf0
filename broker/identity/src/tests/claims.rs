//! Names and rights from claims.

use serde_json::{Value, json};

use crate::fixtures::{Issuer, providers};
use crate::{Explanation, Grants};

async fn explain(settings: &str, claims: Value) -> Explanation {
    let issuer = Issuer::start().await;
    let providers = providers(&(issuer.settings() + settings));
    providers.oauth().unwrap().explain(&issuer.token(claims)).await.unwrap()
}

#[tokio::test]
async fn scopes_come_from_the_configured_claims_and_aliases() {
    let settings = r#"
        additional-scopes-key = "roles access.broker.roles https://a.example/roles by_server"
        scope-aliases."Order Readers" = "broker.read:*/alias tag:management"
    "#;
    let claims = json!({
        "scope": "openid broker.read:*/scope other.write:*/* write:*/*",
        "roles": ["Order Readers", "team broker.tag:administrator", 7],
        "access": {
            "broker": {"roles": ["broker.read:*/nested"]},
            "account": {"roles": ["broker.write:*/*"]},
        },
        "https://a.example/roles": "broker.read:*/dotted",
        "by_server": {"broker": ["read:*/map"], "other": ["write:*/*"]},
        "authorization": {"permissions": [{"scopes": ["broker.read:*/party"]}]},
        "groups": ["broker.write:*/*"],
    });
    let found = explain(settings, claims).await;
    let names = ["alias", "dotted", "map", "nested", "party", "scope"];
    assert_eq!(found.identity.grants.scopes(), names.map(|name| format!("read:*/{name}")));
    assert_eq!(found.identity.grants.tags(), ["management"]);
    assert_eq!((found.used.len(), found.ignored.len()), (6, 4));
}

#[tokio::test]
async fn a_claim_stays_text_in_a_pattern() {
    let scope = "read:*/{sub}.* write:*/{empty}* configure:*/{missing}* read:*/topics/{sub}";
    let claims = json!({"sub": "*/%2A{vhost}", "empty": "", "scope": scope});
    let found = explain("scope-prefix = ''", claims).await;
    assert_eq!(*found.identity.grants, Grants::parse(["read:*/%2A%2F%252A%7Bvhost}.*"]));
}

#[tokio::test]
async fn the_name_is_the_first_claim_present_and_the_subject_tells_namesakes_apart() {
    let settings = "preferred-username-claims = ['upn', 'email']";
    let ann = explain(settings, json!({"email": "ann"})).await.identity;
    let other = explain(settings, json!({"sub": null, "client_id": "ann"})).await.identity;
    assert_eq!((ann.name.as_str(), other.name.as_str()), ("ann", "ann"));
    assert!(!ann.is_same_user(&other));
}
