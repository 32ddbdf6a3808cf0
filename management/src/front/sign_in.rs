//! `/api/session/sign-in`: the start of the authorization code flow with PKCE (RFC 7636).
//!
//! The broker keeps nothing. It makes the secrets only because a page without TLS has no SHA-256.
//! The page stores them in its tab, checks `state` when the user returns, and posts the code with
//! the verifier to `/api/session`.

use axum::Json;
use axum::body::Body;
use axum::http::Method;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::sessions::token;
use crate::error::ApiError;
use crate::gateway::{AuthorizationServer, Gateway, SignIn};

pub(super) const PATH: &str = "/api/session/sign-in";

#[derive(Deserialize)]
struct Start {
    redirect_uri: String,
}

pub(super) async fn respond(
    gateway: &dyn Gateway,
    method: &Method,
    body: Body,
) -> Result<Json<Value>, ApiError> {
    match *method {
        // The login screen asks this, so it must not wait for the issuer.
        Method::GET => Ok(Json(json!({ "enabled": gateway.sign_in().is_some() }))),
        Method::POST => {
            let start: Start = serde_json::from_slice(&super::body::LOGIN.read(body).await?)
                .map_err(|_| ApiError::bad_request("the body must be JSON with a redirect_uri"))?;
            let server = configured(gateway)?.server().await?;
            let state = token();
            let verifier = token();
            let url = authorization_url(&server, &start.redirect_uri, &state, &verifier);
            let issuer = server.issuer;
            Ok(Json(json!({ "url": url, "state": state, "verifier": verifier, "issuer": issuer })))
        }
        _ => Err(ApiError::method_not_allowed()),
    }
}

pub(super) fn configured(gateway: &dyn Gateway) -> Result<&dyn SignIn, ApiError> {
    let missing = || ApiError::bad_request("signing in needs ui-client-id in [oauth]");
    gateway.sign_in().ok_or_else(missing)
}

fn authorization_url(
    server: &AuthorizationServer,
    redirect_uri: &str,
    state: &str,
    verifier: &str,
) -> String {
    let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(verifier));
    let query = [
        ("response_type", "code"),
        ("client_id", server.client_id.as_str()),
        ("scope", server.scopes.as_str()),
        ("redirect_uri", redirect_uri),
        ("state", state),
        ("code_challenge", challenge.as_str()),
        ("code_challenge_method", "S256"),
    ];
    let query = query
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    let separator = if server.endpoint.contains('?') { '&' } else { '?' };
    format!("{}{separator}{}", server.endpoint, query.join("&"))
}
