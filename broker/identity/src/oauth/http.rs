//! One HTTP request to the issuer. Redirects are not followed, and the caller sets the timeout.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, ORIGIN, USER_AGENT};
use hyper::{Request, StatusCode};
use serde_json::Value;
use tokio::time::timeout;
use url::{Position, Url};

use crate::http::{HttpError, send_once};
use crate::network::Network;
use crate::{LoginError, ProviderKind};

const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The body of a POST, and its `Origin` header.
pub(super) struct Form {
    pub body: String,
    pub origin: Option<String>,
}

pub(super) fn unavailable(detail: impl ToString) -> LoginError {
    LoginError::unavailable(ProviderKind::OAuth, &detail.to_string())
}

/// Limits the time of `requests`, of which the first goes to `url`.
pub(super) async fn within_timeout<T>(
    network: &Network,
    url: &Url,
    requests: impl Future<Output = Result<T, String>>,
) -> Result<T, LoginError> {
    let limit = network.timeout;
    let late =
        |_| Err(format!("the issuer at {} did not answer within {limit:?}", url.authority()));
    timeout(limit, requests).await.unwrap_or_else(late).map_err(unavailable)
}

pub(super) async fn get(network: &Network, url: &Url) -> Result<Value, String> {
    match send(network, url, None).await? {
        (StatusCode::OK, body) => {
            serde_json::from_slice(&body).map_err(|_| format!("{url} did not answer with JSON"))
        }
        (status, _) => Err(format!("{url} answered with status {status}")),
    }
}

/// Posts `form` if there is one, and otherwise sends a GET.
pub(super) async fn send(
    network: &Network,
    url: &Url,
    form: Option<Form>,
) -> Result<(StatusCode, Bytes), String> {
    exchange(network, url, form).await.map_err(|error| format!("{url}: {error}"))
}

async fn exchange(
    network: &Network,
    url: &Url,
    form: Option<Form>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let target = &url[Position::BeforePath..Position::AfterQuery];
    let mut request = match form {
        Some(_) => Request::post(target).header(CONTENT_TYPE, "application/x-www-form-urlencoded"),
        None => Request::get(target),
    };
    if let Some(Form { origin: Some(origin), .. }) = &form {
        request = request.header(ORIGIN, origin);
    }
    let request = request
        .header(HOST, url.authority())
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "bellwether")
        .body(Full::new(Bytes::from(form.map(|form| form.body).unwrap_or_default())))?;
    send_once(network, url, request, RESPONSE_BYTES_MAX).await
}
