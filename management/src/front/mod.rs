//! The front of the port: what every request passes before it reaches a route. In order: the rate
//! limit, the cross-site check, the login, the tag check and the body limit.

mod body;
mod browser;
mod credentials;
mod rate;
mod roaming;
mod session_routes;
mod sessions;
mod sign_in;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use tokio::sync::Semaphore;
use tower::ServiceExt;

use crate::assets::Assets;
use crate::caller::Caller;
use crate::error::{ApiError, UnauditedRefusal};
use crate::gateway::{Gateway, Peer};
use crate::pool::Pool;
use crate::server::Options;
use body::BodyReader;
use credentials::Authenticator;
use rate::RateLimiter;

/// The most requests that may run at once, including those whose client has left.
const REQUESTS_MAX: usize = 256;

/// Headers by which a proxy says that the client is elsewhere. Anyone can send them, so they only
/// ever reduce what a request may do.
const PROXY_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// The Nagios checks send their password only to RabbitMQ's realm.
const CHALLENGE: &str = "Basic realm=\"RabbitMQ Management\"";

/// The limit for the URL and the headers together.
pub(crate) const HEADER_BYTES_MAX: usize = 32 * 1024;

pub(crate) struct Front {
    assets: Assets,
    rate: RateLimiter,
    authenticator: Authenticator,
    bodies: BodyReader,
    running: Arc<Semaphore>,
    pool: Arc<Pool>,
    routes: Router,
}

impl Front {
    pub fn new(gateway: Arc<dyn Gateway>, options: Options) -> Front {
        let routes = crate::api::router()
            .fallback(async || ApiError::not_found())
            .method_not_allowed_fallback(async || ApiError::method_not_allowed())
            .layer(DefaultBodyLimit::disable());
        Front {
            assets: options.assets,
            rate: RateLimiter::new(options.requests_per_second),
            authenticator: Authenticator::new(Arc::clone(&gateway)),
            bodies: BodyReader::default(),
            running: Arc::new(Semaphore::new(REQUESTS_MAX)),
            pool: Pool::start(gateway),
            routes,
        }
    }

    pub async fn respond(&self, request: Request, mut peer: Peer) -> Response {
        let (mut parts, body) = request.into_parts();
        peer.local &= !PROXY_HEADERS.iter().any(|name| parts.headers.contains_key(*name));
        trim_trailing_slash(&mut parts.uri);
        let from_ui = credentials::is_from_ui(&parts);
        let mut response = self.dispatch(parts, body, peer).await.into_response();
        // The challenge makes a browser show its own login dialog.
        if response.status() == StatusCode::UNAUTHORIZED && !from_ui {
            let challenge = HeaderValue::from_static(CHALLENGE);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        browser::add_security_headers(response.headers_mut());
        response
    }

    pub async fn answer_broker(&self, question: &[u8]) -> String {
        self.authenticator.sessions.answer(question).await
    }

    async fn dispatch(&self, parts: Parts, body: Body, peer: Peer) -> Result<Response, ApiError> {
        self.rate.admit(peer.address, Instant::now())?;
        check_header_size(&parts)?;
        let path = parts.uri.path();
        if path != "/api" && !path.starts_with("/api/") {
            return match parts.method {
                Method::GET | Method::HEAD => self.assets.get(path, &parts.headers).await,
                // HAProxy's default health check.
                Method::OPTIONS => Ok([(header::ALLOW, "GET, HEAD, OPTIONS")].into_response()),
                _ => Err(ApiError::method_not_allowed()),
            };
        }
        browser::check_same_origin(&parts.headers)?;
        credentials::check_transport(peer)?;
        if path == session_routes::PATH {
            return session_routes::respond(&self.authenticator, &parts, body, peer).await;
        }
        if path == sign_in::PATH {
            return Ok(sign_in::respond(self.pool.gateway(), &parts.method, body)
                .await?
                .into_response());
        }
        let identity = self.authenticator.authenticate(&parts, peer).await?;
        let from_ui = credentials::is_from_ui(&parts);
        let caller = Caller::new(identity, peer, Arc::clone(&self.pool));
        let request = loggable_request(&parts);
        let mut response = self.route(parts, body, caller.clone()).await?;
        if let Some(UnauditedRefusal(reason)) = response.extensions().get() {
            self.pool.gateway().audit_refusal(caller.identity(), peer, &request, reason);
        }
        // For the UI, 401 means only that the session has ended.
        if from_ui && response.status() == StatusCode::UNAUTHORIZED {
            *response.status_mut() = StatusCode::FORBIDDEN;
        }
        Ok(response)
    }

    async fn route(
        &self,
        mut parts: Parts,
        body: Body,
        caller: Caller,
    ) -> Result<Response, ApiError> {
        let (body, memory) =
            self.bodies.read(caller.identity().principal(), parts.uri.path(), body).await?;
        let running = Arc::clone(&self.running).try_acquire_owned().map_err(|_| {
            ApiError::unavailable(format!("{REQUESTS_MAX} requests are in progress; try again"))
        })?;
        let _waiting = caller.waiting();
        parts.extensions.insert(caller);
        let responding = self.routes.clone().oneshot(Request::from_parts(parts, Body::from(body)));
        // In a task of its own, a change of several steps completes even if the client leaves.
        let task = tokio::spawn(async move {
            let _permits = (memory, running);
            responding.await.into_response()
        });
        task.await.map_err(|error| {
            tracing::error!(%error, "an HTTP request failed");
            ApiError::internal("the request failed and may have taken effect; see the broker's log")
        })
    }
}

/// The method and the start of the path, without the password that one route has in its path.
fn loggable_request(parts: &Parts) -> String {
    const HASH_PASSWORD: &str = "/api/auth/hash_password/";
    let path = parts.uri.path();
    let path = if path.starts_with(HASH_PASSWORD) { HASH_PASSWORD } else { path };
    format!("{} {path:.255}", parts.method)
}

/// The read buffer's limit stops larger requests earlier, but it is not exact.
fn check_header_size(parts: &Parts) -> Result<(), ApiError> {
    let target = parts.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let headers = parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    if target + headers.sum::<usize>() <= HEADER_BYTES_MAX {
        return Ok(());
    }
    let reason = format!("the URL and the headers are over the limit of {HEADER_BYTES_MAX} bytes");
    Err(ApiError::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "headers_too_large", reason))
}

/// RabbitMQ treats `/api/queues/` as `/api/queues`.
fn trim_trailing_slash(uri: &mut Uri) {
    let Some(path) = uri.path().strip_suffix('/').filter(|path| path.starts_with("/api")) else {
        return;
    };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    if let Ok(trimmed) = format!("{path}{query}").parse() {
        *uri = trimmed;
    }
}
