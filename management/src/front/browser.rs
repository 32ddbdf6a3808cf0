//! Defences against other sites that run in the operator's browser.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::error::ApiError;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'";

const SECURITY_HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers would send `Origin: null` on the UI's own requests.
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Adds the headers that the response has not set itself.
pub(super) fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in SECURITY_HEADERS {
        headers.entry(HeaderName::from_static(name)).or_insert(HeaderValue::from_static(value));
    }
}

/// Refuses a request that a page of another origin made. A browser would add cached Basic
/// credentials to it, and the session cookie too if only the port differs.
pub(super) fn check_same_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    let same = match (headers.get("sec-fetch-site"), headers.get(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        // Browsers send `Sec-Fetch-Site` only over TLS and to loopback addresses.
        (None, Some(origin)) => {
            let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
            let origin = origin.and_then(|(_, authority)| authority.parse::<Authority>().ok());
            origin.is_some() && origin == host(headers)
        }
        (None, None) => true,
    };
    match same {
        true => Ok(()),
        false => Err(ApiError::forbidden("requests from pages of other origins are not allowed")),
    }
}

/// Whether the request names the server in a way that no outside DNS server controls.
pub(super) fn host_cannot_be_rebound(headers: &HeaderMap) -> bool {
    let Some(authority) = host(headers) else { return !headers.contains_key(header::HOST) };
    let name = authority.host().to_ascii_lowercase();
    name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || name.ends_with(".localhost")
}

fn host(headers: &HeaderMap) -> Option<Authority> {
    headers.get(header::HOST)?.to_str().ok()?.parse().ok()
}
