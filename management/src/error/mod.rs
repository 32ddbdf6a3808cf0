//! Error responses, with RabbitMQ's body: `{"error": ..., "reason": ...}`.

mod client;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::gateway::{LoginError, Tag};

/// A failed request. Only [`ApiError::outcome_unknown`] and [`ApiError::internal`] leave open
/// whether it took effect (G11).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct ApiError {
    pub status: StatusCode,
    /// A short code for programs.
    pub error: &'static str,
    /// The explanation for people.
    pub reason: String,
    /// Whether this crate has refused the user, so that no broker has audited the request.
    needs_audit: bool,
}

/// The reason for a refusal that has yet to be audited, as an extension of its response.
#[derive(Clone)]
pub(crate) struct UnauditedRefusal(pub String);

impl ApiError {
    pub fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> ApiError {
        ApiError { status, error, reason: reason.into(), needs_audit: false }
    }

    pub fn bad_request(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// RabbitMQ's answer for an object that does not exist.
    #[must_use]
    pub fn not_found() -> ApiError {
        ApiError::not_found_because("Not Found")
    }

    pub fn not_found_because(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, "Object Not Found", reason)
    }

    /// The user lacks a permission. The status is 401 as in RabbitMQ, and 403 in a session.
    pub fn not_authorised(reason: impl Into<String>) -> ApiError {
        ApiError { needs_audit: true, ..ApiError::refused_by_broker(reason) }
    }

    fn refused_by_broker(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
    }

    /// Not done, but a later attempt may succeed.
    pub fn unavailable(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
    }

    /// The request may have taken effect.
    pub fn outcome_unknown(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", reason)
    }

    /// A bug.
    pub fn internal(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_error", reason)
    }

    pub(crate) fn may_have_taken_effect(&self) -> bool {
        matches!(self.status, StatusCode::GATEWAY_TIMEOUT | StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub(crate) fn missing_tag(tag: Tag) -> ApiError {
        ApiError::not_authorised(match tag {
            Tag::Administrator => "Not administrator user",
            Tag::Monitoring => "Not monitor user",
            Tag::Policymaker => "Not policymaker user",
            Tag::Management => "Not management user",
        })
    }

    /// The credentials or the session are missing or wrong.
    pub(crate) fn login_required(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::UNAUTHORIZED, "not_authorized", reason)
    }

    pub(crate) fn forbidden(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::FORBIDDEN, "forbidden", reason)
    }

    pub(crate) fn too_many_requests(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, "too_many_requests", reason)
    }

    pub(crate) fn method_not_allowed() -> ApiError {
        let reason = "this path does not support the request's method";
        ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", reason)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = Json(json!({ "error": self.error, "reason": self.reason }));
        let mut response = (self.status, body).into_response();
        if matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(1));
        }
        if self.needs_audit {
            response.extensions_mut().insert(UnauditedRefusal(self.reason));
        }
        response
    }
}

impl From<LoginError> for ApiError {
    fn from(error: LoginError) -> ApiError {
        match error {
            LoginError::Refused(reason) => ApiError::login_required(reason),
            LoginError::Throttled => ApiError::too_many_requests(error.to_string()),
            LoginError::Unavailable(reason) => ApiError::unavailable(reason),
        }
    }
}
