//! RabbitMQ's management HTTP API.

use axum::Router;

/// The routes, with their full paths.
pub(crate) fn router() -> Router {
    Router::new()
}
