//! Finds out who made a request, from Basic credentials, a bearer token or the session cookie.

use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use subtle::ConstantTimeEq;

use super::roaming::ClusterSessions;
use super::sessions::Session;
use super::{browser, session_routes, sign_in};
use crate::error::ApiError;
use crate::gateway::{AuthorizationCode, Gateway, Identity, Peer, Tag};

const CSRF_HEADER: &str = "x-csrf-token";

/// Bounds the wait for the login throttle and for a key derivation.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Authenticator {
    gateway: Arc<dyn Gateway>,
    pub sessions: ClusterSessions,
}

/// The session cookie of one cluster.
pub(super) struct Cookie {
    name: String,
    secure: bool,
}

impl Authenticator {
    pub fn new(gateway: Arc<dyn Gateway>) -> Authenticator {
        Authenticator { sessions: ClusterSessions::new(Arc::clone(&gateway)), gateway }
    }

    /// The UI ignores Basic credentials, which the browser may have cached for another user.
    pub async fn authenticate(&self, parts: &Parts, peer: Peer) -> Result<Identity, ApiError> {
        match parts.headers.get(header::AUTHORIZATION) {
            Some(value) if !is_from_ui(parts) => {
                let (user, password) = parse_authorization(value).ok_or_else(|| {
                    ApiError::login_required(
                        "the Authorization header must hold Basic credentials or a bearer token",
                    )
                })?;
                self.log_in(&user, &password, &parts.headers, peer).await
            }
            _ => Ok(self.resume(parts, peer).await?.identity),
        }
    }

    pub async fn log_in(
        &self,
        user: &str,
        password: &str,
        headers: &HeaderMap,
        peer: Peer,
    ) -> Result<Identity, ApiError> {
        // Everyone knows guest's password, so a site whose name resolves to this machine (DNS
        // rebinding) could log in from the operator's browser.
        if user == "guest" && peer.local && !peer.tls && !browser::host_cannot_be_rebound(headers) {
            let reason = "guest must address this broker as localhost or by its IP address";
            return Err(ApiError::forbidden(reason));
        }
        let login = tokio::time::timeout(LOGIN_TIMEOUT, self.gateway.login(user, password, peer));
        let timed_out =
            |_| ApiError::unavailable("the password was not checked in time; try again");
        self.require_a_tag(login.await.map_err(timed_out)??, peer)
    }

    pub async fn redeem(&self, code: &AuthorizationCode, peer: Peer) -> Result<Identity, ApiError> {
        self.require_a_tag(sign_in::configured(&*self.gateway)?.redeem(code, peer).await?, peer)
    }

    /// The request's session, with the user's present tags and permissions.
    pub async fn resume(&self, parts: &Parts, peer: Peer) -> Result<Session, ApiError> {
        let cookie = self.cookie(&parts.headers, peer).value(&parts.headers);
        let cookie = cookie.ok_or_else(|| ApiError::login_required("log in first"))?;
        let mut session = self.sessions.resume(cookie, peer).await?;
        let token = parts.headers.get(CSRF_HEADER).map_or(&[][..], HeaderValue::as_bytes);
        if !parts.method.is_safe() && !bool::from(token.ct_eq(session.csrf_token.as_bytes())) {
            return Err(ApiError::forbidden("the X-CSRF-Token header is missing or wrong"));
        }
        session.identity = self.require_a_tag(session.identity, peer)?;
        Ok(session)
    }

    /// Browsers share cookies between the ports of a host, so the name includes the cluster.
    pub fn cookie(&self, headers: &HeaderMap, peer: Peer) -> Cookie {
        let cluster = self.gateway.node().cluster;
        let prefix = if peer.tls { "__Host-" } else { "" };
        // An https origin on a plain connection means that a proxy terminates TLS.
        let origin = headers.get(header::ORIGIN).map_or(&[][..], HeaderValue::as_bytes);
        let secure = peer.tls || origin.starts_with(b"https://");
        Cookie { name: format!("{prefix}bellwether-session-{cluster}"), secure }
    }

    fn require_a_tag(&self, identity: Identity, peer: Peer) -> Result<Identity, ApiError> {
        if identity.has(Tag::Management) {
            return Ok(identity);
        }
        let refusal = ApiError::missing_tag(Tag::Management);
        self.gateway.audit_refusal(&identity, peer, "login", &refusal.reason);
        Err(refusal)
    }
}

impl Cookie {
    pub fn value<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        // Bytes, because another application on the host may have set a cookie that is not ASCII.
        let lines = headers.get_all(header::COOKIE).into_iter();
        let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
        pairs.find_map(|(name, value)| (name == self.name).then_some(value))
    }

    /// The `Set-Cookie` header that stores `value`.
    pub fn set(&self, value: &str) -> String {
        let secure = if self.secure { "; Secure" } else { "" };
        format!("{}={value}; Path=/; HttpOnly; SameSite=Strict{secure}", self.name)
    }

    /// The `Set-Cookie` header that removes the cookie.
    pub fn clear(&self) -> String {
        format!("{}; Max-Age=0", self.set(""))
    }
}

/// The UI sends its CSRF token with every request.
pub(super) fn is_from_ui(parts: &Parts) -> bool {
    parts.headers.contains_key(CSRF_HEADER) || parts.uri.path() == session_routes::PATH
}

/// Refuses before asking for a password, so that no client comes to rely on sending it in
/// cleartext.
pub(super) fn check_transport(peer: Peer) -> Result<(), ApiError> {
    let reason = "passwords from other machines need TLS: connect with https://, or start the \
                  broker with --http-plaintext-login";
    if peer.may_log_in { Ok(()) } else { Err(ApiError::forbidden(reason)) }
}

fn parse_authorization(value: &HeaderValue) -> Option<(String, String)> {
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    // No user has an empty name, so this can succeed only as a token.
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some((String::new(), encoded.trim().to_owned()));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    // Python's `requests` encodes credentials as Latin-1.
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?)
        .unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect());
    let (user, password) = decoded.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}
