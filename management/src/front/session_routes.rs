//! `/api/session`: logging in and out of the web UI.

use axum::Json;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Value, json};

use super::credentials::Authenticator;
use super::sessions::Session;
use crate::error::ApiError;
use crate::gateway::{AuthorizationCode, Peer};

pub(super) const PATH: &str = "/api/session";

#[derive(Deserialize)]
#[serde(untagged)]
enum Login {
    Password { username: String, password: String },
    Code(AuthorizationCode),
}

pub(super) async fn respond(
    authenticator: &Authenticator,
    parts: &Parts,
    body: Body,
    peer: Peer,
) -> Result<Response, ApiError> {
    let cookie = authenticator.cookie(&parts.headers, peer);
    let present = cookie.value(&parts.headers).unwrap_or_default();
    match parts.method {
        Method::GET => Ok(describe(&authenticator.resume(parts, peer).await?).into_response()),
        Method::POST => {
            let identity = match read_login(body).await? {
                Login::Password { username, password } => {
                    authenticator.log_in(&username, &password, &parts.headers, peer).await?
                }
                Login::Code(code) => authenticator.redeem(&code, peer).await?,
            };
            // A broker that is down must not prevent a login.
            if let Err(error) = authenticator.sessions.end(present).await {
                tracing::debug!(%error, "a replaced session is left to expire");
            }
            let (value, session) = authenticator.sessions.start(identity, peer);
            Ok(([(header::SET_COOKIE, cookie.set(&value))], describe(&session)).into_response())
        }
        Method::DELETE => {
            let ended = log_out(authenticator, parts, peer, present).await;
            match ended {
                Err(error) if error.status == StatusCode::FORBIDDEN => Err(error),
                // The browser must lose the cookie even if the session's broker cannot be reached.
                ended => Ok(([(header::SET_COOKIE, cookie.clear())], ended).into_response()),
            }
        }
        _ => Err(ApiError::method_not_allowed()),
    }
}

async fn log_out(
    authenticator: &Authenticator,
    parts: &Parts,
    peer: Peer,
    cookie: &str,
) -> Result<StatusCode, ApiError> {
    authenticator.resume(parts, peer).await?;
    authenticator.sessions.end(cookie).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The parser's message is left out, because it can quote the password.
async fn read_login(body: Body) -> Result<Login, ApiError> {
    serde_json::from_slice(&super::body::LOGIN.read(body).await?).map_err(|_| {
        ApiError::bad_request("the body must be a JSON object with a username and a password")
    })
}

fn describe(session: &Session) -> Json<Value> {
    let identity = &session.identity;
    let permissions = identity.permissions.iter().map(|(host, permissions)| {
        json!({
            "vhost": host.as_str(),
            "configure": permissions.configure,
            "write": permissions.write,
            "read": permissions.read,
        })
    });
    Json(json!({
        "name": identity.name.as_str(),
        "principal": identity.principal().as_str(),
        "tags": identity.tags.iter().map(|tag| tag.name()).collect::<Vec<_>>(),
        "permissions": permissions.collect::<Vec<_>>(),
        "unrestricted": identity.unrestricted,
        "csrf_token": session.csrf_token,
    }))
}
